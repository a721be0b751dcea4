//! Notes which manifests, blobs and links are read from the state for an image, so that a change of one of these
//! records can be traced back to the image.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::hash::{DefaultHasher, Hash, Hasher};

use meta::{Change, Entry, Family, Mutation, Read, ReadError, RepositoryId};
use oci::Digest;

/// A hash of the digest of a manifest or blob, or of a link to it. A collision only causes a needless recheck of an
/// image.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct ContentId(u64);

/// A state that notes which records of manifests, blobs and links are read, whether they exist or not.
pub(super) struct NotedReads<S> {
    state: S,
    contents: RefCell<BTreeSet<ContentId>>,
}

impl ContentId {
    pub(super) fn of(digest: &Digest) -> Self {
        Self::hashed(digest)
    }

    pub(super) fn of_link(repository: RepositoryId, digest: &Digest) -> Self {
        Self::hashed((repository, digest))
    }

    fn hashed(key: impl Hash) -> Self {
        let mut hasher = DefaultHasher::new();
        key.hash(&mut hasher);
        Self(hasher.finish())
    }
}

impl<S: Read> NotedReads<S> {
    pub(super) fn new(state: S) -> Self {
        Self {
            state,
            contents: RefCell::default(),
        }
    }

    pub(super) fn into_contents(self) -> BTreeSet<ContentId> {
        self.contents.into_inner()
    }
}

impl<S: Read> Read for NotedReads<S> {
    fn get(&self, family: Family, key: &[u8]) -> Result<Option<Vec<u8>>, ReadError> {
        if matches!(family, Family::Manifests | Family::Blobs | Family::Links) {
            let change = Change::of(&Mutation {
                family,
                key: key.to_vec(),
                value: None,
            })?;
            self.contents.borrow_mut().extend(match change {
                Some(Change::Manifest(digest) | Change::Blob(digest)) => Some(ContentId::of(&digest)),
                Some(Change::Link(repository, digest)) => Some(ContentId::of_link(repository, &digest)),
                _ => None,
            });
        }
        self.state.get(family, key)
    }

    fn scan(
        &self,
        family: Family,
        prefix: &[u8],
        start_after: Option<&[u8]>,
        limit: usize,
    ) -> Result<Vec<Entry>, ReadError> {
        debug_assert!(
            !matches!(family, Family::Manifests | Family::Blobs),
            "scans are not noted"
        );
        self.state.scan(family, prefix, start_after, limit)
    }
}
