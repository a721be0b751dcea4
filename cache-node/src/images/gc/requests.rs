//! The requests of operators, controllers and other nodes to the leader's collector, and what the collector reports.

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use meta::RemovalReason;
use oci::ImageReference;
use proto::irreplaceable::Irreplaceable;
use retention::Disk;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, timeout};

use super::offers::{Offer, Offers};
use crate::blob_store::disk::Thresholds;
use crate::peers::Ordinal;

/// How long `kuik gc` waits for its result.
const COLLECTED_WITHIN: Duration = Duration::from_secs(10);
/// A node that has not asked for free space for this long has enough. Nodes ask at least every eleven seconds.
const SHORT_WITHIN: Duration = Duration::from_secs(15);
/// Requests are ignored for this long after an eviction, until the nodes count the evicted replicas as free space. The
/// longer time is for nodes older than version 0.3.0, which count that space only after deleting the replicas.
const NOTICED_WITHIN: Duration = Duration::from_secs(4);
const DELETED_WITHIN: Duration = Duration::from_secs(35);
/// How long an evicted only copy is reported. The controllers ask every ten seconds.
const REPORTED_FOR: Duration = Duration::from_mins(2);
const REPORTED_MAX: usize = 1000;

/// The free space that a node asks for.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct EvictionRequest {
    /// Space that blobs may still take. This and `total_bytes`, the size of the volume, are 0 if the node is older than
    /// version 0.3.0.
    pub(crate) free_bytes: u64,
    pub(crate) total_bytes: u64,
    /// How far the disk is over its limit. This much must be reclaimed before any new blob fits.
    pub(crate) overdrawn_bytes: u64,
    /// Additional space that the node needs for a blob that it could not store. Reclaiming only a part does not help.
    pub(crate) blob_bytes: u64,
    /// Additional space that the node needs to reach its target of free space.
    pub(crate) missing_bytes: u64,
    /// Maximum space to reclaim, unless an image that waits for space needs more.
    pub(crate) spare_bytes: u64,
    /// Whether images are evicted even if most other nodes have space.
    pub(crate) counts_alone: bool,
}

impl EvictionRequest {
    pub(super) fn disk(&self) -> Disk {
        let mut disk = Disk::default();
        (disk.free_bytes, disk.overdrawn_bytes) = (self.free_bytes, self.overdrawn_bytes);
        disk.reserve_bytes = Thresholds::of(self.total_bytes).low_bytes.max(self.missing_bytes);
        disk.spare_bytes = self.spare_bytes;
        // A refused blob may belong to no waiting image. Space is reclaimed for such a blob only if it takes at most
        // half of the volume without the reserve.
        let refused_bytes = self.blob_bytes.saturating_add(self.free_bytes);
        let bytes_max = self.total_bytes.saturating_sub(disk.reserve_bytes) / 2;
        if self.blob_bytes > 0 && (self.total_bytes == 0 || refused_bytes <= bytes_max) {
            disk.refused_bytes = refused_bytes;
        }
        disk
    }
}

/// The pending requests to the collector.
#[derive(Default)]
struct Requested {
    /// Delete removed images now, without their grace period.
    remove_now: bool,
    /// The nodes whose disks are nearly full, with the free space that each node needs, and when it last asked.
    short: BTreeMap<Ordinal, (EvictionRequest, Instant)>,
    /// Whether a node has asked for free space for new blobs since the collector last took the requests.
    is_space_requested: bool,
    /// When a node with a nearly full disk last reported that new blobs are arriving.
    new_blobs_at: Option<Instant>,
    /// When a node last reported a nearly full disk.
    short_at: Option<Instant>,
    evicted_at: Option<Instant>,
}

impl Requested {
    /// Whether new blobs have recently arrived on a nearly full disk. Images are evicted only then, so a lower quota or
    /// another process's files alone cause no eviction.
    fn has_new_blobs(&self) -> bool {
        self.new_blobs_at.is_some_and(|at| at.elapsed() < SHORT_WITHIN)
    }
}

/// The result of `kuik gc`: the images that were deleted while it waited.
#[derive(Clone, Debug, Default)]
pub(crate) struct Collected {
    pub(crate) n_images: u64,
    /// Size of the blobs that only these images needed.
    pub(crate) bytes: u64,
    /// The deleted images that their registries no longer provide.
    pub(crate) only_copies: Vec<ImageReference>,
}

/// Passes requests for free space to the collector, and reports why images are kept. Only the leader's collector acts
/// on the requests. Clones share their state.
#[derive(Clone, Default)]
pub(crate) struct GcRequests {
    requested: Arc<Mutex<Requested>>,
    offers: Arc<Mutex<Offers>>,
    evicted_only_copies: Arc<Mutex<VecDeque<(ImageReference, Instant)>>>,
    is_filling: Arc<AtomicBool>,
    pub(super) changed: Arc<Notify>,
    pub(super) n_kept_longer: Arc<AtomicU64>,
    pub(super) collected: watch::Sender<Collected>,
    pub(super) irreplaceable: watch::Sender<Option<Irreplaceable>>,
}

impl GcRequests {
    /// Asks the collector to delete all removed images now. Returns what was deleted, or `None` after a timeout.
    pub(crate) async fn remove_now(&self) -> Option<Collected> {
        let mut collected = self.collected.subscribe();
        self.change(|requested| requested.remove_now = true);
        timeout(COLLECTED_WITHIN, collected.changed()).await.ok()?.ok()?;
        Some(collected.borrow().clone())
    }

    /// Notes that the disk of a node is nearly full. Returns whether new blobs need free space on any such node.
    pub(crate) fn note_short(&self, ordinal: Ordinal, room: EvictionRequest, is_idle: bool) -> bool {
        self.change(|requested| {
            requested.short_at = Some(Instant::now());
            if !is_idle {
                requested.new_blobs_at = Some(Instant::now());
            }
            let pause = if room.total_bytes > 0 {
                NOTICED_WITHIN
            } else {
                DELETED_WITHIN
            };
            if requested.evicted_at.is_none_or(|at| at.elapsed() >= pause) {
                requested.short.insert(ordinal, (room, Instant::now()));
                requested.is_space_requested = requested.has_new_blobs();
            }
            requested.has_new_blobs()
        })
    }

    /// Notes whether this node's disk is so full that images will soon be evicted.
    pub(crate) fn set_filling(&self, is_filling: bool) {
        self.is_filling.store(is_filling, Ordering::Relaxed);
    }

    /// Replaces the unused images that the controllers offer. Returns the images whose CachedImages may be deleted.
    pub(crate) fn offer(&self, offered: HashMap<ImageReference, Offer>) -> Vec<(ImageReference, RemovalReason)> {
        self.offers().replace(offered, Instant::now())
    }

    /// Returns the number of removed images that have the one-day grace period, as of the last scan.
    pub(crate) fn n_kept_longer(&self) -> u64 {
        self.n_kept_longer.load(Ordering::Relaxed)
    }

    /// Returns the number and size of the images that are kept because their registries have lost them, deny access, or
    /// do not answer. `None` if there are no such images.
    pub(crate) fn irreplaceable(&self) -> Option<Irreplaceable> {
        *self.irreplaceable.borrow()
    }

    /// Returns the only copies that this node has recently evicted.
    pub(crate) fn evicted_only_copies(&self) -> Vec<String> {
        let mut evicted = lock(&self.evicted_only_copies);
        evicted.retain(|(_, at)| at.elapsed() < REPORTED_FOR);
        evicted.iter().map(|(image, _)| image.to_string()).collect()
    }

    pub(super) fn note_evicted_only_copy(&self, image: ImageReference) {
        let mut evicted = lock(&self.evicted_only_copies);
        evicted.push_front((image, Instant::now()));
        evicted.truncate(REPORTED_MAX);
    }

    /// Notes an eviction, and discards the requests for free space, which were made before it.
    pub(super) fn note_eviction(&self) {
        let mut requested = lock(&self.requested);
        requested.short.clear();
        requested.evicted_at = Some(Instant::now());
    }

    /// Discards a node's request for free space, and lets the collector consider the remaining requests again.
    pub(super) fn discard(&self, node: Ordinal) {
        self.change(|requested| {
            requested.short.remove(&node);
            requested.is_space_requested = requested.has_new_blobs();
        });
    }

    /// Whether images are being evicted, or soon will be.
    pub(super) fn is_filling(&self) -> bool {
        let short_at = lock(&self.requested).short_at;
        self.is_filling.load(Ordering::Relaxed) || short_at.is_some_and(|at| at.elapsed() < SHORT_WITHIN)
    }

    pub(super) fn offers(&self) -> MutexGuard<'_, Offers> {
        lock(&self.offers)
    }

    fn change<T>(&self, change: impl FnOnce(&mut Requested) -> T) -> T {
        let result = change(&mut lock(&self.requested));
        self.changed.notify_one();
        result
    }

    /// Discards the requests and the reports. They apply only to the node that was the leader when they were made.
    pub(super) fn reset(&self) {
        self.take_gc();
        self.take_short(0);
        self.n_kept_longer.store(0, Ordering::Relaxed);
        self.irreplaceable.send_replace(None);
    }

    /// Returns whether to delete removed images now.
    pub(super) fn take_gc(&self) -> bool {
        std::mem::take(&mut lock(&self.requested).remove_now)
    }

    /// Returns the nodes for which images are to be evicted, if any has asked since the last call.
    ///
    /// An evicted image is removed from all nodes. So a node whose disk is full of the files of other processes counts
    /// only if a majority of the `n_nodes` needs free space.
    pub(super) fn take_short(&self, n_nodes: usize) -> Vec<(Ordinal, EvictionRequest)> {
        let mut requested = lock(&self.requested);
        requested.short.retain(|_, (_, at)| at.elapsed() < SHORT_WITHIN);
        let is_requested = std::mem::take(&mut requested.is_space_requested);
        let is_majority = requested.short.len() * 2 > n_nodes;
        let short = requested.short.iter().map(|(node, (room, _))| (*node, *room));
        let short = short.filter(|(_, room)| is_requested && (is_majority || room.counts_alone));
        short.collect()
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn room(counts_alone: bool) -> EvictionRequest {
        EvictionRequest {
            total_bytes: 1000,
            counts_alone,
            ..EvictionRequest::default()
        }
    }

    fn nodes(requests: &GcRequests, n_nodes: usize) -> Vec<Ordinal> {
        requests.take_short(n_nodes).into_iter().map(|(node, _)| node).collect()
    }

    #[tokio::test(start_paused = true)]
    async fn images_make_space_only_while_new_blobs_arrive_at_a_full_disk() {
        let requests = GcRequests::default();
        assert!(!requests.note_short(0, room(true), true) && !requests.note_short(1, room(true), true));
        assert_eq!(nodes(&requests, 3), [0; 0]);
        assert!(requests.note_short(2, room(true), false) && requests.note_short(0, room(true), true));
        assert_eq!(nodes(&requests, 3), [0, 1, 2]);
        tokio::time::advance(SHORT_WITHIN).await;
        assert!(!requests.note_short(2, room(true), true));
    }

    #[tokio::test(start_paused = true)]
    async fn disk_with_other_files_counts_only_in_a_majority() {
        let requests = GcRequests::default();
        requests.note_short(0, room(false), false);
        assert_eq!(nodes(&requests, 4), [0; 0]);
        requests.note_short(1, room(true), false);
        assert_eq!(nodes(&requests, 4), [1]);
        assert_eq!(nodes(&requests, 4), [0; 0], "no new request");
        requests.note_short(2, room(false), false);
        assert_eq!(nodes(&requests, 4), [0, 1, 2]);
        requests.discard(0);
        assert_eq!(nodes(&requests, 4), [1]);
        assert!(requests.remove_now().await.is_none(), "no collector runs");
        assert!(requests.take_gc() && !requests.take_gc());
    }

    #[tokio::test(start_paused = true)]
    async fn request_that_may_predate_an_eviction_causes_no_second_one() {
        let requests = GcRequests::default();
        requests.note_short(0, room(true), false);
        requests.note_eviction();
        requests.note_short(1, room(true), false);
        assert_eq!(nodes(&requests, 1), [0; 0]);
        tokio::time::advance(NOTICED_WITHIN).await;
        requests.note_short(2, room(true), false);
        requests.note_short(3, EvictionRequest::default(), false);
        assert_eq!(nodes(&requests, 1), [2]);
    }
}
