//! Keeps a node with a new disk from being ready before it has replaced the node that was lost.
//!
//! Kubernetes drains or updates the next cache node when this node is ready. If that happened too early, a series of
//! empty disks would cost the cluster its votes and the last replicas. A disk is new until a node has been ready on it.
//! A node that restarts on an older disk is ready immediately, even without a leader.

use std::path::{Path, PathBuf};
use std::time::Duration;

use daemon::readiness::Gate;
use meta::view;
use proto::report::{CopyCount, NEW_DISK};
use raft::{DataDir, IdentityStore, MetaHandle, RaftStatus};
use tokio::time::timeout;

use super::wait::wait;
use crate::peers::Peers;
use crate::replicas::repair::{Inventory, Sweeps, has_no_node_any};

/// File that exists while the disk is new.
const FILE: &str = "new-disk";
/// How long a node waits to become a voter. A leader of an earlier release never promotes it.
const VOTE_MAX: Duration = Duration::from_secs(60);
/// How long a node waits for the replicated state.
const STATE_MAX: Duration = Duration::from_secs(30 * 60);
/// A node stops waiting for its missing replicas if their number does not fall for this long.
const NO_COPIES_MAX: Duration = Duration::from_secs(30 * 60);

/// Marks a disk on which no node has started yet.
pub(crate) fn mark_if_empty(directory: &DataDir, data_dir: &Path) {
    if matches!(directory.load(), Ok(None)) {
        mark(data_dir);
    }
}

fn mark(data_dir: &Path) {
    if let Err(error) = std::fs::write(data_dir.join(FILE), "") {
        tracing::warn!(%error, "new disk not marked, the node does not wait for its copies after a restart");
    }
}

/// The marker of a new disk.
pub(crate) struct NewDisk {
    file: PathBuf,
}

impl NewDisk {
    /// Returns the marker if no node has been ready on this disk with its current identity. `boot_count` is the number
    /// of starts with that identity.
    pub(crate) fn find(data_dir: &Path, boot_count: u64) -> Option<Self> {
        let file = data_dir.join(FILE);
        if boot_count == 1 {
            mark(data_dir);
        }
        (boot_count == 1 || file.exists()).then_some(Self { file })
    }

    /// Waits until the node has its vote and its replicas. `gate` reports what is missing.
    pub(crate) async fn fill(self, metadata: &MetaHandle, (sweeps, peers): (Sweeps, &Peers), gate: &Gate) {
        let wait_for = async |missing: &str, condition: fn(&RaftStatus) -> bool| {
            let text = format!("{NEW_DISK}: waiting for {missing}");
            let mut status = metadata.status();
            // An error means that the node is stopping.
            let waited = async { status.wait_for(condition).await.map(drop).ok() };
            wait(gate, &text, metadata.no_quorum_reason(), waited).await;
        };
        let filled = async {
            let has_state = |status: &RaftStatus| !status.members.is_empty() && status.behind() == 0;
            wait_for("the replicated state", has_state).await;
            let vote = wait_for("the vote of this node", RaftStatus::has_final_role);
            if timeout(VOTE_MAX, vote).await.is_err() {
                tracing::warn!("no vote for this node yet, ready without it");
            }
        };
        let has_state = timeout(STATE_MAX, filled).await.is_ok();
        if !has_state || !copy_all(metadata, &sweeps, peers, gate).await {
            tracing::warn!("copies of blobs are still missing on this new disk, ready without them");
        }
        if let Err(error) = tokio::fs::remove_file(&self.file).await {
            tracing::debug!(%error, "marker of the new disk not removed");
        }
    }
}

/// Waits until this node has all replicas that it should have. Returns false if that makes no progress for a long time.
async fn copy_all(metadata: &MetaHandle, sweeps: &Sweeps, peers: &Peers, gate: &Gate) -> bool {
    if view::list_blobs(&metadata.local(), None, 1).is_ok_and(|blobs| blobs.is_empty()) {
        return true;
    }
    let mut n_missing = u64::MAX;
    loop {
        let progress = |inventory: &Inventory| {
            let CopyCount { expected, missing, .. } = inventory.copies;
            gate.close(format!("{NEW_DISK}: {missing} of {expected} copies are missing"));
        };
        let complete = sweeps.wait_complete(progress, |blobs| async move { has_no_node_any(peers, &blobs).await });
        if timeout(NO_COPIES_MAX, complete).await.is_ok() {
            return true;
        }
        let before = std::mem::replace(&mut n_missing, sweeps.inventory().copies.missing);
        if n_missing >= before {
            return false;
        }
    }
}
