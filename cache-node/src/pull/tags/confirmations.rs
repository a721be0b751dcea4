//! The results of recent tag checks, which the owner of each tag has shared with this node.
//!
//! An owner gives the result of a check to all pulls of the next second, and tells other nodes how much of that second
//! is left. Until then they need not ask again, since the owner's answer would be the same.

use std::num::NonZeroUsize;
use std::sync::{Mutex, MutexGuard, PoisonError};

use lru::LruCache;
use oci::{Digest, Repository, Tag};
use tokio::time::Instant;

/// Maximum number of tags. A forgotten tag costs one request to its owner.
const TAGS_MAX: NonZeroUsize = NonZeroUsize::new(256).expect("not zero");

/// The image that each tag points to, and until when the owner's answer is valid.
pub(super) struct Confirmations(Mutex<Images>);

type Images = LruCache<(Repository, Tag), (Digest, Instant)>;

impl Confirmations {
    pub(super) fn new() -> Self {
        Self(Mutex::new(LruCache::new(TAGS_MAX)))
    }

    pub(super) fn insert(&self, repository: &Repository, tag: &Tag, image: &Digest, until: Instant) {
        self.lock()
            .put((repository.clone(), tag.clone()), (image.clone(), until));
    }

    /// Whether the tag's owner would answer with `image` now.
    pub(super) fn has(&self, repository: &Repository, tag: &Tag, image: &Digest) -> bool {
        let mut images = self.lock();
        let found = images.get(&(repository.clone(), tag.clone()));
        found.is_some_and(|(confirmed, until)| confirmed == image && Instant::now() < *until)
    }

    fn lock(&self) -> MutexGuard<'_, Images> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
