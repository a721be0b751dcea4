//! The state that all fills of this node share for each source registry: its bandwidth, and whether it has sent wrong
//! bytes in ranges.

use std::num::NonZeroUsize;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use lru::LruCache;
use oci::SourceHost;
use tokio::time::Instant;

use super::Bandwidth;

/// Limit of remembered registries, far more than a cluster uses.
const HOSTS_MAX: NonZeroUsize = NonZeroUsize::new(1024).expect("not zero");
/// The burst allowance of background downloads. It only makes up for late timers.
const SAVED_MAX: Duration = Duration::from_millis(100);
/// How long fills use no parallel ranges from a registry, after a blob that was assembled from its ranges did not match
/// its digest. The time is long because each new attempt fails a pull if the registry's ranges are always wrong.
const DISTRUSTED_FOR: Duration = Duration::from_hours(24);

pub(super) struct Hosts(Mutex<LruCache<SourceHost, Arc<Host>>>);

pub(super) struct Host {
    /// The bandwidth of the downloads that no client waits for.
    pub(super) background: Bandwidth,
    wrong_ranges_at: Mutex<Option<Instant>>,
}

impl Default for Hosts {
    fn default() -> Self {
        Self(Mutex::new(LruCache::new(HOSTS_MAX)))
    }
}

impl Hosts {
    /// Returns the state of a registry. A source that is not a registry has no `name`, and gets a new state of its own.
    pub(super) fn get(&self, name: Option<&SourceHost>) -> Arc<Host> {
        let Some(name) = name else { return Arc::default() };
        let mut hosts = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        Arc::clone(hosts.get_or_insert(name.clone(), Arc::default))
    }
}

impl Default for Host {
    fn default() -> Self {
        Self {
            background: Bandwidth::new(SAVED_MAX),
            wrong_ranges_at: Mutex::default(),
        }
    }
}

impl Host {
    pub(super) fn note_wrong_ranges(&self) {
        *self.wrong_ranges_at.lock().unwrap_or_else(PoisonError::into_inner) = Some(Instant::now());
    }

    pub(super) fn has_sent_wrong_ranges(&self) -> bool {
        let at = self.wrong_ranges_at.lock().unwrap_or_else(PoisonError::into_inner);
        at.is_some_and(|at| at.elapsed() < DISTRUSTED_FOR)
    }
}
