//! Proposes the GC runs, which delete images from the replicated state.

use std::time::Duration;

use meta::{
    CollectGarbage, Command, FeatureLevel, Outcome, Overlay, RemovalReason, USAGE_AT_ONCE_MAX, UnusedImage, Usage,
    simulate_removal, view,
};
use metrics::counter;
use oci::ImageReference;
use tokio::task::yield_now;
use tokio::time::{Instant, sleep};

use super::{Collector, URGENT_GC_RUNS};
use crate::images::gc::contents::only_copy;
use crate::worker::WorkerError;

/// Pause between two GC runs while records of an earlier version are indexed. It limits the load to about 2 % of a
/// core.
const INDEXING_INTERVAL: Duration = Duration::from_millis(250);

impl Collector {
    /// Deletes images, and lets the nodes reclaim their space soon.
    pub(super) async fn delete(&mut self, mut images: Vec<UnusedImage>) -> Result<(), WorkerError> {
        if images.is_empty() {
            return Ok(());
        }
        for image in &mut images {
            // The controllers remove an image in the same way, whatever the reason.
            let approved = self.requests.offers().reason(&image.reference, Instant::now());
            image.reason = approved.or(image.reason);
        }
        if self.remove_now {
            let mut state = Overlay::new(self.metadata.local());
            for image in &images {
                self.collected.bytes += simulate_removal(&mut state, image)?;
                yield_now().await;
            }
        }
        self.n_urgent = URGENT_GC_RUNS;
        self.collect_all(images).await
    }

    /// Removes these images, and any garbage that is left from earlier GC runs.
    pub(super) async fn collect_all(&mut self, mut unused: Vec<UnusedImage>) -> Result<(), WorkerError> {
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
    pub(super) async fn collect(
        &mut self,
        images: Vec<UnusedImage>,
        delayed_through_s: Option<u64>,
    ) -> Result<bool, WorkerError> {
        let last = self.last.unwrap_or_else(Instant::now);
        let elapsed_s = last.elapsed().as_secs();
        let (mut recorded, state) = (images.clone(), self.metadata.local());
        if view::feature_level(&state)? < FeatureLevel::KEEPING {
            recorded.iter_mut().for_each(|image| image.reason = None);
        }
        let marks = images.iter().map(|image| only_copy(&state, &image.reference));
        let marks = marks.collect::<Result<Vec<_>, _>>()?;
        drop(state);
        let command = Command::CollectGarbage(CollectGarbage {
            elapsed_s,
            images: recorded,
            delayed_through_s,
        });
        let outcome = self.metadata.write(command).await?;
        self.last = Some(last + Duration::from_secs(elapsed_s));
        for (image, mark) in images.into_iter().zip(marks) {
            // An image stays if it was pulled or pinned since the scan.
            let (state, reference) = (self.metadata.local(), &image.reference);
            let stays = |now: Usage| reference.tag.is_some() || (now.by_digest && now != image.usage);
            if !view::must_stay(&state, reference)? && !view::usage(&state, reference)?.is_some_and(stays) {
                self.note_deleted(image.reference, image.reason, mark.is_some());
            }
        }
        Ok(matches!(
            outcome.accepted()?,
            Outcome::GarbageCollected { pending: true }
        ))
    }

    fn note_deleted(&mut self, image: ImageReference, reason: Option<RemovalReason>, is_only_copy: bool) {
        let name = reason.map_or("", RemovalReason::name);
        counter!("kube_image_keeper_node_images_removed_total", "reason" => name).increment(1);
        self.collected.n_images += u64::from(self.remove_now);
        if !is_only_copy {
            tracing::info!(%image, reason = name, "image removed");
            return;
        }
        tracing::warn!(%image, reason = name, "image removed, although the cache had the only copy");
        if self.remove_now {
            self.collected.only_copies.push(image.clone());
        }
        if reason == Some(RemovalReason::Evicted) {
            counter!("kube_image_keeper_node_only_copies_evicted_total").increment(1);
            self.requests.note_evicted_only_copy(image);
        }
    }
}
