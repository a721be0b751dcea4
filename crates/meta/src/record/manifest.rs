//! Manifests.
//!
//! Key: the digest. The exact bytes of a small manifest are in [`Family::ManifestBytes`] under the same key, so that a
//! change of completeness does not rewrite them. The bytes of a larger manifest are a blob with the same digest.

use minicbor::{Decode, Encode};
use oci::{Digest, MediaType};

use super::{Held, ManifestReferences, Record, ReferenceKey};
use crate::family::Family;

/// Type, size, references and completeness of a manifest.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct ManifestRecord {
    /// The media type it was served with.
    #[cbor(n(0), with = "crate::codec::text")]
    pub media_type: MediaType,
    /// Size in bytes.
    #[n(1)]
    pub size: u64,
    /// Whether the state contains its bytes; otherwise they are a blob.
    #[n(2)]
    pub inline: bool,
    /// The blobs and manifests it refers to.
    #[n(3)]
    pub references: ManifestReferences,
    /// Whether everything it needs is stored.
    #[n(4)]
    pub completeness: Completeness,
    /// Levels of indexes below it: 0 for an image, one more than its deepest held child for an index.
    #[n(5)]
    pub nesting: u32,
}

/// Whether everything a manifest needs is stored.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum Completeness {
    /// The manifest is stored, but what it refers to may not be.
    #[n(0)]
    Known,
    /// Every required blob is Present. For an index, the children it is Complete for are Complete too.
    #[n(1)]
    Complete {
        /// The children it is Complete for, sorted; empty for an image.
        #[cbor(n(0), with = "crate::codec::text")]
        children: Vec<Digest>,
    },
    /// It was Complete until something it needs was lost.
    #[n(2)]
    Degraded,
}

impl ManifestRecord {
    /// Whether it is Complete and, for an index, Complete for each of `children`.
    pub fn is_complete_for(&self, children: &[Digest]) -> bool {
        match &self.completeness {
            Completeness::Complete { children: held } => children.iter().all(|child| held.binary_search(child).is_ok()),
            Completeness::Known | Completeness::Degraded => false,
        }
    }

    /// Whether it is Complete; for an index, for at least some of its children.
    pub fn is_complete(&self) -> bool {
        self.is_complete_for(&[])
    }

    /// Returns the blobs that must be Present while it is Complete; its own bytes among them if they are a blob.
    pub fn required_blobs<'a>(&'a self, own_digest: &'a Digest) -> impl Iterator<Item = &'a Digest> {
        let own = (!self.inline).then_some(own_digest);
        let named = self.references.blobs.iter().filter(|blob| blob.required);
        own.into_iter().chain(named.map(|blob| &blob.digest))
    }

    /// Returns the children it is Complete for.
    pub fn held_children(&self) -> &[Digest] {
        match &self.completeness {
            Completeness::Complete { children } => children,
            Completeness::Known | Completeness::Degraded => &[],
        }
    }

    /// Returns the inverse of every reference it makes, in the order of the manifest; its own bytes first if they are a
    /// blob.
    pub(crate) fn inverse<'a>(&'a self, own_digest: &'a Digest) -> impl Iterator<Item = (Family, ReferenceKey)> {
        let complete = self.is_complete();
        let key = move |to: &Digest, held| ReferenceKey {
            to: to.clone(),
            held: Held::when(held),
            from: own_digest.clone(),
        };
        let own = (!self.inline).then(|| (Family::BlobReferences, key(own_digest, complete)));
        let blobs = self.references.blobs.iter();
        let children = self.references.children.iter();
        own.into_iter()
            .chain(blobs.map(move |blob| (Family::BlobReferences, key(&blob.digest, complete && blob.required))))
            .chain(children.map(move |child| {
                let held = self.held_children().binary_search(&child.digest).is_ok();
                (Family::ManifestParents, key(&child.digest, held))
            }))
    }

    pub(crate) fn key(digest: &Digest) -> &[u8] {
        digest.as_str().as_bytes()
    }
}

impl Record for ManifestRecord {
    const FAMILY: Family = Family::Manifests;
}
