//! Which cache node owns a key, by rendezvous hashing.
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

    /// Whether this node is the owner of `key`, or will be once all nodes are up. Two nodes may briefly disagree about
    /// which nodes are up, so each may name the other as the owner. This method still returns `true` on at least one of
    /// them.
    pub(crate) fn may_own(&self, key: &str) -> bool {
        self.owner(key) == Owner::ThisNode || self.ranking(key).first() == Some(&self.own)
    }

    /// Whether this node may wait for `peer` to fetch the blob `key`. The request joins any fill of `peer`, which must not
    /// be waiting for this node. So only the hashes count: nodes may disagree about who is being decommissioned.
    pub(crate) fn may_wait_for(&self, peer: Ordinal, key: &str) -> bool {
        placement::rank([self.own, peer], key.as_bytes()).first() != Some(&self.own)
    }

    /// Whether this node would download the blob `key` itself, instead of asking another node for it.
    pub(crate) fn downloads_itself(&self, key: &str) -> bool {
        !matches!(self.owner(key), Owner::Peer(owner) if self.may_wait_for(owner, key))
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
}
