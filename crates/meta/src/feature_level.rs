//! Feature levels: which commands every node of a cluster supports.

use std::fmt;

use minicbor::{Decode, Encode};

/// How much of the command set a version, or a whole cluster, supports.
///
/// The cluster's level is at most the lowest level of its nodes, and only a log entry raises it. Every node rejects a
/// command above that level, even a node that is too old to decode the command.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
#[cbor(transparent)]
pub struct FeatureLevel(#[n(0)] u32);

impl FeatureLevel {
    /// The level that every version supports.
    pub const FIRST: Self = Self(1);
    /// Desired images, grants, sealed credentials, node access.
    pub const ACCESS: Self = Self(2);
    /// Hosts with a port are recorded by an explicit command, and no longer because an image is desired: anyone may
    /// create a pod that names a host, and recorded hosts are never removed.
    pub const HOSTS: Self = Self(3);
    /// A cluster that has permanently lost its quorum can begin a new epoch with the state of one node.
    pub const RECOVERY: Self = Self(4);
    /// The number of nodes can be reduced: the layout has the wanted number, and the decommissioned nodes.
    pub const REMOVAL: Self = Self(5);
    /// The state knows what each manifest is kept for, and images that are not used are removed.
    pub const COLLECTION: Self = Self(6);
    /// Blobs can be kept in an object store.
    pub const OBJECT_STORE: Self = Self(7);
    /// A link is a claim or a proof, and only proofs give access to private content.
    pub const PROOFS: Self = Self(8);
    /// The state keeps the last answers about the signatures and referrers of a manifest.
    pub const LOOKUPS: Self = Self(9);
    /// An image can be kept for several reasons at the same time, and the images of another state can be merged into
    /// this one.
    pub const KEEPING: Self = Self(10);
    /// Tags can be frozen and have a cool-down, and the state knows of which images the cache has the only copy.
    pub const TAG_RULES: Self = Self(11);
    /// The layout has the zones of the cache nodes, and the replicas of a blob are spread over them.
    pub const ZONES: Self = Self(12);
    /// An earlier version of a tag can be released on its own, a grant can have several logins, and the zones decide
    /// which nodes vote.
    pub const VERSIONS: Self = Self(13);
    /// Images can be recalled, and a pull can be recorded without cancelling a removal.
    pub const RECALLS: Self = Self(14);
    /// The highest level that this version supports.
    pub const SUPPORTED: Self = Self::RECALLS;

    /// Returns the level with that number.
    pub const fn new(level: u32) -> Self {
        Self(level)
    }

    /// Returns the level that a cluster has at least after a restore. A forced restore begins a new epoch, which always
    /// has the highest level.
    pub const fn after_restore(is_forced: bool) -> Self {
        if is_forced { Self::SUPPORTED } else { Self::KEEPING }
    }

    /// Returns the number of the level.
    pub const fn get(self) -> u32 {
        self.0
    }
}

impl fmt::Display for FeatureLevel {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}
