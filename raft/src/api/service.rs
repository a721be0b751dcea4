//! The gRPC service of a node, for its peers and for nodes that want to join.

use std::sync::{Arc, PoisonError, RwLock};

use daemon::kill_point;
use futures::stream::{self, BoxStream};
use meta::{Addresses, Command, FeatureLevel, Outcome, RegisterNode, RequestId};
use proto::status::Failure;
use proto::v1 as pb;
use proto::v1::raft_server::{Raft, RaftServer};
use tokio::sync::{mpsc, oneshot};
use tokio::time::timeout;
use tonic::{Request, Response, Status, Streaming};

use super::handle::MetaHandle;
use crate::disk::identity::Member;
use crate::error::WriteError;
use crate::network::STREAM_IDLE_MAX;
use crate::network::connect::MESSAGE_BYTES_MAX;
use crate::node::{Replica, ReplicaError};
use crate::types::NodeInfo;

/// The gRPC service of consensus. Serve it as soon as it exists. Clones share it.
///
/// Before the node is a member, it only answers probes. Afterwards it refuses requests that are meant for another
/// cluster or node.
#[derive(Clone)]
pub struct RaftService {
    shared: Arc<Shared>,
}

struct Shared {
    ordinal: u32,
    state: RwLock<State>,
}

#[derive(Default, Clone)]
struct State {
    member: Option<Member>,
    handle: Option<MetaHandle>,
    accepts_joins: bool,
    recoveries: Option<mpsc::Sender<RecoverCall>>,
}

/// A request to recover the cluster, for the task that watches it.
pub(crate) struct RecoverCall {
    pub(crate) request: pb::RecoverRequest,
    pub(crate) reply: oneshot::Sender<pb::RecoverResponse>,
}

impl RaftService {
    pub(crate) fn new(ordinal: u32) -> Self {
        RaftService {
            shared: Arc::new(Shared {
                ordinal,
                state: RwLock::default(),
            }),
        }
    }

    /// Returns the service for a tonic router, with its message limits set.
    pub fn into_server(self) -> RaftServer<RaftService> {
        RaftServer::new(self)
            .max_decoding_message_size(MESSAGE_BYTES_MAX)
            .max_encoding_message_size(MESSAGE_BYTES_MAX)
    }

    /// Makes the node report that it is a member.
    pub(crate) fn set_member(&self, member: Member) {
        self.shared.state.write().unwrap_or_else(PoisonError::into_inner).member = Some(member);
    }

    /// Starts to handle the requests of members; `None` stops that.
    pub(crate) fn set_handle(&self, handle: Option<MetaHandle>) {
        self.shared.state.write().unwrap_or_else(PoisonError::into_inner).handle = handle;
    }

    /// Accepts joining nodes from now on. The node that bootstraps a cluster does so only after it has registered
    /// itself as the first node.
    pub(crate) fn accept_joins(&self) {
        self.shared
            .state
            .write()
            .unwrap_or_else(PoisonError::into_inner)
            .accepts_joins = true;
    }

    /// Passes requests to recover the cluster on to `calls`.
    pub(crate) fn accept_recoveries(&self, calls: mpsc::Sender<RecoverCall>) {
        self.shared
            .state
            .write()
            .unwrap_or_else(PoisonError::into_inner)
            .recoveries = Some(calls);
    }

    fn state(&self) -> State {
        self.shared.state.read().unwrap_or_else(PoisonError::into_inner).clone()
    }

    fn handle(&self) -> Result<MetaHandle, Status> {
        self.state()
            .handle
            .ok_or_else(|| Failure::Unavailable.status("this node is not a member yet"))
    }

    /// Returns this node's replica, if the request is meant for it.
    fn replica(&self, route: Option<&pb::Route>) -> Result<Arc<dyn Replica>, Status> {
        let replica = self.handle()?.replica();
        let member = replica.member();
        let route = route.ok_or_else(|| Failure::Malformed.status("the request has no route"))?;
        if route.cluster_id != member.cluster.to_string() {
            let message = format!("this is cluster {}, not {}", member.cluster, route.cluster_id);
            return Err(Failure::Misrouted.status(message));
        }
        if route.to != member.node.get() {
            return Err(Failure::Misrouted.status(format!("this is node {}, not {}", member.node, route.to)));
        }
        Ok(replica)
    }
}

/// Returns what a member reports to other nodes, also before consensus runs.
async fn describe(member: Member, handle: Option<MetaHandle>) -> pb::ProbeMember {
    let mut report = pb::ProbeMember {
        cluster_id: member.cluster.to_string(),
        node_id: member.node.get(),
        no_quorum: true,
        knows_epochs: true,
        ..pb::ProbeMember::default()
    };
    if let Some(handle) = handle {
        let status = handle.status().borrow().clone();
        report.leader = status.leader.map_or(0, meta::NodeId::get);
        report.no_quorum = !status.has_quorum;
        // A node without space for new entries cannot recover a cluster that has lost its quorum.
        if handle.replica().has_room() {
            report.last_log = handle.replica().last_log().await.map(|last| pb::LogId {
                term: last.term,
                index: last.index,
            });
        }
        if let Ok(Some(cluster)) = meta::view::cluster(&handle.local()) {
            report.storage_id = cluster.storage_id.to_string();
            // A node that is bootstrapping an epoch already belongs to it, although the state does not record the epoch
            // yet.
            report.epoch = member.bootstrapping.unwrap_or(cluster.epoch);
        }
    }
    report
}

/// Turns `NotLeader` into a response that names the leader, and any other error into a status.
fn not_leader(error: ReplicaError) -> Result<pb::NotLeader, Status> {
    match error {
        ReplicaError::NotLeader(leader) => Ok(pb::NotLeader {
            leader: leader.unwrap_or(0),
        }),
        ReplicaError::Failed(reason) => Err(Failure::Unavailable.status(reason)),
        ReplicaError::NoRoom => Err(Failure::Unavailable.status("the leader's disk is full")),
        ReplicaError::Stopped => Err(Failure::Unavailable.status("consensus has stopped on this node")),
    }
}

fn write_failed(error: WriteError) -> Status {
    let failure = match &error {
        WriteError::Overloaded => Failure::Overloaded,
        WriteError::TooLarge { .. } => Failure::Malformed,
        WriteError::TimedOut => Failure::TimedOut,
        WriteError::Stopped | WriteError::NoRoom => Failure::Unavailable,
        WriteError::Unreadable(_) => Failure::Internal,
    };
    failure.status(error.to_string())
}

#[tonic::async_trait]
impl Raft for RaftService {
    async fn vote(&self, request: Request<pb::VoteRequest>) -> Result<Response<pb::VoteResponse>, Status> {
        let request = request.into_inner();
        self.replica(request.route.as_ref())?
            .vote(request)
            .await
            .map(Response::new)
    }

    async fn pre_vote(&self, request: Request<pb::VoteRequest>) -> Result<Response<pb::VoteResponse>, Status> {
        let request = request.into_inner();
        self.replica(request.route.as_ref())?
            .pre_vote(request)
            .await
            .map(Response::new)
    }

    async fn append(&self, request: Request<pb::AppendRequest>) -> Result<Response<pb::AppendResponse>, Status> {
        let request = request.into_inner();
        self.replica(request.route.as_ref())?
            .append(request)
            .await
            .map(Response::new)
    }

    type AppendStreamStream = BoxStream<'static, Result<pb::AppendResponse, Status>>;

    async fn append_stream(
        &self,
        request: Request<Streaming<pb::AppendRequest>>,
    ) -> Result<Response<Self::AppendStreamStream>, Status> {
        let state = (self.clone(), request.into_inner());
        let responses = stream::try_unfold(state, |(service, mut requests)| async move {
            let Some(request) = timeout(STREAM_IDLE_MAX, requests.message()).await.unwrap_or(Ok(None))? else {
                return Ok(None);
            };
            let response = service.replica(request.route.as_ref())?.append(request).await?;
            Ok(Some((response, (service, requests))))
        });
        Ok(Response::new(Box::pin(responses)))
    }

    async fn transfer_leader(
        &self,
        request: Request<pb::TransferLeaderRequest>,
    ) -> Result<Response<pb::TransferLeaderResponse>, Status> {
        let request = request.into_inner();
        self.replica(request.route.as_ref())?
            .transfer_leader(request)
            .await
            .map(Response::new)
    }

    async fn snapshot_kept(
        &self,
        request: Request<pb::SnapshotKeptRequest>,
    ) -> Result<Response<pb::SnapshotKeptResponse>, Status> {
        let request = request.into_inner();
        let replica = self.replica(request.route.as_ref())?;
        replica
            .snapshot_kept(request.manifest.unwrap_or_default())
            .await
            .map(Response::new)
    }

    async fn snapshot(
        &self,
        request: Request<Streaming<pb::SnapshotPart>>,
    ) -> Result<Response<pb::SnapshotResponse>, Status> {
        let mut parts = request.into_inner();
        let first = parts.message().await?.and_then(|part| part.part);
        let Some(pb::snapshot_part::Part::Header(header)) = first else {
            return Err(Failure::Malformed.status("a snapshot must begin with its header"));
        };
        self.replica(header.route.as_ref())?
            .snapshot(header, parts)
            .await
            .map(Response::new)
    }

    async fn write(&self, request: Request<pb::WriteRequest>) -> Result<Response<pb::WriteResponse>, Status> {
        let request = request.into_inner();
        let replica = self.replica(request.route.as_ref())?;
        let id = RequestId {
            client: request.request_client,
            sequence: request.request_sequence,
        };
        let command =
            Command::decode(&request.command).map_err(|error| Failure::Malformed.status(error.to_string()))?;
        let result = match replica.propose(id, command).await {
            Ok(committed) => pb::write_response::Result::Written(pb::Written {
                outcome: committed.outcome,
                log_index: committed.index,
            }),
            Err(ReplicaError::NoRoom) => pb::write_response::Result::NoRoom(pb::NoRoom {}),
            Err(error) => pb::write_response::Result::NotLeader(not_leader(error)?),
        };
        Ok(Response::new(pb::WriteResponse { result: Some(result) }))
    }

    async fn read_index(
        &self,
        request: Request<pb::ReadIndexRequest>,
    ) -> Result<Response<pb::ReadIndexResponse>, Status> {
        let request = request.into_inner();
        let result = match self.replica(request.route.as_ref())?.read_index().await {
            Ok(log_index) => pb::read_index_response::Result::ReadIndex(pb::ReadIndex { log_index }),
            Err(error) => pb::read_index_response::Result::NotLeader(not_leader(error)?),
        };
        Ok(Response::new(pb::ReadIndexResponse { result: Some(result) }))
    }

    async fn state_hash(
        &self,
        request: Request<pb::StateHashRequest>,
    ) -> Result<Response<pb::StateHashResponse>, Status> {
        let request = request.into_inner();
        let hash = self.replica(request.route.as_ref())?.state_hash_at(request.log_index);
        let state_hash = hash.map(|hash| hash.to_bytes().to_vec()).unwrap_or_default();
        Ok(Response::new(pb::StateHashResponse {
            state_hash: state_hash.into(),
        }))
    }

    async fn probe(&self, _request: Request<pb::ProbeRequest>) -> Result<Response<pb::ProbeResponse>, Status> {
        use pb::probe_response::State as ProbeState;
        let state = self.state();
        let probe_state = match state.member {
            None => ProbeState::Empty(pb::ProbeEmpty {
                ordinal: self.shared.ordinal,
            }),
            Some(member) => ProbeState::Member(describe(member, state.handle).await),
        };
        Ok(Response::new(pb::ProbeResponse {
            state: Some(probe_state),
        }))
    }

    async fn recover(&self, request: Request<pb::RecoverRequest>) -> Result<Response<pb::RecoverResponse>, Status> {
        let calls = self.state().recoveries;
        let calls = calls.ok_or_else(|| Failure::Unavailable.status("this node is not a member of a cluster yet"))?;
        let (reply, answer) = oneshot::channel();
        let call = RecoverCall {
            request: request.into_inner(),
            reply,
        };
        let busy = |_| Failure::Overloaded.status("this node is handling another such request");
        calls.try_send(call).map_err(busy)?;
        let answer = answer.await;
        answer
            .map(Response::new)
            .map_err(|_| Failure::Unavailable.status("this node is stopping"))
    }

    async fn join(&self, request: Request<pb::JoinRequest>) -> Result<Response<pb::JoinResponse>, Status> {
        let handle = self.handle()?;
        if !self.state().accepts_joins {
            return Err(Failure::Unavailable.status("this node does not accept joins yet"));
        }
        let request = request.into_inner();
        let cluster = handle.member().cluster.to_string();
        if !request.cluster_id.is_empty() && request.cluster_id != cluster {
            let message = format!("this is cluster {cluster}, not {}", request.cluster_id);
            return Err(Failure::Misrouted.status(message));
        }
        let result = match request.node_id {
            0 => pb::join_response::Result::Joined(allocate(&handle, request).await?),
            _ => admit(&handle, request).await?,
        };
        Ok(Response::new(pb::JoinResponse { result: Some(result) }))
    }
}

/// Gets an id for a joining node from the log.
///
/// The bootstrapping node votes under the first id before the log has recorded that id. Until then, no other node may
/// get an id, because it would get the same id.
async fn allocate(handle: &MetaHandle, request: pb::JoinRequest) -> Result<pb::Joined, Status> {
    let bootstrap_node = meta::view::node(&handle.local(), meta::NodeId::FIRST);
    if bootstrap_node
        .map_err(|error| Failure::Internal.status(error.to_string()))?
        .is_none()
    {
        return Err(Failure::Unavailable.status("the bootstrap node is not registered here yet"));
    }
    let nonce = request
        .nonce
        .parse()
        .map_err(|error: meta::IdError| Failure::Malformed.status(error.to_string()))?;
    let addresses = request.addresses.unwrap_or_default();
    let command = Command::RegisterNode(RegisterNode {
        nonce,
        addresses: Addresses {
            registry: addresses.registry,
            grpc: addresses.grpc,
            admin: addresses.admin,
        },
        zone: request.zone,
        feature_level: FeatureLevel::new(request.feature_level),
    });
    let outcome = handle.write(command).await.map_err(write_failed)?;
    kill_point!("node-registered");
    match outcome {
        Outcome::NodeRegistered { id } => Ok(pb::Joined {
            cluster_id: handle.member().cluster.to_string(),
            node_id: id.get(),
            member: false,
        }),
        Outcome::Rejected(reason) => Err(Failure::Unavailable.status(reason.to_string())),
        other => Err(Failure::Internal.status(format!("unexpected outcome of a registration: {other:?}"))),
    }
}

/// Makes a node that has stored its id on disk a learner.
async fn admit(handle: &MetaHandle, request: pb::JoinRequest) -> Result<pb::join_response::Result, Status> {
    let id = meta::NodeId::new(request.node_id);
    let record = meta::view::node(&handle.local(), id).map_err(|error| Failure::Internal.status(error.to_string()))?;
    // The leader applied the registration before it responded to it; another node may not know the id yet.
    if handle.status().borrow().is_leader() && record.is_none_or(|record| record.nonce.to_string() != request.nonce) {
        return Err(Failure::Misrouted.status(format!("node id {id} belongs to another disk")));
    }
    let info = NodeInfo {
        address: request.addresses.unwrap_or_default().grpc,
        zone: request.zone,
    };
    match handle.replica().add_learner(id.get(), info).await {
        Ok(()) => Ok(pb::join_response::Result::Joined(pb::Joined {
            cluster_id: handle.member().cluster.to_string(),
            node_id: id.get(),
            member: true,
        })),
        Err(error) => Ok(pb::join_response::Result::NotLeader(not_leader(error)?)),
    }
}
