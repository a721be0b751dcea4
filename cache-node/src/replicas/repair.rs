//! Makes the replicas that this node should have, and proposes blobs that are stored here but not recorded in the
//! cluster.
//!
//! [`worker`] checks each changed blob individually. A scan of all blobs eventually repairs the effects of a crash, a
//! lost proposal or an unavailable node, but runs only if there is a reason ([`pace`]). [`copier`] fetches the missing
//! replicas from other nodes, starting with the blobs that have the fewest replicas ([`missing`]).

mod copier;
mod enqueuer;
mod missing;
mod node_comparison;
mod node_copying;
mod nodes;
mod pace;
mod worker;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use oci::Digest;
use proto::report::{BlobCount, CopyCount};
use raft::MetaHandle;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use crate::blob_store::BlobStore;
use crate::blob_store::provenance::Provenance;
use crate::peers::Peers;
use crate::proposals::Proposals;
use crate::pull::blobs::Blobs;
use crate::replicas::extra::ExtraReplicas;
use crate::replicas::unneeded::UnneededReplicas;
use crate::worker::Workers;
use copier::CopyQueue;
use enqueuer::{Enqueuer, have_other_nodes};
use node_comparison::NodeComparison;
use node_copying::NodeCopying;

/// How often progress is reported to callers that wait for all replicas.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);

/// Dependencies of the workers.
#[derive(Clone)]
pub(crate) struct RepairParts {
    pub metadata: MetaHandle,
    pub peers: Peers,
    pub blobs: Arc<Blobs>,
    pub store: Arc<dyn BlobStore>,
    pub provenance: Arc<Provenance>,
    /// Tracks the replicas that this node need not have.
    pub extra_copies: Arc<ExtraReplicas>,
    /// Tracks the replicas that nobody needs.
    pub unneeded_replicas: Arc<UnneededReplicas>,
    pub proposals: Proposals,
}

/// The replicas on this node.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Inventory {
    /// Replicas that this node should have.
    pub copies: CopyCount,
    /// Blobs that this node has.
    pub blobs: BlobCount,
    /// The subset of `blobs` that this node need not have, because other nodes should.
    pub extra_copies: BlobCount,
    /// Whether the numbers predate this node's start or a change in the set of nodes.
    pub is_outdated: bool,
}

/// Results of the last complete scan.
#[derive(Debug, Clone, Copy, Default)]
struct ScanResult {
    /// Whether there was a complete scan since the start.
    is_known: bool,
    /// Number of replicas that this node should have.
    n_expected: u64,
    extra_copies: BlobCount,
    /// When the scan began. `None` if the nodes that share the blobs have changed since.
    began_at: Option<Instant>,
}

/// Counts the replicas on this node. Clones share the results of the scans.
#[derive(Clone)]
pub(crate) struct ReplicaScans {
    results: watch::Receiver<ScanResult>,
    is_requested: Arc<AtomicBool>,
    queue: Arc<CopyQueue>,
    extra_copies: Arc<ExtraReplicas>,
    store: Arc<dyn BlobStore>,
}

impl ReplicaScans {
    /// Returns the inventory. The counts of blobs and missing replicas are current. All other counts date from the last
    /// full scan, minus the extra replicas that were deleted since.
    pub(crate) fn inventory(&self) -> Inventory {
        let (result, missing) = (*self.results.borrow(), self.queue.total());
        let deleted = self.extra_copies.deleted_since_last_scan();
        Inventory {
            copies: CopyCount {
                // Before the first scan ends, only the missing replicas have been counted.
                expected: result.n_expected.max(missing.count),
                missing: missing.count,
                missing_bytes: missing.bytes,
            },
            blobs: self.store.total(),
            is_outdated: result.began_at.is_none(),
            extra_copies: BlobCount {
                count: result.extra_copies.count.saturating_sub(deleted.count),
                bytes: result.extra_copies.bytes.saturating_sub(deleted.bytes),
            },
        }
    }

    /// Whether this node has looked for missing replicas since it started.
    pub(crate) fn has_searched(&self) -> bool {
        self.results.borrow().is_known
    }

    /// Waits until this node has had all its replicas at some time after this call. `progress` gets the numbers every
    /// second. It does not wait for blobs that have failed to copy and `may_be_missing`.
    pub(crate) async fn wait_complete<F: Future<Output = bool>>(
        &self,
        progress: impl Fn(&Inventory),
        may_be_missing: impl Fn(Vec<Digest>) -> F,
    ) {
        let since = Instant::now();
        self.is_requested.store(true, Ordering::Relaxed);
        loop {
            let (inventory, began_at) = (self.inventory(), self.results.borrow().began_at);
            progress(&inventory);
            if began_at >= Some(since)
                && let Some(missing) = self.queue.all_failed()
            {
                let n_blobs = missing.len();
                if n_blobs == 0 {
                    return;
                }
                if may_be_missing(missing).await {
                    tracing::warn!(n_blobs, "blobs are lost or do not fit, not waiting for their replicas");
                    return;
                }
            }
            sleep(PROGRESS_INTERVAL).await;
        }
    }

    /// Whether a new disk can do without these blobs: each is lost, or does not fit and outlives the next node's disk.
    ///
    /// Otherwise the other nodes would wait for this node in vain, and would stop at their deadline while they hold the
    /// last replicas of all other blobs.
    pub(crate) async fn may_be_missing(&self, peers: &Peers, blobs: Vec<Digest>) -> bool {
        let space = self.store.space().await;
        let is_full = space.is_ok_and(|space| space.free_bytes < self.queue.total().bytes);
        have_other_nodes(peers, &blobs, |n_replicas| {
            n_replicas == 0 || (is_full && n_replicas >= 2)
        })
        .await
    }
}

/// Starts the search for missing replicas, and the copier.
pub(crate) fn start(parts: RepairParts, workers: &Workers) -> ReplicaScans {
    let (tx, results) = watch::channel(ScanResult::default());
    let enqueuer = Enqueuer {
        queue: Arc::default(),
        peers: parts.peers.clone(),
    };
    let scans = ReplicaScans {
        results,
        is_requested: Arc::default(),
        queue: Arc::clone(&enqueuer.queue),
        extra_copies: Arc::clone(&parts.extra_copies),
        store: Arc::clone(&parts.store),
    };
    let (queue, copying) = (Arc::clone(&scans.queue), NodeCopying::new(&parts));
    let stop = workers.tasks().stop_token();
    workers.tasks().spawn_critical("copier", async move {
        stop.run_until_cancelled_owned(copier::run(&queue, &copying)).await;
    });
    let comparison = NodeComparison::new(parts, enqueuer, tx, Arc::clone(&scans.is_requested));
    workers.start(worker::Comparer::new(comparison));
    scans
}

#[cfg(test)]
mod tests {
    use tokio::time::{advance, timeout};

    use super::missing::MissingBlob;
    use super::*;
    use crate::blob_store::memory::MemoryBlobStore;

    #[tokio::test(start_paused = true)]
    async fn replicas_are_complete_after_a_later_scan_once_none_is_missing() {
        let (results, receiver) = watch::channel(ScanResult::default());
        let scans = ReplicaScans {
            results: receiver,
            is_requested: Arc::default(),
            queue: Arc::default(),
            extra_copies: Arc::default(),
            store: Arc::new(MemoryBlobStore::default()),
        };
        let scan = |began_at| ScanResult {
            n_expected: 5,
            began_at,
            ..ScanResult::default()
        };
        let earlier = scan(Some(Instant::now()));
        advance(PROGRESS_INTERVAL).await;
        let complete = scans.wait_complete(|_| {}, |_| async { true });
        tokio::pin!(complete);
        for insufficient in [earlier, scan(None)] {
            results.send_replace(insufficient);
            assert!(timeout(2 * PROGRESS_INTERVAL, &mut complete).await.is_err());
        }
        assert!(scans.is_requested.load(Ordering::Relaxed));
        let digest = Digest::sha256(b"missing");
        scans.queue.add([MissingBlob {
            digest: digest.clone(),
            size_bytes: 7,
            n_replicas: Some(1),
        }]);
        results.send_replace(scan(Some(Instant::now())));
        assert!(timeout(2 * PROGRESS_INTERVAL, &mut complete).await.is_err());
        let CopyCount {
            expected,
            missing,
            missing_bytes,
        } = scans.inventory().copies;
        assert_eq!((expected, missing, missing_bytes), (5, 1, 7));
        scans.queue.remove(&digest);
        complete.await;
    }
}
