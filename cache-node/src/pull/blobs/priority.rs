//! Gives clients priority on this node's link and CPU over cache nodes that copy a blob which this node is fetching.
//!
//! Such a copy runs at full speed while a slow source registry is the bottleneck of the clients. The copy slows to a
//! trickle while a client's connection blocks, or while a client receives the same blob from a fast source.

use std::collections::HashMap;
use std::io;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use distribution::{BlobReader, BlobStream};
use futures::{StreamExt, stream};
use oci::{ByteRange, Digest};
use tokio::time::{Instant, sleep_until};

/// A connection counts as blocked if it takes this long to accept a chunk. Shorter delays come from the scheduler.
const BLOCKED_MIN: Duration = Duration::from_millis(10);
/// A source counts as fast if it delivers [`FAST_BYTES`] within [`FAST_TIME`], about 40 MB/s. Two copies at that rate
/// would take a noticeable share of a small machine. The cost is that the blob has a single replica for longer.
const FAST_BYTES: usize = 4 << 20;
const FAST_TIME: Duration = Duration::from_millis(100);
/// Limit of the pause that one blocked chunk causes, so that a client that has stalled costs little.
const PAUSE_MAX: Duration = Duration::from_secs(2);
/// Limit of all pauses of one copy. Even under constant load, a blob must not have a single replica for long.
const YIELD_MAX: Duration = Duration::from_secs(60);
/// A paused copy still gets [`TRICKLE_BYTES`] at this interval. Its node then sees progress, and notices in time that a
/// client of its own has begun to wait.
const TRICKLE_INTERVAL: Duration = Duration::from_millis(100);
const TRICKLE_BYTES: usize = 4096;

/// The times until which copies are paused.
#[derive(Clone, Default)]
pub(super) struct Priority(Arc<Mutex<Pauses>>);

/// The end of the pause for the copies of one blob, or of all blobs (`None`).
type Pauses = HashMap<Option<Digest>, Instant>;

impl Priority {
    /// Returns a reader for a client, which pauses all copies while its connection blocks. `download` is the digest if
    /// the blob comes from its source registry; the copies of that blob also pause while the source is fast.
    pub(super) fn of_client(&self, reader: Box<dyn BlobReader>, download: Option<Digest>) -> Box<dyn BlobReader> {
        let priority = self.clone();
        Box::new(Adapted(reader, move |mut bytes: BlobStream| {
            let mut handed_over: Option<Instant> = None;
            let (mut counted_since, mut counted_bytes) = (Instant::now(), 0);
            let watched = stream::poll_fn(move |context| {
                if let Some(since) = handed_over.take() {
                    priority.note_accepted(since.elapsed());
                }
                let item = ready!(bytes.poll_next_unpin(context));
                let now = Instant::now();
                handed_over = Some(now);
                if let Some(Ok(bytes)) = item.as_ref().filter(|_| download.is_some()) {
                    counted_bytes += bytes.len();
                }
                if counted_bytes >= FAST_BYTES {
                    if now - counted_since <= FAST_TIME {
                        priority.pause(download.clone(), FAST_TIME * 2);
                    }
                    (counted_since, counted_bytes) = (now, 0);
                }
                Poll::Ready(item)
            });
            watched.boxed()
        }))
    }

    /// Returns a reader for a copy, which yields to clients as long as `may_yield` holds.
    pub(super) fn of_copy(
        &self,
        reader: Box<dyn BlobReader>,
        digest: Digest,
        may_yield: impl Fn() -> bool + Send + 'static,
    ) -> Box<dyn BlobReader> {
        let priority = self.clone();
        Box::new(Adapted(reader, move |bytes| {
            let copy = YieldingCopy {
                bytes,
                unsent: Bytes::new(),
                priority,
                digest,
                may_yield: Box::new(may_yield),
                yielded_for: Duration::ZERO,
            };
            stream::try_unfold(copy, YieldingCopy::next).boxed()
        }))
    }

    /// The pause is twice as long as the connection has blocked, so that it lasts until the next chunk is accepted.
    fn note_accepted(&self, blocked_for: Duration) {
        if blocked_for >= BLOCKED_MIN {
            self.pause(None, (blocked_for * 2).min(PAUSE_MAX));
        }
    }

    fn pause(&self, blob: Option<Digest>, time: Duration) {
        let (mut pauses, now) = (self.lock(), Instant::now());
        pauses.retain(|_, until| *until > now);
        let until = pauses.entry(blob).or_insert(now);
        *until = (now + time).max(*until);
    }

    fn paused_until(&self, digest: &Digest) -> Option<Instant> {
        let pauses = self.lock();
        let until = pauses.get(&None).max(pauses.get(&Some(digest.clone())));
        until.copied().filter(|until| *until > Instant::now())
    }

    fn lock(&self) -> MutexGuard<'_, Pauses> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A reader whose stream passes through a function.
struct Adapted<F>(Box<dyn BlobReader>, F);

impl<F: FnOnce(BlobStream) -> BlobStream + Send> BlobReader for Adapted<F> {
    fn read(self: Box<Self>, range: Option<ByteRange>) -> BlobStream {
        (self.1)(self.0.read(range))
    }
}

struct YieldingCopy {
    bytes: BlobStream,
    unsent: Bytes,
    priority: Priority,
    digest: Digest,
    may_yield: Box<dyn Fn() -> bool + Send>,
    yielded_for: Duration,
}

impl YieldingCopy {
    async fn next(mut self) -> io::Result<Option<(Bytes, Self)>> {
        if self.unsent.is_empty() {
            match self.bytes.next().await {
                // A paused copy must not keep one of the few large buffers from the clients.
                Some(Ok(bytes)) if self.priority.paused_until(&self.digest).is_some() => {
                    self.unsent = Bytes::copy_from_slice(&bytes);
                }
                Some(bytes) => self.unsent = bytes?,
                None => return Ok(None),
            }
        }
        let began = Instant::now();
        let mut n_bytes = self.unsent.len();
        while let Some(until) = self.priority.paused_until(&self.digest)
            && self.yielded_for < YIELD_MAX
            && (self.may_yield)()
        {
            if began.elapsed() >= TRICKLE_INTERVAL {
                n_bytes = n_bytes.min(TRICKLE_BYTES);
                break;
            }
            sleep_until(until.min(began + TRICKLE_INTERVAL)).await;
        }
        self.yielded_for += began.elapsed();
        Ok(Some((self.unsent.split_to(n_bytes), self)))
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;
    use tokio::time::sleep;

    use super::*;

    const CHUNK_BYTES: usize = 1 << 20;

    /// A blob of this many chunks.
    struct Chunks(usize);

    impl BlobReader for Chunks {
        fn read(self: Box<Self>, _: Option<ByteRange>) -> BlobStream {
            let chunk = Bytes::from(vec![0; CHUNK_BYTES]);
            stream::repeat(chunk).take(self.0).map(Ok).boxed()
        }
    }

    /// Returns the time and the longest silence of a copy that begins a second after a client.
    async fn copy_beside(n_client_chunks: usize, time_per_chunk: Duration, may_yield: bool) -> (Duration, Duration) {
        let priority = Priority::default();
        let client = priority.of_client(Box::new(Chunks(n_client_chunks)), None);
        let client = client.read(None).for_each(|_| sleep(time_per_chunk));
        tokio::join!(copy(&priority, may_yield), client).0
    }

    async fn copy(priority: &Priority, may_yield: bool) -> (Duration, Duration) {
        sleep(Duration::from_secs(1)).await;
        let mut bytes = priority
            .of_copy(Box::new(Chunks(8)), Digest::sha256(b"copied"), move || may_yield)
            .read(None);
        let began = Instant::now();
        let (mut last, mut silence, mut n_bytes) = (began, Duration::ZERO, 0);
        while let Some(chunk) = bytes.next().await {
            (last, silence) = (Instant::now(), silence.max(last.elapsed()));
            n_bytes += chunk.unwrap().len();
        }
        assert_eq!(n_bytes, 8 * CHUNK_BYTES);
        (began.elapsed(), silence)
    }

    #[tokio::test(start_paused = true)]
    async fn copy_trickles_until_a_blocked_client_is_done() {
        let (time, silence) = copy_beside(100, Duration::from_millis(100), true).await;
        assert_eq!((time.as_secs(), silence), (9, TRICKLE_INTERVAL));
    }

    #[tokio::test(start_paused = true)]
    async fn copy_waits_for_a_client_that_gets_the_same_blob_from_a_fast_source() {
        for (blob, milliseconds_per_chunk, expected_seconds) in
            [(b"copied", 8, 3), (b"copied", 50, 0), (b"others", 8, 0)]
        {
            let (priority, pause) = (Priority::default(), Duration::from_millis(milliseconds_per_chunk));
            let delayed = move |bytes: BlobStream| bytes.then(move |chunk| sleep(pause).map(|()| chunk)).boxed();
            let fill = Box::new(Adapted(Box::new(Chunks(500)), delayed));
            let client = priority.of_client(fill, Some(Digest::sha256(blob))).read(None).count();
            let ((time, _), _) = tokio::join!(copy(&priority, true), client);
            assert_eq!(time.as_secs(), expected_seconds, "{milliseconds_per_chunk} ms");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn copy_yields_for_a_minute_at_most() {
        let (time, _) = copy_beside(10_000, Duration::from_millis(100), true).await;
        assert_eq!(time.as_secs(), 60);
    }

    #[tokio::test(start_paused = true)]
    async fn copy_does_not_yield_to_a_quick_or_a_stalled_client_or_if_it_may_not() {
        for (milliseconds_per_chunk, may_yield) in [(2, true), (600_000, true), (100, false)] {
            let (time, _) = copy_beside(1000, Duration::from_millis(milliseconds_per_chunk), may_yield).await;
            assert_eq!(time, Duration::ZERO, "{milliseconds_per_chunk} ms");
        }
    }
}
