//! Decides which copies a node keeps, and when it may delete one. Pure.
//!
//! The layout assigns each blob to a few nodes, its holders. Any other copy is an extra one. Its node may delete it
//! once every holder has confirmed its own copy under the same layout. So a copy always remains:
//! - A holder deletes nothing under the layout under which it confirmed its copy.
//! - After a change of the layout it may be no holder any more. To delete its copy, it needs the confirmation of the new
//!   holders. A node that still relies on it confirms nothing: it has not applied that layout. Once it has, it may not
//!   delete its own copy on the old confirmations.
//! - A node that leaves the cluster takes its copies with it. It counts on a copy of another node only if that node has
//!   applied the layout without it, and so may not delete the copy on its confirmations. Nor may the node have asked for
//!   other confirmations to delete the copy: they may be out of date, if a holder has crashed since.
//!
//! This requires that a node compares the layout and confirms or deletes a copy in one step: see [`super::extra::own_copies`].
//! The tests try all orders of the steps.

#[cfg(test)]
pub(crate) mod tests;

use std::collections::BTreeSet;
use std::num::NonZeroU8;

use meta::{ClusterId, LayoutRecord, NodeId, Read, ReadError, placement, view};
use oci::Digest;

use crate::peers::Ordinal;

/// Identifies one layout. After a lost quorum the cluster continues with another id, since the same version may then
/// mean another layout.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct LayoutId {
    pub(crate) cluster: ClusterId,
    pub(crate) version: u64,
}

/// The slots of the nodes that confirmed their copies of one blob, and the layout under which they did.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Confirmation {
    pub(crate) layout: LayoutId,
    pub(crate) holders: BTreeSet<Ordinal>,
}

/// The nodes that should have a copy of each blob, according to the replicated state that this node has applied. All
/// nodes with the same layout agree on them, whichever nodes are up.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Placement {
    id: LayoutId,
    layout: LayoutRecord,
    node: NodeId,
    copies_max: NonZeroU8,
}

impl Placement {
    /// Reads the placement for `node`. Returns `None` if the node does not have the state of its cluster yet.
    ///
    /// # Errors
    /// [`ReadError`].
    pub(crate) fn read(state: &impl Read, node: NodeId, copies_max: NonZeroU8) -> Result<Option<Self>, ReadError> {
        let layout = view::layout(state)?;
        Ok(view::cluster(state)?.map(|cluster| Self {
            id: LayoutId {
                cluster: cluster.cluster_id,
                version: layout.version,
            },
            layout,
            node,
            copies_max,
        }))
    }

    pub(crate) fn id(&self) -> LayoutId {
        self.id
    }

    /// Returns the node in a slot.
    pub(crate) fn node_at(&self, slot: Ordinal) -> Option<NodeId> {
        self.layout.slots.get(&slot).copied()
    }

    /// Whether a copy on this node is an extra one.
    pub(crate) fn is_extra(&self, digest: &Digest) -> bool {
        self.other_holders(digest).is_some()
    }

    /// Returns the slots of the nodes that should have a copy of the blob, if this node is none of them. `None` if this
    /// node has to keep its copy.
    pub(crate) fn other_holders(&self, digest: &Digest) -> Option<BTreeSet<Ordinal>> {
        // Others may be copying from a node that has left. One that is joining does not know its slot yet.
        let holders = self.holders(digest).filter(|_| self.has_slot())?;
        (!self.is_among(&holders)).then_some(holders)
    }

    /// Whether this node confirms its copy to a node that asks about the layout `asked`.
    pub(crate) fn confirms(&self, digest: &Digest, asked: LayoutId) -> bool {
        asked == self.id && self.holders(digest).is_some_and(|holders| self.is_among(&holders))
    }

    /// Whether a node that leaves the cluster may count on the copies of this one. `without_it` is the first layout in which
    /// that node has no slot.
    pub(crate) fn replaces(&self, without_it: LayoutId) -> bool {
        let has_applied = self.id.cluster == without_it.cluster && self.id.version >= without_it.version;
        has_applied && self.has_slot()
    }

    /// Whether this node may delete its copy.
    pub(crate) fn may_delete(&self, digest: &Digest, confirmation: &Confirmation) -> bool {
        let are_confirmed = |holders: BTreeSet<Ordinal>| holders.is_subset(&confirmation.holders);
        confirmation.layout == self.id && self.other_holders(digest).is_some_and(are_confirmed)
    }

    /// Returns the slots of the nodes that should have a copy. `None` if one of them is to leave the cluster, as its
    /// copies go with it.
    pub(crate) fn holders(&self, digest: &Digest) -> Option<BTreeSet<Ordinal>> {
        let ranking = placement::rank(self.layout.slots.keys().copied(), digest.as_str().as_bytes());
        let holders = ranking.into_iter().take(self.copies_max.get().into());
        let holders: BTreeSet<Ordinal> = holders.collect();
        let is_staying = |slot: &Ordinal| !self.layout.is_surplus(*slot);
        (!holders.is_empty() && holders.iter().all(is_staying)).then_some(holders)
    }

    /// Whether this node belongs to the layout.
    fn has_slot(&self) -> bool {
        self.layout.slots.values().any(|node| *node == self.node)
    }

    fn is_among(&self, slots: &BTreeSet<Ordinal>) -> bool {
        slots.iter().any(|slot| self.node_at(*slot) == Some(self.node))
    }
}
