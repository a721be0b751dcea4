//! Whether a cache node may be stopped, as before the drain of its machine. Pure.

use proto::shared_machine::SharedMachine;
use serde::Serialize;

use super::{ClusterStatus, MemberStatus, has_all_replicas};

/// The verdict for one node, if no other node stops.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct MayStop {
    /// Whether the cluster would keep its quorum and all images in use.
    pub safe: bool,
    /// The reason, for people.
    pub reason: String,
}

impl MayStop {
    pub(super) fn of(node: &MemberStatus, cluster: &ClusterStatus) -> Self {
        let statuses = || cluster.nodes.iter().filter_map(|node| node.status.as_ref());
        let n_voting = statuses()
            .filter(|status| status.node_id.is_some_and(|id| cluster.voters.contains(&id)))
            .count();
        let is_voter = node
            .status
            .as_ref()
            .is_some_and(|status| status.node_id.is_some_and(|id| cluster.voters.contains(&id)));
        // The nodes that do not respond, and this node.
        let n_absent = cluster.nodes.len() - statuses().count() + usize::from(node.status.is_some());
        let have_everything = statuses().all(|status| {
            has_all_replicas(status)
                && status
                    .copies_per_blob
                    .is_some_and(|replicas| replicas as usize > n_absent)
        });
        let (safe, reason) = match cluster.failure_tolerance {
            _ if !cluster.quorum => (false, "the cluster has no quorum, and needs every node"),
            _ if !is_voter && have_everything => (true, "the other nodes have a quorum and all blobs"),
            _ if node.status.is_none() => (false, "it does not respond, and may have the only replica of a blob"),
            _ if cluster.nodes.len() == 1 => (false, "it is the only cache node"),
            Some(1..) => (true, "the other nodes have a quorum and all images in use"),
            None => (
                false,
                "nodes of an earlier release do not report whether the other nodes are enough",
            ),
            Some(0) if is_voter && n_voting <= cluster.voters.len() / 2 + 1 => {
                (false, "the other nodes would have no quorum")
            }
            Some(0) => (false, "it may have the only replica of a blob"),
        };
        let reason = reason.to_owned();
        Self { safe, reason }
    }

    pub(super) fn on_shared_machine(shared: &SharedMachine) -> Self {
        let (machine, n_pods) = (&shared.machine, shared.pods.len());
        Self {
            safe: false,
            reason: format!("its machine {machine} runs {n_pods} cache nodes, more than the cache can lose at once"),
        }
    }
}
