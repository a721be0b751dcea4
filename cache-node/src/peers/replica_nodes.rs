//! Which cache nodes store the replicas of a blob: the first node of each zone in the blob's ranking, and then the
//! remaining nodes. Pure.
//!
//! Two questions need different nodes as the input. [`PeerView::current_replicas`] says where replicas are made, and
//! replaces nodes that are gone. [`assigned_replicas`] says which replicas may be deleted, so it ignores health: all
//! nodes must agree on its answer.

use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroU8;

use meta::{LayoutRecord, placement};
use oci::Digest;

use super::view::{Ordinal, PeerView};

/// Returns the `n_replicas` replica nodes of a blob among `nodes`. Nodes for which `is_avoided` is true are chosen last.
fn replica_nodes(
    digest: &Digest,
    nodes: impl IntoIterator<Item = Ordinal>,
    zones: &BTreeMap<Ordinal, String>,
    n_replicas: usize,
    is_avoided: impl Fn(Ordinal) -> bool,
) -> Vec<Ordinal> {
    let mut ranking = placement::rank(nodes, digest.as_str().as_bytes());
    ranking.sort_by_key(|ordinal| is_avoided(*ordinal));
    // A node without a zone shares it with no other node.
    let mut seen = BTreeSet::new();
    let mut shares_zone = |ordinal| zones.get(&ordinal).is_some_and(|zone| !seen.insert(zone));
    let seconds: BTreeSet<Ordinal> = ranking
        .iter()
        .copied()
        .filter(|ordinal| shares_zone(*ordinal))
        .collect();
    ranking.sort_by_key(|ordinal| (is_avoided(*ordinal), seconds.contains(ordinal)));
    ranking.truncate(n_replicas);
    ranking
}

/// Returns the replica nodes that the layout assigns to a blob. `None` if one of them is to be decommissioned, as its
/// replicas will disappear with it.
pub(crate) fn assigned_replicas(
    digest: &Digest,
    layout: &LayoutRecord,
    n_replicas: NonZeroU8,
) -> Option<BTreeSet<Ordinal>> {
    let nodes = replica_nodes(
        digest,
        layout.slots.keys().copied(),
        &layout.zones,
        n_replicas.get().into(),
        |_| false,
    );
    let all_stay = !nodes.is_empty() && !nodes.iter().any(|ordinal| layout.is_surplus(*ordinal));
    all_stay.then(|| nodes.into_iter().collect())
}

impl PeerView {
    /// Returns the nodes that should have a replica of a blob now. The next node in the ranking replaces a node that is
    /// gone, so that there are enough replicas again before another node fails.
    pub(crate) fn current_replicas(&self, digest: &Digest) -> Vec<Ordinal> {
        let nodes = self.peers.iter().map(|peer| peer.ordinal);
        let staying = nodes.filter(|ordinal| !self.is_leaving(*ordinal));
        replica_nodes(digest, staying, &self.zones, self.copies(), |ordinal| {
            self.is_gone(ordinal)
        })
    }

    /// Returns all nodes in the order in which this node asks them for a replica: first the replica nodes, and of these
    /// first the node in its zone. Nodes that make extra replicas begin at different replica nodes.
    pub(crate) fn copy_order(&self, digest: &Digest) -> Vec<Ordinal> {
        let mut replica_nodes = self.current_replicas(digest);
        let mut further_nodes = self.ranking(digest.as_str());
        further_nodes.retain(|node| !replica_nodes.contains(node));
        let position = further_nodes.iter().position(|node| *node == self.own);
        let turn = position.and_then(|position| position.checked_rem(replica_nodes.len()));
        replica_nodes.rotate_left(turn.unwrap_or(0));
        replica_nodes.sort_by_key(|node| self.zones.get(node) != self.zones.get(&self.own));
        [replica_nodes, further_nodes].concat()
    }

    /// Whether this node is among the [`current_replicas`](Self::current_replicas) of a blob.
    pub(crate) fn is_replica_node(&self, digest: &Digest) -> bool {
        self.current_replicas(digest).contains(&self.own)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::peers::view::tests::view;

    fn digest() -> Digest {
        Digest::sha256(b"x")
    }

    #[test]
    fn the_number_of_replicas_is_at_most_that_of_the_nodes() {
        assert_eq!(view(0, 1).copies(), 1);
        assert_eq!(view(0, 5).current_replicas(&digest()).len(), 3);
        assert!(view(0, 3).is_replica_node(&digest()));
    }

    #[test]
    fn leaving_nodes_store_no_replicas_and_own_nothing() {
        let (all, key) = (view(0, 5), digest());
        let ranking = all.ranking(key.as_str());
        let addresses: Vec<_> = all.peers.iter().map(|peer| peer.address.clone()).collect();
        let leaving = [ranking[0], ranking[2], ranking[3]].into();
        let view = all.with_nodes(&addresses, leaving);
        assert_eq!(view.copies(), 2);
        assert_eq!(view.current_replicas(&key), [ranking[1], ranking[4]]);
        let order = [1, 4, 0, 2, 3].map(|rank: usize| ranking[rank]);
        assert_eq!(view.ranking(key.as_str()), order, "others can still copy from them");
    }

    #[tokio::test(start_paused = true)]
    async fn another_node_stores_the_replicas_of_one_that_is_gone() {
        let (view, key) = (view(0, 5), digest());
        let ranking = view.ranking(key.as_str());
        let away = *ranking[..3].iter().find(|ordinal| **ordinal != 0).unwrap();
        view.mark_down(away, "no response");
        assert_eq!(view.current_replicas(&key), ranking[..3], "it may be restarting");
        tokio::time::advance(Duration::from_secs(600)).await;
        let expected: Vec<_> = ranking
            .iter()
            .copied()
            .filter(|ordinal| *ordinal != away)
            .take(3)
            .collect();
        assert_eq!(view.current_replicas(&key), expected);
    }

    #[test]
    fn replicas_are_spread_over_zones_and_the_owner_keeps_one() {
        let mut view = view(0, 6);
        view.zones = (0..).zip(["a", "a", "a", "b", "b", "c"].map(str::to_owned)).collect();
        let layout = LayoutRecord {
            slots: (0..6)
                .map(|slot| (slot, meta::NodeId::new(u64::from(slot) + 1)))
                .collect(),
            zones: view.zones.clone(),
            ..LayoutRecord::default()
        };
        for digest in (0..=255_u8).map(|number| Digest::sha256(&[number])) {
            let replicas = view.current_replicas(&digest);
            let zones: BTreeSet<&String> = replicas.iter().map(|node| &view.zones[node]).collect();
            assert_eq!((zones.len(), replicas[0]), (3, view.ranking(digest.as_str())[0]));
            let assigned = assigned_replicas(&digest, &layout, view.replicas_max());
            assert_eq!(
                assigned,
                Some(replicas.into_iter().collect()),
                "nodes would copy and delete in circles"
            );
        }
    }
}
