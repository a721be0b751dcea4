//! Runs on the leader: removes unused images from the replicated state, and advances the cluster's uptime, which
//! measures how long an image has been unused.

use std::sync::atomic::Ordering;
use std::time::Duration;

use daemon::defect::Defect;
use meta::{
    CollectGarbage, Command, FeatureLevel, Outcome, ReadError, RemovalReason, USAGE_AT_ONCE_MAX, UnusedImage, Usage,
    view,
};
use metrics::counter;
use oci::ImageReference;
use raft::MetaHandle;
use tokio::task::yield_now;
use tokio::time::{Instant, sleep, timeout};

use super::eviction;
pub(crate) use super::eviction::EvictionRequest;
pub(crate) use super::expiry::Retention;
use super::expiry::{FOUND_MAX, Found, Selection, Worth};
use super::requests::Collected;
pub(crate) use super::requests::GcRequests;
use crate::worker::{Next, Worker, WorkerError, Workers};

/// Time between two GC runs. Each run is a small entry in the log.
const RUN_INTERVAL: Duration = Duration::from_secs(60);
/// Time between two GC runs after images were removed. Nodes delete the replicas of an image after the next run.
const URGENT_INTERVAL: Duration = Duration::from_secs(2);
/// Number of GC runs at the short interval after images were removed, enough for all nodes to delete their replicas.
const URGENT_GC_RUNS: u32 = 4;
/// Pause between two GC runs while records of an earlier version are indexed. It limits the load to about 2 % of a
/// core.
const INDEXING_INTERVAL: Duration = Duration::from_millis(250);
/// Scanning all images takes at most this fraction of the time: a hundredth, or a fifth while the scans reclaim space
/// that is needed.
const SEARCH_SHARE: u32 = 100;
const URGENT_SEARCH_SHARE: u32 = 5;
/// Images read at a time.
const PAGE: usize = 1000;
/// Time between two evictions. By then the nodes have deleted the replicas of the evicted images, and know whether they
/// still need free space.
const EVICTION_INTERVAL: Duration = Duration::from_secs(35);

/// The request of [`Defect::EagerEviction`].
const EVERYTHING: EvictionRequest = EvictionRequest {
    blob_bytes: 0,
    missing_bytes: u64::MAX,
    spare_bytes: u64::MAX,
};

/// Starts the collector. It does nothing while another node is the leader.
pub(crate) fn start(metadata: MetaHandle, retention: Retention, requests: GcRequests, workers: &Workers) {
    workers.start(Collector {
        metadata,
        retention,
        requests,
        last: None,
        remove_now: false,
        collected: Collected::default(),
        n_urgent: 0,
        evicted_at: None,
        searched: None,
        next_search_at_s: 0,
        n_released: 0,
        n_images: 0,
        has_found_nothing_to_evict: false,
    });
}

struct Collector {
    metadata: MetaHandle,
    retention: Retention,
    requests: GcRequests,
    /// When the last GC run happened, or when this node became the leader.
    last: Option<Instant>,
    /// Whether removed images are deleted without their grace period. Reset once they are all deleted.
    remove_now: bool,
    /// The images that were deleted since `remove_now` was set.
    collected: Collected,
    /// Number of GC runs that are left at the short interval.
    n_urgent: u32,
    /// When images were last evicted.
    evicted_at: Option<Instant>,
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
        let (remove_now, room) = self.requests.take(n_nodes);
        let room = room.or(Defect::EagerEviction.is_on().then_some(EVERYTHING));
        let room = room.filter(|_| self.evicted_at.is_none_or(|at| at.elapsed() >= EVICTION_INTERVAL));
        let is_short = room.is_some();
        self.remove_now |= remove_now;
        let remove_now = self.remove_now;
        if remove_now {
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
        let is_requested = remove_now || is_short || is_new_leader;
        // The records of an earlier version are indexed first.
        if last.elapsed() >= interval || is_requested || !view::collection(&state)?.is_indexed() {
            self.n_urgent = self.n_urgent.saturating_sub(1);
            self.collect_all(Vec::new()).await?;
        }
        let share = if is_short && !self.has_found_nothing_to_evict {
            URGENT_SEARCH_SHARE
        } else {
            SEARCH_SHARE
        };
        let is_search_due = self.searched.is_none_or(|(at, lasted)| at.elapsed() >= lasted * share);
        let n_released = view::collection(&state)?.n_released.unwrap_or(0);
        let may_find_any = is_short || n_released != self.n_released || self.uptime_s()? >= self.next_search_at_s;
        // The one-day grace period must be recorded before somebody makes some of the images desired again.
        let may_be_most = n_released.saturating_sub(self.n_released) * 2 > self.n_images;
        if remove_now || may_be_most || (is_search_due && may_find_any) {
            self.remove_unused(room).await?;
            self.n_released = n_released;
        }
        Ok(())
    }

    /// Removes the images that are due, and evicts further images to reclaim the space that `room` requests.
    async fn remove_unused(&mut self, room: Option<EvictionRequest>) -> Result<(), WorkerError> {
        let began_at = Instant::now();
        let found = self.search(room.is_some()).await?;
        self.searched = Some((Instant::now(), began_at.elapsed()));
        self.n_images = found.n_images as u64;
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
        let (next_at_s, has_more) = (found.next_at_s, found.due.len() >= FOUND_MAX);
        if self.remove_now {
            let freed = eviction::freed_bytes(&state, &found.due, u64::MAX).await?;
            self.collected.n_images += found.due.len() as u64;
            self.collected.bytes += freed.last().unwrap_or(&0);
        }
        let unused = match room {
            Some(_) if Defect::EagerEviction.is_on() => found.oldest,
            Some(room) => eviction::choose(state, room, found).await?,
            None => found.due,
        };
        self.has_found_nothing_to_evict = room.is_some() && unused.is_empty();
        if !unused.is_empty() {
            self.n_urgent = URGENT_GC_RUNS;
            if room.is_some() {
                self.evicted_at = Some(Instant::now());
            }
            self.collect_all(unused).await?;
        }
        if self.remove_now && !has_more {
            self.requests
                .collected
                .send_replace(std::mem::take(&mut self.collected));
        }
        (self.next_search_at_s, self.remove_now) = (next_at_s, self.remove_now && has_more);
        Ok(())
    }

    /// Returns the cluster's uptime now.
    fn uptime_s(&self) -> Result<u64, ReadError> {
        let since_last = self.last.map_or(Duration::ZERO, |last| last.elapsed());
        Ok(view::collection(&self.metadata.local())?.uptime_s + since_last.as_secs())
    }

    /// Removes these images, and any garbage that is left from earlier GC runs.
    async fn collect_all(&mut self, mut unused: Vec<UnusedImage>) -> Result<(), WorkerError> {
        loop {
            let images = unused.split_off(unused.len().saturating_sub(USAGE_AT_ONCE_MAX));
            let is_pending = self.collect(images, None).await?;
            if (!is_pending && unused.is_empty()) || !self.metadata.status().borrow().is_leader() {
                return Ok(());
            }
            sleep(INDEXING_INTERVAL).await;
        }
    }

    /// Proposes one GC run. Returns whether there is more to do.
    async fn collect(&mut self, images: Vec<UnusedImage>, delayed_through_s: Option<u64>) -> Result<bool, WorkerError> {
        let last = self.last.unwrap_or_else(Instant::now);
        let elapsed_s = last.elapsed().as_secs();
        let mut recorded = images.clone();
        if view::feature_level(&self.metadata.local())? < FeatureLevel::KEEPING {
            recorded.iter_mut().for_each(|image| image.reason = None);
        }
        let command = Command::CollectGarbage(CollectGarbage {
            elapsed_s,
            images: recorded,
            delayed_through_s,
        });
        let outcome = self.metadata.write(command).await?;
        self.last = Some(last + Duration::from_secs(elapsed_s));
        for UnusedImage {
            reference,
            reason,
            usage,
        } in images
        {
            // An image stays if it was pulled or pinned since the scan.
            let state = self.metadata.local();
            let stays = |now: Usage| reference.tag.is_some() || (now.by_digest && now != usage);
            if view::must_stay(&state, &reference)? || view::usage(&state, &reference)?.is_some_and(stays) {
                continue;
            }
            let reason = reason.map_or("", RemovalReason::name);
            tracing::info!(image = %reference, reason, "image removed");
            counter!("kube_image_keeper_node_images_removed_total", "reason" => reason).increment(1);
        }
        Ok(matches!(
            outcome.accepted()?,
            Outcome::GarbageCollected { pending: true }
        ))
    }

    /// Scans all images, a page at a time.
    async fn search(&self, needs_room: bool) -> Result<Found, ReadError> {
        let state = self.metadata.local();
        let retention = Retention {
            removed: if self.remove_now {
                Duration::ZERO
            } else {
                self.retention.removed
            },
            ..self.retention
        };
        let delayed_through_s = view::collection(&state)?.delayed_through_s;
        let mut selection = Selection::new(retention, self.uptime_s()?, delayed_through_s, needs_room);
        let mut add = |image: &ImageReference, usage| {
            let is_kept = view::must_stay(&state, image)?
                || (selection.may_go_unasked(usage) && view::is_attached(&state, image)?);
            let worth = match is_kept {
                true => Worth::Kept,
                false if needs_room && view::only_copy(&state, image)?.is_some() => Worth::OnlyCopy,
                false => Worth::Replaceable,
            };
            selection.add(image, usage, worth);
            Ok::<_, ReadError>(())
        };
        let mut after = None;
        loop {
            let page = view::list_images(&state, after.as_ref(), PAGE)?;
            let Some(last) = page.last() else { break };
            after = Some(last.cursor.clone());
            for image in page {
                let reference = ImageReference {
                    repository: image.repository,
                    tag: Some(image.tag),
                    digest: None,
                };
                add(&reference, image.record.usage.unwrap_or_default())?;
            }
            yield_now().await;
        }
        let mut after = None;
        loop {
            let page = view::list_digest_images(&state, after.as_ref(), PAGE)?;
            for (reference, usage) in page.images {
                add(&reference, usage)?;
            }
            let Some(next) = page.next else { break };
            after = Some(next);
            yield_now().await;
        }
        Ok(selection.end())
    }
}
