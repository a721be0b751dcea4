//! The last response of each source about each tag, for status reports.
//!
//! The replicated state records a check that found no change only every ten minutes, which is enough for pulls. Reports
//! show the time of the last check from here.

use std::collections::HashMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use oci::{Digest, Repository, Tag};

use crate::clock::now_ms;

/// Maximum number of tags. For further tags, reports show what the replicated state has recorded.
const TAGS_MAX: usize = 10_000;
/// An entry may be dropped after this time, because the replicated state is then at least as recent.
const EXPIRES_AFTER: Duration = Duration::from_secs(600);

/// The digest that a source reported for a tag.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct LastAnswer {
    /// The manifest or index that the tag points to there.
    pub digest: Digest,
    /// In milliseconds since 1970.
    pub at_ms: u64,
}

/// The last responses about tags. A tag that was deleted has both a last digest and a time since when it is missing.
#[derive(Debug, Default)]
pub(crate) struct LastAnswers {
    digests: TagMap<Digest>,
    missing: TagMap<()>,
}

/// A value for each tag, and when it was recorded, in milliseconds since 1970.
#[derive(Debug)]
struct TagMap<T>(Mutex<HashMap<(Repository, Tag), (u64, T)>>);

impl LastAnswers {
    /// Records that the source has just reported this digest for `tag`.
    pub(crate) fn record_digest(&self, repository: &Repository, tag: &Tag, digest: &Digest) {
        self.missing.remove(repository, tag);
        self.digests.insert(now_ms(), repository, tag, digest.clone());
    }

    /// Records that the source has just reported that `tag` does not exist.
    pub(crate) fn record_missing(&self, repository: &Repository, tag: &Tag) {
        self.missing.insert(now_ms(), repository, tag, ());
    }

    /// Returns the last digest that the source reported, if this node still remembers it.
    pub(crate) fn last_digest(&self, repository: &Repository, tag: &Tag) -> Option<LastAnswer> {
        let digest = self.digests.get(repository, tag);
        digest.map(|(at_ms, digest)| LastAnswer { digest, at_ms })
    }

    /// When the source last reported that the tag does not exist, in milliseconds since 1970. `None` if it has reported
    /// a digest since.
    pub(crate) fn missing_at_ms(&self, repository: &Repository, tag: &Tag) -> Option<u64> {
        self.missing.get(repository, tag).map(|(at_ms, ())| at_ms)
    }
}

impl<T: Clone> TagMap<T> {
    fn insert(&self, at_ms: u64, repository: &Repository, tag: &Tag, value: T) {
        let mut tags = self.lock();
        let key = (repository.clone(), tag.clone());
        if tags.len() >= TAGS_MAX && !tags.contains_key(&key) {
            let expires_ms = u64::try_from(EXPIRES_AFTER.as_millis()).unwrap_or(u64::MAX);
            tags.retain(|_, (recorded_ms, _)| recorded_ms.saturating_add(expires_ms) > at_ms);
            if tags.len() >= TAGS_MAX {
                return;
            }
        }
        tags.insert(key, (at_ms, value));
    }

    fn get(&self, repository: &Repository, tag: &Tag) -> Option<(u64, T)> {
        self.lock().get(&(repository.clone(), tag.clone())).cloned()
    }

    fn remove(&self, repository: &Repository, tag: &Tag) {
        self.lock().remove(&(repository.clone(), tag.clone()));
    }

    fn lock(&self) -> MutexGuard<'_, HashMap<(Repository, Tag), (u64, T)>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl<T> Default for TagMap<T> {
    fn default() -> Self {
        Self(Mutex::default())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn tag(n: usize) -> Tag {
        format!("t{n}").parse().unwrap()
    }

    #[test]
    fn the_number_of_tags_is_limited_and_expired_ones_are_removed() {
        let (tags, repository) = (TagMap::default(), "reg.test/app".parse().unwrap());
        for n in 0..=TAGS_MAX {
            tags.insert(1, &repository, &tag(n), ());
        }
        assert_eq!(tags.get(&repository, &tag(TAGS_MAX)), None);
        assert!(tags.get(&repository, &tag(0)).is_some());
        tags.insert(1_000_000, &repository, &tag(TAGS_MAX), ());
        assert!(tags.get(&repository, &tag(TAGS_MAX)).is_some());
        assert_eq!(tags.get(&repository, &tag(0)), None);
    }

    #[test]
    fn a_tag_that_exists_again_is_no_longer_missing() {
        let (answers, repository) = (LastAnswers::default(), "reg.test/app".parse().unwrap());
        let digest = Digest::sha256(b"x");
        answers.record_digest(&repository, &tag(1), &digest);
        answers.record_missing(&repository, &tag(1));
        assert!(answers.missing_at_ms(&repository, &tag(1)).is_some());
        let last = answers.last_digest(&repository, &tag(1)).unwrap();
        assert_eq!(last.digest, digest, "the digest before the tag was deleted");
        answers.record_digest(&repository, &tag(1), &digest);
        assert_eq!(answers.missing_at_ms(&repository, &tag(1)), None);
    }
}
