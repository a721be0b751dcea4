//! Proposes the GC runs: log entries that delete images from the replicated state. Each run also advances the cluster's
//! uptime, the clock that measures how long an image has been unused.

use std::time::Duration;

use meta::{
    CollectGarbage, Command, EarlierVersion, FeatureLevel, Outcome, Overlay, ReadError, ReleaseVersions, RemovalReason,
    USAGE_AT_ONCE_MAX, UnusedImage, Usage, simulate_removal, view,
};
use metrics::counter;
use oci::ImageReference;
use raft::MetaHandle;
use retention::{Image, Kind};
use tokio::task::yield_now;
use tokio::time::{Instant, sleep};

use super::contents::{by_digest, only_copy};
use super::requests::{Collected, GcRequests};
use crate::worker::WorkerError;

/// Time between two GC runs. Each run is a small entry in the log.
const INTERVAL: Duration = Duration::from_secs(60);
/// Time between two GC runs after images were removed. Nodes delete the replicas of an image after the next run.
const URGENT_INTERVAL: Duration = Duration::from_secs(2);
/// Number of GC runs at the short interval after images were removed, enough for all nodes to delete their replicas.
const N_URGENT: u32 = 8;
/// Pause between two GC runs when there is more to do than fits in one run. It limits the load to about 2 % of a core
/// while the records that an earlier version of kuik wrote are indexed.
const INDEXING_INTERVAL: Duration = Duration::from_millis(250);

/// The GC runs of one leader.
pub(super) struct Runs {
    metadata: MetaHandle,
    requests: GcRequests,
    /// The time up to which the uptime is recorded.
    counted_until: Instant,
    /// Whether a GC run is due at once.
    is_due: bool,
    /// Number of GC runs that are left at the short interval.
    n_urgent: u32,
    /// What was deleted since `kuik gc` asked; `None` unless that command is waiting.
    collected: Option<Collected>,
}

impl Runs {
    pub(super) fn new(metadata: MetaHandle, requests: GcRequests) -> Self {
        Self {
            metadata,
            requests,
            counted_until: Instant::now(),
            // Run at once. Until a new leader's first GC run, pulls are dated as if the time without a leader counted
            // as uptime.
            is_due: true,
            n_urgent: 0,
            collected: None,
        }
    }

    /// Returns the cluster's uptime now.
    pub(super) fn uptime_s(&self) -> Result<u64, ReadError> {
        Ok(view::collection(&self.metadata.local())?.uptime_s + self.counted_until.elapsed().as_secs())
    }

    /// Begins to count what is deleted, for `kuik gc`.
    pub(super) fn begin_gc(&mut self) {
        self.collected.get_or_insert_default();
        (self.is_due, self.n_urgent) = (true, N_URGENT);
    }

    pub(super) fn is_gc(&self) -> bool {
        self.collected.is_some()
    }

    /// Gives `kuik gc` its result, if it waits.
    pub(super) fn end_gc(&mut self) {
        if let Some(collected) = self.collected.take() {
            self.requests.collected.send_replace(collected);
        }
    }

    pub(super) async fn run_if_due(&mut self) -> Result<(), WorkerError> {
        let interval = if self.n_urgent > 0 { URGENT_INTERVAL } else { INTERVAL };
        // Nothing is removed until GC runs have indexed the records that an earlier version of kuik wrote.
        let is_indexed = view::collection(&self.metadata.local())?.is_indexed();
        if self.is_due || self.counted_until.elapsed() >= interval || !is_indexed {
            self.n_urgent = self.n_urgent.saturating_sub(1);
            self.run_all(Vec::new()).await?;
            self.is_due = false;
        }
        Ok(())
    }

    /// Records that the images which were removed up to the uptime `through_s` have the one-day grace period.
    pub(super) async fn record_delay(&mut self, through_s: Option<u64>) -> Result<(), WorkerError> {
        if view::feature_level(&self.metadata.local())? >= FeatureLevel::KEEPING {
            self.run(&[], through_s).await?;
        }
        Ok(())
    }

    /// Deletes images and earlier versions of tags. For an image with a CachedImage, it only approves the deletion, and
    /// the controllers then delete the CachedImage.
    pub(super) async fn delete(&mut self, all: Vec<(Image, RemovalReason)>) -> Result<(), WorkerError> {
        let (mut images, mut versions) = (Vec::new(), Vec::new());
        for (image, reason) in all {
            let (mut offers, now) = (self.requests.offers(), Instant::now());
            match image.name.digest.clone() {
                Some(digest) if image.is_version() => {
                    let tag = image.subject();
                    versions.push((EarlierVersion { tag, digest }, image.lost_since_s.is_some()));
                }
                _ if image.is_offered() => offers.approve(&image.name, reason, now),
                // An image whose CachedImage was deleted always arrives here as removed. If the leader approved that
                // deletion, record the original reason: expiry or eviction.
                _ => images.push((offers.reason(&image.name, now).unwrap_or(reason), image)),
            }
        }
        if images.is_empty() && versions.is_empty() {
            return Ok(());
        }
        for part in versions.chunks(USAGE_AT_ONCE_MAX) {
            let versions = part.iter().map(|(version, _)| version.clone()).collect();
            let command = Command::ReleaseVersions(ReleaseVersions { versions });
            self.metadata.write(command).await?.accepted()?;
            for (EarlierVersion { tag, digest }, is_only_copy) in part {
                tracing::info!(image = %tag, %digest, "earlier version evicted");
                if *is_only_copy {
                    self.note_deleted(&by_digest(tag, digest), RemovalReason::Evicted, true);
                }
            }
        }
        if let Some(collected) = &mut self.collected {
            let mut state = Overlay::new(self.metadata.local());
            for (_, image) in &images {
                collected.bytes += simulate_removal(&mut state, &unused(image, None))?;
                yield_now().await;
            }
        }
        self.n_urgent = N_URGENT;
        self.run_all(images).await
    }

    /// Removes these images, and any garbage that is left from earlier GC runs.
    async fn run_all(&mut self, mut left: Vec<(RemovalReason, Image)>) -> Result<(), WorkerError> {
        loop {
            let images = left.split_off(left.len().saturating_sub(USAGE_AT_ONCE_MAX));
            let is_pending = self.run(&images, None).await?;
            if (!is_pending && left.is_empty()) || !self.metadata.status().borrow().is_leader() {
                return Ok(());
            }
            sleep(INDEXING_INTERVAL).await;
        }
    }

    /// Proposes one GC run. Returns whether there is more to do.
    async fn run(
        &mut self,
        images: &[(RemovalReason, Image)],
        delayed_through_s: Option<u64>,
    ) -> Result<bool, WorkerError> {
        let (state, elapsed_s) = (self.metadata.local(), self.counted_until.elapsed().as_secs());
        let has_reasons = view::feature_level(&state)? >= FeatureLevel::KEEPING;
        let marks = images.iter().map(|(_, image)| only_copy(&state, &image.name));
        let marks = marks.collect::<Result<Vec<_>, _>>()?;
        drop(state);
        let recorded = |(reason, image): &(RemovalReason, Image)| unused(image, has_reasons.then_some(*reason));
        let command = Command::CollectGarbage(CollectGarbage {
            elapsed_s,
            images: images.iter().map(recorded).collect(),
            delayed_through_s,
        });
        let outcome = self.metadata.write(command).await?;
        self.counted_until += Duration::from_secs(elapsed_s);
        for ((reason, image), mark) in images.iter().zip(marks) {
            // Report only actual deletions. The GC run skips an image that was pulled or pinned since the scan.
            let (state, name) = (self.metadata.local(), &image.name);
            let stays = |now: Usage| name.tag.is_some() || (now.by_digest && now != image.usage);
            if image.kind != Kind::Leftover
                && !view::must_stay(&state, name)?
                && !view::usage(&state, name)?.is_some_and(stays)
            {
                self.note_deleted(name, *reason, mark.is_some());
            }
        }
        Ok(matches!(
            outcome.accepted()?,
            Outcome::GarbageCollected { pending: true }
        ))
    }

    fn note_deleted(&mut self, image: &ImageReference, reason: RemovalReason, is_only_copy: bool) {
        counter!("kube_image_keeper_node_images_removed_total", "reason" => reason.name()).increment(1);
        if let Some(collected) = &mut self.collected {
            collected.n_images += 1;
            collected.only_copies.extend(is_only_copy.then(|| image.clone()));
        }
        if !is_only_copy {
            tracing::info!(%image, reason = reason.name(), "image removed");
            return;
        }
        tracing::warn!(%image, reason = reason.name(), "image removed, although the cache had the only copy");
        if reason == RemovalReason::Evicted {
            counter!("kube_image_keeper_node_only_copies_evicted_total").increment(1);
            self.requests.note_evicted_only_copy(image.clone());
        }
    }
}

/// Converts an image to an entry of a GC run. For an earlier version, the entry names its tag.
pub(super) fn unused(image: &Image, reason: Option<RemovalReason>) -> UnusedImage {
    UnusedImage {
        reference: image.subject(),
        usage: image.usage,
        reason,
    }
}
