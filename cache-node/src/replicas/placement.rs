//! Decides which replicas a node keeps, and when it may delete one. Pure.
//!
//! The layout assigns each blob to a few nodes, its replica nodes. A replica on any other node is extra. That node may
//! delete it once every replica node has confirmed its own replica under the same layout. So one replica always
//! remains:
//! - A replica node never deletes a replica under the layout under which it confirmed that replica.
//! - After a layout change, the node may no longer be a replica node. To delete its replica, it needs confirmations
//!   from the new replica nodes. A node that still relies on that replica confirms nothing, because it has not applied
//!   the new layout. Once it has, the old confirmations no longer allow it to delete its own replica.
//! - A decommissioned node takes its replicas with it. It relies on another node's replica only if that node has
//!   applied the layout without it, and so can no longer delete the replica based on the decommissioned node's
//!   confirmations. The other node also must not have asked for other confirmations to delete the replica: they may be
//!   out of date if a replica node has crashed since.
//!
//! This requires that a node checks the layout and confirms or deletes a replica in one atomic step: see
//! [`OwnReplicas`](super::extra::OwnReplicas). The tests try all orders of the steps.

#[cfg(test)]
pub(crate) mod tests;

use std::collections::BTreeSet;
use std::num::NonZeroU8;

use meta::{ClusterId, LayoutRecord, NodeId, Read, ReadError, view};
use oci::Digest;

use crate::peers::{Ordinal, assigned_replicas};

/// Identifies one layout. A cluster that recovers from a lost quorum gets a new id, since the same version may then
/// mean a different layout.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct LayoutId {
    pub(crate) cluster: ClusterId,
    pub(crate) version: u64,
}

/// The ordinals of the nodes that confirmed their replicas of one blob, and the layout under which they did.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Confirmation {
    pub(crate) layout: LayoutId,
    pub(crate) replica_nodes: BTreeSet<Ordinal>,
}

/// The replica nodes of each blob, according to the replicated state that this node has applied. All nodes with the
/// same layout agree on the replica nodes, regardless of which nodes are up.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Placement {
    id: LayoutId,
    layout: LayoutRecord,
    node: NodeId,
    replicas_max: NonZeroU8,
}

impl Placement {
    /// Reads the placement for `node`. Returns `None` if the node does not have the state of its cluster yet.
    ///
    /// # Errors
    /// [`ReadError`].
    pub(crate) fn read(state: &impl Read, node: NodeId, replicas_max: NonZeroU8) -> Result<Option<Self>, ReadError> {
        let layout = view::layout(state)?;
        Ok(view::cluster(state)?.map(|cluster| Self {
            id: LayoutId {
                cluster: cluster.cluster_id,
                version: layout.version,
            },
            layout,
            node,
            replicas_max,
        }))
    }

    pub(crate) fn id(&self) -> LayoutId {
        self.id
    }

    /// Returns the node with this ordinal.
    pub(crate) fn node_at(&self, slot: Ordinal) -> Option<NodeId> {
        self.layout.slots.get(&slot).copied()
    }

    /// Whether a replica on this node is extra.
    pub(crate) fn is_extra(&self, digest: &Digest) -> bool {
        self.other_replica_nodes(digest).is_some()
    }

    /// Returns the ordinals of the blob's replica nodes, if this node is not among them. `None` if this node must keep
    /// its replica.
    pub(crate) fn other_replica_nodes(&self, digest: &Digest) -> Option<BTreeSet<Ordinal>> {
        // Other nodes may be copying from a decommissioned node. A joining node does not know its ordinal yet.
        let replica_nodes = self.replica_nodes(digest).filter(|_| self.has_ordinal())?;
        (!self.is_among(&replica_nodes)).then_some(replica_nodes)
    }

    /// Whether this node confirms its replica to a node that asks about the layout `asked`.
    pub(crate) fn confirms(&self, digest: &Digest, asked: LayoutId) -> bool {
        asked == self.id
            && self
                .replica_nodes(digest)
                .is_some_and(|replica_nodes| self.is_among(&replica_nodes))
    }

    /// Whether a node that is being decommissioned may rely on this node's replicas. `without_it` is the first layout
    /// in which that node has no ordinal.
    pub(crate) fn replaces(&self, without_it: LayoutId) -> bool {
        let has_applied = self.id.cluster == without_it.cluster && self.id.version >= without_it.version;
        has_applied && self.has_ordinal()
    }

    /// Whether this node may delete its replica.
    pub(crate) fn may_delete(&self, digest: &Digest, confirmation: &Confirmation) -> bool {
        let are_confirmed = |replica_nodes: BTreeSet<Ordinal>| replica_nodes.is_subset(&confirmation.replica_nodes);
        confirmation.layout == self.id && self.other_replica_nodes(digest).is_some_and(are_confirmed)
    }

    /// Returns the [`assigned_replicas`] of a blob.
    pub(crate) fn replica_nodes(&self, digest: &Digest) -> Option<BTreeSet<Ordinal>> {
        assigned_replicas(digest, &self.layout, self.replicas_max)
    }

    /// Whether this node belongs to the layout.
    fn has_ordinal(&self) -> bool {
        self.layout.slots.values().any(|node| *node == self.node)
    }

    fn is_among(&self, slots: &BTreeSet<Ordinal>) -> bool {
        slots.iter().any(|slot| self.node_at(*slot) == Some(self.node))
    }
}
