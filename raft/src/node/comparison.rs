//! Regularly compares the state of this node with that of the voters: nodes at the same log index have the same state.
//!
//! A difference means that a bug or a disk fault went undetected by the checksums. A node reports a difference only if
//! a majority of the voters agrees on another state. So whatever happens, a majority keeps serving tags.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures::future::join_all;
use meta::StateHash;
use proto::v1 as pb;

use super::Node;
use crate::environment::runtime::Runtime;
use crate::error::EMPTY_THE_DISK;
use crate::network::connect::Lane;
use crate::state::store::StateStore;
use crate::types::NodeInfo;

/// Interval between comparisons. Each takes a few small messages and does not affect requests.
const COMPARE_EVERY: Duration = Duration::from_secs(10);
/// Time for the other nodes to apply the entries that this node has applied. If they still lag, the next comparison
/// checks again.
const OTHERS_FOLLOW_WITHIN: Duration = Duration::from_secs(1);
/// Timeout of a query to another node. A healthy node responds immediately.
const ANSWER_DEADLINE: Duration = Duration::from_secs(1);

/// Whether the state `own` differs from that of a majority of the `voters`; `None` if no majority agrees on any state.
/// `hashes` are those of the voters that responded, including this node if it is one.
fn differs(own: StateHash, hashes: &[StateHash], voters: usize) -> Option<bool> {
    let majority = voters / 2 + 1;
    let votes_of = |hash: &StateHash| hashes.iter().filter(|other| *other == hash).count();
    let agreed = hashes.iter().find(|hash| votes_of(hash) >= majority)?;
    Some(*agreed != own)
}

impl<RT: Runtime, S: StateStore> Node<RT, S> {
    /// Compares the states until the node stops.
    pub(crate) async fn compare_states(self: Arc<Self>) {
        let comparing = async {
            loop {
                tokio::time::sleep(COMPARE_EVERY).await;
                self.compare_state().await;
            }
        };
        self.stop.run_until_cancelled(comparing).await;
    }

    async fn compare_state(&self) {
        let (index, own) = self.state.state_hash();
        tokio::time::sleep(OTHERS_FOLLOW_WITHIN).await;
        let voters = self.voters();
        let hashes = join_all(voters.iter().map(|(voter, info)| async move {
            if *voter == self.member.node.get() {
                return Some(own);
            }
            self.state_hash_of(*voter, info, index).await
        }));
        let hashes: Vec<StateHash> = hashes.await.into_iter().flatten().collect();
        let Some(differs) = differs(own, &hashes, voters.len()) else {
            return;
        };
        let differed = self.state_differs.swap(differs, Ordering::Relaxed);
        if differs && !differed {
            tracing::error!(
                index,
                action = EMPTY_THE_DISK,
                "the state of this node differs from that of the other nodes"
            );
        }
    }

    fn voters(&self) -> BTreeMap<u64, NodeInfo> {
        let membership = self.metrics().membership_config;
        let voters = membership.voter_ids();
        voters
            .filter_map(|id| Some((id, membership.get_node(&id)?.clone())))
            .collect()
    }

    /// Queries the hash of another node's state after entry `index`; `None` if it does not know the hash or does not
    /// respond.
    async fn state_hash_of(&self, node: u64, info: &NodeInfo, index: u64) -> Option<StateHash> {
        let request = pb::StateHashRequest {
            route: Some(pb::Route {
                cluster_id: self.member.cluster.to_string(),
                from: self.member.node.get(),
                to: node,
            }),
            log_index: index,
        };
        let mut client = self.peers.client(&info.address, Lane::Control).ok()?;
        let response = tokio::time::timeout(ANSWER_DEADLINE, client.state_hash(request)).await;
        let response = response.ok()?.ok()?.into_inner();
        let hash = <[u8; 16]>::try_from(response.state_hash.as_ref()).ok()?;
        Some(StateHash::from_bytes(hash))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_differs_only_if_a_majority_agrees_on_another_state() {
        let hash = |letter: char| StateHash::from_bytes([u8::try_from(letter).unwrap(); 16]);
        for (own, answered, voters, expected) in [
            ('a', "aaa", 3, Some(false)),
            ('a', "aa", 3, Some(false)),
            ('b', "baa", 3, Some(true)),
            ('a', "baa", 3, Some(false)),
            // The other voter does not respond, so it is unknown which of the two is right.
            ('b', "ba", 3, None),
            ('a', "abc", 3, None),
            ('a', "a", 3, None),
            // A learner, and the only voter of a cluster.
            ('b', "a", 1, Some(true)),
            ('a', "a", 1, Some(false)),
            ('a', "aabbb", 5, Some(true)),
            ('a', "aabb", 5, None),
        ] {
            let hashes: Vec<StateHash> = answered.chars().map(hash).collect();
            assert_eq!(
                differs(hash(own), &hashes, voters),
                expected,
                "{own} {answered} {voters}"
            );
        }
    }
}
