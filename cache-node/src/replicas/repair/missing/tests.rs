//! The order of the copies, and what is counted as missing.

use std::assert_matches;

use super::*;

fn blob(name: u32, n_replicas: u32) -> MissingBlob {
    MissingBlob {
        digest: Digest::sha256(&name.to_be_bytes()),
        size_bytes: 1,
        n_replicas: Some(n_replicas),
    }
}

fn missing(blobs: impl IntoIterator<Item = MissingBlob>) -> MissingCopies {
    let mut missing = MissingCopies::default();
    blobs.into_iter().for_each(|blob| missing.add(blob));
    missing
}

#[test]
fn blobs_with_the_fewest_replicas_left_come_first() {
    let new = MissingBlob {
        n_replicas: None,
        ..blob(4, 0)
    };
    let blobs = [blob(0, 3), blob(1, 0), blob(2, 2), new, blob(3, 4)];
    let mut missing = missing(blobs.clone());
    let order = [3, 2, 0, 4, 1].map(|index: usize| Some(blobs[index].clone()));
    assert_eq!([(); 5].map(|()| missing.take()), order);
    assert_eq!(missing.next(Instant::now()), Next::Nothing);
}

#[test]
fn failed_replicas_are_retried_after_growing_pauses() {
    let (mut missing, start) = (missing([blob(0, 1)]), Instant::now());
    let mut attempts = Vec::new();
    let mut now = start;
    while attempts.len() < 9 {
        match missing.next(now) {
            Next::Now => {
                let blob = missing.take().unwrap();
                attempts.push((now - start).as_secs());
                missing.add(blob.clone());
                missing.end(&blob.digest, true, now);
            }
            Next::RetryAt(retry_at) => now = retry_at,
            Next::Nothing => panic!("the blob is still missing"),
        }
    }
    assert_eq!(attempts, [0, 5, 15, 35, 75, 155, 315, 615, 915]);
}

#[test]
fn failed_replicas_are_retried_at_once_when_a_node_returns() {
    let (mut missing, now) = (missing([blob(0, 1)]), Instant::now());
    let taken = missing.take().unwrap();
    missing.end(&taken.digest, true, now);
    assert_matches!(missing.next(now), Next::RetryAt(_));
    missing.retry_now();
    assert_eq!(missing.next(now), Next::Now);
}

#[test]
fn blob_is_missing_until_its_copy_is_made_or_found_in_any_state() {
    let (mut missing, now) = (missing((0..4).map(|name| blob(name, 1))), Instant::now());
    let (failed, in_progress, made) = (
        missing.take().unwrap(),
        missing.take().unwrap(),
        missing.take().unwrap(),
    );
    missing.end(&failed.digest, true, now);
    missing.end(&made.digest, false, now);
    assert_eq!(missing.total(), BlobCount { count: 3, bytes: 3 });
    for name in 0..4 {
        missing.remove(&blob(name, 1).digest);
    }
    missing.end(&in_progress.digest, true, now);
    assert_eq!(missing.total(), BlobCount::default());
    assert_eq!(missing.next(now), Next::Nothing);
    missing.add(made.clone());
    assert_eq!(missing.take(), Some(made), "it got lost again");
}

#[test]
fn blobs_in_memory_are_limited_to_the_most_urgent_and_all_are_counted() {
    let mut missing = missing((0..BLOBS_MAX as u32).map(|name| blob(name, 2)));
    missing.add(blob(u32::MAX, 1));
    missing.add(blob(u32::MAX - 1, 3));
    assert_eq!(missing.blobs.len(), BLOBS_MAX);
    assert!(missing.is_counted(&blob(u32::MAX, 1).digest) && !missing.is_counted(&blob(u32::MAX - 1, 3).digest));
    assert_eq!(missing.total().count, BLOBS_MAX as u64 + 2);
}

#[test]
fn scan_finds_forgotten_blobs_again_when_there_is_space() {
    let (n_blobs, now) = (BLOBS_MAX as u32 + 5, Instant::now());
    let mut missing = missing((0..n_blobs).map(|name| blob(name, 1)));
    let mut copied = BTreeSet::new();
    while !missing.needs_scan() {
        let taken = missing.take().unwrap();
        missing.end(&taken.digest, false, now);
        copied.insert(taken.digest);
    }
    assert_eq!(copied.len(), BLOBS_MAX / 2 + 1, "not only when all are copied");
    let n_missing = u64::from(n_blobs) - copied.len() as u64;
    missing.begin_scan();
    let is_missing = |blob: &MissingBlob| !copied.contains(&blob.digest);
    for blob in (0..n_blobs).map(|name| blob(name, 1)).filter(is_missing) {
        assert_eq!(missing.total().count, n_missing);
        missing.add(blob);
    }
    missing.end_scan();
    assert_eq!(
        (missing.total().count, missing.blobs.len() as u64),
        (n_missing, n_missing)
    );
    assert!(!missing.needs_scan());
}

#[test]
fn replicas_are_counted_again_when_other_nodes_share_the_blobs() {
    let mut missing = missing([blob(0, 1), blob(1, 2)]);
    missing.outdate_counts();
    assert!(!missing.is_counted(&blob(0, 1).digest));
    missing.add(MissingBlob {
        n_replicas: None,
        ..blob(0, 1)
    });
    assert!(!missing.is_counted(&blob(0, 1).digest), "nobody was asked");
    missing.add(blob(0, 3));
    assert!(missing.is_counted(&blob(0, 3).digest));
    assert_eq!([missing.take(), missing.take()], [Some(blob(1, 2)), Some(blob(0, 3))]);
}
