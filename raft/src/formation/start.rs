//! Starts consensus on a node that knows its cluster and its id.

use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Mutex};

use meta::LogPosition;
use openraft::RaftSnapshotBuilder;
use openraft::storage::{RaftLogStorage, RaftStateMachine};
use tokio::sync::{Semaphore, mpsc, watch};

use super::FormationTask;
use crate::api::handle::{Inner, MetaHandle, Requests};
use crate::disk::identity::Member;
use crate::environment::fatal::OnFatal;
use crate::environment::runtime::Runtime;
use crate::error::FormationError;
use crate::log::io::LogIo;
use crate::log::store::LogStore;
use crate::network::Network;
use crate::node::membership::{self, REQUESTS_MAX};
use crate::node::{LeaderContact, Node, Raft};
use crate::state::machine::StateMachine;
use crate::state::store::StateStore;
use crate::status::RaftStatus;
use crate::types::TypeConfig;

/// A node whose consensus runs.
pub(super) struct RunningNode {
    pub(super) handle: MetaHandle,
    /// How far its log was known to be committed before consensus started.
    pub(super) last_log: Option<LogPosition>,
    /// Whether a leader has sent it entries before. Leaders send them only to members.
    pub(super) was_member: bool,
    pub(super) on_fatal: Arc<dyn OnFatal>,
    pub(super) tasks: daemon::task::TaskSet,
}

/// Returns how far the log is known to be committed. That part is never truncated, unlike the tail.
async fn committed_log<RT: Runtime, IO: LogIo>(log: &mut LogStore<IO>) -> std::io::Result<Option<LogPosition>> {
    let committed = RaftLogStorage::<TypeConfig<RT>>::read_committed(log).await?;
    Ok(committed.map(|last| LogPosition {
        term: last.leader_id.term,
        index: last.index,
    }))
}

/// Makes a snapshot if the log does not continue from the last one. Followers could not catch up otherwise.
/// Returns whether the state is ahead of the log.
///
/// Committed entries are applied before this node has synced them, so a power cut can leave a state that is ahead of the
/// log. openraft then purges the log up to the state.
async fn close_gap_after_snapshot<RT: Runtime, IO: LogIo, S: StateStore>(
    log: &mut LogStore<IO>,
    state: &mut StateMachine<S>,
) -> std::io::Result<bool> {
    let log = RaftLogStorage::<TypeConfig<RT>>::get_log_state(log).await?;
    let (applied, _) = RaftStateMachine::<TypeConfig<RT>>::applied_state(state).await?;
    let snapshot = RaftStateMachine::<TypeConfig<RT>>::get_current_snapshot(state).await?;
    let in_snapshot = snapshot.and_then(|snapshot| snapshot.meta.last_log_id);
    let is_ahead = log.last_log_id < applied;
    if in_snapshot < applied && (is_ahead || in_snapshot < log.last_purged_log_id) {
        tracing::info!("making a snapshot, because the state is ahead of the log");
        let mut builder = RaftStateMachine::<TypeConfig<RT>>::get_snapshot_builder(state).await;
        RaftSnapshotBuilder::<TypeConfig<RT>>::build_snapshot(&mut builder).await?;
    }
    Ok(is_ahead)
}

impl<RT: Runtime, IO: LogIo, S: StateStore> FormationTask<RT, IO, S> {
    /// Whether a leader has sent entries to this node.
    pub(super) async fn has_log(&mut self) -> Result<bool, FormationError> {
        let state = RaftLogStorage::<TypeConfig<RT>>::get_log_state(&mut self.log).await;
        let state = state.map_err(|error| FormationError::Stopped {
            reason: error.to_string(),
        });
        Ok(state?.last_log_id.is_some())
    }

    pub(super) async fn start(mut self, member: Member) -> Result<RunningNode, FormationError> {
        let stopped = |error: &dyn std::fmt::Display| FormationError::Stopped {
            reason: error.to_string(),
        };
        let config = self.config.to_openraft().map_err(|error| FormationError::Config {
            reason: error.to_string(),
        })?;
        let last_log = committed_log::<RT, IO>(&mut self.log)
            .await
            .map_err(|error| stopped(&error))?;
        let was_member = self.has_log().await?;
        let state_is_ahead = close_gap_after_snapshot::<RT, IO, S>(&mut self.log, &mut self.state)
            .await
            .map_err(|error| stopped(&format!("make a snapshot of the state: {error}")))?;
        let stop = self.dependencies.tasks.stop_token().child_token();
        let network = Network {
            stop: stop.clone(),
            peers: Arc::clone(&self.peers),
            member,
        };
        let raft: Raft<RT, S> = openraft::Raft::new(
            member.node.get(),
            Arc::new(config),
            network,
            self.log.clone(),
            self.state.clone(),
        )
        .await
        .map_err(|error| stopped(&error))?;
        if state_is_ahead {
            // openraft has purged the log up to the state. A recovery appends to the log on the disk, and relies on that.
            self.log.sync().await.map_err(|error| stopped(&error))?;
        }
        let (membership, requests) = mpsc::channel(REQUESTS_MAX);
        let node = Arc::new(Node {
            member,
            raft,
            state: self.state.clone(),
            clock: Arc::clone(&self.dependencies.clock),
            on_fatal: Arc::clone(&self.dependencies.on_fatal),
            disk: self.dependencies.disk.clone(),
            peers: Arc::clone(&self.peers),
            state_differs: AtomicBool::new(false),
            membership,
            leader_contact: LeaderContact::default(),
            contact_max: self.config.timing.contact_max(),
            log_verified: AtomicBool::new(false),
            stop,
            closed: Mutex::new(Some(self.closed)),
        });
        let (status_tx, status) = watch::channel(RaftStatus::unknown(member.cluster, member.node));
        let service = self.service.clone();
        let handle = MetaHandle::new(Inner {
            leave_service: Box::new(move || service.set_handle(None)),
            peers: Arc::clone(&self.peers),
            status,
            applied: node.watch_applied(),
            changes: node.state.changes(),
            boot_count: self.identity.boot_count,
            requests: Requests::new(self.dependencies.entropy.draw()),
            writes: Semaphore::new(self.config.limits.writes_max),
            limits: self.config.limits.clone(),
            no_quorum_reason: watch::Sender::default(),
            replica: Arc::clone(&node) as _,
        });
        let tasks = self.dependencies.tasks.clone();
        spawn_critical(&tasks, "raft-membership", membership::run(Arc::clone(&node), requests));
        spawn_critical(&tasks, "raft-guard", Arc::clone(&node).guard());
        let lease = self.config.timing.election_max;
        spawn_critical(&tasks, "raft-election", Arc::clone(&node).elect_early(lease));
        spawn_critical(&tasks, "raft-comparison", Arc::clone(&node).compare_states());
        spawn_critical(&tasks, "raft-status", node.publish(status_tx));
        self.service.set_handle(Some(handle.clone()));
        Ok(RunningNode {
            handle,
            last_log,
            was_member,
            on_fatal: self.dependencies.on_fatal,
            tasks,
        })
    }
}

/// Runs a part of consensus as a critical task, whose end stops the process. If only the node is shut down, the task
/// stays alive so that the process keeps running.
fn spawn_critical(tasks: &daemon::task::TaskSet, name: &'static str, part: impl Future<Output = ()> + Send + 'static) {
    let stop = tasks.stop_token();
    tasks.spawn_critical(name, async move {
        part.await;
        stop.cancelled().await;
    });
}
