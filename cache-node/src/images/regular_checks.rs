//! Runs on the leader, if `freshness.check_interval` is set: asks the source registries whether they still provide the
//! desired images or, without controllers, all images. For an image in use, it also downloads the manifest, so that a
//! registry that deletes images without recent pulls keeps the image.
//!
//! A round begins whenever the cluster's uptime passes a multiple of the interval. So restarts and elections do not
//! postpone it, and nothing has to be saved. A new leader does not resume a round.

use std::time::Duration;

use futures::{StreamExt, TryStreamExt, stream};
use meta::{Read, ReadError, view};
use oci::{ImageReference, ManifestReference};
use proto::report::Verdict;

use crate::clock::now_ms;
use crate::pull::source_checks::{AT_ONCE, IMAGES_MAX, SourceChecks};
use crate::worker::{Next, Worker, WorkerError};

pub(crate) struct RegularChecks {
    checks: SourceChecks,
    interval_s: u64,
    /// An image counts as recently pulled if its last recorded pull is at most this old.
    pulled_within_s: u64,
    /// The number of intervals that had passed at the last step.
    n_intervals: Option<u64>,
}

impl Worker for RegularChecks {
    const NAME: &'static str = "source checks";
    const INTERVAL: Duration = Duration::from_secs(1);
    const IS_CRITICAL: bool = false;

    async fn step(&mut self) -> Result<Next, WorkerError> {
        let n_intervals = view::uptime_s(&self.checks.metadata.local(), now_ms())? / self.interval_s;
        let before = self.n_intervals.replace(n_intervals);
        if !self.is_leader() {
            return Ok(Next::Standby);
        }
        if before.is_some_and(|before| before < n_intervals) {
            self.check_all().await?;
        }
        Ok(Next::Interval)
    }
}

impl RegularChecks {
    /// `recorded_every_s` is the pause between two recorded pulls of an image that is pulled all the time.
    pub(crate) fn new(checks: &SourceChecks, interval: Duration, recorded_every_s: u64) -> Self {
        let interval_s = interval.as_secs().max(1);
        Self {
            checks: checks.as_routine(),
            interval_s,
            // The second interval allows for a round that reaches an image later than the last round did.
            pulled_within_s: interval_s.saturating_mul(2).saturating_add(recorded_every_s),
            n_intervals: None,
        }
    }

    fn is_leader(&self) -> bool {
        self.checks.metadata.status().borrow().is_leader()
    }

    async fn check_all(&self) -> Result<(), ReadError> {
        let state = self.checks.metadata.local();
        let (mut tags, mut digests) = (None, None);
        while self.is_leader() {
            let page = view::list_images(&state, tags.as_ref(), IMAGES_MAX)?;
            let Some(last) = page.last() else { break };
            tags = Some(last.cursor.clone());
            let image = |image: view::Image| ImageReference::new(image.repository, ManifestReference::Tag(image.tag));
            self.check(page.into_iter().map(image).collect()).await?;
        }
        while self.is_leader() {
            let page = view::list_digest_images(&state, digests.as_ref(), IMAGES_MAX)?;
            self.check(page.images.into_iter().map(|(image, _)| image).collect())
                .await?;
            let Some(next) = page.next else { break };
            digests = Some(next);
        }
        Ok(())
    }

    async fn check(&self, images: Vec<ImageReference>) -> Result<(), ReadError> {
        let mut in_use = Vec::new();
        for image in images {
            if is_in_use(&self.checks.metadata.local(), &image)? {
                in_use.push(image);
            }
        }
        let in_use = stream::iter(in_use).map(Ok);
        in_use
            .try_for_each_concurrent(AT_ONCE, |image| self.check_image(image))
            .await?;
        tokio::task::yield_now().await;
        Ok(())
    }

    async fn check_image(&self, image: ImageReference) -> Result<(), ReadError> {
        let check = self.checks.check(image.clone()).await?;
        if matches!(check.verdict, Verdict::Available | Verdict::Moved) && self.was_used_in_interval(&image)? {
            self.checks.renew_last_pull(&image).await?;
        }
        Ok(())
    }

    /// Whether an image is desired, frozen or recently pulled. Only such an image gets a pull at its registry. For an
    /// image that merely sits in the cache, that pull would defeat the registry's cleanup rules.
    fn was_used_in_interval(&self, image: &ImageReference) -> Result<bool, ReadError> {
        let state = self.checks.metadata.local();
        let since_s = view::uptime_s(&state, now_ms())?.saturating_sub(self.pulled_within_s);
        Ok(view::must_stay(&state, image)?
            || view::usage(&state, image)?.is_some_and(|usage| usage.used_at_s >= since_s))
    }
}

fn is_in_use(state: &impl Read, image: &ImageReference) -> Result<bool, ReadError> {
    // A blob that no manifest names is listed as an image too, but it has no manifest to check.
    if let Some(digest) = &image.digest
        && view::manifest(state, digest)?.is_none()
    {
        return Ok(false);
    }
    if view::has_controller(state)? {
        view::must_stay(state, image)
    } else {
        Ok(view::usage(state, image)?.is_some_and(|usage| usage.released_at_s.is_none()))
    }
}
