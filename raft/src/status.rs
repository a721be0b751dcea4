//! The Raft status of a node, published whenever it changes.

use std::collections::{BTreeMap, BTreeSet};

use meta::{ClusterId, NodeId};

use crate::config::{VOTERS_OF_UNEVEN_ZONES, voters_for};
use crate::types::NodeInfo;

/// Raft role of a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Role {
    /// Proposes entries and replicates them.
    Leader,
    /// Votes, and follows a leader.
    Follower,
    /// Stands for election.
    Candidate,
    /// Follows without a vote.
    Learner,
    /// Consensus has stopped here.
    Stopped,
}

/// A node's view of its cluster, and of its own part in it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RaftStatus {
    /// Id of this node.
    pub node: NodeId,
    /// Id of its cluster.
    pub cluster: ClusterId,
    /// Raft role of this node.
    pub role: Role,
    /// Current term of this node.
    pub term: u64,
    /// The leader, as far as this node knows; may be out of date.
    pub leader: Option<NodeId>,
    /// Index of the last entry in its log.
    pub last_log_index: u64,
    /// Index up to which it has entries that it knows to be committed.
    pub committed: u64,
    /// Highest committed index that this node has learned of, whether or not it has the entries itself.
    pub cluster_committed: u64,
    /// Index up to which it has applied entries.
    pub applied: u64,
    /// The voters. During a membership change: the nodes that vote both before and after it.
    pub voters: BTreeSet<NodeId>,
    /// Whether this node votes according to the last committed membership. A change of the voters is committed later than
    /// `voters` shows it.
    pub votes: bool,
    /// The members without a vote.
    pub learners: BTreeSet<NodeId>,
    /// Address and zone of each member.
    pub members: BTreeMap<NodeId, NodeInfo>,
    /// How far each other node's log matches this node's log. Only on the leader.
    pub matched: BTreeMap<NodeId, u64>,
    /// On the leader: a quorum responded recently. On other nodes: a message of a leader arrived recently.
    pub has_quorum: bool,
    /// The state of this node differs from that of a majority of the voters at the same log index: do not trust it.
    pub state_differs: bool,
}

impl RaftStatus {
    /// Returns the status of a node that knows nothing about its cluster yet.
    pub(crate) fn unknown(cluster: ClusterId, node: NodeId) -> Self {
        RaftStatus {
            node,
            cluster,
            role: Role::Learner,
            term: 0,
            leader: None,
            last_log_index: 0,
            committed: 0,
            cluster_committed: 0,
            applied: 0,
            voters: BTreeSet::new(),
            votes: false,
            learners: BTreeSet::new(),
            members: BTreeMap::new(),
            matched: BTreeMap::new(),
            has_quorum: false,
            state_differs: false,
        }
    }

    /// Whether this node is the leader.
    pub fn is_leader(&self) -> bool {
        self.role == Role::Leader
    }

    /// Whether this node votes, or has caught up and the cluster has enough voters without it.
    pub fn has_final_role(&self) -> bool {
        if self.voters.contains(&self.node) {
            return true;
        }
        let address = |node: &NodeId| self.members.get(node).map(|info| info.address.as_str());
        let replaces_voter = self.voters.iter().any(|voter| address(voter) == address(&self.node));
        let addresses: BTreeSet<&str> = self.members.values().map(|info| info.address.as_str()).collect();
        let n_enough = voters_for(addresses.len()).min(VOTERS_OF_UNEVEN_ZONES);
        !replaces_voter && self.voters.len() >= n_enough && self.behind() == 0
    }

    /// Returns the number of entries that the cluster has committed and this node has not applied.
    pub fn behind(&self) -> u64 {
        self.cluster_committed.saturating_sub(self.applied)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The status of node 4 among nodes at these addresses, which vote if they are `voters`.
    fn status(addresses: &[(u64, &str)], voters: &[u64]) -> RaftStatus {
        let info = |address: &str| NodeInfo {
            address: address.to_owned(),
            zone: String::new(),
        };
        RaftStatus {
            voters: voters.iter().copied().map(NodeId::new).collect(),
            members: addresses
                .iter()
                .map(|(id, address)| (NodeId::new(*id), info(address)))
                .collect(),
            ..RaftStatus::unknown(ClusterId::new(1), NodeId::new(4))
        }
    }

    #[test]
    fn node_lacks_its_vote_until_it_replaces_the_voter_of_its_address() {
        let three = [(1, "a"), (2, "b"), (3, "c"), (4, "b")];
        assert!(!status(&[], &[]).has_final_role(), "it knows nothing yet");
        assert!(!status(&three, &[1, 2, 3]).has_final_role());
        assert!(status(&three, &[1, 3, 4]).has_final_role());
        let fourth = [(1, "a"), (2, "b"), (3, "c"), (4, "d")];
        assert!(
            status(&fourth, &[1, 2, 3]).has_final_role(),
            "four nodes need three votes"
        );
        assert!(!status(&fourth, &[1]).has_final_role());
    }
}
