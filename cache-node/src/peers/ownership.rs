//! Which cache node owns a key, by rendezvous hashing, and which nodes store its replicas.
//!
//! The owner of a digest fetches it from its source registry. Each node decides for itself which node that is, from the
//! ranking and from the nodes that are up. A wrong decision costs a second fetch, never a wrong byte.

use meta::placement;

use super::view::{Ordinal, PeerView};

/// The node that is responsible for a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum Owner {
    ThisNode,
    Peer(Ordinal),
}

impl PeerView {
    /// All nodes in the order in which they are responsible for `key` (a digest, or `repository:tag`). Nodes that are
    /// being decommissioned come last.
    pub(crate) fn ranking(&self, key: &str) -> Vec<Ordinal> {
        let mut ranking = placement::rank(self.peers.iter().map(|peer| peer.ordinal), key.as_bytes());
        ranking.sort_by_key(|ordinal| self.is_leaving(*ordinal));
        ranking
    }

    /// The replica nodes of `key`. A node that is gone is replaced by the next node in the ranking, so that there are
    /// enough replicas again before another node fails.
    pub(crate) fn holders(&self, key: &str) -> Vec<Ordinal> {
        let mut ranking = self.ranking(key);
        ranking.sort_by_key(|ordinal| (self.is_leaving(*ordinal), self.is_gone(*ordinal)));
        ranking.truncate(self.copies());
        ranking
    }

    /// Whether this node is a replica node of `key`.
    pub(crate) fn is_holder(&self, key: &str) -> bool {
        self.holders(key).contains(&self.own)
    }

    /// Whether this node is the owner of `key`, or will be once all nodes are up. Two nodes may briefly disagree about
    /// which nodes are up, so each may name the other as the owner. This method still returns `true` on at least one of
    /// them.
    pub(crate) fn may_own(&self, key: &str) -> bool {
        self.owner(key) == Owner::ThisNode || self.ranking(key).first() == Some(&self.own)
    }

    /// The first node for `key` that is up.
    pub(crate) fn owner(&self, key: &str) -> Owner {
        let first = self.ranking(key).into_iter().find(|ordinal| self.is_up(*ordinal));
        match first {
            Some(ordinal) if ordinal != self.own => Owner::Peer(ordinal),
            _ => Owner::ThisNode,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::peers::view::tests::view;

    fn digest(text: &str) -> String {
        oci::Digest::sha256(text.as_bytes()).to_string()
    }

    #[test]
    fn all_nodes_name_the_same_owner_while_all_are_up() {
        for key in ["a", "b", "c", "d"].map(digest) {
            let owner = |own| match view(own, 3).owner(&key) {
                Owner::ThisNode => own,
                Owner::Peer(ordinal) => ordinal,
            };
            assert_eq!(owner(0), owner(1));
            assert_eq!(owner(1), owner(2));
        }
    }

    #[test]
    fn the_next_in_rank_owns_the_keys_of_a_node_that_is_down() {
        let key = digest("x");
        let ranking = view(0, 3).ranking(&key);
        let view = view(ranking[2], 3);
        assert_eq!(view.owner(&key), Owner::Peer(ranking[0]));
        view.mark_down(ranking[0], "no response");
        assert_eq!(view.owner(&key), Owner::Peer(ranking[1]));
        assert!(!view.may_own(&key));
        view.mark_down(ranking[1], "no response");
        assert!(view.owner(&key) == Owner::ThisNode && view.may_own(&key));
    }

    #[test]
    fn a_key_has_an_owner_even_if_nodes_disagree_which_others_are_up() {
        let key = digest("x");
        let ranking = view(0, 3).ranking(&key);
        let (first, second) = (view(ranking[0], 3), view(ranking[1], 3));
        assert_eq!(second.owner(&key), Owner::Peer(ranking[0]));
        first.mark_down(ranking[1], "no response");
        assert!(first.may_own(&key) && !second.may_own(&key));
        second.mark_down(ranking[0], "no response");
        assert!(first.may_own(&key) && second.may_own(&key));
    }

    #[test]
    fn the_number_of_copies_is_at_most_that_of_the_nodes() {
        assert_eq!(view(0, 1).copies(), 1);
        assert_eq!(view(0, 5).holders(&digest("x")).len(), 3);
        assert!(view(0, 3).is_holder(&digest("x")));
    }

    #[test]
    fn leaving_nodes_store_no_copies_and_own_nothing() {
        let (all, key) = (view(0, 5), digest("x"));
        let ranking = all.ranking(&key);
        let addresses: Vec<_> = all.peers.iter().map(|peer| peer.address.clone()).collect();
        let leaving = [ranking[0], ranking[2], ranking[3]].into();
        let view = all.with_nodes(&addresses, leaving);
        assert_eq!(view.copies(), 2);
        assert_eq!(view.holders(&key), [ranking[1], ranking[4]]);
        let order = [1, 4, 0, 2, 3].map(|rank: usize| ranking[rank]);
        assert_eq!(view.ranking(&key), order, "others can still copy from them");
    }

    #[tokio::test(start_paused = true)]
    async fn another_node_stores_the_copies_of_one_that_is_gone() {
        let (view, key) = (view(0, 5), digest("x"));
        let ranking = view.ranking(&key);
        let away = *ranking[..3].iter().find(|ordinal| **ordinal != 0).unwrap();
        view.mark_down(away, "no response");
        assert_eq!(view.holders(&key), ranking[..3], "it may be restarting");
        tokio::time::advance(Duration::from_secs(600)).await;
        let expected: Vec<_> = ranking
            .iter()
            .copied()
            .filter(|ordinal| *ordinal != away)
            .take(3)
            .collect();
        assert_eq!(view.holders(&key), expected);
    }
}
