//! Parallel ranges and the limits of a source, in simulated time.

use std::num::NonZero;
use std::ops::Range;

use futures::stream;
use tokio::time::{Instant, sleep, timeout};

use super::registry::{Fault, Registry};
use super::*;

const LARGE: usize = 40 * MIB;

/// Pulls the blob into an empty cache. Returns the time relative to a direct pull.
async fn pull(registry: &Registry) -> f64 {
    pull_into(&Kit::new(), registry).await
}

async fn pull_into(kit: &Kit, registry: &Registry) -> f64 {
    let began_at = Instant::now();
    let pulled = read_all(registry.client(kit).await.read(0, None)).await;
    assert!(pulled.unwrap() == registry.content);
    assert_eq!(kit.committed().await.blob.key.digest, registry.digest);
    began_at
        .elapsed()
        .div_duration_f64(registry.direct_time(registry.content.len()))
}

/// Requests the bytes up to `requested_end`, and reads only `part`.
async fn read_part(kit: &Kit, registry: &Registry, part: Range<usize>, requested_end: usize) {
    let mut bytes = registry
        .client(kit)
        .await
        .read_range(part.start as u64..requested_end as u64);
    let mut offset = part.start;
    while offset < part.end {
        let piece = bytes.next().await.unwrap().unwrap();
        assert!(registry.content[offset..].starts_with(&piece));
        offset += piece.len();
    }
}

#[tokio::test(start_paused = true)]
async fn large_blob_is_several_times_faster_if_each_connection_is_limited() {
    let registry = Registry::with_blob(LARGE);
    let ratio = pull(&registry).await;
    assert!(
        ratio < 0.25 && registry.n_downloads() < 1.02,
        "{ratio}, {}",
        registry.n_downloads()
    );
}

#[tokio::test(start_paused = true)]
async fn small_blob_gets_one_request() {
    let registry = Registry::with_blob(16 * MIB);
    pull(&registry).await;
    assert_eq!(registry.usage().n_requests, 1);
}

#[tokio::test(start_paused = true)]
async fn full_link_is_as_fast_as_before_and_gets_few_requests() {
    let template = Registry::with_blob(LARGE);
    for (latency_ms, link_rate) in [(1, 2_000_000), (70, 200_000), (70, 2_300_000), (600, 2_000_000)] {
        let registry = Registry {
            latency: Duration::from_millis(latency_ms),
            link_rate,
            ..template.unused()
        };
        let ratio = pull(&registry).await;
        let usage = registry.usage();
        let found = (ratio, usage.n_requests, usage.n_connections_max);
        assert!(
            found.0 < 1.02 && found.1 < 12 && found.2 == 2,
            "{found:?} at {link_rate}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn faulty_ranges_change_no_byte_and_cost_little_time() {
    let template = Registry::with_blob(24 * MIB);
    for (number, fault, ratio_max) in [
        (1, Fault::NoMoreRanges, 1.01),
        (1, Fault::OtherLength, 1.01),
        (1, Fault::Silence, 1.01),
        (4, Fault::Refusal, 1.0),
        (6, Fault::NoMoreRanges, 1.0),
        (6, Fault::NoMoreRequests, 1.1),
        (5, Fault::Silence, 0.6),
        (5, Fault::Drip, 0.6),
        (5, Fault::TooShort, 0.5),
        (5, Fault::TooLong, 0.5),
    ] {
        let fault = Some((number, fault));
        let registry = Registry {
            fault,
            ..template.unused()
        };
        let ratio = pull(&registry).await;
        assert!(
            ratio < ratio_max && registry.usage().n_requests > number,
            "{ratio} with {fault:?}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn client_never_times_out_if_the_source_stops_accepting_requests() {
    let template = Registry::with_blob(LARGE);
    for number in [3, 5, 7, 9] {
        let registry = Registry {
            connection_rate: 200_000,
            fault: Some((number, Fault::NoMoreRequests)),
            ..template.unused()
        };
        let (kit, mut pulled) = (Kit::new(), Vec::new());
        let mut bytes = registry.client(&kit).await.read(0, None);
        while let Some(piece) = timeout(Duration::from_secs(20), bytes.next()).await.unwrap() {
            pulled.extend_from_slice(&piece.unwrap());
        }
        assert!(pulled == registry.content && registry.usage().n_requests > number);
    }
}

#[tokio::test(start_paused = true)]
async fn wrong_ranges_are_not_stored_and_the_next_attempt_has_one_connection() {
    let (kit, fault) = (Kit::new(), Some((1, Fault::WrongByte)));
    let registry = Registry {
        fault,
        ..Registry::with_blob(20 * MIB)
    };
    let (got, error) = read_until_error(registry.client(&kit).await.read(0, None)).await;
    assert!(got.len() < registry.content.len() && matches!(error, PullError::Corrupt(_)));
    assert_eq!(kit.store.total().count, 0);

    let again = registry.unused();
    pull_into(&kit, &again).await;
    assert_eq!(again.usage().n_requests, 1);
}

#[tokio::test(start_paused = true)]
async fn clients_with_parallel_ranges_share_one_download() {
    // The SOCI snapshotter requests each part, and containerd the whole rest for each part.
    for (part_bytes, connection_rate, is_open_ended) in [
        (MIB / 4, 131_072, false),
        (MIB, 2_000_000, false),
        (MIB, 2_000_000, true),
    ] {
        let (kit, length, began_at) = (Kit::new(), 40 * part_bytes, Instant::now());
        let registry = Registry {
            connection_rate,
            ..Registry::with_blob(length)
        };
        let read = |start| {
            let end = start + part_bytes;
            read_part(&kit, &registry, start..end, if is_open_ended { length } else { end })
        };
        join_all((0..5).map(|_| stream::iter((0..length).step_by(part_bytes)).for_each_concurrent(20, read))).await;
        let ratio = began_at
            .elapsed()
            .div_duration_f64(2 * registry.direct_time(part_bytes));
        kit.committed().await;
        assert!(
            ratio < 1.2 && registry.n_downloads() < 1.1,
            "{ratio}, {}",
            registry.n_downloads()
        );
    }
}

#[tokio::test(start_paused = true)]
async fn end_of_a_blob_comes_at_once_even_if_the_disk_is_full() {
    let registry = Registry::with_blob(8 * MIB);
    for quota_bytes in [None, Some(0)] {
        let (kit, began_at) = (Kit::new(), Instant::now());
        kit.store.set_quota(quota_bytes);
        read_part(&kit, &registry, 8 * MIB - 100..8 * MIB, 8 * MIB).await;
        assert!(began_at.elapsed() < 3 * registry.latency);
    }
}

#[tokio::test(start_paused = true)]
async fn range_continues_at_once_if_the_disk_becomes_full() {
    let (kit, registry, began_at) = (Kit::new(), Registry::with_blob(12 * MIB), Instant::now());
    let fill_up = async {
        sleep(registry.direct_time(MIB)).await;
        kit.store.set_quota(Some(0));
    };
    tokio::join!(read_part(&kit, &registry, 10 * MIB..12 * MIB, 12 * MIB), fill_up);
    assert!(began_at.elapsed() < registry.direct_time(3 * MIB));
}

#[tokio::test(start_paused = true)]
async fn forwarded_range_is_requested_again_after_a_refusal() {
    let (kit, mut registry, began_at) = (Kit::new(), Registry::with_blob(8 * MIB), Instant::now());
    registry.fault = Some((1, Fault::Refusal));
    kit.store.set_quota(Some(0));
    read_part(&kit, &registry, 8 * MIB - 100..8 * MIB, 8 * MIB).await;
    assert!(began_at.elapsed() < Duration::from_secs(1));
}

#[tokio::test(start_paused = true)]
async fn random_ranges_are_correct_whatever_fails() {
    let template = Registry::with_blob(2 * MIB);
    let faults = [
        Fault::Refusal,
        Fault::NoMoreRanges,
        Fault::NoMoreRequests,
        Fault::Silence,
        Fault::TooShort,
        Fault::TooLong,
    ];
    for seed in 0..60 {
        println!("seed {seed}");
        let mut random = fastrand::Rng::with_seed(seed);
        let (kit, fault) = (Kit::new(), Some((random.usize(1..8), random.choice(faults).unwrap())));
        let registry = Registry {
            fault,
            connection_rate: 200_000,
            ..template.unused()
        };
        let read = async |(start, length, delay_ms): (usize, usize, u64)| {
            sleep(Duration::from_millis(delay_ms)).await;
            let end = (start + length).min(2 * MIB);
            read_part(&kit, &registry, start..end, end).await;
        };
        let began_at = Instant::now();
        join_all((0..12).map(|_| read((random.usize(..2 * MIB), random.usize(1..MIB / 2), random.u64(..3000))))).await;
        kit.committed().await;
        assert!(began_at.elapsed() < 2 * registry.direct_time(2 * MIB));
    }
}

#[tokio::test(start_paused = true)]
async fn ranges_keep_to_the_limit_of_connections() {
    let template = Registry::with_blob(24 * MIB);
    for (max, ratio_max) in [(1, 1.01), (2, 0.65), (4, 0.55)] {
        let mut registry = template.unused();
        registry.limits.connections_max = NonZero::new(max);
        let ratio = pull(&registry).await;
        assert_eq!(registry.usage().n_connections_max, max);
        assert!(ratio < ratio_max, "{ratio} with {max}");
    }
}

#[tokio::test(start_paused = true)]
async fn large_blob_gets_a_dozen_requests() {
    let registry = Registry::with_blob(LARGE);
    pull(&registry).await;
    let n_requests = registry.usage().n_requests;
    assert!(n_requests <= 14, "{n_requests}");
}

#[tokio::test(start_paused = true)]
async fn read_ahead_closes_connections_when_another_pull_is_refused() {
    let registry = Registry::with_blob(LARGE);
    let refuse = async {
        sleep(Duration::from_secs(2)).await;
        let gate = registry.usage().gate.clone();
        let n_before = registry.usage().n_connections();
        gate.note_response(http::StatusCode::SERVICE_UNAVAILABLE, None);
        sleep(Duration::from_millis(200)).await;
        let n_after = registry.usage().n_connections();
        assert!(n_before >= 4 && n_after <= n_before / 2, "{n_before}, then {n_after}");
    };
    let (ratio, ()) = tokio::join!(pull(&registry), refuse);
    assert!(ratio < 0.7, "{ratio}");
}

/// Starts three downloads of a million bytes without clients, over one connection at a tenth of that per second.
fn start_limited_downloads(kit: &Kit) -> [Registry; 3] {
    let usage = Arc::default();
    [0, 1, 2].map(|number| {
        let mut registry = Registry::with_blob(1_000_000 + number);
        registry.usage = Arc::clone(&usage);
        registry.limits.connections_max = NonZero::new(1);
        registry.limits.background_bytes_per_second = NonZero::new(100_000);
        drop(registry.attach(kit));
        registry
    })
}

#[tokio::test(start_paused = true)]
async fn downloads_without_clients_share_the_limits_of_their_source() {
    let (kit, began_at) = (Kit::new(), Instant::now());
    let [registry, ..] = start_limited_downloads(&kit);
    let copy = read_all(registry.attach(&kit).read(0, None)).await;
    assert!(copy.is_ok() && began_at.elapsed().as_secs() >= 8);
    kit.settled().await;
    assert_eq!((kit.store.total().count, registry.usage().n_connections_max), (3, 1));
    assert!(
        (29..=31).contains(&began_at.elapsed().as_secs()),
        "{:?}",
        began_at.elapsed()
    );
}

#[tokio::test(start_paused = true)]
async fn limits_of_a_source_delay_no_client() {
    let kit = Kit::new();
    let [throttled, _, waiting] = start_limited_downloads(&kit);
    sleep(Duration::from_secs(1)).await;
    assert!(pull_into(&kit, &waiting).await < 1.05);
    assert!(pull_into(&kit, &throttled).await < 1.05);
}
