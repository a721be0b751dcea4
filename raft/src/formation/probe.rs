//! Requests to peers during the formation: probes, which ask for their cluster, and requests to join.

use std::collections::BTreeSet;
use std::time::Duration;

use futures::future::join_all;
use meta::{LogPosition, NodeId};
use proto::status::Failure;
use proto::v1 as pb;
use tonic::Status;

use super::plan::{Epoch, PeerMember, PeerState, PeerStates};
use crate::network::connect::{Lane, Peers};

/// Timeout of a probe. A healthy peer responds immediately.
const PROBE_DEADLINE: Duration = Duration::from_secs(1);
/// Timeout of a request to join: longer than a commit and an election.
const JOIN_DEADLINE: Duration = Duration::from_secs(5);

/// Returns the states of the nodes at these addresses.
pub(super) async fn all(peers: &Peers, addresses: &BTreeSet<String>) -> PeerStates {
    let probes = addresses.iter().map(|address| async move {
        let state = tokio::time::timeout(PROBE_DEADLINE, one(peers, address)).await;
        (address.clone(), state.ok().flatten())
    });
    join_all(probes).await.into_iter().collect()
}

async fn one(peers: &Peers, address: &str) -> Option<PeerState> {
    let mut client = peers.client(address, Lane::Control).ok()?;
    match client.probe(pb::ProbeRequest {}).await.ok()?.into_inner().state? {
        pb::probe_response::State::Empty(empty) => Some(PeerState::Empty { ordinal: empty.ordinal }),
        pb::probe_response::State::Member(member) => Some(PeerState::Member(PeerMember {
            cluster: member.cluster_id.parse().ok()?,
            node: NodeId::new(member.node_id),
            // Only the leader's own report counts, because followers also hear from a leader that has lost its quorum.
            leads: member.knows_epochs && member.leader == member.node_id && !member.no_quorum,
            epoch: epoch(&member),
            last_log: member.last_log.map(|last| LogPosition {
                term: last.term,
                index: last.index,
            }),
        })),
    }
}

fn epoch(member: &pb::ProbeMember) -> Option<Epoch> {
    let (storage, number) = if member.knows_epochs {
        (&member.storage_id, member.epoch)
    } else {
        (&member.cluster_id, 0)
    };
    let storage = storage.parse().ok()?;
    Some(Epoch { storage, number })
}

/// Sends a request to join to one member; `None` if it is not the leader.
pub(super) async fn join(peers: &Peers, address: &str, request: pb::JoinRequest) -> Result<Option<pb::Joined>, Status> {
    let mut client = peers
        .client(address, Lane::Control)
        .map_err(|error| Failure::Malformed.status(error.to_string()))?;
    let response = tokio::time::timeout(JOIN_DEADLINE, client.join(request)).await;
    let response = response.map_err(|_| Failure::TimedOut.status("join request timed out"))??;
    match response.into_inner().result {
        Some(pb::join_response::Result::Joined(joined)) => Ok(Some(joined)),
        Some(pb::join_response::Result::NotLeader(_)) | None => Ok(None),
    }
}
