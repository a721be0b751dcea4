//! [`MetaHandle`]: how the rest of the process writes and reads the replicated state.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use daemon::backoff::Backoff;
use meta::{Change, Command, NodeId, Outcome, RequestId, StateHash};
use proto::v1 as pb;
use tokio::sync::{Semaphore, watch};
use tokio::time::Instant;

use crate::config::Limits;
use crate::disk::identity::Member;
use crate::error::{ReadError, WriteError};
use crate::network::connect::{Lane, Peers};
use crate::node::{Replica, ReplicaError};
use crate::state::changes::{ChangeFeed, ChangeFollower};
use crate::state::store::LocalView;
use crate::status::RaftStatus;

/// Largest command: a manifest of 4 MiB, the most that the OCI specification allows, and the fields around it.
pub(crate) const COMMAND_BYTES_MAX: usize = (4 << 20) + (64 << 10);
/// How long an attempt waits for a node that is not the known leader. Longer than an election.
const ATTEMPT_MAX: Duration = Duration::from_secs(2);
/// The pauses before retries.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(20), Duration::from_millis(320));

/// A member's access to the replicated state. Clones share it.
#[derive(Clone)]
pub struct MetaHandle {
    inner: Arc<Inner>,
}

pub(crate) struct Inner {
    pub(crate) replica: Arc<dyn Replica>,
    /// Removes this handle from the gRPC service, which refuses every request from then on.
    pub(crate) leave_service: Box<dyn Fn() + Send + Sync>,
    pub(crate) peers: Arc<Peers>,
    pub(crate) status: watch::Receiver<RaftStatus>,
    pub(crate) applied: watch::Receiver<u64>,
    pub(crate) changes: Arc<ChangeFeed>,
    pub(crate) boot_count: u64,
    pub(crate) requests: Requests,
    pub(crate) limits: Limits,
    pub(crate) writes: Semaphore,
    /// Why the cluster has no quorum, and this node does not recover it.
    pub(crate) no_quorum_reason: watch::Sender<String>,
}

/// Numbers the requests of this process.
pub(crate) struct Requests {
    client: u64,
    next: AtomicU64,
}

impl Requests {
    /// `random` distinguishes this process from every other.
    pub(crate) fn new(random: u128) -> Self {
        // Half of a random number is just as random.
        Requests {
            client: random as u64,
            next: AtomicU64::new(1),
        }
    }

    fn next(&self) -> RequestId {
        RequestId {
            client: self.client,
            sequence: self.next.fetch_add(1, Ordering::Relaxed),
        }
    }
}

impl fmt::Debug for MetaHandle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("MetaHandle")
            .field("status", &*self.inner.status.borrow())
            .finish()
    }
}

/// Where to send a request that only the leader can handle.
enum Leader {
    ThisNode,
    Peer { node: u64, address: String },
    Unknown,
}

/// Errors after which a retry cannot succeed.
enum FinalError {
    Stopped,
    NoRoom,
}

impl MetaHandle {
    pub(crate) fn new(inner: Inner) -> Self {
        MetaHandle { inner: Arc::new(inner) }
    }

    /// Commits `command` through the leader, whichever node that is, and returns its outcome. After that, a later
    /// linearizable read on any node sees the effect; a local read does once [`applied`](Self::applied) has caught up.
    ///
    /// # Errors
    /// [`WriteError`]. After `TimedOut` the command may still take effect.
    pub async fn write(&self, command: Command) -> Result<Outcome, WriteError> {
        let bytes = Bytes::from(command.encode());
        if bytes.len() > COMMAND_BYTES_MAX {
            return Err(WriteError::TooLarge {
                bytes: bytes.len(),
                max: COMMAND_BYTES_MAX,
            });
        }
        let _permit = self.inner.writes.try_acquire().map_err(|_| WriteError::Overloaded)?;
        let request = self.inner.requests.next();
        let deadline = self.inner.limits.write_deadline;
        let attempts = self.retry(|leader| self.attempt_write(leader, request, command.clone(), bytes.clone()));
        match tokio::time::timeout(deadline, attempts).await {
            Ok(Ok(outcome)) => Outcome::decode(&outcome).map_err(WriteError::Unreadable),
            Ok(Err(FinalError::Stopped)) => Err(WriteError::Stopped),
            Ok(Err(FinalError::NoRoom)) => Err(WriteError::NoRoom),
            Err(_) => Err(WriteError::TimedOut),
        }
    }

    /// Returns the current state of this node. Works without a quorum, and may be behind the leader.
    pub fn local(&self) -> LocalView {
        self.inner.replica.view()
    }

    /// Waits until local reads see every write that was acknowledged on any node before this call.
    ///
    /// # Errors
    /// [`ReadError`] without a quorum.
    pub async fn linearizable(&self) -> Result<(), ReadError> {
        let read = async {
            let Ok(index) = self.retry(|leader| self.attempt_read_index(leader)).await else {
                return Err(ReadError::Stopped);
            };
            let mut applied = self.inner.applied.clone();
            applied
                .wait_for(|applied| *applied >= index)
                .await
                .map_err(|_| ReadError::Stopped)?;
            Ok(())
        };
        tokio::time::timeout(self.inner.limits.read_deadline, read)
            .await
            .map_err(|_| ReadError::TimedOut)?
    }

    /// Subscribes to future changes of the local state for which `is_followed` returns true.
    pub fn follow_changes(&self, is_followed: fn(&Change) -> bool) -> ChangeFollower {
        self.inner.changes.follow(is_followed)
    }

    /// Returns a watch on what this node knows about its cluster.
    pub fn status(&self) -> watch::Receiver<RaftStatus> {
        self.inner.status.clone()
    }

    /// Returns a watch on the reason why the cluster has no quorum, and this node does not recover it, in one line.
    /// Empty if there is a leader, and for the first seconds without one.
    pub fn no_quorum_reason(&self) -> watch::Receiver<String> {
        self.inner.no_quorum_reason.subscribe()
    }

    pub(crate) fn set_no_quorum_reason(&self, reason: &str) {
        self.inner.no_quorum_reason.send_if_modified(|known| {
            let is_new = known != reason;
            if is_new {
                reason.clone_into(known);
            }
            is_new
        });
    }

    /// Returns a watch on the index of the last entry applied on this node. A view taken after it reached an index
    /// includes that entry.
    pub fn applied(&self) -> watch::Receiver<u64> {
        self.inner.applied.clone()
    }

    /// Returns the index of the last applied entry, and the hash of the state after it. Nodes at the same index have
    /// the same hash.
    pub fn state_hash(&self) -> (u64, StateHash) {
        self.inner.replica.state_hash()
    }

    /// Returns the hash of the state after entry `index`; `None` if that entry is not applied yet, or was long ago.
    pub fn state_hash_at(&self, index: u64) -> Option<StateHash> {
        self.inner.replica.state_hash_at(index)
    }

    /// Returns the cluster and this node's id in it.
    pub fn member(&self) -> Member {
        self.inner.replica.member()
    }

    /// Returns how many times a node has started on this disk, including this start.
    pub fn boot_count(&self) -> u64 {
        self.inner.boot_count
    }

    /// Transfers leadership to another voter, if this node is the leader. Call this before a planned shutdown, so that
    /// nobody has to wait for an election. Returns within a few seconds: true if this node is not the leader any more.
    pub async fn hand_over(&self) -> bool {
        self.inner.replica.hand_over().await
    }

    /// Transfers this node's vote to a learner that has caught up, if this node is the leader and the only voter. Call
    /// this before a planned shutdown, or nothing can be committed until this node is back. This node stays a member.
    /// Returns within a few seconds: true if the learner now has the vote.
    pub async fn transfer_only_vote(&self, to: NodeId) -> bool {
        let transferred = self.inner.replica.transfer_vote(to.get()).await;
        if let Err(error) = &transferred {
            tracing::debug!(?error, %to, "vote not transferred");
        }
        transferred.is_ok()
    }

    /// Whether this node could stay the leader if elected: its disk has free space and does not hang, and its state
    /// matches that of the other nodes.
    pub fn could_lead(&self) -> bool {
        self.inner.replica.could_lead()
    }

    /// Stops consensus on this node and closes its log. From then on, handles of this node return `Stopped`.
    pub async fn shutdown(&self) {
        (self.inner.leave_service)();
        self.inner.replica.shutdown().await;
    }

    pub(crate) fn replica(&self) -> Arc<dyn Replica> {
        Arc::clone(&self.inner.replica)
    }

    fn leader(&self, hint: Option<u64>) -> Leader {
        let status = self.inner.status.borrow();
        let Some(leader) = hint.map(meta::NodeId::new).or(status.leader) else {
            return Leader::Unknown;
        };
        match status.members.get(&leader) {
            _ if leader == status.node => Leader::ThisNode,
            Some(info) => Leader::Peer {
                node: leader.get(),
                address: info.address.clone(),
            },
            None => Leader::Unknown,
        }
    }

    /// Sends a request to the current leader until it succeeds or a retry cannot succeed. The caller sets the timeout.
    async fn retry<T, F>(&self, attempt: impl Fn(Leader) -> F) -> Result<T, FinalError>
    where
        F: Future<Output = Result<T, ReplicaError>>,
    {
        let mut pause = BACKOFF.first;
        let mut hint = None;
        loop {
            let leader = self.leader(hint.take());
            let target = match &leader {
                Leader::Peer { node, .. } => meta::NodeId::new(*node),
                Leader::ThisNode | Leader::Unknown => self.member().node,
            };
            let result = tokio::select! {
                biased;
                result = attempt(leader) => result,
                () = self.wait_until_replaced(target) => Err(ReplicaError::NotLeader(None)),
            };
            match result {
                Ok(done) => return Ok(done),
                Err(ReplicaError::Stopped) => return Err(FinalError::Stopped),
                Err(ReplicaError::NoRoom) => return Err(FinalError::NoRoom),
                Err(ReplicaError::NotLeader(leader)) => hint = leader,
                Err(ReplicaError::Failed(reason)) => tracing::debug!(reason, "request to the leader failed, retrying"),
            }
            self.wait_for_status_change(pause).await;
            pause = BACKOFF.next(pause);
        }
    }

    /// Waits until an attempt at `leader` is given up. A leader that is only slow still has the request in its queue, so a
    /// retry would add to its load.
    async fn wait_until_replaced(&self, leader: meta::NodeId) {
        tokio::time::sleep(ATTEMPT_MAX).await;
        let mut status = self.inner.status.clone();
        // If the node has stopped, the next attempt says so.
        status.wait_for(|status| status.leader != Some(leader)).await.ok();
    }

    /// Waits for `pause`, or less if the status changes.
    async fn wait_for_status_change(&self, pause: Duration) {
        let started = Instant::now();
        let mut status = self.inner.status.clone();
        status.borrow_and_update();
        if tokio::time::timeout(pause, status.changed()).await.is_ok() {
            // Changes can come in bursts, and most of them do not concern leadership.
            tokio::time::sleep_until(started + BACKOFF.first.min(pause)).await;
        }
    }

    async fn attempt_write(
        &self,
        leader: Leader,
        request: RequestId,
        command: Command,
        bytes: Bytes,
    ) -> Result<Bytes, ReplicaError> {
        let (node, address) = match leader {
            Leader::ThisNode => {
                return self
                    .inner
                    .replica
                    .propose(request, command)
                    .await
                    .map(|done| done.outcome);
            }
            Leader::Peer { node, address } => (node, address),
            Leader::Unknown => return Err(ReplicaError::NotLeader(None)),
        };
        let message = pb::WriteRequest {
            route: self.route(node),
            request_client: request.client,
            request_sequence: request.sequence,
            command: bytes,
        };
        let response = self.client(&address)?.write(message).await.map_err(failed)?;
        match response.into_inner().result {
            Some(pb::write_response::Result::NoRoom(_)) => Err(ReplicaError::NoRoom),
            Some(pb::write_response::Result::Written(written)) => Ok(written.outcome),
            Some(pb::write_response::Result::NotLeader(response)) => Err(not_leader(&response)),
            None => Err(ReplicaError::Failed("the response has no result".to_owned())),
        }
    }

    async fn attempt_read_index(&self, leader: Leader) -> Result<u64, ReplicaError> {
        let (node, address) = match leader {
            Leader::ThisNode => return self.inner.replica.read_index().await,
            Leader::Peer { node, address } => (node, address),
            Leader::Unknown => return Err(ReplicaError::NotLeader(None)),
        };
        let message = pb::ReadIndexRequest {
            route: self.route(node),
        };
        let response = self.client(&address)?.read_index(message).await.map_err(failed)?;
        match response.into_inner().result {
            Some(pb::read_index_response::Result::ReadIndex(read)) => Ok(read.log_index),
            Some(pb::read_index_response::Result::NotLeader(response)) => Err(not_leader(&response)),
            None => Err(ReplicaError::Failed("the response has no result".to_owned())),
        }
    }

    fn route(&self, to: u64) -> Option<pb::Route> {
        let member = self.member();
        Some(pb::Route {
            cluster_id: member.cluster.to_string(),
            from: member.node.get(),
            to,
        })
    }

    fn client(&self, address: &str) -> Result<pb::raft_client::RaftClient<tonic::transport::Channel>, ReplicaError> {
        self.inner
            .peers
            .client(address, Lane::Control)
            .map_err(|error| ReplicaError::Failed(error.to_string()))
    }
}

fn failed(status: tonic::Status) -> ReplicaError {
    ReplicaError::Failed(status.to_string())
}

fn not_leader(response: &pb::NotLeader) -> ReplicaError {
    ReplicaError::NotLeader((response.leader != 0).then_some(response.leader))
}
