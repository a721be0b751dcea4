//! Remembers for which repositories the source registry has delivered which blobs. A delivery proves that the
//! repository has the blob, and is kept here until the replicated state records that proof.

use std::num::NonZeroUsize;
use std::sync::{Mutex, MutexGuard, PoisonError};

use lru::LruCache;
use oci::{Digest, Repository};

/// Limit of remembered deliveries. Only a cluster without quorum needs more than a few. A forgotten delivery costs a
/// download.
const DELIVERIES_MAX: NonZeroUsize = NonZeroUsize::new(16_384).expect("not zero");

/// The exclusive fills of this process that matched their digest.
pub(super) struct Deliveries(Mutex<LruCache<(Repository, Digest), ()>>);

impl Deliveries {
    pub(super) fn insert(&self, repository: &Repository, digest: &Digest) {
        self.lock().put((repository.clone(), digest.clone()), ());
    }

    pub(super) fn contains(&self, repository: &Repository, digest: &Digest) -> bool {
        self.lock().get(&(repository.clone(), digest.clone())).is_some()
    }

    fn lock(&self) -> MutexGuard<'_, LruCache<(Repository, Digest), ()>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Default for Deliveries {
    fn default() -> Self {
        Self(Mutex::new(LruCache::new(DELIVERIES_MAX)))
    }
}
