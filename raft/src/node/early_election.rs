//! Starts an election early if the leader has crashed.
//!
//! A silent leader may only be busy, so followers wait for its lease to end and then for an election timeout. A leader
//! that refuses connections is not busy: the end of its lease is enough. The election begins with a pre-vote, so a
//! false alarm does not disrupt the cluster.

use std::sync::Arc;
use std::time::Duration;

use openraft::ServerState;
use proto::v1 as pb;
use tokio::time::{sleep, timeout};
use tonic::Code;

use super::Node;
use crate::environment::runtime::Runtime;
use crate::network::connect::Lane;
use crate::state::store::StateStore;

/// The leases of other followers may end this much later, and they refuse to vote until then.
const LEASE_MARGIN: Duration = Duration::from_millis(50);
/// Followers start their elections this far apart, so that they do not split the vote. This is enough for a pre-vote
/// and a vote.
const TURN: Duration = Duration::from_millis(100);

impl<RT: Runtime, S: StateStore> Node<RT, S> {
    /// Watches the leader until the node stops. `lease` is how long a follower trusts a leader after its last message.
    pub(crate) async fn elect_early(self: Arc<Self>, lease: Duration) {
        let watch = async {
            loop {
                let pause = self.elect_if_leader_crashed(lease).await;
                sleep(pause).await;
            }
        };
        self.stop.run_until_cancelled(watch).await;
    }

    /// Returns the time until the next check.
    async fn elect_if_leader_crashed(&self, lease: Duration) -> Duration {
        let (Some((address, turn)), Some(silence)) = (self.leader_and_turn(), self.leader_contact.silence()) else {
            return lease;
        };
        let due = lease + LEASE_MARGIN + TURN * turn;
        if silence < due {
            return due - silence;
        }
        // After this node's turn, the regular election timeouts take over.
        if silence < due + TURN && self.refuses_connections(&address).await {
            tracing::info!(address, "leader unreachable, starting an election");
            // If this fails, consensus has stopped.
            self.raft.trigger().elect(true).await.ok();
        }
        lease
    }

    /// Returns the leader's address, and how many other followers start an election before this node. `None` if this
    /// node is not a follower.
    fn leader_and_turn(&self) -> Option<(String, u32)> {
        let metrics = self.metrics();
        let leader = metrics
            .current_leader
            .filter(|_| metrics.state == ServerState::Follower)?;
        let membership = metrics.membership_config.membership();
        let earlier = membership.voter_ids().filter(|id| *id != leader && *id < metrics.id);
        let turn = u32::try_from(earlier.count()).ok()?;
        Some((membership.get_node(&leader)?.address.clone(), turn))
    }

    async fn refuses_connections(&self, address: &str) -> bool {
        let Ok(mut client) = self.peers.client(address, Lane::Control) else {
            return false;
        };
        let probed = timeout(TURN, client.probe(pb::ProbeRequest {})).await;
        matches!(probed, Ok(Err(status)) if status.code() == Code::Unavailable)
    }
}
