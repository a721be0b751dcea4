//! The layout: which node is in which slot.
//!
//! Key: empty; there is only one record.

use std::collections::{BTreeMap, BTreeSet};

use minicbor::{Decode, Encode};

use super::Record;
use crate::family::Family;
use crate::id::NodeId;

/// The node in each slot. Slots are stable: a replacement takes over the slot of the node it replaces, so nothing else
/// moves.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct LayoutRecord {
    /// Number of the layout; 0 before the first.
    #[n(0)]
    pub version: u64,
    /// The node in each slot.
    #[n(1)]
    pub slots: BTreeMap<u32, NodeId>,
    /// The wanted number of nodes; `None` if it was never set.
    #[n(2)]
    pub size: Option<ClusterSize>,
    /// Nodes that have left the cluster, or are leaving it, and the slots they had.
    #[cbor(n(3), skip_if = "BTreeMap::is_empty")]
    pub left: BTreeMap<NodeId, u32>,
}

/// How many nodes there should be. This removes no node that runs: one beyond that number leaves when it is stopped.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct ClusterSize {
    /// The wanted number of nodes, which have the slots from 0.
    #[n(0)]
    pub nodes: u32,
    /// When the object that tells the number was created, in seconds since 1970.
    #[n(1)]
    pub created_at: u64,
    /// Grows with each change of that object.
    #[n(2)]
    pub generation: u64,
}

impl ClusterSize {
    /// Whether this size was set after `other`.
    pub(crate) fn is_newer_than(&self, other: &Self) -> bool {
        (self.created_at, self.generation) > (other.created_at, other.generation)
    }
}

impl LayoutRecord {
    /// Returns the nodes that have a slot.
    pub fn nodes(&self) -> BTreeSet<NodeId> {
        self.slots.values().copied().collect()
    }

    /// Whether the wanted number of nodes does not include this slot.
    pub fn is_surplus(&self, slot: u32) -> bool {
        self.size.is_some_and(|size| slot >= size.nodes)
    }

    pub(crate) const KEY: &[u8] = b"";
}

impl Record for LayoutRecord {
    const FAMILY: Family = Family::Layout;
}
