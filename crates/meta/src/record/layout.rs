//! The layout: which node has which ordinal.
//!
//! Key: empty; there is only one record.

use std::collections::{BTreeMap, BTreeSet};

use minicbor::{Decode, Encode};

use super::Record;
use crate::family::Family;
use crate::id::NodeId;

/// The node of each ordinal. Ordinals are stable: a replacement takes over the ordinal of the node it replaces, so
/// nothing else moves.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct LayoutRecord {
    /// Number of the layout; 0 before the first.
    #[n(0)]
    pub version: u64,
    /// The node of each ordinal.
    #[n(1)]
    pub slots: BTreeMap<u32, NodeId>,
    /// The wanted number of nodes; `None` if it was never set.
    #[n(2)]
    pub size: Option<ClusterSize>,
    /// Nodes that are decommissioned or being decommissioned, and the ordinals they had.
    #[cbor(n(3), skip_if = "BTreeMap::is_empty")]
    pub left: BTreeMap<NodeId, u32>,
    /// The zone of each ordinal that has one.
    #[cbor(n(4), skip_if = "BTreeMap::is_empty")]
    pub zones: BTreeMap<u32, String>,
}

/// How many nodes there should be. This never removes a running node: a surplus node is decommissioned when it is
/// stopped.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct ClusterSize {
    /// The wanted number of nodes, whose ordinals start at 0.
    #[n(0)]
    pub nodes: u32,
    /// When the StatefulSet that sets the number was created, in seconds since 1970. Without a StatefulSet, the time of
    /// the request.
    #[n(1)]
    pub created_at: u64,
    /// Increases with each change of the StatefulSet, or with each request.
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
    /// Returns the nodes that have an ordinal.
    pub fn nodes(&self) -> BTreeSet<NodeId> {
        self.slots.values().copied().collect()
    }

    /// Returns the zones as they are after [`SetZones`](crate::SetZones) with these changes.
    pub fn zones_after(&self, changes: &BTreeMap<u32, String>) -> BTreeMap<u32, String> {
        let mut zones = self.zones.clone();
        zones.extend(changes.clone());
        zones.retain(|_, zone| !zone.is_empty());
        zones
    }

    /// Whether the wanted number of nodes does not include this ordinal.
    pub fn is_surplus(&self, slot: u32) -> bool {
        self.size.is_some_and(|size| slot >= size.nodes)
    }

    pub(crate) const KEY: &[u8] = b"";
}

impl Record for LayoutRecord {
    const FAMILY: Family = Family::Layout;
}
