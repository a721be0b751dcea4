//! Remembers which answers came with a warning that they are stale. The registry is then a cache itself, such as another
//! kuik, and its own source has not confirmed the answer.

use std::num::NonZeroUsize;
use std::sync::{Mutex, MutexGuard, PoisonError};

use http::HeaderMap;
use http::header::WARNING;
use lru::LruCache;
use oci::{Endpoint, ManifestReference, Repository, Tag};
use proto::node_http::Warning;

use super::RegistryClient;

/// Callers look right after their request, so few answers have to be remembered.
const ANSWERS_MAX: NonZeroUsize = NonZeroUsize::new(1000).expect("not zero");

/// A tag of a repository, or its list of tags if the tag is `None`.
type Subject = (Repository, Option<Tag>);

#[derive(Debug)]
pub(super) struct StaleAnswers(Mutex<LruCache<Subject, ()>>);

impl Default for StaleAnswers {
    fn default() -> Self {
        Self(Mutex::new(LruCache::sparse(ANSWERS_MAX)))
    }
}

impl StaleAnswers {
    /// Notes a successful response of a source registry.
    pub(super) fn note(&self, repository: &Repository, endpoint: &Endpoint, headers: &HeaderMap) {
        let tag = match endpoint {
            Endpoint::Manifest {
                reference: ManifestReference::Tag(tag),
                ..
            } => Some(tag.clone()),
            Endpoint::TagsList { .. } => None,
            _ => return,
        };
        let mut warnings = headers.get_all(WARNING).iter().filter_map(|value| value.to_str().ok());
        if warnings.any(|value| Warning::parse(value).is_some()) {
            self.lock().put((repository.clone(), tag), ());
        } else {
            self.lock().pop(&(repository.clone(), tag));
        }
    }

    fn lock(&self) -> MutexGuard<'_, LruCache<Subject, ()>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl RegistryClient {
    /// Returns true if the registry's last answer about `tag` was marked as stale. Without a tag, that is about the last
    /// page of the list of tags.
    pub fn was_stale(&self, repository: &Repository, tag: Option<&Tag>) -> bool {
        self.shared.stale.lock().contains(&(repository.clone(), tag.cloned()))
    }
}
