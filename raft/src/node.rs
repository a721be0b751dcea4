//! One running member: openraft with our log store and state store, behind an interface that names neither.

mod comparison;
mod early_election;
mod guard;
pub(crate) mod membership;
mod protocol;
mod publish;
mod successor;
mod voters;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use daemon::kill_point;
use meta::{Command, Envelope, LogPosition, RequestId, StateHash};
use openraft::async_runtime::WatchReceiver;
use openraft::errors::{ClientWriteError, InitializeError, LinearizableReadError, RaftError};
use openraft::{RaftMetrics, ReadPolicy};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::disk::health::{LogDisk, LogRoom};
use crate::disk::identity::Member;
use crate::environment::Clock;
use crate::environment::fatal::OnFatal;
use crate::environment::runtime::Runtime;
use crate::log::store::CloseWaiter;
use crate::network::connect::Peers;
use crate::state::machine::StateMachine;
use crate::state::store::{LocalView, StateStore};
use crate::types::{NodeInfo, Proposal, TypeConfig};
use membership::{Request, Requested};
use protocol::Protocol;
use successor::{TriedSuccessors, could_elect, successor};

pub(crate) type Raft<RT, S> = openraft::Raft<TypeConfig<RT>, StateMachine<S>>;

/// Timeout of a leadership transfer: an election that need not wait for its timeout, and the same again for a slow
/// disk.
const HAND_OVER_DEADLINE: Duration = Duration::from_secs(3);
/// Interval between attempts to transfer leadership.
const HAND_OVER_RETRY: Duration = Duration::from_millis(500);
const HAND_OVER_POLL: Duration = Duration::from_millis(20);
/// How long the log store may take to close.
const CLOSE_DEADLINE: Duration = Duration::from_secs(5);

/// The outcome of a command, and its log index.
#[derive(Debug)]
pub(crate) struct Committed {
    pub(crate) outcome: Bytes,
    pub(crate) index: u64,
}

/// Why this node did not do what only a leader with a quorum can do.
#[derive(Debug)]
pub(crate) enum ReplicaError {
    /// Another node is the leader; `None` if none is known.
    NotLeader(Option<u64>),
    /// It failed now; a retry may succeed.
    Failed(String),
    /// The leader's disk is full.
    NoRoom,
    /// Consensus has stopped on this node. A retry cannot succeed.
    Stopped,
}

/// The interface of a member for the handle and the gRPC service. Hides the runtime and the state store it runs on.
#[tonic::async_trait]
pub(crate) trait Replica: Protocol + Send + Sync + 'static {
    fn member(&self) -> Member;
    fn view(&self) -> LocalView;
    fn state_hash(&self) -> (u64, StateHash);
    fn state_hash_at(&self, index: u64) -> Option<StateHash>;
    /// Commits a command and waits until it is applied here.
    async fn propose(&self, request: RequestId, command: Command) -> Result<Committed, ReplicaError>;
    /// Returns the index that must be applied before a linearizable read.
    async fn read_index(&self) -> Result<u64, ReplicaError>;
    async fn add_learner(&self, node: u64, info: NodeInfo) -> Result<(), ReplicaError>;
    /// Gives the only vote, that of this node, to a learner.
    async fn transfer_vote(&self, to: u64) -> Result<(), ReplicaError>;
    /// Whether this node could stay the leader if it became one.
    fn could_lead(&self) -> bool;
    /// Returns the end of this node's log.
    async fn last_log(&self) -> Option<LogPosition>;
    /// Whether the disk has enough space for new entries.
    fn has_room(&self) -> bool;
    /// Returns the voters; two sets during a change, which needs a majority of both.
    fn voter_sets(&self) -> Vec<BTreeSet<u64>>;
    /// Makes this node, reached at `info`, the only voter of a new log. Does nothing if there is a log already.
    async fn initialize(&self, info: NodeInfo) -> Result<(), ReplicaError>;
    /// Transfers leadership. Returns whether this node is no longer the leader.
    async fn hand_over(&self) -> bool;
    async fn shutdown(&self);
}

pub(crate) struct Node<RT: Runtime, S: StateStore> {
    pub(crate) member: Member,
    pub(crate) raft: Raft<RT, S>,
    pub(crate) state: StateMachine<S>,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) on_fatal: Arc<dyn OnFatal>,
    pub(crate) disk: LogDisk,
    pub(crate) peers: Arc<Peers>,
    /// Whether the state of this node differs from that of a majority of the voters.
    pub(crate) state_differs: AtomicBool,
    pub(crate) membership: mpsc::Sender<Request>,
    pub(crate) leader_contact: LeaderContact,
    pub(crate) contact_max: Duration,
    /// Whether a heartbeat has confirmed, since this node started, that its log has the last entry that it
    /// acknowledged.
    pub(crate) log_verified: AtomicBool,
    pub(crate) stop: CancellationToken,
    pub(crate) closed: Mutex<Option<CloseWaiter>>,
}

/// When the last message of a leader arrived.
#[derive(Debug, Default)]
pub(crate) struct LeaderContact(Mutex<Option<Instant>>);

impl LeaderContact {
    pub(crate) fn note(&self) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = Some(Instant::now());
    }

    /// Returns the time since that message; `None` if there was none.
    fn silence(&self) -> Option<Duration> {
        let at = *self.0.lock().unwrap_or_else(PoisonError::into_inner);
        at.map(|at| at.elapsed())
    }

    fn is_within(&self, limit: Duration) -> bool {
        self.silence().is_some_and(|silence| silence <= limit)
    }
}

impl<RT: Runtime, S: StateStore> Node<RT, S> {
    pub(crate) fn metrics(&self) -> RaftMetrics<TypeConfig<RT>> {
        self.raft.metrics().borrow_watched().clone()
    }

    pub(crate) fn watch_applied(&self) -> watch::Receiver<u64> {
        self.state.watch_applied()
    }

    fn is_leader(&self) -> bool {
        self.metrics().current_leader == Some(self.member.node.get())
    }

    /// Tries to transfer leadership to a voter that was not tried within `again_after`. Returns whether there was one.
    async fn hand_over_once(&self, tried: &mut TriedSuccessors, again_after: Duration) -> bool {
        let (metrics, myself) = (self.metrics(), self.member.node.get());
        let Some(successor) = successor(&metrics, myself, self.contact_max, tried, again_after, &self.left()) else {
            return false;
        };
        tried.note(successor);
        // The caller checks the result. If this fails, consensus has stopped, and the node is not the leader.
        self.raft.trigger().transfer_leader(successor).await.ok();
        kill_point!("leadership-transfer-begun");
        tokio::time::timeout(HAND_OVER_RETRY, self.wait_until_not_leader())
            .await
            .ok();
        true
    }

    /// Returns the nodes that are decommissioned or being decommissioned. Empty if the state is unreadable.
    fn left(&self) -> BTreeSet<u64> {
        self.layout().left.into_keys().map(meta::NodeId::get).collect()
    }

    /// Returns the layout, which is empty if the state is unreadable. It has no zones while an earlier version may run,
    /// whose nodes would wait for a vote that the zones deny them.
    fn layout(&self) -> meta::LayoutRecord {
        let state = self.state.store().view();
        let mut layout = meta::view::layout(&state).unwrap_or_else(|error| {
            tracing::error!(%error, "replicated state unreadable");
            meta::LayoutRecord::default()
        });
        if !meta::view::feature_level(&state).is_ok_and(|level| level >= meta::FeatureLevel::VERSIONS) {
            layout.zones.clear();
        }
        layout
    }

    /// Whether the other voters could elect a leader if this node ended.
    fn is_replaceable(&self) -> bool {
        could_elect(&self.metrics(), self.member.node.get(), self.contact_max)
    }

    fn is_only_voter(&self) -> bool {
        self.metrics()
            .membership_config
            .voter_ids()
            .eq([self.member.node.get()])
    }

    /// Requests a change of the membership, and waits until it is made.
    async fn request(&self, change: Requested) -> Result<(), ReplicaError> {
        if !self.is_leader() {
            return Err(ReplicaError::NotLeader(self.metrics().current_leader));
        }
        let (done, result) = oneshot::channel();
        self.membership
            .try_send(Request { change, done })
            .map_err(|_| ReplicaError::Failed("too many membership changes are waiting".to_owned()))?;
        result.await.map_err(|_| ReplicaError::Stopped)?
    }

    /// Returns `None` if consensus has stopped. Unlike `Raft::with_raft_state`, this logs no error if its caller gives up.
    async fn read_state<T: Send + 'static>(&self, read: fn(&openraft::RaftState<TypeConfig<RT>>) -> T) -> Option<T> {
        let (sender, value) = oneshot::channel();
        let request = self.raft.external_request(move |state| drop(sender.send(read(state))));
        request.await.ok()?;
        value.await.ok()
    }

    async fn wait_until_not_leader(&self) {
        while self.is_leader() {
            tokio::time::sleep(HAND_OVER_POLL).await;
        }
    }
}

#[tonic::async_trait]
impl<RT: Runtime, S: StateStore> Replica for Node<RT, S> {
    fn member(&self) -> Member {
        self.member
    }

    fn view(&self) -> LocalView {
        self.state.store().view()
    }

    fn state_hash(&self) -> (u64, StateHash) {
        self.state.state_hash()
    }

    fn state_hash_at(&self, index: u64) -> Option<StateHash> {
        self.state.state_hash_at(index)
    }

    async fn propose(&self, request: RequestId, command: Command) -> Result<Committed, ReplicaError> {
        let has_room = match self.disk.room() {
            LogRoom::Enough => true,
            LogRoom::Scarce => command.makes_room(),
            LogRoom::Exhausted => false,
        };
        if !has_room && self.is_leader() {
            return Err(ReplicaError::NoRoom);
        }
        let envelope = Envelope {
            request,
            now_ms: self.clock.now_ms(),
            command,
        };
        match self.raft.client_write(Proposal(envelope.encode().into())).await {
            Ok(written) => Ok(Committed {
                outcome: written.data.0,
                index: written.log_id.index,
            }),
            Err(RaftError::Fatal(_)) => Err(ReplicaError::Stopped),
            Err(RaftError::APIError(
                ClientWriteError::ForwardToLeader(forward) | ClientWriteError::LogEntryDiscarded(forward),
            )) => Err(ReplicaError::NotLeader(forward.leader_id)),
            Err(RaftError::APIError(error)) => Err(ReplicaError::Failed(error.to_string())),
        }
    }

    async fn read_index(&self) -> Result<u64, ReplicaError> {
        match self.raft.get_read_log_id(ReadPolicy::ReadIndex).await {
            Ok((read, _applied)) => Ok(read.index()),
            Err(RaftError::Fatal(_)) => Err(ReplicaError::Stopped),
            Err(RaftError::APIError(LinearizableReadError::ForwardToLeader(forward))) => {
                Err(ReplicaError::NotLeader(forward.leader_id))
            }
            Err(RaftError::APIError(error)) => Err(ReplicaError::Failed(error.to_string())),
        }
    }

    async fn add_learner(&self, node: u64, info: NodeInfo) -> Result<(), ReplicaError> {
        self.request(Requested::AddLearner { node, info }).await
    }

    async fn transfer_vote(&self, to: u64) -> Result<(), ReplicaError> {
        self.request(Requested::TransferVote { to }).await
    }

    fn could_lead(&self) -> bool {
        self.disk_is_fit_to_lead() && !self.state_differs.load(Ordering::Relaxed)
    }

    async fn last_log(&self) -> Option<LogPosition> {
        let last = self.read_state(|state| state.log_ids.last().copied()).await;
        last.flatten().map(|last| LogPosition {
            term: last.leader_id.term,
            index: last.index,
        })
    }

    fn has_room(&self) -> bool {
        self.disk.room() == LogRoom::Enough
    }

    fn voter_sets(&self) -> Vec<BTreeSet<u64>> {
        self.metrics().membership_config.membership().get_joint_config().clone()
    }

    async fn initialize(&self, info: NodeInfo) -> Result<(), ReplicaError> {
        match self
            .raft
            .initialize(BTreeMap::from([(self.member.node.get(), info)]))
            .await
        {
            Ok(()) | Err(RaftError::APIError(InitializeError::NotAllowed(_))) => Ok(()),
            Err(RaftError::APIError(error)) => Err(ReplicaError::Failed(error.to_string())),
            Err(RaftError::Fatal(_)) => Err(ReplicaError::Stopped),
        }
    }

    async fn hand_over(&self) -> bool {
        let deadline = Instant::now() + HAND_OVER_DEADLINE;
        let mut tried = TriedSuccessors::default();
        let was_leader = self.is_leader();
        // A leader whose successor is late campaigns itself, and may win.
        let may_lead = || self.is_leader() || was_leader && self.metrics().state.is_candidate();
        while may_lead() && !self.is_only_voter() && Instant::now() < deadline {
            if !self.is_leader() || !self.hand_over_once(&mut tried, Duration::ZERO).await {
                tokio::time::sleep(HAND_OVER_POLL).await;
            }
        }
        !self.is_leader()
    }

    async fn shutdown(&self) {
        self.stop.cancel();
        if let Err(error) = self.raft.shutdown().await {
            tracing::warn!(%error, "consensus shutdown failed");
        }
        let closed = self.closed.lock().unwrap_or_else(PoisonError::into_inner).take();
        if let Some(closed) = closed
            && tokio::time::timeout(CLOSE_DEADLINE, closed.wait()).await.is_err()
        {
            tracing::warn!("log not closed in time");
        }
    }
}
