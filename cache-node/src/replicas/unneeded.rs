//! Deletes the replicas on this disk that the cluster does not need: the state has no record of the blob, and no
//! manifest names it.
//!
//! A record could still be in flight: this node may have proposed the replica, and the state that it reads may lag. So
//! a replica is first only marked, with the number of the last GC run. It is deleted after a later GC run if there is
//! still no record. A proposal names the last GC run before the replica was seen, and is refused after a later GC run.
//! Claiming a replica for a proposal and deleting it happen under one lock. So no record ever relies on a deleted
//! replica: the proposal was either recorded in time or is refused.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use async_trait::async_trait;
use daemon::policy_timer::scaled;
use daemon::runtime::one_line;
use meta::{Gen, NodeId, ReadError, view};
use oci::Digest;
use raft::MetaHandle;
use tokio::sync::Mutex as AsyncMutex;
use tokio::time::Instant;

use crate::blob_store::disk::Thresholds;
use crate::blob_store::generations::EPOCH_UNKNOWN;
use crate::blob_store::{BlobKey, BlobStat, BlobStore};
use crate::proposals::StoredReplicas;
use crate::replicas::delete::{self, BlobStatus, Evidence};
use crate::replicas::extra::ExtraReplicas;
use crate::worker::{Next, Worker, WorkerError};

/// Maximum number of replicas deleted in a row, before other tasks get to use the disk.
const DELETIONS_MAX: usize = 100;
/// Maximum number of marked replicas in memory. A later scan finds the omitted replicas again.
const MARKED_MAX: usize = 20_000;
/// A replica is deleted once another GC run has taken place since it was marked, which is enough for the proof above.
const GC_RUNS_MIN: u64 = 1;
/// A marked replica also stays for at least this long. By then, the manifest of a newly stored blob is recorded, and so
/// is the manifest of an image that was removed just as somebody pulled it ([`crate::images::gc::usage_log`]).
const MARKED_MIN: Duration = Duration::from_secs(20);
/// The same time for the replica of a removed image while new blobs wait for its space.
const MARKED_MIN_IF_SHORT: Duration = Duration::from_secs(3);
/// A replica that was read within this time stays: a client may want another part of it.
const READ_WITHIN: Duration = Duration::from_secs(60);

/// A replica that the cluster does not seem to need.
#[derive(Debug, Clone, Copy)]
struct Mark {
    size_bytes: u64,
    /// Whether this node has seen the cluster remove the blob.
    is_removed: bool,
    /// Number of the last GC run when the replica was marked; `None` until this node has caught up with the cluster.
    collection: Option<u64>,
    noted_at: Instant,
    read_at: Option<Instant>,
}

/// The replicas on this disk that are about to be deleted.
pub(crate) struct UnneededReplicas {
    store: Arc<dyn BlobStore>,
    marks: Mutex<BTreeMap<BlobKey, Mark>>,
    /// Locked while a replica is claimed or deleted.
    deciding: AsyncMutex<()>,
}

impl UnneededReplicas {
    pub(crate) fn new(store: Arc<dyn BlobStore>) -> Self {
        Self {
            store,
            marks: Mutex::default(),
            deciding: AsyncMutex::default(),
        }
    }

    /// Notes a replica of a blob that the state neither records nor names, and that may be inherited ([`is_own`]). Such
    /// replicas may stay marked for months, so they take only half of the marks.
    pub(crate) fn note(&self, copy: BlobStat) {
        self.add(copy, false, MARKED_MAX / 2);
    }

    /// Notes a replica of a blob whose record was just removed. It is deleted even if it is inherited.
    pub(crate) fn note_removed(&self, copy: BlobStat) {
        self.add(copy, true, MARKED_MAX);
    }

    fn add(&self, copy: BlobStat, is_removed: bool, marked_max: usize) {
        let mut marks = self.lock();
        if marks.len() < marked_max {
            let mark = marks.entry(copy.key).or_insert(Mark {
                size_bytes: copy.size_bytes,
                is_removed,
                collection: None,
                noted_at: Instant::now(),
                read_at: None,
            });
            mark.is_removed |= is_removed;
        }
    }

    /// Returns the size of the replicas whose records were removed. Their space is free within seconds.
    pub(crate) fn removed_bytes(&self) -> u64 {
        let marks = self.lock();
        marks
            .values()
            .filter(|mark| mark.is_removed)
            .map(|mark| mark.size_bytes)
            .sum()
    }

    fn is_removed(&self, key: &BlobKey) -> bool {
        self.lock().get(key).is_some_and(|mark| mark.is_removed)
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<BlobKey, Mark>> {
        self.marks.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn unmark(&self, digest: &Digest) {
        let mut marks = self.lock();
        let of_digest: Vec<BlobKey> = marks_of(&mut marks, digest).map(|(key, _)| key.clone()).collect();
        for key in of_digest {
            marks.remove(&key);
        }
    }

    fn has_unmarked(&self) -> bool {
        self.lock().values().any(|mark| mark.collection.is_none())
    }

    /// Marks the noted replicas. `collection` must come from a state that includes everything committed before.
    pub(super) fn mark(&self, collection: u64) {
        let mut marks = self.lock();
        let noted = marks.values_mut().filter(|mark| mark.collection.is_none());
        noted.for_each(|mark| mark.collection = Some(collection));
    }

    /// Returns replicas that were marked long enough ago, and are not being read.
    pub(super) fn due(&self, collection: u64, is_short: bool) -> Vec<(BlobKey, u64)> {
        let (marks, now) = (self.lock(), Instant::now());
        let is_due = |mark: &Mark| {
            let is_read = mark
                .read_at
                .is_some_and(|at| now.duration_since(at) < scaled(READ_WITHIN));
            let marked_min = if is_short && mark.is_removed {
                MARKED_MIN_IF_SHORT
            } else {
                scaled(MARKED_MIN)
            };
            let is_old = now.duration_since(mark.noted_at) >= marked_min;
            let is_settled = mark.collection.is_some_and(|marked| marked + GC_RUNS_MIN <= collection);
            is_old && is_settled && !is_read
        };
        let due = marks.iter().filter(|(_, mark)| is_due(mark));
        due.map(|(key, mark)| (key.clone(), mark.size_bytes)).collect()
    }

    /// Deletes a marked replica, unless it is needed now. Returns whether it did.
    pub(super) async fn delete(
        &self,
        key: &BlobKey,
        status: impl Fn() -> Result<BlobStatus, ReadError>,
    ) -> Result<bool, WorkerError> {
        let _deciding = self.deciding.lock().await;
        // The replica may have been claimed since. If it cannot be deleted, a later scan notes it again, and it does
        // not block other deletions until then.
        if self.lock().remove(key).is_none() {
            return Ok(false);
        }
        Ok(delete::delete(&*self.store, key, status()?, Evidence::Unclaimed).await?)
    }
}

#[async_trait]
impl StoredReplicas for UnneededReplicas {
    async fn claim(&self, digest: &Digest) -> bool {
        let _deciding = self.deciding.lock().await;
        self.unmark(digest);
        !matches!(self.store.find(digest).await, Ok(None))
    }

    fn note_read(&self, digest: &Digest) {
        let now = Instant::now();
        marks_of(&mut self.lock(), digest).for_each(|(_, mark)| mark.read_at = Some(now));
    }
}

/// Returns the marked replicas of a blob. Every pull calls this, so it looks up a range instead of scanning all marks.
fn marks_of<'a>(
    marks: &'a mut BTreeMap<BlobKey, Mark>,
    digest: &'a Digest,
) -> impl Iterator<Item = (&'a BlobKey, &'a mut Mark)> {
    let first = BlobKey {
        digest: digest.clone(),
        generation: Gen::NO_COPY,
    };
    marks
        .range_mut(first..)
        .take_while(move |(key, _)| key.digest == *digest)
}

/// The worker that deletes the marked replicas.
pub(crate) struct UnneededDeletions {
    pub metadata: MetaHandle,
    pub store: Arc<dyn BlobStore>,
    pub copies: Arc<UnneededReplicas>,
    /// Is notified when space was reclaimed.
    pub extra_copies: Arc<ExtraReplicas>,
}

impl Worker for UnneededDeletions {
    const NAME: &'static str = "unneeded replicas";
    const INTERVAL: Duration = Duration::from_secs(1);

    async fn step(&mut self) -> Result<Next, WorkerError> {
        let copies = &self.copies;
        if copies.has_unmarked() {
            // Proposals of an earlier process of this node may be committed, but not applied here yet.
            self.metadata.linearizable().await?;
            copies.mark(view::collection(&self.metadata.local())?.number);
        }
        if copies.lock().is_empty() {
            return Ok(Next::Interval);
        }
        let (node, is_short) = (self.metadata.member().node, self.is_short().await);
        let due = copies.due(view::collection(&self.metadata.local())?.number, is_short);
        let epoch = view::cluster(&self.metadata.local())?.map_or(0, |cluster| cluster.epoch);
        let due = due
            .into_iter()
            .filter(|(key, _)| is_short || is_own(key, node, epoch) || copies.is_removed(key));
        let (mut n_deleted, mut deleted_bytes) = (0_u64, 0);
        for (key, size_bytes) in due.take(DELETIONS_MAX) {
            let status = || BlobStatus::of(&self.metadata.local(), &key.digest);
            match copies.delete(&key, status).await {
                Ok(true) => {
                    n_deleted += 1;
                    deleted_bytes += size_bytes;
                }
                Ok(false) => {}
                Err(error) => tracing::warn!(blob = %key, error = one_line(&error), "unneeded replica not deleted"),
            }
        }
        if n_deleted > 0 {
            tracing::info!(
                n_deleted,
                deleted_bytes,
                "replicas deleted that no image needs any more"
            );
            self.extra_copies.note_reclaimed();
        }
        Ok(Next::Interval)
    }
}

impl UnneededDeletions {
    async fn is_short(&self) -> bool {
        let space = self.store.space().await;
        space.is_ok_and(|space| {
            space.refused_bytes.is_some() || space.free_bytes < Thresholds::of(space.total_bytes).low_bytes
        })
    }
}

/// Whether this node wrote the replica under its current member id and in the current epoch. Other replicas are
/// inherited: a disk that rejoins may bring images that the cluster does not know, and after a lost quorum the cluster
/// may have forgotten some images. Inherited replicas save a download from the source registry, so they stay while
/// there is free space.
fn is_own(key: &BlobKey, node: NodeId, epoch: u64) -> bool {
    let Gen { epoch: written_in, .. } = key.generation;
    key.generation.node == node && (written_in == epoch || written_in == EPOCH_UNKNOWN)
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::blob_store::memory::MemoryBlobStore;
    use crate::blob_store::suite::{key_of, put};

    async fn marked(collection: u64) -> (UnneededReplicas, BlobKey) {
        let (store, key) = (MemoryBlobStore::default(), key_of(b"blob", 1));
        put(&store, &key, &Bytes::from_static(b"blob")).await;
        let copies = UnneededReplicas::new(Arc::new(store));
        copies.note(BlobStat {
            key: key.clone(),
            size_bytes: 4,
        });
        assert!(copies.has_unmarked() && copies.due(u64::MAX, false).is_empty());
        copies.mark(collection);
        (copies, key)
    }

    #[tokio::test(start_paused = true)]
    async fn copy_is_deleted_after_later_collections_if_it_is_still_not_needed() {
        let (copies, key) = marked(5).await;
        assert!(
            copies.due(u64::MAX, false).is_empty(),
            "an image may need it in a moment"
        );
        tokio::time::advance(MARKED_MIN).await;
        assert!(copies.due(5 + GC_RUNS_MIN - 1, false).is_empty());
        assert_eq!(copies.due(5 + GC_RUNS_MIN, false), [(key.clone(), 4)]);
        assert!(copies.delete(&key, || Ok(BlobStatus::Unknown)).await.unwrap());
        assert!(copies.store.find(&key.digest).await.unwrap().is_none());
        assert!(copies.due(u64::MAX, false).is_empty());
    }

    #[test]
    fn replicas_of_an_earlier_epoch_or_member_are_inherited() {
        let is_own = |node, epoch| {
            let mut key = key_of(b"blob", 1);
            (key.generation.node, key.generation.epoch) = (NodeId::new(node), epoch);
            is_own(&key, NodeId::new(3), 2000)
        };
        assert!(is_own(3, 2000) && is_own(3, EPOCH_UNKNOWN));
        assert!(!is_own(2, 2000) && !is_own(3, 1000));
    }

    #[tokio::test]
    async fn copy_that_is_needed_again_or_claimed_stays() {
        let (copies, key) = marked(5).await;
        assert!(
            !copies.delete(&key, || Ok(BlobStatus::OnNodes)).await.unwrap(),
            "recorded since"
        );
        let (copies, key) = marked(5).await;
        assert!(copies.claim(&key.digest).await);
        assert!(
            !copies.delete(&key, || Ok(BlobStatus::Unknown)).await.unwrap(),
            "proposed since"
        );
        assert!(copies.store.find(&key.digest).await.unwrap().is_some());
        assert!(!copies.claim(&Digest::sha256(b"deleted")).await);
    }

    #[tokio::test(start_paused = true)]
    async fn copy_that_is_being_read_stays_for_a_while() {
        let (copies, key) = marked(5).await;
        tokio::time::advance(MARKED_MIN).await;
        copies.note_read(&key.digest);
        assert!(copies.due(u64::MAX, false).is_empty());
        tokio::time::advance(READ_WITHIN).await;
        assert_eq!(copies.due(u64::MAX, false).len(), 1);
    }

    #[test]
    fn inherited_replicas_leave_marks_for_those_of_removed_images() {
        let copies = UnneededReplicas::new(Arc::new(MemoryBlobStore::default()));
        let copy = |number: usize| BlobStat {
            key: key_of(&number.to_be_bytes(), 1),
            size_bytes: 8,
        };
        (0..MARKED_MAX).for_each(|number| copies.note(copy(number)));
        for number in [0, MARKED_MAX] {
            assert!(!copies.is_removed(&copy(number).key));
            copies.note_removed(copy(number));
            assert!(copies.is_removed(&copy(number).key));
        }
    }
}
