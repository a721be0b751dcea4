//! The requests of a node to join a cluster.

use std::sync::Arc;

use meta::NodeId;
use proto::v1 as pb;

use super::plan::replacement;
use super::{POLL_INTERVAL, WaitReason, follow, probe};
use crate::api::handle::MetaHandle;
use crate::config::Config;
use crate::disk::identity::{Identity, Member};
use crate::environment::fatal::OnFatal;
use crate::error::FormationError;
use crate::network::connect::Peers;

/// The details of a node for its requests to join.
pub(super) struct Joiner {
    pub(super) config: Config,
    pub(super) identity: Identity,
    pub(super) peers: Arc<Peers>,
}

impl Joiner {
    fn request(&self, node_id: u64) -> pb::JoinRequest {
        let meta::Addresses { registry, grpc, admin } = self.config.addresses.clone();
        pb::JoinRequest {
            nonce: self.identity.nonce.to_string(),
            node_id,
            addresses: Some(pb::Addresses { registry, grpc, admin }),
            zone: self.config.zone.clone(),
            feature_level: self.config.feature_level.get(),
            cluster_id: String::new(),
        }
    }

    /// Requests a node id from the members `through`.
    ///
    /// # Errors
    /// The reason of the last member, if none of them provided an id.
    pub(super) async fn request_id(&self, through: &[String]) -> Result<NodeId, String> {
        let mut refusal = "no member responds".to_owned();
        for address in through {
            refusal = match probe::join(&self.peers, address, self.request(0)).await {
                Ok(Some(joined)) => return Ok(NodeId::new(joined.node_id)),
                Ok(None) => format!("{address} knows no leader"),
                Err(status) => format!("{address}: {}", status.message()),
            };
        }
        Err(refusal)
    }

    /// Asks repeatedly to become a learner, until the node is a member. Returns immediately if it already is a member.
    pub(super) async fn join_as_learner(
        &self,
        handle: &MetaHandle,
        on_fatal: &dyn OnFatal,
        wait_reason: &WaitReason,
    ) -> Result<(), FormationError> {
        let member = handle.member();
        // The leader may have joined later than the configured nodes.
        let through: Vec<String> = self.config.searched_addresses(None).into_iter().collect();
        loop {
            if handle.status().borrow().members.contains_key(&member.node) {
                return Ok(());
            }
            if self.request_membership(member, &through).await {
                return Ok(());
            }
            let peers = probe::all(&self.peers, &self.config.searched_addresses(None)).await;
            if let Some(theirs) = replacement(member.cluster, &peers) {
                return Err(follow(on_fatal, member.cluster, theirs));
            }
            wait_reason.set(format!(
                "cluster {} has no leader that can add this node",
                member.cluster
            ));
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Asks the leader to add this node, `member`, unless it is a member already. Returns whether it is a member now.
    pub(super) async fn request_membership(&self, member: Member, through: &[String]) -> bool {
        for address in through {
            let request = pb::JoinRequest {
                cluster_id: member.cluster.to_string(),
                ..self.request(member.node.get())
            };
            match probe::join(&self.peers, address, request).await {
                Ok(Some(joined)) if joined.member => return true,
                Ok(_) => {}
                Err(status) => tracing::debug!(address, %status, "join request failed"),
            }
        }
        false
    }
}
