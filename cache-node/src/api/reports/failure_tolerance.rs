//! The failure tolerance of the cluster: how many more cache nodes can fail.

use meta::NodeId;
use raft::RaftStatus;

/// Returns the number of nodes that can fail before there is no quorum, or an image in use has no replica left.
/// `fewest_replicas` is the lowest number of replicas of any image in use.
pub(super) fn compute(raft: &RaftStatus, is_up: impl Fn(NodeId) -> bool, fewest_replicas: Option<u32>) -> u32 {
    if !raft.has_quorum {
        return 0;
    }
    let has_vote = |voter: &&NodeId| is_up(**voter) && !is_replaced(raft, **voter);
    let up = raft.voters.iter().filter(has_vote).count();
    let majority = raft.voters.len() / 2 + 1;
    let votes = u32::try_from(up.saturating_sub(majority)).unwrap_or(u32::MAX);
    fewest_replicas.map_or(votes, |copies| votes.min(copies.saturating_sub(1)))
}

/// Whether a newer member, with a new disk, has the address of `node` and will take over its vote.
fn is_replaced(raft: &RaftStatus, node: NodeId) -> bool {
    let address = |node: &NodeId| raft.members.get(node).map(|info| &info.address);
    let newer = raft.members.keys().filter(|other| **other > node);
    address(&node).is_some() && newer.into_iter().any(|other| address(other) == address(&node))
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, BTreeSet};

    use meta::ClusterId;
    use raft::{NodeInfo, Role};

    use super::*;

    /// The status of the first of these voters.
    fn status(n_voters: u64, has_quorum: bool) -> RaftStatus {
        RaftStatus {
            node: NodeId::FIRST,
            cluster: ClusterId::new(1),
            role: Role::Follower,
            term: 1,
            leader: None,
            last_log_index: 0,
            committed: 0,
            cluster_committed: 0,
            applied: 0,
            voters: (1..=n_voters).map(NodeId::new).collect(),
            votes: true,
            learners: BTreeSet::new(),
            members: BTreeMap::new(),
            matched: BTreeMap::new(),
            has_quorum,
            state_differs: false,
        }
    }

    #[test]
    fn lost_vote_counts_again_once_the_new_disk_has_it() {
        let member = |address: &str| NodeInfo {
            address: address.to_owned(),
            zone: String::new(),
        };
        let members = [(1, "a"), (2, "b"), (3, "c"), (4, "c")];
        let members = members.map(|(id, address)| (NodeId::new(id), member(address)));
        let replacing = RaftStatus {
            members: members.into(),
            ..status(3, true)
        };
        assert_eq!(compute(&replacing, |_| true, None), 0);
        let replaced = RaftStatus {
            voters: [1, 2, 4].map(NodeId::new).into(),
            ..replacing
        };
        assert_eq!(compute(&replaced, |_| true, None), 1);
    }

    #[test]
    fn cluster_survives_as_many_failures_as_both_its_votes_and_its_replicas_allow() {
        // Voters, how many of them are up, the fewest replicas of an image, and the failures the cluster survives.
        let table = [
            (1, 1, Some(1), 0),
            (3, 3, None, 1),
            (3, 3, Some(3), 1),
            (3, 2, Some(2), 0),
            (3, 3, Some(1), 0),
            (3, 3, Some(0), 0),
            (5, 5, Some(3), 2),
            (5, 5, Some(2), 1),
            (5, 4, Some(3), 1),
            (5, 3, Some(3), 0),
        ];
        for (n_voters, n_up, copies, expected) in table {
            let is_up = |node: NodeId| node.get() <= n_up;
            let tolerance = |has_quorum| compute(&status(n_voters, has_quorum), is_up, copies);
            assert_eq!(tolerance(true), expected, "{n_up} of {n_voters} up, {copies:?} copies");
            assert_eq!(tolerance(false), 0);
        }
    }
}
