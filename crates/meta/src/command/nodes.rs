//! Commands about cache nodes and the layout.

use std::collections::BTreeMap;

use minicbor::{Decode, Encode};

use crate::feature_level::FeatureLevel;
use crate::id::{JoinNonce, LogPosition, NodeId};
use crate::record::{Addresses, ClusterSize};

/// Maximum number of ordinals in a layout: one per node, far more than one Raft group can serve.
pub const LAYOUT_SLOTS_MAX: usize = 1024;

/// Gives a new node the next free id, and the same id again for the same nonce.
///
/// Its outcome is [`Outcome::NodeRegistered`](crate::Outcome::NodeRegistered). The bootstrapping node registers first
/// and gets [`NodeId::FIRST`].
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct RegisterNode {
    /// Generated randomly by the node when its disk was empty.
    #[n(0)]
    pub nonce: JoinNonce,
    /// Addresses of the node's ports.
    #[n(1)]
    pub addresses: Addresses,
    /// Failure domain; empty if unknown.
    #[n(2)]
    pub zone: String,
    /// The level that its version supports.
    #[n(3)]
    pub feature_level: FeatureLevel,
}

/// Records that a node started, before it serves.
///
/// Rejected with [`Rejected::NodeWentBackwards`](crate::Rejected::NodeWentBackwards) if its boot count or its log is
/// behind the recorded one, or if that boot was recorded with another log. Its disk is then an older copy and counts as
/// lost. A node whose log was truncated for a new leader, and which stopped before it received the new entries, looks
/// the same.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct BootNode {
    /// Id of the node.
    #[n(0)]
    pub node: NodeId,
    /// How many times it has started, including this start; from 1.
    #[n(1)]
    pub boot_count: u64,
    /// End of its log when it started.
    #[n(2)]
    pub last_log: Option<LogPosition>,
    /// The level that its version supports now.
    #[n(3)]
    pub feature_level: FeatureLevel,
    /// Its current addresses; `None` keeps the recorded ones.
    #[n(4)]
    pub addresses: Option<Addresses>,
}

/// Replaces the layout, if it is still the one the proposer saw.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct SetLayout {
    /// Version of the layout to replace; 0 for none.
    #[n(0)]
    pub expected_version: u64,
    /// The node of each ordinal. Nodes must be registered, and have at most one ordinal each.
    #[n(1)]
    pub slots: BTreeMap<u32, NodeId>,
}

/// Sets the wanted number of nodes. Ignored if a newer size is recorded.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct SetSize {
    /// The wanted number; at least one node.
    #[n(0)]
    pub size: ClusterSize,
}

/// Records the zones of cache nodes. The layout keeps its version if nothing changes.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct SetZones {
    /// The zone of each ordinal; empty if it has none. Other ordinals keep their zones.
    #[n(0)]
    pub zones: BTreeMap<u32, String>,
}

/// Decommissions nodes. They lose their votes and their ordinals, so that other nodes take over their replicas. A node
/// that returns later gets an ordinal from [`SetLayout`], and then no longer counts as decommissioned.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct RemoveNodes {
    /// The nodes, and the ordinal that each has or would have. At least one other node must have an ordinal.
    #[n(0)]
    pub nodes: BTreeMap<NodeId, u32>,
}
