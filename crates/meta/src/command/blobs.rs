//! Commands about blobs.

use minicbor::{Decode, Encode};
use oci::{Digest, Repository};

use crate::generation::Gen;
use crate::id::NodeId;

/// Records that the bytes of one generation are durable on as many nodes as the policy requires.
///
/// The first generation committed for a digest wins. The writer of any other generation gets
/// [`Outcome::AlreadyPresent`](crate::Outcome::AlreadyPresent) and deletes its replica.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct CommitBlob {
    /// Digest of the bytes.
    #[cbor(n(0), with = "crate::codec::text")]
    pub digest: Digest,
    /// Size of the blob in bytes.
    #[n(1)]
    pub size: u64,
    /// The generation of the replica that was written.
    #[cbor(n(2), with = "crate::codec::text")]
    pub generation: Gen,
    /// The repository it came from; it is proven to have the blob from now on.
    #[cbor(n(3), with = "crate::codec::repository")]
    pub repository: Repository,
    /// Number of the last GC run before the replica was seen on the disk. The command is rejected if GC has run since,
    /// because the replica may have been deleted. `None` below
    /// [`FeatureLevel::COLLECTION`](crate::FeatureLevel::COLLECTION).
    #[n(4)]
    pub collection: Option<u64>,
}

/// Records that the uncommitted generations of a node's earlier boots will never be committed.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct AbandonGens {
    /// The node that wrote them.
    #[n(0)]
    pub node: NodeId,
    /// Generations of boots below this one are abandoned.
    #[n(1)]
    pub boots_below: u64,
}

/// Records that no node has the bytes of a generation any more. Rejected if the blob is in the object store.
///
/// Manifests that rely on the blob stop being Complete first, a bounded number per entry. While the outcome is
/// [`Outcome::LossPending`](crate::Outcome::LossPending), propose the command again under a new request id.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct MarkLost {
    /// Digest of the blob.
    #[cbor(n(0), with = "crate::codec::text")]
    pub digest: Digest,
    /// The generation that was lost.
    #[cbor(n(1), with = "crate::codec::text")]
    pub generation: Gen,
}
