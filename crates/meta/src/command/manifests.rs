//! Commands about manifests, and about what may be read through which repository.

use minicbor::{Decode, Encode};
use oci::{Digest, MediaType, Repository, Tag};

use crate::feature_level::FeatureLevel;
use crate::record::ManifestReferences;

/// Returns how many blobs and children one manifest may name in a cluster of this level. This bounds the records that one
/// entry changes. Images have at most some 130 layers, but artifacts may have one for each file.
pub fn references_max(level: FeatureLevel) -> usize {
    if level >= FeatureLevel::KEEPING { 10_000 } else { 1024 }
}

/// Stores a manifest. The repository it came from is proven to have it, and claims the blobs and children that it names.
///
/// Its outcome is [`Outcome::ManifestStored`](crate::Outcome::ManifestStored), also if the manifest was stored before.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct PutManifest {
    /// The repository it came from.
    #[cbor(n(0), with = "crate::codec::repository")]
    pub repository: Repository,
    /// Digest of its bytes.
    #[cbor(n(1), with = "crate::codec::text")]
    pub digest: Digest,
    /// The media type it was served with.
    #[cbor(n(2), with = "crate::codec::text")]
    pub media_type: MediaType,
    /// Its bytes, or its size and references.
    #[n(3)]
    pub content: ManifestContent,
    /// The tag that points to it upstream, if it was requested by tag.
    #[n(4)]
    pub candidate_of: Option<Candidate>,
}

/// The content of a manifest.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum ManifestContent {
    /// The exact bytes, at most [`crate::MANIFEST_INLINE_BYTES_MAX`]; references are read from them.
    #[n(0)]
    Inline {
        /// The bytes the digest covers.
        #[cbor(n(0), with = "minicbor::bytes")]
        bytes: Vec<u8>,
    },
    /// The bytes are stored as a blob with the same digest. The proposer has parsed them.
    #[n(1)]
    Blob {
        /// Size of the manifest in bytes.
        #[n(0)]
        size: u64,
        /// References of the manifest, from [`ManifestReferences::of`].
        #[n(1)]
        references: ManifestReferences,
    },
}

/// A tag that points, upstream, to the manifest being stored.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Candidate {
    /// The tag in the repository.
    #[cbor(n(0), with = "crate::codec::text")]
    pub tag: Tag,
    /// `ETag` of the upstream response.
    #[n(1)]
    pub upstream_etag: Option<String>,
}

/// Records that everything a manifest needs is stored.
///
/// Rejected with [`Rejected::MissingBlobs`](crate::Rejected::MissingBlobs) while blobs are missing. Children named for
/// an index that are not Complete yet become Complete in the same entry.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct CompleteManifest {
    /// Digest of the manifest.
    #[cbor(n(0), with = "crate::codec::text")]
    pub digest: Digest,
    /// For an index: the children it becomes Complete for, in addition to the children it already is Complete for.
    #[cbor(n(1), with = "crate::codec::text")]
    pub children: Vec<Digest>,
}

/// Links a repository to a blob or manifest that is already known. The repository claims all that a manifest names.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Link {
    /// The repository that has the content.
    #[cbor(n(0), with = "crate::codec::repository")]
    pub repository: Repository,
    /// Digest of the blob or manifest.
    #[cbor(n(1), with = "crate::codec::text")]
    pub digest: Digest,
}
