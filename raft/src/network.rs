//! Sends openraft's requests to the other members, over gRPC.

mod appender;
pub(crate) mod connect;
mod piggyback;
pub(crate) mod receive_snapshot;
mod send_snapshot;
mod wire;

use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use futures::stream::BoxStream;
use futures::{FutureExt, Stream, StreamExt, TryFutureExt};
use openraft::StorageError;
use openraft::errors::ErrorSource;
use openraft::errors::{NetworkError, RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::impls::BoxedErrorSource;
use openraft::network::{RPCOption, RaftNetworkFactory, RaftNetworkV2, stream_append_sequential};
use openraft::raft::{
    AppendEntriesRequest, AppendResult, SnapshotResponse, TransferLeaderRequest, TransferLeaderResponse, VoteRequest,
    VoteResponse,
};
use proto::status::Failure;
use proto::v1 as pb;
use proto::v1::raft_client::RaftClient;
use tokio_util::sync::CancellationToken;
use tonic::transport::Channel;
use tonic::{Code, Response, Status};

use crate::codec::CodecError;
use crate::disk::identity::Member;
use crate::environment::runtime::Runtime;
use crate::snapshot::Snapshot;
use crate::state::machine::RaftSnapshot;
use crate::types::{Entry, NodeInfo, Payload, TypeConfig, Vote};
use appender::Appender;
pub(crate) use appender::STREAM_IDLE_MAX;
use connect::{Lane, Peers};
use piggyback::{Content, piggyback};
pub(crate) use wire::{
    append_from_wire, append_response_to_wire, transfer_from_wire, transfer_response_to_wire, vote_request_from_wire,
    vote_response_to_wire,
};

/// Timeout of an append. openraft suggests the heartbeat interval, which a slow disk or link exceeds. Each retry would
/// bring newer entries and time out again, so nothing would be committed. Heartbeats do not wait behind an append.
const APPEND_DEADLINE: Duration = Duration::from_secs(5);

/// Creates clients for the other members.
pub(crate) struct Network {
    pub(crate) peers: Arc<Peers>,
    pub(crate) member: Member,
    /// Ends the appends in flight. openraft keeps the log open until then, even if a follower hangs.
    pub(crate) stop: CancellationToken,
}

/// Calls one member over one connection.
pub(crate) struct PeerClient {
    peers: Arc<Peers>,
    address: String,
    lane: Lane,
    route: pb::Route,
    appender: Appender,
    stop: CancellationToken,
}

impl Network {
    fn client(&self, target: u64, node: &NodeInfo, lane: Lane) -> PeerClient {
        let route = pb::Route {
            cluster_id: self.member.cluster.to_string(),
            from: self.member.node.get(),
            to: target,
        };
        PeerClient {
            peers: Arc::clone(&self.peers),
            address: node.address.clone(),
            lane,
            route,
            appender: Appender::default(),
            stop: self.stop.clone(),
        }
    }
}

impl<RT: Runtime> RaftNetworkFactory<TypeConfig<RT>> for Network {
    type Network = PeerClient;

    async fn new_client(&mut self, target: u64, node: &NodeInfo) -> PeerClient {
        self.client(target, node, Lane::Control)
    }

    async fn new_snapshot_client(&mut self, target: u64, node: &NodeInfo) -> PeerClient {
        self.client(target, node, Lane::Bulk)
    }
}

type RpcError<RT> = RPCError<TypeConfig<RT>>;

fn failed<RT: Runtime>(status: &Status) -> RpcError<RT> {
    match status.code() {
        // Nothing listens there: openraft waits longer before it retries.
        Code::Unavailable => RPCError::Unreachable(Unreachable::new(status)),
        _ => RPCError::Network(NetworkError::new(status)),
    }
}

fn malformed<RT: Runtime>(error: CodecError) -> RpcError<RT> {
    RPCError::Network(NetworkError::new(&error))
}

impl PeerClient {
    fn client<RT: Runtime>(&self) -> Result<RaftClient<Channel>, RpcError<RT>> {
        self.peers
            .client(&self.address, self.lane)
            .map_err(|error| RPCError::Unreachable(Unreachable::new(&error)))
    }

    fn route(&self) -> Option<pb::Route> {
        Some(self.route.clone())
    }
}

/// Runs a call with a timeout.
async fn call<RT: Runtime, T>(
    deadline: Duration,
    call: impl Future<Output = Result<Response<T>, Status>>,
) -> Result<T, RpcError<RT>> {
    match tokio::time::timeout(deadline, call).await {
        Ok(Ok(response)) => Ok(response.into_inner()),
        Ok(Err(status)) => Err(failed(&status)),
        Err(elapsed) => Err(RPCError::Network(NetworkError::new(&elapsed))),
    }
}

fn content<RT: Runtime>(request: &AppendEntriesRequest<TypeConfig<RT>>) -> Content {
    let is_write = |entry: &Entry| matches!(entry.payload, Payload::Normal(_));
    match request.entries.as_slice() {
        [] => Content::Empty,
        entries if entries.iter().all(is_write) => Content::Writes,
        _ => Content::Protocol,
    }
}

impl<RT: Runtime> RaftNetworkV2<TypeConfig<RT>> for PeerClient {
    type SnapshotData = Snapshot;

    async fn append_entries(
        &mut self,
        rpc: AppendEntriesRequest<TypeConfig<RT>>,
        option: RPCOption,
    ) -> Result<AppendResult<TypeConfig<RT>>, RpcError<RT>> {
        let (client, request) = (self.client()?, wire::append_to_wire(self.route(), &rpc));
        let append = self.appender.append(client, request).map_ok(Response::new);
        let append = self
            .stop
            .run_until_cancelled(append)
            .map(|response| response.unwrap_or_else(|| Err(Status::unavailable("this node has stopped"))));
        let response = call(option.hard_ttl().max(APPEND_DEADLINE), append).await?;
        wire::append_response_from_wire(response, &rpc).map_err(malformed)
    }

    fn stream_append<'s, S>(
        &'s mut self,
        input: S,
        option: RPCOption,
    ) -> BoxFuture<'s, Result<BoxStream<'s, Result<AppendResult<TypeConfig<RT>>, RpcError<RT>>>, RpcError<RT>>>
    where
        S: Stream<Item = AppendEntriesRequest<TypeConfig<RT>>> + Send + Unpin + 'static,
    {
        stream_append_sequential(self, piggyback(input, content).boxed(), option)
    }

    async fn vote(
        &mut self,
        rpc: VoteRequest<TypeConfig<RT>>,
        option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig<RT>>, RpcError<RT>> {
        let mut client = self.client()?;
        let response = call(
            option.hard_ttl(),
            client.vote(wire::vote_request_to_wire(self.route(), &rpc)),
        )
        .await?;
        wire::vote_response_from_wire(response).map_err(malformed)
    }

    async fn pre_vote(
        &mut self,
        rpc: VoteRequest<TypeConfig<RT>>,
        option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig<RT>>, RpcError<RT>> {
        let mut client = self.client()?;
        let response = call(
            option.hard_ttl(),
            client.pre_vote(wire::vote_request_to_wire(self.route(), &rpc)),
        )
        .await?;
        wire::vote_response_from_wire(response).map_err(malformed)
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: RaftSnapshot,
        cancel: impl Future<Output = ReplicationClosed> + Send + 'static,
        option: RPCOption,
    ) -> Result<SnapshotResponse<TypeConfig<RT>>, StreamingError<TypeConfig<RT>>> {
        let client = self.client()?;
        let snapshot = snapshot.snapshot;
        let sending = send_snapshot::send(client, self.route.clone(), vote, snapshot.clone(), option.hard_ttl());
        let response = tokio::select! {
            biased;
            closed = cancel => return Err(StreamingError::Closed(closed)),
            response = sending => response,
        };
        if let Err(status) = &response
            && Failure::from_code(status.code()) == Failure::Corrupt
            && let Err(error) = snapshot.verify().await
        {
            // This ends the process, which would otherwise send the same files until its next snapshot.
            return Err(StorageError::read_snapshot(None, BoxedErrorSource::from_error(&error)).into());
        }
        let response = response.map_err(|status| StreamingError::Network(NetworkError::new(&status)))?;
        let vote = wire::snapshot_response_from_wire(response).map_err(malformed)?;
        Ok(SnapshotResponse::new(vote))
    }

    async fn transfer_leader(
        &mut self,
        request: TransferLeaderRequest<TypeConfig<RT>>,
        option: RPCOption,
    ) -> Result<TransferLeaderResponse<TypeConfig<RT>>, RpcError<RT>> {
        let mut client = self.client()?;
        let request = wire::transfer_to_wire(self.route(), &request);
        let response = call(option.hard_ttl(), client.transfer_leader(request)).await?;
        wire::transfer_response_from_wire(response).map_err(malformed)
    }
}
