//! The recalls: digests that the cache supplies to nobody (ADR 55).
//!
//! They share [`Family::Wanted`] with a record whose key is empty. Keys: `recall/` and the digest; `recalled/` and the
//! digests of a child and of its recalled index; and `recalls` for the number of changes.

use minicbor::{Decode, Encode};
use oci::Digest;

use super::Record;
use crate::family::Family;

/// The recall of a manifest or an index.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
#[non_exhaustive]
pub struct Recall {
    /// The recalled digest.
    #[cbor(n(0), with = "crate::codec::text")]
    pub digest: Digest,
    /// Why it is recalled, as clients are told.
    #[n(1)]
    pub reason: String,
    /// The repository in which the user has named it, for reports. The recall holds in all repositories.
    #[n(2)]
    pub repository: Option<String>,
    /// When it was recalled, in logical milliseconds; 0 until it is recorded.
    #[n(3)]
    pub at_ms: u64,
    /// The manifests that the index lists, as far as they are known. They are recalled with it, also after the index is
    /// deleted.
    #[cbor(n(4), with = "crate::codec::text")]
    pub children: Vec<Digest>,
}

/// How often the recalls have changed. Absent until they are first set.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub(crate) struct RecallChanges(#[n(0)] pub(crate) u64);

impl Recall {
    pub(crate) const PREFIX: &[u8] = b"recall/";

    /// Returns a recall without a repository or children.
    pub fn new(digest: Digest, reason: String) -> Self {
        Self {
            digest,
            reason,
            repository: None,
            at_ms: 0,
            children: Vec::new(),
        }
    }

    /// Returns the recalled digest and its children.
    pub fn digests(&self) -> impl Iterator<Item = &Digest> {
        std::iter::once(&self.digest).chain(&self.children)
    }

    pub(crate) fn key(digest: &Digest) -> Vec<u8> {
        [Self::PREFIX, digest.as_str().as_bytes()].concat()
    }

    /// Returns the prefix of the records that lead from a child to the recalls of its indexes. Each has the key of a recall
    /// as its value.
    pub(crate) fn child_prefix(child: &Digest) -> Vec<u8> {
        format!("recalled/{child}/").into_bytes()
    }

    /// Returns the keys and the values of all records of this recall.
    pub(crate) fn entries(&self) -> impl Iterator<Item = (Vec<u8>, Vec<u8>)> {
        let key = || Self::key(&self.digest);
        let of_child = move |child| {
            (
                [Self::child_prefix(child), self.digest.to_string().into()].concat(),
                key(),
            )
        };
        self.children.iter().map(of_child).chain([(key(), self.to_value())])
    }
}

impl RecallChanges {
    pub(crate) const KEY: &[u8] = b"recalls";
}

impl Record for Recall {
    const FAMILY: Family = Family::Wanted;
}

impl Record for RecallChanges {
    const FAMILY: Family = Family::Wanted;
}
