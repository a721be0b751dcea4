//! What the fills of this node share for each source registry: its bandwidth, and whether its ranges are right.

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
/// How long the ranges of a registry stay out of the fills, after a blob from ranges had wrong bytes. If its ranges are
/// always wrong, each new attempt fails a pull.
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
    /// Returns the state of a registry. Other sources have no name, and share nothing.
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
