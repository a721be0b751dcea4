//! Runs on the leader: removes unused images from the replicated state, and advances the cluster's uptime, which
//! measures how long an image has been unused.

mod evicting;
mod expiring;
mod runs;
mod survey;

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use daemon::defect::Defect;
use meta::{FeatureLevel, ReadError, view};
use raft::MetaHandle;
use tokio::time::{Instant, timeout};

use self::expiring::Expiring;
use self::survey::Survey;
use super::candidates::{Candidates, Lineup};
use super::confirmations::Confirmations;
pub(crate) use super::eviction::EvictionRequest;
pub(crate) use super::expiry::Retention;
use super::expiry::{FOUND_MAX, Found, Selection};
use super::requests::Collected;
pub(crate) use super::requests::GcRequests;
use super::scan::Scan;
use crate::peers::{Ordinal, Peers};
use crate::pull::blobs::Blobs;
use crate::pull::source_checks::SourceChecks;
use crate::worker::{Next, Worker, WorkerError, Workers};

/// Time between two GC runs. Each run is a small entry in the log.
const RUN_INTERVAL: Duration = Duration::from_secs(60);
/// Time between two GC runs after images were removed. Nodes delete the replicas of an image after the next run.
const URGENT_INTERVAL: Duration = Duration::from_secs(2);
/// Number of GC runs at the short interval after images were removed, enough for all nodes to delete their replicas.
const URGENT_GC_RUNS: u32 = 8;
/// Scanning all images takes at most this fraction of the time: a hundredth, or a fifth while the scans reclaim space
/// that is needed.
const SEARCH_SHARE: u32 = 100;
const URGENT_SEARCH_SHARE: u32 = 5;
/// No further check at a registry begins after this time in one step, so that a slow registry delays no GC run much.
const CHECKING_MAX: Duration = Duration::from_secs(15);

/// Starts the collector. It does nothing while another node is the leader.
pub(crate) fn start(
    checks: SourceChecks,
    peers: Peers,
    blobs: Arc<Blobs>,
    retention: Retention,
    requests: GcRequests,
    workers: &Workers,
) {
    workers.start(Collector {
        metadata: checks.metadata.clone(),
        peers,
        blobs,
        retention,
        requests,
        confirmations: Confirmations::new(checks, retention.keeps_only_copies),
        expiring: Expiring::default(),
        survey: Survey::default(),
        last: None,
        remove_now: false,
        has_more_removed: false,
        collected: Collected::default(),
        n_urgent: 0,
        searched: None,
        next_search_at_s: 0,
        n_released: 0,
        n_images: 0,
        has_found_nothing_to_evict: false,
        rejected_blob: None,
    });
}

struct Collector {
    metadata: MetaHandle,
    peers: Peers,
    blobs: Arc<Blobs>,
    retention: Retention,
    requests: GcRequests,
    confirmations: Confirmations,
    expiring: Expiring,
    survey: Survey,
    /// When the last GC run happened, or when this node became the leader.
    last: Option<Instant>,
    /// Whether removed images are deleted without their grace period. Reset once they are all deleted.
    remove_now: bool,
    /// Whether the last scan has left out removed images that are due.
    has_more_removed: bool,
    /// The images that were deleted since `remove_now` was set.
    collected: Collected,
    /// Number of GC runs that are left at the short interval.
    n_urgent: u32,
    /// When all images were last scanned, and how long the scan took.
    searched: Option<(Instant, Duration)>,
    /// The uptime before which no image is due.
    next_search_at_s: u64,
    /// The state's count of removed images before the last scan. If it rises, most images may have been removed.
    n_released: u64,
    /// Number of images in the last scan.
    n_images: u64,
    /// Whether the last scan was meant to reclaim space, and found no image to evict.
    has_found_nothing_to_evict: bool,
    /// The size of the largest blob of an image that got no space, and when that was.
    rejected_blob: Option<(u64, Instant)>,
}

impl Worker for Collector {
    const NAME: &'static str = "garbage collection";
    /// How often a node checks whether it is the leader, and whether a GC run is due.
    const INTERVAL: Duration = Duration::from_secs(1);

    async fn step(&mut self) -> Result<Next, WorkerError> {
        if !self.metadata.status().borrow().is_leader() {
            // Discard requests: they apply only to the node that was the leader when they were made.
            self.requests.take(0);
            self.requests.n_kept_longer.store(0, Ordering::Relaxed);
            self.requests.irreplaceable.send_replace(None);
            (self.expiring, self.survey) = Default::default();
            (self.last, self.remove_now, self.next_search_at_s) = (None, false, 0);
            return Ok(Next::Standby);
        }
        self.collect_if_due().await?;
        Ok(Next::Interval)
    }

    async fn wait(&mut self, pause: Duration) {
        timeout(pause, self.requests.changed.notified()).await.ok();
    }
}

impl Collector {
    async fn collect_if_due(&mut self) -> Result<(), WorkerError> {
        // Until a new leader's first GC run, uses are dated as if the time without a leader counted as uptime.
        let is_new_leader = self.last.is_none();
        let last = *self.last.get_or_insert_with(Instant::now);
        let n_nodes = view::layout(&self.metadata.local())?.slots.len();
        let (is_gc_requested, short) = self.requests.take(n_nodes);
        let is_short = !short.is_empty() || Defect::EagerEviction.is_on();
        self.remove_now |= is_gc_requested;
        if self.remove_now {
            self.n_urgent = URGENT_GC_RUNS;
        }
        let state = self.metadata.local();
        if view::feature_level(&state)? < FeatureLevel::COLLECTION {
            return Ok(());
        }
        let interval = if self.n_urgent > 0 {
            URGENT_INTERVAL
        } else {
            RUN_INTERVAL
        };
        // The records of an earlier version are indexed first.
        if last.elapsed() >= interval || is_gc_requested || is_new_leader || !view::collection(&state)?.is_indexed() {
            self.n_urgent = self.n_urgent.saturating_sub(1);
            self.collect_all(Vec::new()).await?;
        }
        let share = if is_short && !self.has_found_nothing_to_evict {
            URGENT_SEARCH_SHARE
        } else {
            SEARCH_SHARE
        };
        let n_released = view::collection(&state)?.n_released.unwrap_or(0);
        let may_be_due = n_released != self.n_released || self.uptime_s()? >= self.next_search_at_s;
        let may_find_any = is_short || (may_be_due && self.expiring.is_done());
        // The one-day grace period must be recorded before somebody makes some of the images desired again.
        let may_be_most = n_released.saturating_sub(self.n_released) * 2 > self.n_images;
        let is_awaited = is_gc_requested || (self.remove_now && self.has_more_removed);
        if is_awaited || may_be_most || (self.is_search_due(share) && may_find_any) {
            self.remove_unused(&short).await?;
            self.n_released = n_released;
        }
        self.expire_some().await?;
        if self.remove_now && !self.has_more_removed && self.expiring.is_done() {
            self.remove_now = false;
            self.requests
                .collected
                .send_replace(std::mem::take(&mut self.collected));
        }
        self.survey_if_due().await
    }

    /// Deletes the removed images that are due, queues the expired images, and evicts images for the nodes that are
    /// `short` of space.
    async fn remove_unused(&mut self, short: &[(Ordinal, EvictionRequest)]) -> Result<(), WorkerError> {
        // Stays set if this fails, so that `kuik gc` gets no result that lacks these images.
        self.has_more_removed = true;
        let (found, lineup) = self.search(!short.is_empty() || Defect::EagerEviction.is_on()).await?;
        let state = self.metadata.local();
        if found.delayed_through_s > view::collection(&state)?.delayed_through_s
            && view::feature_level(&state)? >= FeatureLevel::KEEPING
        {
            self.collect(Vec::new(), found.delayed_through_s).await?;
        }
        let n_images = found.n_kept_longer as u64;
        if self.requests.n_kept_longer.swap(n_images, Ordering::Relaxed) == 0 && n_images > 0 {
            tracing::warn!(
                n_images,
                "most images were removed together, they stay for a day unless kuik gc is run"
            );
        }
        let has_more = found.removed.len() >= FOUND_MAX;
        self.expiring.replace(found.expired);
        self.has_found_nothing_to_evict = false;
        if !found.removed.is_empty() {
            // The nodes ask again if the removed images do not free enough.
            self.delete(found.removed).await?;
            self.requests.note_eviction();
        } else if Defect::EagerEviction.is_on() {
            self.delete(lineup.replaceable.into_iter().map(|one| one.image).collect())
                .await?;
        } else if !short.is_empty() {
            self.has_found_nothing_to_evict = !self.evict(short, lineup).await?;
        }
        (self.next_search_at_s, self.has_more_removed) = (found.next_at_s, has_more);
        Ok(())
    }

    /// Whether another scan leaves scanning within one part in `share` of the time.
    fn is_search_due(&self, share: u32) -> bool {
        self.searched.is_none_or(|(at, lasted)| at.elapsed() >= lasted * share)
    }

    /// Returns the cluster's uptime now.
    fn uptime_s(&self) -> Result<u64, ReadError> {
        let since_last = self.last.map_or(Duration::ZERO, |last| last.elapsed());
        Ok(view::collection(&self.metadata.local())?.uptime_s + since_last.as_secs())
    }

    /// Scans all images. The lineup is empty unless the scan `needs_room`.
    async fn search(&mut self, needs_room: bool) -> Result<(Found, Lineup), ReadError> {
        let (state, now_s, began_at) = (self.metadata.local(), self.uptime_s()?, Instant::now());
        let mut retention = self.retention;
        if self.remove_now {
            retention.removed = Duration::ZERO;
        }
        let scan = Scan {
            state: &state,
            confirmations: &self.confirmations,
            requests: &self.requests,
            now_s,
            selection: Selection::new(retention, now_s, view::collection(&state)?.delayed_through_s),
            candidates: needs_room.then(|| Candidates::new(now_s)),
        };
        let (found, lineup) = scan.run().await?;
        self.searched = Some((Instant::now(), began_at.elapsed()));
        self.n_images = found.n_images as u64;
        Ok((found, lineup))
    }
}
