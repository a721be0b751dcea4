//! Manifests that this proxy fetched from their source itself because no cache node could serve them.
//!
//! The cache nodes store what they are asked for. So once they respond again, the proxy requests these manifests in the
//! background, in the same way as for a pull. The cache nodes decide whether this node may have them, and whether the
//! source's rate limit allows it; nothing from a client or a source is forwarded. The list is lost when the process
//! exits. The image is then cached at its next pull.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use daemon::backoff::Backoff;
use oci::{ManifestReference, Repository};
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, sleep_until, timeout};

/// Maximum number of manifests: a Kubernetes node runs some hundred images, and each has a tag and two or three
/// manifests.
const MISSED_MAX: usize = 1024;
/// After this time a manifest is dropped from the list. A rate limit, such as Docker Hub's, renews itself within some
/// hours.
const REMEMBERED_FOR: Duration = Duration::from_secs(24 * 3600);
/// The pauses before the requests for one manifest. The first pause gives the runtime time to start on the image's
/// layers, whose direct downloads the request then waits for.
const BACKOFF: Backoff = Backoff::new(Duration::from_secs(5), Duration::from_secs(3600));
/// Pause before a second request after a success. Cache nodes that have just restarted may have no quorum yet, and then
/// do not record what they answer.
const CONFIRM_AFTER: Duration = Duration::from_secs(30);
/// Maximum time to wait for pulls that bypass the cache.
const PULLS_WAIT_MAX: Duration = Duration::from_secs(600);
/// Interval between checks whether these pulls have ended.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// A manifest by tag or digest, as the client requested it.
pub(crate) type ManifestId = (Repository, ManifestReference);

/// The outcome of a request to cache a manifest.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum CacheOutcome {
    /// A cache node has the manifest.
    Cached,
    /// No cache node could get it.
    Failed,
    /// A cache node waited too long for the source.
    TimedOut,
}

/// The list of manifests, with the time of the next request for each.
#[derive(Debug, Default)]
pub(crate) struct MissedManifests {
    plans: Mutex<HashMap<ManifestId, Plan>>,
    added: Notify,
    /// Cloned for each body that comes directly from a source, to count them.
    direct_bodies: Arc<()>,
}

/// When to request one manifest from the cache nodes.
#[derive(Debug, Clone, Copy)]
struct Plan {
    retry_at: Instant,
    pause: Duration,
    forget_at: Instant,
    was_cached: bool,
}

impl MissedManifests {
    /// Adds a manifest that the cache nodes could not serve. Does not wait.
    pub(crate) fn add(&self, repository: &Repository, reference: &ManifestReference, now: Instant) {
        let manifest = (repository.clone(), reference.clone());
        let mut plans = self.lock();
        if plans.len() >= MISSED_MAX && !plans.contains_key(&manifest) {
            return;
        }
        let plan = Plan {
            retry_at: now + BACKOFF.first,
            pause: BACKOFF.first,
            forget_at: now + REMEMBERED_FOR,
            was_cached: false,
        };
        plans.insert(manifest, plan);
        drop(plans);
        self.added.notify_one();
    }

    /// Counts a body that comes directly from a source, until the returned value is dropped.
    pub(crate) fn direct_body(&self) -> Arc<()> {
        Arc::clone(&self.direct_bodies)
    }

    /// Waits until the next manifest is due and the pulls that bypass the cache have ended. Otherwise the cache nodes
    /// would fetch the same layers at the same time.
    pub(crate) async fn next(&self) -> ManifestId {
        let ended = async {
            while Arc::strong_count(&self.direct_bodies) > 1 {
                sleep(CHECK_INTERVAL).await;
            }
        };
        let manifest = self.next_due().await;
        let _in_time = timeout(PULLS_WAIT_MAX, ended).await;
        manifest
    }

    async fn next_due(&self) -> ManifestId {
        loop {
            let Some((manifest, retry_at)) = self.first() else {
                self.added.notified().await;
                continue;
            };
            tokio::select! {
                () = sleep_until(retry_at) => return manifest,
                () = self.added.notified() => {}
            }
        }
    }

    fn first(&self) -> Option<(ManifestId, Instant)> {
        let plans = self.lock();
        let first = plans.iter().min_by_key(|(_, plan)| plan.retry_at);
        first.map(|(manifest, plan)| (manifest.clone(), plan.retry_at))
    }

    /// Records the outcome of a request for a manifest.
    pub(crate) fn record(&self, manifest: &ManifestId, outcome: CacheOutcome, now: Instant) {
        let mut plans = self.lock();
        let Some(plan) = plans.get_mut(manifest) else { return };
        let was_cached = outcome == CacheOutcome::Cached;
        if now >= plan.forget_at || (was_cached && plan.was_cached) {
            plans.remove(manifest);
            return;
        }
        if was_cached {
            plan.was_cached = true;
            plan.retry_at = now + CONFIRM_AFTER;
            return;
        }
        plan.retry_at = now + plan.pause;
        plan.pause = BACKOFF.next(plan.pause);
        let (retry_at, pause) = (plan.retry_at, plan.pause);
        if outcome == CacheOutcome::TimedOut {
            // Each request to that source takes long, and the manifests of other sources would wait behind it.
            for (_, other) in plans.iter_mut().filter(|((other, _), _)| other.host == manifest.0.host) {
                other.retry_at = other.retry_at.max(retry_at);
                other.pause = other.pause.max(pause);
            }
        }
    }

    fn lock(&self) -> MutexGuard<'_, HashMap<ManifestId, Plan>> {
        self.plans.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn manifest(tag: &str) -> ManifestId {
        manifest_of("quay.io", tag)
    }

    fn manifest_of(host: &str, tag: &str) -> ManifestId {
        let repository = Repository::new(host.parse().unwrap(), "a/b".parse().unwrap());
        (repository, ManifestReference::Tag(tag.parse().unwrap()))
    }

    fn note(missed: &MissedManifests, manifest: &ManifestId) {
        missed.add(&manifest.0, &manifest.1, Instant::now());
    }

    #[tokio::test(start_paused = true)]
    async fn manifest_is_requested_until_it_was_cached_twice() {
        let (missed, image, begun) = (MissedManifests::default(), manifest("1"), Instant::now());
        note(&missed, &image);
        for (outcome, expected) in [
            (CacheOutcome::Failed, 5),
            (CacheOutcome::TimedOut, 10),
            (CacheOutcome::Cached, 20),
            (CacheOutcome::Cached, 50),
        ] {
            assert_eq!(missed.next().await, image);
            assert_eq!(begun.elapsed().as_secs(), expected);
            missed.record(&image, outcome, Instant::now());
        }
        assert!(missed.first().is_none());
    }

    #[tokio::test(start_paused = true)]
    async fn failing_requests_become_rarer_and_end() {
        let (missed, image) = (MissedManifests::default(), manifest("1"));
        note(&missed, &image);
        let mut n_requests = 0;
        while missed.first().is_some() {
            missed.record(&missed.next().await, CacheOutcome::Failed, Instant::now());
            n_requests += 1;
        }
        assert!((20..50).contains(&n_requests), "{n_requests}");
    }

    #[tokio::test(start_paused = true)]
    async fn manifests_of_other_sources_precede_those_that_time_out() {
        let (missed, n_others) = (MissedManifests::default(), 45);
        (0..n_others).for_each(|n| note(&missed, &manifest_of("silent.test", &n.to_string())));
        sleep(Duration::from_secs(1)).await;
        note(&missed, &manifest("1"));
        let mut n_timeouts = 0;
        loop {
            let next = missed.next().await;
            if next == manifest("1") {
                break;
            }
            n_timeouts += 1;
            sleep(Duration::from_secs(30)).await;
            missed.record(&next, CacheOutcome::TimedOut, Instant::now());
        }
        assert_eq!(n_timeouts, 1);
    }

    #[tokio::test(start_paused = true)]
    async fn requests_wait_for_bodies_that_bypass_the_cache() {
        let (missed, begun) = (MissedManifests::default(), Instant::now());
        note(&missed, &manifest("1"));
        let body = missed.direct_body();
        let pulling = async {
            sleep(Duration::from_secs(60)).await;
            drop(body);
        };
        tokio::join!(missed.next(), pulling);
        assert!(begun.elapsed() >= Duration::from_secs(60));
    }

    #[tokio::test(start_paused = true)]
    async fn memory_is_bounded() {
        let missed = MissedManifests::default();
        for n in 0..2 * MISSED_MAX {
            note(&missed, &manifest(&n.to_string()));
        }
        assert_eq!(missed.lock().len(), MISSED_MAX);
    }
}
