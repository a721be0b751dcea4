//! Reclaims disk space by evicting replicas of blobs that are in the object store, least recently read first.
//!
//! Each object is checked just before its replica is evicted. So nothing is evicted while the object store is
//! unreachable, or if it has lost the object.

use std::collections::BinaryHeap;
use std::sync::Arc;
use std::time::Duration;

use daemon::runtime::one_line;
use futures::{StreamExt, TryStreamExt, stream};
use meta::{BlobHome, ObjectName, view};
use tokio::task::yield_now;
use tokio::time::Instant;

use super::{ObjectError, Objects};
use crate::blob_store::BlobKey;
use crate::replicas::extra::{FreeSpace, spare_bytes};
use crate::worker::{Next, Worker, WorkerError};

/// Maximum number of replicas that one scan finds.
const FOUND_MAX: usize = 5000;
const PAGE: usize = 1000;
const REQUESTS_AT_ONCE: usize = 8;
/// Scans take at most one part in this many of the time.
const SEARCH_SHARE: u32 = 10;

/// A replica that may be evicted. Candidates are evicted in ascending order.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Candidate {
    used_at_ms: u64,
    copy: BlobKey,
    size_bytes: u64,
    object: ObjectName,
}

/// The worker that evicts the replicas.
pub(super) struct Eviction {
    objects: Arc<Objects>,
    room: FreeSpace,
}

impl Eviction {
    pub(super) fn new(objects: Arc<Objects>) -> Self {
        let room = FreeSpace::default();
        Self { objects, room }
    }
}

impl Worker for Eviction {
    const NAME: &'static str = "replica eviction";
    const INTERVAL: Duration = Duration::from_secs(1);

    async fn step(&mut self) -> Result<Next, WorkerError> {
        let store = &self.objects.parts.store;
        // The disk monitor reports a disk that does not respond.
        if let Ok(space) = store.space().await {
            let spare_bytes = spare_bytes(space, store.total().bytes);
            let missing_bytes = self.room.missing_bytes(space, store.total().bytes).min(spare_bytes);
            if missing_bytes > 0 {
                reclaim_space(&self.objects, missing_bytes).await?;
            }
        }
        Ok(Next::Interval)
    }
}

async fn reclaim_space(objects: &Objects, missing_bytes: u64) -> Result<(), ObjectError> {
    let parts = &objects.parts;
    if !parts.bucket.health.is_owned() || view::blob_home(&parts.metadata.local())? != BlobHome::Store {
        return Ok(());
    }
    // A lagging node may not know that the blobs are moving back to the nodes.
    parts.metadata.linearizable().await?;
    let began_at = Instant::now();
    let mut candidates = search(objects).await?;
    let next_search_at = began_at + began_at.elapsed() * SEARCH_SHARE;
    let mut freed_bytes = 0;
    candidates.retain(|candidate| {
        let is_needed = freed_bytes < missing_bytes;
        freed_bytes += candidate.size_bytes;
        is_needed
    });
    let evictions = stream::iter(candidates).map(|candidate| evict(objects, candidate));
    let evicted = evictions.buffer_unordered(REQUESTS_AT_ONCE).try_collect::<()>().await;
    tokio::time::sleep_until(next_search_at).await;
    evicted
}

async fn search(objects: &Objects) -> Result<Vec<Candidate>, ObjectError> {
    let (parts, mut oldest, mut after) = (&objects.parts, BinaryHeap::new(), None);
    loop {
        let (page, state) = (parts.store.list(after.as_ref(), PAGE).await?, parts.metadata.local());
        let Some(last) = page.last() else {
            return Ok(oldest.into_sorted_vec());
        };
        after = Some(last.key.clone());
        for copy in page {
            let digest = copy.key.digest.clone();
            let generation = match view::blob(&state, &digest)? {
                Some(blob) if !view::record_needs_copies(&state, &digest, &blob)? => blob.object,
                _ => None,
            };
            let Some(generation) = generation else { continue };
            let fetched_at_ms = parts.provenance.of(&digest).map(|origin| origin.fetched_at_ms);
            let used_at_ms = parts.read_times.last_read_ms(&digest).max(fetched_at_ms).unwrap_or(0);
            let object = ObjectName { digest, generation };
            if !parts.bucket.health.is_bad(&object) {
                oldest.push(Candidate {
                    used_at_ms,
                    copy: copy.key,
                    size_bytes: copy.size_bytes,
                    object,
                });
            }
            if oldest.len() > FOUND_MAX {
                oldest.pop();
            }
        }
        yield_now().await;
    }
}

async fn evict(objects: &Objects, candidate: Candidate) -> Result<(), ObjectError> {
    let (parts, bucket) = (&objects.parts, &objects.parts.bucket);
    if bucket.size(&bucket.layout.blob(&candidate.object)).await? != Some(candidate.size_bytes) {
        bucket.health.note_missing(&candidate.object);
        return Ok(());
    }
    match parts.own_replicas.evict(&candidate.copy).await {
        Ok(true) => parts.extra_copies.note_reclaimed(),
        Ok(false) => {}
        Err(error) => tracing::debug!(error = one_line(&error), "replica not evicted"),
    }
    Ok(())
}
