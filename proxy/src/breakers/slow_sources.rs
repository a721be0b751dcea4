//! Repositories for which a mirror request has timed out.
//!
//! A firewall or a missing proxy setting may keep kuik from a registry that the container runtime reaches. The runtime
//! tries its mirror first for every layer, so only the first miss should wait for the timeout. Further mirror requests
//! get cached content, or an immediate error. Once two repositories of a registry have timed out, this applies to the
//! whole registry.

use std::collections::HashMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use oci::{Repository, SourceHost};
use tokio::time::Instant;

/// How long a timeout is remembered, unless the cache nodes get a manifest from the registry earlier.
const REMEMBERED_FOR: Duration = Duration::from_secs(5 * 60);
/// Maximum number of repositories: a few for each of the dozen registries that a node pulls from.
const REMEMBERED_MAX: usize = 256;

/// The time of the last timeout for each repository.
#[derive(Debug, Default)]
pub(crate) struct SlowSources(Mutex<HashMap<Repository, Instant>>);

impl SlowSources {
    pub(crate) fn contains(&self, repository: &Repository, now: Instant) -> bool {
        let all = self.lock();
        let mut of_host = all
            .iter()
            .filter(|(slow, at)| slow.host == repository.host && now < **at + REMEMBERED_FOR);
        of_host.next().is_some_and(|(first, _)| first == repository) || of_host.next().is_some()
    }

    pub(crate) fn insert(&self, repository: &Repository, now: Instant) {
        let mut all = self.lock();
        all.retain(|_, at| now < *at + REMEMBERED_FOR);
        if all.len() < REMEMBERED_MAX && all.insert(repository.clone(), now).is_none() {
            tracing::info!(%repository, "mirror request timed out, serving only cached content");
        }
    }

    pub(crate) fn remove(&self, host: &SourceHost) {
        self.lock().retain(|slow, _| slow.host != *host);
    }

    fn lock(&self) -> MutexGuard<'_, HashMap<Repository, Instant>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_timeout_concerns_its_repository_and_two_concern_the_registry() {
        let (slow, now) = (SlowSources::default(), Instant::now());
        let all = ["a.test/one", "a.test/two", "a.test/three", "b.test/one"].map(|name| name.parse().unwrap());
        let contained = |at| all.each_ref().map(|repository| slow.contains(repository, at));
        slow.insert(&all[0], now);
        assert_eq!(contained(now), [true, false, false, false]);
        slow.insert(&all[1], now);
        assert_eq!(contained(now), [true, true, true, false]);
        assert_eq!(contained(now + REMEMBERED_FOR), [false; 4]);
    }
}
