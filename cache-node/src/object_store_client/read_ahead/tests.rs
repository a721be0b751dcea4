//! Reads from a simulated store, with a paused clock.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{LazyLock, Mutex};

use proptest::prelude::*;
use tokio::time::{sleep, sleep_until};

use super::*;
use crate::object_store_client::ErrorKind;

const MB: u64 = 1_000_000;
const SIZE: u64 = 200 * MB;

static CONTENT: LazyLock<Bytes> = LazyLock::new(|| {
    let mut block = vec![0; 1_000_003];
    fastrand::Rng::with_seed(1).fill(&mut block);
    block.repeat(200).into()
});

#[derive(Clone, Copy, Debug)]
enum Fault {
    Refusal,
    /// Also of all later requests.
    LastingRefusal,
    Silence,
    TooShort,
    TooLong,
}

struct Store {
    latency: Duration,
    /// In bytes per second.
    connection_rate: u64,
    network_rate: u64,
    piece_bytes: u64,
    /// Hits the request with this number.
    fault: Option<(u64, Fault)>,
    n_requests: AtomicU64,
    sent_bytes: Arc<AtomicU64>,
    network_free_at: Arc<Mutex<Instant>>,
}

impl Store {
    fn like_s3() -> Self {
        Self {
            latency: Duration::from_millis(30),
            connection_rate: 90 * MB,
            network_rate: 10_000 * MB,
            piece_bytes: 900_000,
            fault: None,
            n_requests: AtomicU64::default(),
            sent_bytes: Arc::default(),
            network_free_at: Arc::new(Mutex::new(Instant::now())),
        }
    }

    fn n_requests(&self) -> u64 {
        self.n_requests.load(Ordering::Relaxed)
    }
}

#[async_trait]
impl Object for Store {
    async fn open(&self, mut range: Range<u64>) -> Result<ObjectStream, BucketError> {
        let number = self.n_requests.fetch_add(1, Ordering::Relaxed);
        sleep(self.latency).await;
        let hits =
            |(at, fault): &(u64, Fault)| *at == number || (*at < number && matches!(fault, Fault::LastingRefusal));
        match self.fault.filter(hits).map(|(_, fault)| fault) {
            Some(Fault::Refusal | Fault::LastingRefusal) => {
                return Err(BucketError::new(ErrorKind::Throttling, "SlowDown"));
            }
            Some(Fault::Silence) => return Ok(stream::pending().boxed()),
            Some(Fault::TooShort) => range.end -= 1,
            Some(Fault::TooLong) => range.start -= 1,
            None => {}
        }
        let (piece_bytes, connection_rate, network_rate) = (self.piece_bytes, self.connection_rate, self.network_rate);
        let (sent_bytes, network_free_at) = (Arc::clone(&self.sent_bytes), Arc::clone(&self.network_free_at));
        let pieces = stream::iter(range.clone().step_by(piece_bytes as usize)).then(move |start| {
            let (n_bytes, now) = (piece_bytes.min(range.end - start), Instant::now());
            let time_at = |rate| Duration::from_nanos(n_bytes * 1_000_000_000 / rate);
            let mut free_at = network_free_at.lock().unwrap();
            *free_at = now.max(*free_at) + time_at(network_rate);
            let arrives_at = (now + time_at(connection_rate)).max(*free_at);
            sent_bytes.fetch_add(n_bytes, Ordering::Relaxed);
            async move {
                sleep_until(arrives_at).await;
                Ok(CONTENT.slice(start as usize..(start + n_bytes) as usize))
            }
        });
        Ok(pieces.boxed())
    }
}

async fn open(memory: &ReadAhead, store: &Arc<Store>, range: Range<u64>) -> ObjectStream {
    let first = FirstResponse {
        content: store.open(range.clone()).await.unwrap(),
        range,
        latency: store.latency,
    };
    memory.read(Arc::clone(store) as Arc<dyn Object>, first)
}

/// Checks that `content` has exactly these bytes. Returns the longest wait for a piece.
async fn check(mut content: ObjectStream, mut range: Range<u64>) -> Duration {
    let (mut longest, mut last_at) = (Duration::ZERO, Instant::now());
    while let Some(piece) = content.try_next().await.unwrap() {
        assert!(CONTENT[range.start as usize..].starts_with(&piece), "at {range:?}");
        range.start += piece.len() as u64;
        (longest, last_at) = (longest.max(last_at.elapsed()), Instant::now());
    }
    assert_eq!(range.start, range.end);
    longest
}

/// Returns how many times as fast as one request a read is, and the number of its requests.
async fn gain(store: Store) -> (f64, u64) {
    let (store, began_at) = (Arc::new(store), Instant::now());
    check(store.open(0..SIZE).await.unwrap(), 0..SIZE).await;
    let (alone, began_at) = (began_at.elapsed(), Instant::now());
    check(open(&ReadAhead::default(), &store, 0..SIZE).await, 0..SIZE).await;
    (alone.div_duration_f64(began_at.elapsed()), store.n_requests() - 1)
}

#[tokio::test(start_paused = true)]
async fn read_is_three_times_as_fast_if_the_connection_is_the_limit() {
    let (gain, _) = gain(Store::like_s3()).await;
    assert!(gain > 3.0, "{gain}");
}

#[tokio::test(start_paused = true)]
async fn read_is_never_much_slower_than_one_request() {
    for latency_ms in [1, 30, 150, 300] {
        for (connection_rate, network_rate) in [(1000, 1), (1000, 11), (1000, 30), (90, 100), (15, 1000), (300, 1000)] {
            let store = Store {
                latency: Duration::from_millis(latency_ms),
                connection_rate: connection_rate * MB,
                network_rate: network_rate * MB,
                ..Store::like_s3()
            };
            let (gain, _) = gain(store).await;
            let case = format!("{latency_ms} ms, {connection_rate} of {network_rate} MB/s");
            assert!(gain > 0.9, "{gain} with {case}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn fast_connection_and_slow_network_get_one_request() {
    let fast = Store {
        latency: Duration::from_millis(1),
        connection_rate: 1000 * MB,
        ..Store::like_s3()
    };
    let slow = Store {
        network_rate: 2 * MB,
        ..Store::like_s3()
    };
    assert_eq!([gain(fast).await.1, gain(slow).await.1], [1, 1]);
}

#[tokio::test(start_paused = true)]
async fn first_request_goes_on_if_the_store_refuses_all_others() {
    let store = Arc::new(Store {
        fault: Some((1, Fault::LastingRefusal)),
        ..Store::like_s3()
    });
    check(open(&ReadAhead::default(), &store, 0..SIZE).await, 0..SIZE).await;
    assert!(store.n_requests() > 1);
}

#[tokio::test(start_paused = true)]
async fn reader_that_pauses_has_eight_ranges_in_memory_and_blocks_no_other() {
    let (memory, store) = (ReadAhead::default(), Arc::new(Store::like_s3()));
    let (mut paused, mut read_bytes) = (open(&memory, &store, 0..SIZE).await, 0);
    while read_bytes < SIZE / 2 {
        read_bytes += paused.try_next().await.unwrap().unwrap().len() as u64;
    }
    sleep(Duration::from_secs(10)).await;
    let ahead_bytes = store.sent_bytes.load(Ordering::Relaxed) - read_bytes;
    assert!(ahead_bytes <= 8 * RANGE_BYTES + store.piece_bytes, "{ahead_bytes}");

    let other = Arc::new(Store::like_s3());
    check(open(&memory, &other, 0..SIZE).await, 0..SIZE).await;
    assert_eq!(other.n_requests(), 1);

    drop(paused);
    check(open(&memory, &other, 0..SIZE).await, 0..SIZE).await;
    assert!(other.n_requests() > 40);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]

    #[test]
    fn fault_of_a_range_changes_no_byte_and_stalls_for_about_a_second(
        start in 0..10 * MB,
        length in prop_oneof![0..60 * MB, Just(10 * RANGE_BYTES)],
        piece_bytes in prop_oneof![300_000..MB, Just(1 << 20)],
        fault in proptest::option::of((
            1..9_u64,
            prop_oneof![Just(Fault::Refusal), Just(Fault::Silence), Just(Fault::TooShort), Just(Fault::TooLong)],
        )),
    ) {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build().unwrap();
        let longest_wait = runtime.block_on(async {
            let (store, range) = (Arc::new(Store { piece_bytes, fault, ..Store::like_s3() }), start..start + length);
            check(open(&ReadAhead::default(), &store, range.clone()).await, range).await
        });
        prop_assert!(longest_wait < STALLED + Duration::from_millis(100), "{longest_wait:?}");
    }
}
