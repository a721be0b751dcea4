//! Tracks manifests of moved tags that stall at their source, so that only one pull waits for each.
//!
//! A source may report immediately where a tag points, but then not send the manifest. The first pull waits for it
//! until the timeout for checking a cached tag. Then a background fetch takes over. While that fetch runs, all other
//! pulls get the cached image immediately.

use std::collections::HashSet;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use daemon::task::TaskSet;
use oci::{Digest, Repository};
use tokio::time::{Instant, timeout};

use crate::pull::manifests::Manifests;
use crate::request::RequestScope;

/// A pull that ends sooner than this may have been cancelled by its client, so it does not count as stalled.
const STALLED_AFTER: Duration = Duration::from_secs(1);
/// Maximum number of background fetches. Beyond it, each pull waits for the manifest itself.
const FETCHES_MAX: usize = 256;

type Key = (Repository, Digest);

/// The manifests that are stalled. Clones share them.
#[derive(Clone)]
pub(super) struct StalledManifests {
    fetches: Arc<Mutex<HashSet<Key>>>,
    manifests: Arc<Manifests>,
    /// The timeout of a fetch in the background.
    fetch_max: Duration,
    tasks: TaskSet,
}

/// A pull that waits for a manifest. If it is dropped before [`arrived`](Waiting::arrived), a fetch in the background
/// takes over.
pub(super) struct Waiting {
    stalled: StalledManifests,
    key: Option<Key>,
    request: RequestScope,
    since: Instant,
}

impl StalledManifests {
    pub(super) fn new(manifests: Arc<Manifests>, fetch_max: Duration, tasks: TaskSet) -> Self {
        Self {
            fetches: Arc::default(),
            manifests,
            fetch_max,
            tasks,
        }
    }

    /// Whether this manifest is stalled: a fetch in the background is waiting for it.
    pub(super) fn has(&self, repository: &Repository, digest: &Digest) -> bool {
        self.lock().contains(&(repository.clone(), digest.clone()))
    }

    /// Registers a pull that starts to wait for a manifest.
    pub(super) fn wait_for(&self, repository: &Repository, digest: &Digest, request: RequestScope) -> Waiting {
        Waiting {
            stalled: self.clone(),
            key: Some((repository.clone(), digest.clone())),
            request,
            since: Instant::now(),
        }
    }

    /// The fetch continues the pull's `request`, so it does not wait at the registry's gate: pulls get the cached image
    /// for as long as it runs.
    fn start_fetch(&self, key: Key, request: RequestScope) {
        let mut fetches = self.lock();
        if fetches.len() >= FETCHES_MAX || !fetches.insert(key.clone()) {
            return;
        }
        drop(fetches);
        let fetch = BackgroundFetch {
            stalled: self.clone(),
            key,
        };
        self.tasks.spawn("stalled manifest", async move {
            let (repository, digest) = &fetch.key;
            let manifests = &fetch.stalled.manifests;
            let manifest = manifests.by_digest(repository, digest, request);
            // The next pull finds the manifest in the cache, or waits for it again.
            timeout(fetch.stalled.fetch_max, manifest).await.ok();
        });
    }

    fn lock(&self) -> MutexGuard<'_, HashSet<Key>> {
        self.fetches.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A fetch in the background. The manifest counts as stalled until this is dropped, however the fetch ends.
struct BackgroundFetch {
    stalled: StalledManifests,
    key: Key,
}

impl Drop for BackgroundFetch {
    fn drop(&mut self) {
        self.stalled.lock().remove(&self.key);
    }
}

impl Waiting {
    /// Ends the wait: the source responded, with the manifest or an error.
    pub(super) fn arrived(mut self) {
        self.key = None;
    }
}

impl Drop for Waiting {
    fn drop(&mut self) {
        if let Some(key) = self.key.take()
            && self.since.elapsed() >= STALLED_AFTER
        {
            self.stalled.start_fetch(key, self.request);
        }
    }
}
