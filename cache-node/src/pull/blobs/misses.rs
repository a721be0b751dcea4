//! Remembers cache misses: requests for blobs that the cluster does not have. Images are evicted only to make room for
//! such blobs: another replica of a blob that is already cached is not worth losing an image.

use std::num::NonZeroUsize;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use lru::LruCache;
use oci::Digest;
use tokio::time::Instant;

/// How long after a miss images may be evicted.
const RECENT_FOR: Duration = Duration::from_mins(10);
/// Limit of remembered digests. It covers the misses of one minute, the time that it takes to evict images for them.
const PULLED_MAX: NonZeroUsize = NonZeroUsize::new(1024).expect("not zero");

/// The latest cache misses at this node.
pub(crate) struct Misses(Mutex<Latest>);

struct Latest {
    at: Option<Instant>,
    pulled: LruCache<Digest, ()>,
}

impl Misses {
    /// Notes that a blob is missing for an image that is being cached.
    pub(super) fn note(&self) {
        self.lock().at = Some(Instant::now());
    }

    /// Notes that a client has requested a missing blob.
    pub(super) fn note_pull(&self, digest: &Digest) {
        self.note();
        self.lock().pulled.put(digest.clone(), ());
    }

    pub(super) fn was_pulled(&self, digest: &Digest) -> bool {
        self.lock().pulled.contains(digest)
    }

    pub(crate) fn has_recent(&self) -> bool {
        self.lock().at.is_some_and(|at| at.elapsed() < RECENT_FOR)
    }

    fn lock(&self) -> MutexGuard<'_, Latest> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Default for Misses {
    fn default() -> Self {
        let pulled = LruCache::new(PULLED_MAX);
        Self(Mutex::new(Latest { at: None, pulled }))
    }
}
