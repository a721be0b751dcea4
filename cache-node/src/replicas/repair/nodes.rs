//! A snapshot of the cache nodes, as far as they affect the replicas on this node.

use std::collections::{BTreeMap, BTreeSet};

use meta::ReadError;

use super::RepairParts;
use crate::peers::{Ordinal, PeerView};
use crate::replicas::placement::Placement;

#[derive(Debug, Default)]
pub(super) struct Nodes {
    /// The nodes that share the blobs. Excludes this node until it is listed, and while it is being decommissioned.
    sharing: BTreeSet<Ordinal>,
    zones: BTreeMap<Ordinal, String>,
    up: BTreeSet<Ordinal>,
    /// Decides which replicas are extra.
    placement: Option<Placement>,
}

impl Nodes {
    /// Reads the current nodes.
    ///
    /// # Errors
    /// [`ReadError`].
    pub(super) fn read(parts: &RepairParts) -> Result<Self, ReadError> {
        let (metadata, peers) = (&parts.metadata, parts.peers.view());
        let placement = Placement::read(&metadata.local(), metadata.member().node, peers.replicas_max())?;
        Ok(Self::of(&peers, placement))
    }

    fn of(peers: &PeerView, placement: Option<Placement>) -> Self {
        let own = peers.peer(peers.own());
        let ordinals = || peers.others().chain(own).map(|peer| peer.ordinal);
        let is_sharing = |peer: &Ordinal| !peers.is_gone(*peer) && !peers.is_leaving(*peer);
        Self {
            sharing: ordinals().filter(is_sharing).collect(),
            zones: peers.zones().clone(),
            up: ordinals().filter(|peer| peers.is_up(*peer)).collect(),
            placement,
        }
    }

    /// Whether each node should have the same replicas as `before`.
    pub(super) fn share_as(&self, before: &Self) -> bool {
        self.sharing == before.sharing && self.zones == before.zones && self.placement == before.placement
    }

    /// Whether failed transfers may succeed now.
    pub(super) fn may_have_blobs_since(&self, before: &Self) -> bool {
        !self.up.is_subset(&before.up)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::peers::test_view;
    use crate::replicas::placement::tests::placement_of;

    /// Longer than the other nodes wait before they replace an unresponsive node.
    const GONE_AFTER: Duration = Duration::from_secs(15 * 60);

    #[tokio::test(start_paused = true)]
    async fn replicas_are_shared_anew_when_a_node_joins_is_gone_or_returns() {
        let (peers, before) = (test_view(0, 5), Nodes::of(&test_view(0, 5), None));
        assert!(Nodes::of(&peers, None).share_as(&before));
        assert!(!Nodes::of(&test_view(0, 4), None).share_as(&before));
        peers.mark_down(1, "no response");
        let down = Nodes::of(&peers, None);
        assert!(down.share_as(&before), "it may be back soon");
        assert!(before.may_have_blobs_since(&down) && !down.may_have_blobs_since(&before));
        tokio::time::advance(GONE_AFTER).await;
        assert!(!Nodes::of(&peers, None).share_as(&before));
    }

    #[tokio::test]
    async fn replicas_are_shared_anew_when_this_node_is_listed() {
        let (without_this, with_this) = (test_view(2, 2), test_view(2, 3));
        assert!(!Nodes::of(&with_this, None).share_as(&Nodes::of(&without_this, None)));
    }

    #[tokio::test]
    async fn replicas_are_shared_anew_under_another_layout() {
        let nodes = |version| Nodes::of(&test_view(0, 3), Some(placement_of(1, 3, version, &[1, 2, 3])));
        assert!(nodes(1).share_as(&nodes(1)) && !nodes(2).share_as(&nodes(1)));
    }
}
