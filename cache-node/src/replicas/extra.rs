//! Deletes extra copies when the disk of this node is nearly full: copies of recorded blobs that other nodes should
//! have, and this one need not.
//!
//! As long as there is room they stay, since they serve pulls and replace copies that are lost. [`placement`] decides
//! which copies are extra, and why a copy of each blob always remains. [`own_copies`] confirms copies to other nodes
//! and is the only way to delete one. [`room`] decides when, and how much. The sweep of [`super::repair`] finds
//! the copies for the [`list`].

mod confirmations;
mod free_space;
mod list;
mod own_copies;

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use daemon::policy_timer::scaled;
use daemon::runtime::one_line;
use daemon::task::TaskSet;
use meta::{BlobHome, ReadError, view};
use proto::report::BlobCount;
use proto::v1::RequestRoomRequest;
use raft::MetaHandle;
use tokio::time::{Instant, sleep};

use super::placement::{Confirmation, Placement};
use crate::blob_store::{BlobStat, BlobStore, StoreError};
use crate::images::gc::collector::{CollectionRequests, RoomRequest};
use crate::peers::{Ordinal, PeerView, Peers};
use crate::pull::blobs::Blobs;
use confirmations::ask_holders;
pub(crate) use confirmations::confirmed_by_all_holders;
use free_space::bytes_for_waiting_blob;
pub(crate) use free_space::{Room, spare_bytes};
use list::{ExtraCopyList, Position};
use own_copies::DeletionError;
pub(crate) use own_copies::OwnCopies;

/// How often the free space is checked, and the pause between two pages of copies. This limits the rate of deletions.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Pause after all copies were tried. Other nodes may still be making theirs, which takes a while.
const RETRY_INTERVAL: Duration = Duration::from_secs(10);
/// Copies per page. Another node opens the file of each within the timeout of a request.
const PAGE: usize = 100;

/// The extra copies on this node.
#[derive(Default)]
pub(crate) struct ExtraCopies {
    list: Mutex<ExtraCopyList>,
    has_made_room: AtomicBool,
    needs_sweep: AtomicBool,
    needs_removals: AtomicBool,
    blob_bytes: AtomicU64,
}

impl ExtraCopies {
    /// Notes an extra copy, which was stored at this time in milliseconds since 1970; 0 if that is unknown.
    pub(crate) fn note(&self, copy: BlobStat, stored_at_ms: u64) {
        self.lock().add(copy, stored_at_ms);
    }

    /// Returns the copies that were deleted since the last complete sweep.
    pub(crate) fn deleted_since_last_sweep(&self) -> BlobCount {
        self.lock().deleted()
    }

    /// Notes that a sweep is complete.
    pub(crate) fn end_sweep(&self) {
        self.lock().end_sweep();
    }

    /// Notes that there may be room for other copies.
    pub(crate) fn note_room(&self) {
        self.has_made_room.store(true, Ordering::Relaxed);
    }

    /// Whether copies were deleted since the last call, so that there may be room for others.
    pub(crate) fn has_made_room(&self) -> bool {
        self.has_made_room.swap(false, Ordering::Relaxed)
    }

    /// Whether a sweep was requested since the last call, because space is short and no extra copy is known.
    pub(crate) fn needs_sweep(&self) -> bool {
        self.needs_sweep.swap(false, Ordering::Relaxed)
    }

    /// Whether the disk is nearly full, no extra copy can be deleted, and only the removal of images would make room.
    pub(crate) fn needs_removals(&self) -> bool {
        self.needs_removals.load(Ordering::Relaxed)
    }

    /// Returns the space that is missing for a refused blob, if removals are needed for nothing else; otherwise 0.
    pub(crate) fn blob_bytes(&self) -> u64 {
        self.blob_bytes.load(Ordering::Relaxed)
    }

    fn set_needs_removals(&self, needs_removals: bool) {
        self.needs_removals.store(needs_removals, Ordering::Relaxed);
    }

    /// Requests a sweep if no extra copy is known.
    fn search_if_empty(&self) {
        if self.lock().is_search_due(Instant::now()) {
            self.needs_sweep.store(true, Ordering::Relaxed);
        }
    }

    /// Returns the copies of a page that this node may delete, if the others confirm theirs. Forgets those that are gone or
    /// no extra ones under this layout.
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
            let Some(holders) = placement.other_holders(digest).filter(|_| is_stored) else {
                self.lock().remove(&position);
                continue;
            };
            // While this node replaces a holder that does not respond, it would make the copy again.
            if !peers.is_holder(digest.as_str()) {
                candidates.push(Candidate {
                    position,
                    size_bytes,
                    holders,
                });
            }
        }
        Ok(candidates)
    }

    /// Deletes confirmed copies until `missing_bytes` are freed. After an error, those deleted before it count too.
    async fn delete(
        &self,
        copies: &[(Candidate, Confirmation)],
        own_copies: &OwnCopies,
        collection: u64,
        missing_bytes: u64,
    ) -> Result<(), DeletionError> {
        let (mut n_deleted, mut deleted_bytes, mut result) = (0_u64, 0, Ok(()));
        for (copy, confirmation) in copies {
            if deleted_bytes >= missing_bytes {
                break;
            }
            match own_copies.delete(&copy.position.key, confirmation, collection).await {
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
            tracing::info!(n_deleted, deleted_bytes, "disk nearly full, extra copies deleted");
            self.note_room();
            // There may be more of them.
            self.set_needs_removals(false);
        }
        result
    }

    fn lock(&self) -> MutexGuard<'_, ExtraCopyList> {
        self.list.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Dependencies of the task.
pub(crate) struct ExtraCopyParts {
    pub metadata: MetaHandle,
    pub peers: Peers,
    pub store: Arc<dyn BlobStore>,
    pub blobs: Arc<Blobs>,
    pub own_copies: Arc<OwnCopies>,
    pub extra_copies: Arc<ExtraCopies>,
    /// Is asked to remove images if there are no extra copies.
    pub collections: CollectionRequests,
}

/// Starts the task in `tasks`.
pub(crate) fn start(parts: ExtraCopyParts, tasks: &TaskSet) {
    let stop = tasks.stop_token();
    let cleaner = Cleaner {
        parts,
        room: Room::default(),
    };
    tasks.spawn_critical("extra copies", async move {
        stop.run_until_cancelled_owned(cleaner.run()).await;
    });
}

/// Why no copies were deleted.
#[derive(Debug, thiserror::Error)]
enum CleanError {
    #[error("no quorum")]
    NoQuorum(#[from] raft::ReadError),
    #[error("read the layout")]
    State(#[from] ReadError),
    #[error("look for the copies on this disk")]
    Disk(#[from] StoreError),
    #[error(transparent)]
    Deletion(#[from] DeletionError),
}

struct Cleaner {
    parts: ExtraCopyParts,
    room: Room,
}

/// An extra copy, and the nodes that should have the others.
struct Candidate {
    position: Position,
    size_bytes: u64,
    holders: BTreeSet<Ordinal>,
}

impl Cleaner {
    async fn run(mut self) {
        loop {
            sleep(CHECK_INTERVAL).await;
            // The disk monitor reports a disk that does not respond.
            let Ok(space) = self.parts.store.space().await else {
                continue;
            };
            let extra_bytes = self.parts.extra_copies.lock().total_bytes();
            let missing_bytes = self.room.missing_bytes(space, extra_bytes);
            let blob_bytes = bytes_for_waiting_blob(space);
            let only_for_blob = if missing_bytes == 0 { blob_bytes } else { 0 };
            self.parts
                .extra_copies
                .blob_bytes
                .store(only_for_blob, Ordering::Relaxed);
            if missing_bytes == 0 && blob_bytes == 0 {
                self.parts.extra_copies.set_needs_removals(false);
                self.parts.extra_copies.lock().rewind();
                continue;
            }
            let page = match missing_bytes {
                // Extra copies would not be enough for the blob.
                0 => Vec::new(),
                _ => self.parts.extra_copies.lock().next_page(PAGE),
            };
            if page.is_empty() {
                self.parts.extra_copies.search_if_empty();
                let spare_bytes = match self.is_only_a_cache() {
                    true => 0,
                    false => spare_bytes(space, self.parts.store.total().bytes),
                };
                let room = RoomRequest {
                    blob_bytes,
                    missing_bytes,
                    spare_bytes,
                };
                let is_due = spare_bytes > 0 && self.request_room(room, self.is_idle()).await;
                self.parts
                    .extra_copies
                    .set_needs_removals(is_due && self.can_remove_images());
                sleep(scaled(RETRY_INTERVAL)).await;
                continue;
            }
            let deleted = self.delete(page, missing_bytes).await;
            self.parts.own_copies.set_candidates(BTreeSet::new()).await;
            if let Err(error) = deleted {
                tracing::debug!(error = one_line(&error), "extra copies not deleted, retrying");
                sleep(scaled(RETRY_INTERVAL)).await;
            }
        }
    }

    /// Whether no new blob needs room, and no node leaves. The blobs of a node that leaves would be lost at random, also pinned ones.
    fn is_idle(&self) -> bool {
        let peers = self.parts.peers.view();
        !self.parts.blobs.misses.has_recent() && !peers.others().any(|peer| peers.is_leaving(peer.ordinal))
    }

    /// Whether this disk is only a cache in front of an object store. Images are not removed for its sake then.
    fn is_only_a_cache(&self) -> bool {
        let store = view::object_store(&self.parts.metadata.local()).ok().flatten();
        store.is_some_and(|store| store.home == BlobHome::Store && store.n_objects > 0)
    }

    /// Whether the leader removes images at all. After an upgrade it does so only once their uses are recorded.
    fn can_remove_images(&self) -> bool {
        view::collection(&self.parts.metadata.local()).is_ok_and(|collection| collection.is_indexed())
    }

    /// Asks the leader to remove unused images. Returns whether new blobs need the room, here or on another node.
    async fn request_room(&self, room: RoomRequest, is_idle: bool) -> bool {
        let own = self.parts.peers.view().own();
        let Some(leader) = self.parts.peers.leader(&self.parts.metadata) else {
            return !is_idle;
        };
        if leader == own {
            return self.parts.collections.note_short(own, room, is_idle);
        }
        let request = RequestRoomRequest {
            ordinal: own,
            missing_bytes: room.missing_bytes,
            blob_bytes: room.blob_bytes,
            spare_bytes: Some(room.spare_bytes),
            is_idle,
        };
        let reply = self.parts.peers.request_room(leader, request).await;
        reply.unwrap_or_else(|error| {
            tracing::debug!(error = one_line(&error), "leader was not asked for room");
            !is_idle
        })
    }

    /// Deletes those copies of a page that all holders confirm, until `missing_bytes` are freed.
    async fn delete(&self, page: Vec<(Position, u64)>, missing_bytes: u64) -> Result<(), CleanError> {
        // Without a quorum, or if this node lags, its layout may be out of date.
        self.parts.metadata.linearizable().await?;
        let (metadata, peers) = (&self.parts.metadata, self.parts.peers.view());
        let node = metadata.member().node;
        let state = metadata.local();
        let collection = view::collection(&state)?.number;
        let Some(layout) = Placement::read(&state, node, peers.copies_max())? else {
            return Ok(());
        };
        let (extra_copies, store) = (&self.parts.extra_copies, self.parts.store.as_ref());
        let candidates = extra_copies.candidates(page, &layout, &peers, store).await?;
        let digests = candidates.iter().map(|copy| copy.position.key.digest.clone());
        self.parts.own_copies.set_candidates(digests.collect()).await;
        let blobs = candidates.iter().map(|copy| (&copy.position.key.digest, &copy.holders));
        let confirmed = ask_holders(&self.parts.peers, &layout, collection, blobs.collect()).await;
        let with_confirmation = |candidate: Candidate| {
            let holders = confirmed.get(&candidate.position.key.digest).cloned();
            let confirmation = Confirmation {
                layout: layout.id(),
                holders: holders.unwrap_or_default(),
            };
            (candidate, confirmation)
        };
        let copies: Vec<_> = candidates.into_iter().map(with_confirmation).collect();
        extra_copies
            .delete(&copies, &self.parts.own_copies, collection, missing_bytes)
            .await?;
        Ok(())
    }
}

#[cfg(test)]
mod tests;
