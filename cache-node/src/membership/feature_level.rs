//! Raises the cluster's feature level once every node supports it and a rollback is no longer expected.
//!
//! A binary that is too old for its cluster's level does not start, so raising the level rules out a rollback. The
//! level rises at the end of the rollback window, or immediately on request (`finalize-upgrade`). A new cluster begins
//! with the highest level of the node that bootstraps it.

mod choice;
mod rollback_window;

use std::path::PathBuf;
use std::time::Duration;

use meta::{FeatureLevel, NodeId, Outcome, ReadError, view};
use raft::{MetaHandle, RaftStatus, WriteError};
use tokio::sync::watch;

use crate::worker::{Next, Worker, WorkerError, Workers};
use choice::{TooOld, next_command, supported_by_all};
use rollback_window::{CHECK_INTERVAL, RollbackWindow};

/// Why the level was not raised.
#[derive(Debug, thiserror::Error)]
pub(crate) enum NotRaised {
    #[error("this node is not the leader")]
    NotLeader,
    #[error(transparent)]
    TooOld(#[from] TooOld),
    #[error("read the replicated state")]
    Read(#[from] ReadError),
    #[error("raise the feature level")]
    Write(#[from] WriteError),
    #[error("the feature level was not raised: {0:?}")]
    Refused(Outcome),
}

/// The time that is left of the rollback window; `None` while no window is open.
pub(crate) type RollbackTimeLeft = watch::Receiver<Option<Duration>>;

/// Starts the worker. The progress of the rollback window is saved in `data_dir`.
pub(crate) fn start(metadata: MetaHandle, data_dir: PathBuf, workers: &Workers) -> RollbackTimeLeft {
    let (time_left, receiver) = watch::channel(None);
    workers.start(LevelUpdates {
        metadata,
        data_dir,
        window: None,
        time_left,
    });
    receiver
}

struct LevelUpdates {
    metadata: MetaHandle,
    data_dir: PathBuf,
    /// `None` until the first step has read the saved progress.
    window: Option<RollbackWindow>,
    time_left: watch::Sender<Option<Duration>>,
}

impl Worker for LevelUpdates {
    const NAME: &'static str = "feature level";
    const INTERVAL: Duration = CHECK_INTERVAL;
    const IS_CRITICAL: bool = false;

    async fn step(&mut self) -> Result<Next, WorkerError> {
        let Some(window) = &mut self.window else {
            self.window = Some(RollbackWindow::resume(&self.data_dir, self.metadata.boot_count()).await);
            return Ok(Next::Interval);
        };
        let due = window.advance(next_level(&self.metadata)?).await;
        self.time_left.send_replace(window.time_left());
        let Some(level) = due else {
            return Ok(Next::Interval);
        };
        match raise(&self.metadata, level).await {
            Ok(()) => {}
            Err(NotRaised::NotLeader) => return Ok(Next::Standby),
            Err(error) => return Err(WorkerError::Other(error.into())),
        }
        Ok(Next::Interval)
    }
}

/// Returns the level that every node supports, if the cluster does not have it yet.
fn next_level(metadata: &MetaHandle) -> Result<Option<FeatureLevel>, ReadError> {
    let state = metadata.local();
    let Some(cluster) = view::cluster(&state)? else {
        return Ok(None);
    };
    let left = view::layout(&state)?.left;
    let mut nodes = view::nodes(&state)?;
    nodes.retain(|(id, _)| !left.contains_key(id));
    Ok(supported_by_all(cluster.feature_level, &nodes))
}

/// Raises the cluster's level to `level`, on the leader.
///
/// # Errors
/// [`NotRaised`], also if a node does not support it.
pub(crate) async fn raise(metadata: &MetaHandle, level: FeatureLevel) -> Result<(), NotRaised> {
    raise_without(metadata, level, |_| false).await
}

/// Raises the cluster's level like [`raise`], but ignores the nodes for which `is_removed` is true.
///
/// # Errors
/// [`NotRaised`], also if another node does not support the level.
pub(crate) async fn raise_without(
    metadata: &MetaHandle,
    level: FeatureLevel,
    is_removed: impl Fn(NodeId) -> bool,
) -> Result<(), NotRaised> {
    loop {
        let status = metadata.status().borrow().clone();
        if !status.is_leader() {
            return Err(NotRaised::NotLeader);
        }
        let command = {
            let state = metadata.local();
            if view::cluster(&state)?.is_some_and(|cluster| cluster.feature_level >= level) {
                return Ok(());
            }
            let left = view::layout(&state)?.left;
            let has_left = |id| is_removed(id) || left.contains_key(&id) && !status.members.contains_key(&id);
            next_command(level, &view::nodes(&state)?, has_left, |id| match_index(&status, id))?
        };
        match metadata.write(command).await? {
            Outcome::NodeRegistered { .. } => {}
            Outcome::FeatureLevelSet => tracing::info!(%level, "feature level raised"),
            outcome => return Err(NotRaised::Refused(outcome)),
        }
    }
}

/// Returns the last log index that a node has replicated. `status` must be the leader's.
fn match_index(status: &RaftStatus, id: NodeId) -> Option<u64> {
    if id == status.node {
        return Some(status.last_log_index);
    }
    status.matched.get(&id).copied()
}
