//! Commands that add the images of another state to this one (ADR 32). [`crate::merge`] makes them.

use minicbor::{Decode, Encode};
use oci::{Digest, ImageReference, MediaType, Repository, SourceHost, Tag};

use super::{CompleteManifest, ManifestContent, PutGrant, PutLookup, SetTagRules};
use crate::generation::Gen;
use crate::record::{TagRecord, Visibility};

/// Maximum number of saved states that one [`NoteSaves`] names.
pub const SAVES_MAX: usize = 8;

/// Adds a part of another state. It removes nothing. A step that contradicts this state is left out.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct Merge {
    /// The steps, in order.
    #[n(0)]
    pub steps: Vec<MergeStep>,
}

/// One fact of the other state.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum MergeStep {
    /// The other state may have private content.
    #[n(0)]
    RequireProofs,
    /// Whether a repository is public. A repository that is private here stays private.
    #[n(1)]
    Visibility(
        #[cbor(n(0), with = "crate::codec::repository")] Repository,
        #[n(1)] Visibility,
    ),
    /// A source host with a port.
    #[n(2)]
    Host(#[cbor(n(0), with = "crate::codec::text")] SourceHost),
    /// A grant.
    #[n(3)]
    Grant(#[n(0)] PutGrant),
    /// A manifest of a repository.
    #[n(4)]
    Manifest(
        #[n(0)] MergedLink,
        #[cbor(n(1), with = "crate::codec::text")] MediaType,
        #[n(2)] ManifestContent,
    ),
    /// A blob of a repository. It counts as lost here until it has a replica or an object.
    #[n(5)]
    Blob(#[n(0)] MergedLink, #[n(1)] u64),
    /// The object of a blob.
    #[n(6)]
    Object(#[n(0)] MergedObject),
    /// A manifest that was Complete once. It becomes Complete as far as its blobs are Present, and Degraded otherwise.
    #[n(7)]
    Completed(#[n(0)] CompleteManifest),
    /// A tag. The state that checked it more recently decides what it serves, and the other digest goes into its
    /// history.
    #[n(8)]
    Tag(
        #[cbor(n(0), with = "crate::codec::repository")] Repository,
        #[cbor(n(1), with = "crate::codec::text")] Tag,
        #[n(2)] TagRecord,
    ),
    /// An image that was pulled by digest, and whether somebody had removed it.
    #[n(9)]
    DigestImage(#[cbor(n(0), with = "crate::codec::text")] ImageReference, #[n(1)] bool),
    /// The answer to a lookup that has no answer in this state.
    #[n(10)]
    Lookup(#[n(0)] PutLookup),
    /// A pinned image.
    #[n(11)]
    Pin(#[cbor(n(0), with = "crate::codec::text")] ImageReference),
    /// The rules of a repository that has never had any in this state.
    #[n(12)]
    TagRules(#[n(0)] SetTagRules),
}

impl Merge {
    pub(super) fn has_tag_rules(&self) -> bool {
        self.steps.iter().any(|step| matches!(step, MergeStep::TagRules(_)))
    }

    pub(super) fn has_further_logins(&self) -> bool {
        let has_them = |step: &MergeStep| matches!(step, MergeStep::Grant(grant) if !grant.further.is_empty());
        self.steps.iter().any(has_them)
    }
}

/// The link of a repository to a blob or manifest.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct MergedLink {
    /// The repository.
    #[cbor(n(0), with = "crate::codec::repository")]
    pub repository: Repository,
    /// The blob or manifest.
    #[cbor(n(1), with = "crate::codec::text")]
    pub digest: Digest,
    /// Whether the other state let the repository serve it.
    #[n(2)]
    pub may_serve: bool,
}

/// An object that the other state has for a blob. The proposer has just seen it in the object store.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct MergedObject {
    /// Digest of the blob.
    #[cbor(n(0), with = "crate::codec::text")]
    pub digest: Digest,
    /// The upload that wrote the object.
    #[cbor(n(1), with = "crate::codec::text")]
    pub generation: Gen,
    /// Size of the blob.
    #[n(2)]
    pub size: u64,
    /// The checksums of the object.
    #[n(3)]
    pub sums: Option<Vec<u32>>,
    /// The object that this state has for the blob. Nothing changes if the blob has another object by now.
    #[cbor(n(4), with = "crate::codec::text")]
    pub replaces: Option<Gen>,
}

/// Replaces [`ClusterRecord::saves`](crate::ClusterRecord::saves).
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct NoteSaves {
    /// The ids of the saved states that this state contains, followed by a new id for its next save.
    #[n(0)]
    pub ids: Vec<u64>,
}
