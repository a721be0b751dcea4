//! Deletes extra replicas when this node's disk is nearly full. A replica is extra if its blob is recorded and the
//! layout assigns the blob only to other nodes.
//!
//! Extra replicas stay while there is free space, since they serve pulls and can replace lost replicas.
//! [`super::placement`] decides which replicas are extra, and explains why one replica of each blob always remains.
//! [`own_replicas`] confirms replicas to other nodes and is the only way to delete an extra replica. [`free_space`]
//! decides when to delete, and how much. [`super::repair`] fills the [`list`].

mod confirmations;
mod free_space;
mod list;
mod own_replicas;

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use daemon::policy_timer::scaled;
use daemon::runtime::one_line;
use meta::{BlobHome, view};
use proto::report::BlobCount;
use proto::v1::RequestRoomRequest;
use raft::MetaHandle;
use tokio::time::Instant;

use super::placement::{Confirmation, Placement};
use crate::blob_store::{BlobStat, BlobStore, Space, StoreError};
use crate::images::gc::requests::{EvictionRequest, GcRequests};
use crate::peers::{Ordinal, PeerView, Peers};
use crate::pull::blobs::Blobs;
use crate::replicas::unneeded::UnneededReplicas;
use crate::worker::{Next, Worker, WorkerError, Workers};
use confirmations::ask_replica_nodes;
pub(crate) use confirmations::confirmed_by_all_replica_nodes;
pub(crate) use free_space::{FreeSpace, spare_bytes};
use free_space::{
    bytes_for_extra_replicas, bytes_for_waiting_blob, can_relieve, counts_alone, is_filling, is_short_without,
};
use list::{ExtraReplicaList, Position};
pub(crate) use own_replicas::OwnReplicas;

/// Pause after all replicas were tried. Other nodes may still be creating their replicas, which takes a while.
const RETRY_INTERVAL: Duration = Duration::from_secs(10);
/// Pause between two requests for an eviction, if the node has no extra replicas.
const REQUEST_INTERVAL: Duration = Duration::from_secs(2);
/// Replicas per page. Another node must open each blob's file within the timeout of one request.
const PAGE: usize = 100;

/// The extra replicas on this node.
#[derive(Default)]
pub(crate) struct ExtraReplicas {
    list: Mutex<ExtraReplicaList>,
    has_reclaimed_space: AtomicBool,
    needs_scan: AtomicBool,
    needs_removals: AtomicBool,
    blob_bytes: AtomicU64,
}

impl ExtraReplicas {
    /// Notes an extra replica, which was stored at this time in milliseconds since 1970; 0 if that is unknown.
    /// Returns whether the replica is new.
    pub(crate) fn note(&self, copy: BlobStat, stored_at_ms: u64) -> bool {
        self.lock().add(copy, stored_at_ms)
    }

    /// Returns the replicas that were deleted since the last complete scan.
    pub(crate) fn deleted_since_last_scan(&self) -> BlobCount {
        self.lock().deleted()
    }

    /// Notes that a scan is complete.
    pub(crate) fn end_scan(&self) {
        self.lock().end_scan();
    }

    /// Notes that space was reclaimed, so missing replicas may fit now.
    pub(crate) fn note_reclaimed(&self) {
        self.has_reclaimed_space.store(true, Ordering::Relaxed);
    }

    /// Whether replicas were deleted since the last call, so that missing replicas may fit now.
    pub(crate) fn has_reclaimed_space(&self) -> bool {
        self.has_reclaimed_space.swap(false, Ordering::Relaxed)
    }

    /// Whether a scan was requested since the last call, because space is short and no extra replica is known.
    pub(crate) fn needs_scan(&self) -> bool {
        self.needs_scan.swap(false, Ordering::Relaxed)
    }

    /// Whether the disk is nearly full and no extra replica can be deleted, so that only evicting images reclaims
    /// space.
    pub(crate) fn needs_removals(&self) -> bool {
        self.needs_removals.load(Ordering::Relaxed)
    }

    /// Returns the bytes missing for a refused blob if that blob is the only reason to evict images; otherwise 0.
    pub(crate) fn blob_bytes(&self) -> u64 {
        self.blob_bytes.load(Ordering::Relaxed)
    }

    fn set_needs_removals(&self, needs_removals: bool) {
        self.needs_removals.store(needs_removals, Ordering::Relaxed);
    }

    /// Requests a scan if no extra replica is known.
    fn search_if_empty(&self) {
        if self.lock().is_search_due(Instant::now()) {
            self.needs_scan.store(true, Ordering::Relaxed);
        }
    }

    /// Returns the replicas in a page that this node may delete once the replica nodes confirm theirs. Forgets replicas
    /// that are gone or are not extra under this layout.
    async fn candidates(
        &self,
        page: Vec<(Position, u64)>,
        placement: &Placement,
        peers: &PeerView,
        store: &dyn BlobStore,
    ) -> Result<Vec<Candidate>, StoreError> {
        let mut candidates = Vec::with_capacity(page.len());
        for (position, size_bytes) in page {
            let digest = &position.key.digest;
            let is_stored = store.stat(&position.key).await?.is_some();
            let Some(replica_nodes) = placement.other_replica_nodes(digest).filter(|_| is_stored) else {
                self.lock().remove(&position);
                continue;
            };
            // While this node stands in for an unresponsive replica node, it would only recreate the replica.
            if !peers.is_replica_node(digest) {
                candidates.push(Candidate {
                    position,
                    size_bytes,
                    replica_nodes,
                });
            }
        }
        Ok(candidates)
    }

    /// Deletes confirmed replicas until `missing_bytes` are freed. Deletions that precede an error are still counted.
    async fn delete(
        &self,
        copies: &[(Candidate, Confirmation)],
        own_replicas: &OwnReplicas,
        collection: u64,
        missing_bytes: u64,
    ) -> Result<(), WorkerError> {
        let (mut n_deleted, mut deleted_bytes, mut result) = (0_u64, 0, Ok(()));
        for (copy, confirmation) in copies {
            if deleted_bytes >= missing_bytes {
                break;
            }
            match own_replicas.delete(&copy.position.key, confirmation, collection).await {
                Ok(true) => {
                    self.lock().remove_deleted(&copy.position, copy.size_bytes);
                    n_deleted += 1;
                    deleted_bytes += copy.size_bytes;
                }
                Ok(false) => {}
                Err(error) => {
                    result = Err(error);
                    break;
                }
            }
        }
        if n_deleted > 0 {
            tracing::info!(n_deleted, deleted_bytes, "disk nearly full, extra replicas deleted");
            self.note_reclaimed();
            // More extra replicas may be deletable.
            self.set_needs_removals(false);
        }
        result
    }

    fn lock(&self) -> MutexGuard<'_, ExtraReplicaList> {
        self.list.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Dependencies of the task.
pub(crate) struct ExtraReplicaParts {
    pub metadata: MetaHandle,
    pub peers: Peers,
    pub store: Arc<dyn BlobStore>,
    pub blobs: Arc<Blobs>,
    pub own_replicas: Arc<OwnReplicas>,
    pub extra_copies: Arc<ExtraReplicas>,
    /// The replicas that are about to be deleted anyway.
    pub unneeded_replicas: Arc<UnneededReplicas>,
    /// Receives requests to evict images if there are no extra replicas.
    pub gc_requests: GcRequests,
}

/// Starts the worker.
pub(crate) fn start(parts: ExtraReplicaParts, workers: &Workers) {
    let room = FreeSpace::default();
    workers.start(Cleaner {
        parts,
        room,
        is_evicting: false,
    });
}

struct Cleaner {
    parts: ExtraReplicaParts,
    room: FreeSpace,
    /// Whether the disk was still nearly full without its extra replicas, and has not got enough space since.
    is_evicting: bool,
}

/// An extra replica, and the replica nodes of its blob.
struct Candidate {
    position: Position,
    size_bytes: u64,
    replica_nodes: BTreeSet<Ordinal>,
}

impl Worker for Cleaner {
    const NAME: &'static str = "extra replicas";
    /// How often the free space is checked. Each step deletes one page of replicas at most, which limits the rate.
    const INTERVAL: Duration = Duration::from_secs(1);

    async fn step(&mut self) -> Result<Next, WorkerError> {
        let extra_copies = &self.parts.extra_copies;
        // The disk monitor reports a disk that does not respond.
        let Ok(mut space) = self.parts.store.space().await else {
            self.parts.blobs.spare_space.set(0);
            return Ok(Next::Interval);
        };
        let spare_bytes = if self.is_only_a_cache() {
            space.free_bytes
        } else {
            bytes_for_extra_replicas(space)
        };
        self.parts.blobs.spare_space.set(spare_bytes);
        space.free_bytes += self.parts.unneeded_replicas.removed_bytes();
        let extra_bytes = extra_copies.lock().total_bytes();
        let without_extras = Space {
            free_bytes: space.free_bytes + extra_bytes,
            ..space
        };
        self.parts.gc_requests.set_filling(
            is_filling(
                without_extras,
                self.parts.store.total().bytes.saturating_sub(extra_bytes),
            ) && !self.is_only_a_cache(),
        );
        let missing_bytes = self.room.missing_bytes(space, extra_bytes);
        let blob_bytes = bytes_for_waiting_blob(space);
        let only_for_blob = if missing_bytes == 0 { blob_bytes } else { 0 };
        extra_copies.blob_bytes.store(only_for_blob, Ordering::Relaxed);
        if missing_bytes == 0 && blob_bytes == 0 {
            extra_copies.set_needs_removals(false);
            extra_copies.lock().rewind();
            self.is_evicting = false;
            return Ok(Next::Interval);
        }
        let page = match missing_bytes {
            // Extra replicas would not be enough for the blob.
            0 => Vec::new(),
            _ => extra_copies.lock().next_page(PAGE),
        };
        if page.is_empty() {
            // No image goes for extra replicas, even if they have to stay while one of their replica nodes is down.
            self.is_evicting |= is_short_without(space, extra_bytes);
            if !self.is_evicting && blob_bytes == 0 {
                self.room = FreeSpace::default();
                return Ok(Next::Interval);
            }

            extra_copies.search_if_empty();
            self.request_evictions(space, blob_bytes, missing_bytes).await;
            let pause = if extra_bytes > 0 {
                self.after_failure()
            } else {
                REQUEST_INTERVAL
            };
            return Ok(Next::After(pause));
        }
        let deleted = self.delete(page, missing_bytes).await;
        self.parts.own_replicas.set_candidates(BTreeSet::new()).await;
        deleted.map(|()| Next::Interval)
    }

    fn after_failure(&mut self) -> Duration {
        Self::INTERVAL + scaled(RETRY_INTERVAL)
    }
}

impl Cleaner {
    /// Has images evicted, because no extra replica is left to delete.
    async fn request_evictions(&self, space: Space, blob_bytes: u64, missing_bytes: u64) {
        let stored_bytes = self.parts.store.total().bytes;
        let spare_bytes = if self.is_only_a_cache() {
            0
        } else {
            spare_bytes(space, stored_bytes)
        };
        let room = EvictionRequest {
            // The leader counts unfinished blobs among those that images still lack.
            free_bytes: space.free_bytes + space.unfinished_bytes,
            total_bytes: space.total_bytes,
            blob_bytes: blob_bytes.saturating_sub(space.unfinished_bytes),
            missing_bytes,
            spare_bytes,
            overdrawn_bytes: space.overdrawn_bytes,
            counts_alone: counts_alone(space, stored_bytes),
        };
        let is_idle = self.is_idle() && !can_relieve(space, stored_bytes);
        let is_due = spare_bytes > 0 && self.request_room(room, is_idle).await;
        let needs_removals = is_due && self.can_remove_images();
        self.parts.extra_copies.set_needs_removals(needs_removals);
    }

    /// Whether no new blob needs space and no node is being decommissioned. Without space, the blobs of a
    /// decommissioned node would be lost at random, including pinned blobs.
    fn is_idle(&self) -> bool {
        let peers = self.parts.peers.view();
        !self.parts.blobs.misses.has_recent() && !peers.others().any(|peer| peers.is_leaving(peer.ordinal))
    }

    /// Whether this disk is only a cache in front of an object store. If so, no images are evicted to free space on it.
    fn is_only_a_cache(&self) -> bool {
        let store = view::object_store(&self.parts.metadata.local()).ok().flatten();
        store.is_some_and(|store| store.home == BlobHome::Store && store.n_objects > 0)
    }

    /// Whether the leader evicts images at all. After an upgrade it does so only once their uses are recorded.
    fn can_remove_images(&self) -> bool {
        view::collection(&self.parts.metadata.local()).is_ok_and(|collection| collection.is_indexed())
    }

    /// Asks the leader to evict unused images. Returns whether new blobs need the space, here or on another node.
    async fn request_room(&self, room: EvictionRequest, is_idle: bool) -> bool {
        let own = self.parts.peers.view().own();
        let Some(leader) = self.parts.peers.leader(&self.parts.metadata) else {
            return !is_idle;
        };
        if leader == own {
            return self.parts.gc_requests.note_short(own, room, is_idle);
        }
        let request = RequestRoomRequest {
            ordinal: own,
            missing_bytes: room.missing_bytes,
            blob_bytes: room.blob_bytes,
            spare_bytes: Some(room.spare_bytes),
            is_idle,
            free_bytes: room.free_bytes,
            total_bytes: room.total_bytes,
            overdrawn_bytes: room.overdrawn_bytes,
            counts_alone: room.counts_alone,
        };
        let reply = self.parts.peers.request_room(leader, request).await;
        reply.unwrap_or_else(|error| {
            tracing::debug!(error = one_line(&error), "leader was not asked to evict images");
            !is_idle
        })
    }

    /// Deletes the replicas in a page that all replica nodes confirm, until `missing_bytes` are freed.
    async fn delete(&self, page: Vec<(Position, u64)>, missing_bytes: u64) -> Result<(), WorkerError> {
        // Without a quorum, or if this node lags, its layout may be out of date.
        self.parts.metadata.linearizable().await?;
        let (metadata, peers) = (&self.parts.metadata, self.parts.peers.view());
        let node = metadata.member().node;
        let state = metadata.local();
        let collection = view::collection(&state)?.number;
        let Some(layout) = Placement::read(&state, node, peers.replicas_max())? else {
            return Ok(());
        };
        let (extra_copies, store) = (&self.parts.extra_copies, self.parts.store.as_ref());
        let candidates = extra_copies.candidates(page, &layout, &peers, store).await?;
        let digests = candidates.iter().map(|copy| copy.position.key.digest.clone());
        self.parts.own_replicas.set_candidates(digests.collect()).await;
        let blobs = candidates
            .iter()
            .map(|copy| (&copy.position.key.digest, &copy.replica_nodes));
        let confirmed = ask_replica_nodes(&self.parts.peers, &layout, collection, blobs.collect()).await;
        let with_confirmation = |candidate: Candidate| {
            let replica_nodes = confirmed.get(&candidate.position.key.digest).cloned();
            let confirmation = Confirmation {
                layout: layout.id(),
                replica_nodes: replica_nodes.unwrap_or_default(),
            };
            (candidate, confirmation)
        };
        let copies: Vec<_> = candidates.into_iter().map(with_confirmation).collect();
        extra_copies
            .delete(&copies, &self.parts.own_replicas, collection, missing_bytes)
            .await
    }
}

#[cfg(test)]
mod tests;
