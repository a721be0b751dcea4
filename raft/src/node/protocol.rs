//! Handles the Raft requests of other members, with openraft.

use std::sync::atomic::Ordering;

use openraft::errors::RaftError;
use proto::status::Failure;
use proto::v1 as pb;
use tonic::{Status, Streaming};

use super::Node;
use crate::codec::{CodecError, required, vote_from_wire, vote_to_wire};
use crate::disk::health::{LogDisk, LogRoom};
use crate::environment::runtime::Runtime;
use crate::network;
use crate::network::receive_snapshot;
use crate::snapshot::Manifest;
use crate::state::machine;
use crate::state::store::StateStore;

/// The Raft requests, as protobuf messages.
#[tonic::async_trait]
pub(crate) trait Protocol {
    async fn vote(&self, request: pb::VoteRequest) -> Result<pb::VoteResponse, Status>;
    async fn pre_vote(&self, request: pb::VoteRequest) -> Result<pb::VoteResponse, Status>;
    async fn append(&self, request: pb::AppendRequest) -> Result<pb::AppendResponse, Status>;
    async fn transfer_leader(&self, request: pb::TransferLeaderRequest) -> Result<pb::TransferLeaderResponse, Status>;
    async fn snapshot_kept(&self, manifest: pb::SnapshotManifest) -> Result<pb::SnapshotKeptResponse, Status>;
    async fn snapshot(
        &self,
        header: pb::SnapshotHeader,
        parts: Streaming<pb::SnapshotPart>,
    ) -> Result<pb::SnapshotResponse, Status>;
}

fn malformed(error: CodecError) -> Status {
    Failure::Malformed.status(error.to_string())
}

fn raft_failed<C, E>(error: RaftError<C, E>) -> Status
where
    C: openraft::RaftTypeConfig,
    RaftError<C, E>: std::fmt::Display,
{
    Failure::Unavailable.status(error.to_string())
}

/// Refuses requests that would take up the space left for votes.
fn has_room(disk: &LogDisk) -> Result<(), Status> {
    match disk.room() {
        LogRoom::Exhausted => Err(Failure::Unavailable.status("the disk is full, no entries are accepted")),
        LogRoom::Enough | LogRoom::Scarce => Ok(()),
    }
}

impl<RT: Runtime, S: StateStore> Node<RT, S> {
    /// Ends a node that lacks an entry it has acknowledged, for example because its volume was restored from a
    /// snapshot. It would vote as if that entry had never existed, and entries committed thanks to its acknowledgement
    /// could be lost.
    ///
    /// This is not detected if another node has become the leader since, because the new leader may not know what this
    /// node acknowledged. But by then that leader has committed an entry of its own, without this node, and thereby all
    /// earlier entries.
    fn end_after_lost_entry(&self, acknowledged: u64) -> Status {
        self.stop.cancel();
        let reason = format!("log entry {acknowledged} was acknowledged but is missing on this disk");
        self.on_fatal.lost_disk(&reason, None);
        Failure::Unavailable.status(reason)
    }
}

#[tonic::async_trait]
impl<RT: Runtime, S: StateStore> Protocol for Node<RT, S> {
    async fn vote(&self, request: pb::VoteRequest) -> Result<pb::VoteResponse, Status> {
        let own_vote = self.read_state(|state| *state.vote_ref()).await;
        let rpc = network::vote_request_from_wire(request, own_vote).map_err(malformed)?;
        let response = self.raft.vote(rpc).await.map_err(raft_failed)?;
        Ok(network::vote_response_to_wire(&response))
    }

    async fn pre_vote(&self, request: pb::VoteRequest) -> Result<pb::VoteResponse, Status> {
        let rpc = network::vote_request_from_wire(request, None).map_err(malformed)?;
        let response = self.raft.pre_vote(rpc).await.map_err(raft_failed)?;
        Ok(network::vote_response_to_wire(&response))
    }

    async fn append(&self, request: pb::AppendRequest) -> Result<pb::AppendResponse, Status> {
        if self.stop.is_cancelled() {
            return Err(Failure::Unavailable.status("this node has stopped"));
        }
        let is_heartbeat = request.entries.is_empty();
        if !is_heartbeat {
            has_room(&self.disk)?;
        }
        // In a message without entries, `previous` is an entry that this node has acknowledged to this very leader: a
        // heartbeat names the last one, and a commit index is sent only after the append before it succeeded. The
        // latter holds as long as `PeerClient` keeps openraft's sequential `stream_append`. With concurrent appends,
        // one that is refused because the disk is full would end a healthy node.
        let acknowledged = request.previous.filter(|_| is_heartbeat);
        let rpc = network::append_from_wire(request).map_err(malformed)?;
        let last = rpc.last_log_id();
        let response = self.raft.append_entries(rpc).await.map_err(raft_failed)?;
        let response = network::append_response_to_wire(&response, last);
        match (&response.result, acknowledged) {
            (Some(pb::append_response::Result::Conflict(_)), Some(acknowledged)) => {
                return Err(self.end_after_lost_entry(acknowledged.index));
            }
            // Only a heartbeat tells whether the missing entry was acknowledged, and openraft's leader cannot handle
            // the loss of an acknowledged entry.
            (Some(pb::append_response::Result::Conflict(_)), None) if !self.log_verified.load(Ordering::Relaxed) => {
                return Err(Failure::Unavailable.status("no heartbeat received since this node started"));
            }
            (Some(pb::append_response::Result::HigherVote(_)), _) => {}
            _ => {
                self.log_verified.fetch_or(is_heartbeat, Ordering::Relaxed);
                self.leader_contact.note();
            }
        }
        Ok(response)
    }

    async fn transfer_leader(&self, request: pb::TransferLeaderRequest) -> Result<pb::TransferLeaderResponse, Status> {
        let request = network::transfer_from_wire(request).map_err(malformed)?;
        let response = self.raft.handle_transfer_leader(request).await;
        let response = response.map_err(|error| Failure::Unavailable.status(error.to_string()))?;
        Ok(network::transfer_response_to_wire(&response))
    }

    async fn snapshot_kept(&self, manifest: pb::SnapshotManifest) -> Result<pb::SnapshotKeptResponse, Status> {
        let kept = receive_snapshot::kept_files(self.state.clone(), Manifest(manifest)).await?;
        Ok(pb::SnapshotKeptResponse { kept })
    }

    async fn snapshot(
        &self,
        header: pb::SnapshotHeader,
        parts: Streaming<pb::SnapshotPart>,
    ) -> Result<pb::SnapshotResponse, Status> {
        has_room(&self.disk)?;
        let vote = vote_from_wire(required(header.vote, "vote of a snapshot").map_err(malformed)?);
        let manifest = Manifest(required(header.manifest, "manifest of a snapshot").map_err(malformed)?);
        let kept = header.kept.into_iter().collect();
        let snapshot = receive_snapshot::receive(self.state.clone(), manifest, kept, parts).await?;
        let snapshot = machine::to_raft(snapshot).map_err(receive_snapshot::not_stored)?;
        let response = self.raft.install_full_snapshot(vote, snapshot).await;
        let response = response.map_err(|error| Failure::Unavailable.status(error.to_string()))?;
        Ok(pb::SnapshotResponse {
            vote: Some(vote_to_wire(&response.vote)),
        })
    }
}
