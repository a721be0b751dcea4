//! The requests of operators and of other nodes to the leader's collector.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use tokio::sync::{Notify, watch};
use tokio::time::{Instant, timeout};

use super::eviction::EvictionRequest;
use crate::peers::Ordinal;

/// How long `kuik gc` waits for its result.
const COLLECTED_WITHIN: Duration = Duration::from_secs(10);
/// A node that has not asked for free space for this long has enough. Nodes ask every ten seconds.
const SHORT_WITHIN: Duration = Duration::from_secs(15);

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
}

impl Requested {
    /// Images are evicted only for new blobs. A lower quota or another process's files alone cause no eviction.
    fn has_new_blobs(&self) -> bool {
        self.new_blobs_at.is_some_and(|at| at.elapsed() < SHORT_WITHIN)
    }
}

/// The images that were deleted without their grace period.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Collected {
    pub(crate) n_images: u64,
    /// Size of the blobs that only these images needed.
    pub(crate) bytes: u64,
}

/// Passes requests for free space to the collector, and reports why images are kept. Only the leader's collector acts
/// on the requests. Clones share their state.
#[derive(Clone, Default)]
pub(crate) struct GcRequests {
    requested: Arc<Mutex<Requested>>,
    pub(super) changed: Arc<Notify>,
    pub(super) n_kept_longer: Arc<AtomicU64>,
    pub(super) collected: watch::Sender<Collected>,
}

impl GcRequests {
    /// Asks the collector to delete all removed images now. Returns what was deleted, or `None` after a timeout.
    pub(crate) async fn remove_now(&self) -> Option<Collected> {
        let mut collected = self.collected.subscribe();
        self.change(|requested| requested.remove_now = true);
        timeout(COLLECTED_WITHIN, collected.changed()).await.ok()?.ok()?;
        Some(*collected.borrow())
    }

    /// Notes that the disk of a node is nearly full. Returns whether new blobs need free space on any such node.
    pub(crate) fn note_short(&self, ordinal: Ordinal, room: EvictionRequest, is_idle: bool) -> bool {
        self.change(|requested| {
            requested.short.insert(ordinal, (room, Instant::now()));
            if !is_idle {
                requested.new_blobs_at = Some(Instant::now());
            }
            requested.is_space_requested = requested.has_new_blobs();
            requested.is_space_requested
        })
    }

    /// Returns the number of removed images that have the one-day grace period, as of the last scan.
    pub(crate) fn n_kept_longer(&self) -> u64 {
        self.n_kept_longer.load(Ordering::Relaxed)
    }

    fn change<T>(&self, change: impl FnOnce(&mut Requested) -> T) -> T {
        let result = change(&mut self.requested.lock().unwrap_or_else(PoisonError::into_inner));
        self.changed.notify_one();
        result
    }

    /// Returns whether to delete removed images now, and how much space to reclaim by eviction.
    ///
    /// An evicted image is removed from all nodes, so a majority of the `n_nodes` must need free space. If only one
    /// disk is full, perhaps with the files of other processes, the other nodes keep the images.
    pub(super) fn take(&self, n_nodes: usize) -> (bool, Option<EvictionRequest>) {
        let mut requested = self.requested.lock().unwrap_or_else(PoisonError::into_inner);
        requested.short.retain(|_, (_, at)| at.elapsed() < SHORT_WITHIN);
        let is_requested = std::mem::take(&mut requested.is_space_requested);
        let largest = requested.short.values().map(|(room, _)| *room).max();
        let room = largest.filter(|_| is_requested && requested.short.len() * 2 > n_nodes);
        (std::mem::take(&mut requested.remove_now), room)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn room(missing_bytes: u64) -> EvictionRequest {
        EvictionRequest {
            blob_bytes: 0,
            missing_bytes,
            spare_bytes: 100,
        }
    }

    #[tokio::test(start_paused = true)]
    async fn images_make_space_only_while_new_blobs_arrive_at_a_full_disk() {
        let requests = GcRequests::default();
        assert!(!requests.note_short(0, room(7), true) && !requests.note_short(1, room(7), true));
        assert_eq!(requests.take(3), (false, None));
        assert!(requests.note_short(2, room(5), false) && requests.note_short(0, room(7), true));
        assert_eq!(requests.take(3), (false, Some(room(7))));
        tokio::time::advance(SHORT_WITHIN).await;
        assert!(!requests.note_short(2, room(5), true));
    }

    #[tokio::test(start_paused = true)]
    async fn images_make_space_once_per_request_and_only_if_most_disks_are_full() {
        let requests = GcRequests::default();
        requests.note_short(0, room(7), false);
        assert_eq!(requests.take(3), (false, None), "one of three");
        requests.note_short(2, room(5), false);
        assert_eq!(requests.take(3), (false, Some(room(7))));
        assert_eq!(requests.take(3), (false, None), "no new request");
        tokio::time::advance(SHORT_WITHIN).await;
        requests.note_short(1, room(3), false);
        assert_eq!(requests.take(3), (false, None), "the others have room again");
        assert_eq!(requests.take(1), (false, None));
        requests.note_short(1, room(3), false);
        assert_eq!(requests.take(1), (false, Some(room(3))));
        assert!(requests.remove_now().await.is_none(), "no collector runs");
        assert_eq!(requests.take(1), (true, None));
        assert_eq!(requests.take(1), (false, None));
    }
}
