//! Source registries for which a mirror request has timed out.
//!
//! A firewall or a missing proxy setting may keep kuik from a registry that the container runtime reaches. The runtime
//! tries its mirror first for every layer, so only the first miss may cost the timeout. Further mirror requests get cached
//! content, or an error at once.

use std::collections::HashMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use oci::SourceHost;
use tokio::time::Instant;

/// How long a timeout counts, unless the cache nodes get a manifest from the registry before.
const REMEMBERED_FOR: Duration = Duration::from_secs(5 * 60);
/// Maximum number of registries; a node pulls from a dozen.
const REMEMBERED_MAX: usize = 256;

/// The time of the last timeout for each registry.
#[derive(Debug, Default)]
pub(crate) struct SlowSources(Mutex<HashMap<SourceHost, Instant>>);

impl SlowSources {
    pub(crate) fn contains(&self, host: &SourceHost, now: Instant) -> bool {
        self.lock().get(host).is_some_and(|at| now < *at + REMEMBERED_FOR)
    }

    pub(crate) fn insert(&self, host: &SourceHost, now: Instant) {
        let mut hosts = self.lock();
        hosts.retain(|_, at| now < *at + REMEMBERED_FOR);
        if hosts.len() < REMEMBERED_MAX && hosts.insert(host.clone(), now).is_none() {
            tracing::info!(upstream = %host, "mirror request timed out, serving only cached content of this source");
        }
    }

    pub(crate) fn remove(&self, host: &SourceHost) {
        self.lock().remove(host);
    }

    fn lock(&self) -> MutexGuard<'_, HashMap<SourceHost, Instant>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
