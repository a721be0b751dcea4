//! When the replicas on this disk were last read, since this node started.

use std::num::NonZeroUsize;
use std::sync::{Mutex, MutexGuard, PoisonError};

use lru::LruCache;
use oci::Digest;

use crate::clock::now_ms;

/// Maximum number of remembered blobs, a few megabytes. Other blobs count as never read.
const BLOBS_MAX: NonZeroUsize = NonZeroUsize::new(50_000).expect("not zero");

/// The times of the latest reads.
pub(crate) struct ReadTimes(Mutex<LruCache<Digest, u64>>);

impl Default for ReadTimes {
    fn default() -> Self {
        let mut times = LruCache::unbounded();
        // Unlike `new`, this allocates nothing.
        times.resize(BLOBS_MAX);
        Self(Mutex::new(times))
    }
}

impl ReadTimes {
    pub(crate) fn note_read(&self, digest: &Digest) {
        self.lock().put(digest.clone(), now_ms());
    }

    /// Returns the time in milliseconds since 1970.
    pub(crate) fn last_read_ms(&self, digest: &Digest) -> Option<u64> {
        self.lock().peek(digest).copied()
    }

    fn lock(&self) -> MutexGuard<'_, LruCache<Digest, u64>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
