//! Compares the recorded blobs with the replicas on this disk: finds missing and extra replicas, counts them, and
//! proposes blobs that are stored here but not recorded in the cluster.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use async_trait::async_trait;
use meta::{BlobHome, BlobRecord, BlobState, Change, ReadError, view};
use oci::Digest;
use raft::{ChangeFollower, Changes};
use tokio::sync::watch;
use tokio::time::Instant;

use super::enqueuer::Enqueuer;
use super::missing::MissingBlob;
use super::nodes::Nodes;
use super::worker::{Comparison, Page};
use super::{RepairParts, ScanResult};
use crate::blob_store::BlobKey;
use crate::peers::PeerView;
use crate::replicas::delete::BlobStatus;
use crate::replicas::placement::Placement;
use crate::worker::WorkerError;

/// Records per page.
const PAGE: usize = 2000;

/// The state of the scans and per-blob checks on this node.
pub(super) struct NodeComparison {
    parts: RepairParts,
    enqueuer: Enqueuer,
    changes: ChangeFollower,
    nodes: Nodes,
    /// Where blobs belong, as last read.
    home: BlobHome,
    /// The scan under way.
    round: Round,
    results: watch::Sender<ScanResult>,
    /// Set by other tasks that need a scan.
    is_requested: Arc<AtomicBool>,
}

/// One scan over the blobs of the state and of this disk.
#[derive(Default)]
struct Round {
    expected: Cursor<Digest>,
    stored: Cursor<BlobKey>,
    result: ScanResult,
}

/// A position in one of the two lists.
enum Cursor<K> {
    /// The key of the last entry read, if any.
    After(Option<K>),
    End,
}

/// Whether this node has its replica of a blob.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ReplicaState {
    /// This node need not have a replica.
    Unneeded,
    Made,
    Missing,
}

impl<K> Default for Cursor<K> {
    fn default() -> Self {
        Self::After(None)
    }
}

impl<K> Cursor<K> {
    /// Returns the position after a page that ends with the key `last`.
    fn after_page(n_entries: usize, last: Option<K>) -> Self {
        if n_entries < PAGE { Self::End } else { Self::After(last) }
    }
}

impl NodeComparison {
    /// Follows the changes from now on.
    pub(super) fn new(
        parts: RepairParts,
        enqueuer: Enqueuer,
        results: watch::Sender<ScanResult>,
        is_requested: Arc<AtomicBool>,
    ) -> Self {
        Self {
            changes: parts
                .metadata
                .follow_changes(|change| matches!(change, Change::Blob(_))),
            parts,
            enqueuer,
            nodes: Nodes::default(),
            home: BlobHome::Nodes,
            round: Round::default(),
            results,
            is_requested,
        }
    }

    /// Returns whether the set of replicas that this node should have may have changed since the last call.
    fn notice_nodes(&mut self) -> Result<bool, ReadError> {
        let nodes = Nodes::read(&self.parts)?;
        let before = std::mem::replace(&mut self.nodes, nodes);
        let home = view::blob_home(&self.parts.metadata.local())?;
        let has_changed = std::mem::replace(&mut self.home, home) != home || !self.nodes.share_as(&before);
        let has_reclaimed_space = self.parts.extra_copies.has_reclaimed_space();
        if has_changed {
            self.outdate_results();
            self.enqueuer.queue.nodes_changed();
        } else if has_reclaimed_space || self.nodes.may_have_blobs_since(&before) {
            self.enqueuer.queue.retry_now();
        }
        Ok(has_changed)
    }

    /// Notes that only a scan that has not begun yet will find all missing replicas.
    fn outdate_results(&mut self) {
        self.round.result.began_at = None;
        self.results.send_modify(|result| result.began_at = None);
    }

    async fn replica_state(&self, digest: &Digest, record: &BlobRecord, peers: &PeerView) -> ReplicaState {
        let needs_copies = match record.object {
            // A view of the state for each of millions of records would slow the scan down.
            None => record.present().is_some(),
            // In doubt, assume that the blob needs replicas. The scan reports the unreadable state.
            Some(_) => view::record_needs_copies(&self.parts.metadata.local(), digest, record).unwrap_or(true),
        };
        if !needs_copies || !peers.is_replica_node(digest) {
            return ReplicaState::Unneeded;
        }
        match self.parts.blobs.find(digest).await {
            Some(_) => ReplicaState::Made,
            None => ReplicaState::Missing,
        }
    }

    async fn scan_expected(&mut self) -> Result<usize, ReadError> {
        let Cursor::After(after) = &self.round.expected else {
            return Ok(0);
        };
        let page = view::list_blobs(&self.parts.metadata.local(), after.as_ref(), PAGE)?;
        let n_records = page.len();
        self.round.expected = Cursor::after_page(n_records, page.last().map(|(digest, _)| digest.clone()));
        let (peers, queue) = (self.parts.peers.view(), &self.enqueuer.queue);
        let mut missing = Vec::new();
        for (digest, record) in page {
            let state = self.replica_state(&digest, &record, &peers).await;
            self.round.result.n_expected += u64::from(state != ReplicaState::Unneeded);
            if state != ReplicaState::Missing {
                queue.remove(&digest);
            } else if !queue.is_counted(&digest) {
                missing.push((digest, record.size));
            }
        }
        self.enqueuer.enqueue(&missing).await;
        Ok(n_records)
    }

    /// Whether the cluster does not need a blob, so that the local replica can be deleted.
    fn is_unneeded(&self, digest: &Digest) -> Result<bool, ReadError> {
        let state = self.parts.metadata.local();
        Ok(view::collection(&state)?.is_indexed() && BlobStatus::of(&state, digest)? == BlobStatus::Unknown)
    }

    /// Proposes a blob that is recorded as lost, if there is a replica here after all.
    async fn restore_lost(&self, digest: &Digest, record: &BlobRecord) -> Result<(), ReadError> {
        if matches!(record.state, BlobState::Lost { .. })
            && let Some(stat) = self.parts.blobs.find(digest).await
            && let Some(origin) = self.parts.provenance.of(digest)
            && let Ok(repository) = origin.repository.parse()
        {
            self.parts.blobs.propose_if_unrecorded(&repository, stat).await?;
        }
        Ok(())
    }

    /// Lists a new extra replica without a scan, so that it is deleted before any image is evicted.
    async fn note_if_extra(&self, digest: &Digest, peers: &PeerView) -> Result<(), ReadError> {
        if peers.is_replica_node(digest) {
            return Ok(());
        }
        let Some(stat) = self.parts.blobs.find(digest).await else {
            return Ok(());
        };
        let metadata = &self.parts.metadata;
        let placement = Placement::read(&metadata.local(), metadata.member().node, peers.replicas_max())?;
        let stored_at_ms = self
            .parts
            .provenance
            .of(digest)
            .map_or(0, |origin| origin.fetched_at_ms);
        let size_bytes = stat.size_bytes;
        if placement.is_some_and(|placement| placement.is_extra(digest))
            && self.parts.extra_copies.note(stat, stored_at_ms)
        {
            self.results.send_modify(|result| {
                result.extra_copies.count += 1;
                result.extra_copies.bytes += size_bytes;
            });
        }
        Ok(())
    }

    async fn note_unneeded(&self, digest: &Digest) -> Result<(), ReadError> {
        if self.is_unneeded(digest)?
            && let Some(stat) = self.parts.blobs.find(digest).await
        {
            self.parts.unneeded_replicas.note_removed(stat);
        }
        Ok(())
    }

    async fn scan_stored(&mut self) -> Result<usize, WorkerError> {
        let Cursor::After(after) = &self.round.stored else {
            return Ok(0);
        };
        let page = self.parts.store.list(after.as_ref(), PAGE).await?;
        let (n_records, last) = (page.len(), page.last().map(|stat| stat.key.clone()));
        let state = self.parts.metadata.local();
        let (node, replicas_max) = (
            self.parts.metadata.member().node,
            self.parts.peers.view().replicas_max(),
        );
        let placement = Placement::read(&state, node, replicas_max)?;
        for stat in &page {
            let digest = &stat.key.digest;
            let is_recorded = view::blob(&state, digest)?.is_some_and(|blob| blob.present().is_some());
            let is_extra = |placement: &Placement| placement.is_extra(digest);
            if is_recorded && !placement.as_ref().is_some_and(is_extra) {
                continue;
            }
            let origin = self.parts.provenance.of(digest);
            if is_recorded {
                self.round.result.extra_copies.count += 1;
                self.round.result.extra_copies.bytes += stat.size_bytes;
                let stored_at_ms = origin.map_or(0, |origin| origin.fetched_at_ms);
                self.parts.extra_copies.note(stat.clone(), stored_at_ms);
            } else if self.is_unneeded(digest)? {
                self.parts.unneeded_replicas.note(stat.clone());
            } else if let Some(repository) = origin.and_then(|origin| origin.repository.parse().ok()) {
                self.parts
                    .blobs
                    .propose_if_unrecorded(&repository, stat.clone())
                    .await?;
            }
        }
        self.round.stored = Cursor::after_page(n_records, last);
        Ok(n_records)
    }

    fn end_scan(&mut self) -> Result<(), ReadError> {
        if !Nodes::read(&self.parts)?.share_as(&self.nodes) {
            self.outdate_results();
        }
        self.enqueuer.queue.end_scan();
        self.parts.extra_copies.end_scan();
        let result = std::mem::take(&mut self.round).result;
        self.results.send_replace(ScanResult {
            is_known: true,
            ..result
        });
        Ok(())
    }
}

#[async_trait]
impl Comparison for NodeComparison {
    fn needs_scan(&mut self) -> Result<bool, WorkerError> {
        let reasons = [
            self.notice_nodes()?,
            self.is_requested.swap(false, Ordering::Relaxed),
            self.enqueuer.queue.needs_scan(),
            self.parts.extra_copies.needs_scan(),
            self.parts.proposals.has_lost_blob(),
        ];
        Ok(reasons.contains(&true))
    }

    fn changed(&mut self) -> Option<BTreeSet<Digest>> {
        let (changes, on_disk) = (self.changes.take(), self.parts.store.take_changed_replicas());
        let (Changes::Records(records), Some(mut changed)) = (changes, on_disk) else {
            self.outdate_results();
            return None;
        };
        changed.extend(records.into_iter().filter_map(|change| match change {
            Change::Blob(digest) => Some(digest),
            _ => None,
        }));
        Some(changed)
    }

    async fn check(&mut self, digest: &Digest) -> Result<(), WorkerError> {
        let (record, peers) = (
            view::blob(&self.parts.metadata.local(), digest)?,
            self.parts.peers.view(),
        );
        match &record {
            Some(record) if record.present().is_some() => self.note_if_extra(digest, &peers).await?,
            Some(record) => self.restore_lost(digest, record).await?,
            None => self.note_unneeded(digest).await?,
        }
        if let Some(record) = record
            && self.replica_state(digest, &record, &peers).await == ReplicaState::Missing
        {
            // The other nodes are not asked for a replica count: usually this node is already fetching the blob.
            self.enqueuer.queue.add([MissingBlob {
                digest: digest.clone(),
                size_bytes: record.size,
                n_replicas: None,
            }]);
        } else {
            self.enqueuer.queue.remove(digest);
            if matches!(self.parts.store.find(digest).await, Ok(None)) {
                self.parts.provenance.forget(digest).await;
            }
        }
        Ok(())
    }

    fn begin_scan(&mut self) {
        self.round = Round::default();
        self.round.result.began_at = Some(Instant::now());
        self.enqueuer.queue.begin_scan();
    }

    async fn read_page(&mut self) -> Result<Page, WorkerError> {
        let n_records = self.scan_expected().await? + self.scan_stored().await?;
        let is_last = matches!((&self.round.expected, &self.round.stored), (Cursor::End, Cursor::End));
        if is_last {
            self.end_scan()?;
        }
        Ok(Page { n_records, is_last })
    }
}
