//! Keeps a node from being ready before it has its vote and its replicas: on a new disk, or when it returns after it was
//! decommissioned.
//!
//! Kubernetes drains or updates the next cache node when this node is ready. If that happened too early, a series of
//! empty disks would cost the cluster its votes and the last replicas. A disk is new until a node has been ready on it.
//! A node that only restarts is ready immediately, even without a leader.

use std::path::{Path, PathBuf};
use std::time::Duration;

use daemon::readiness::Gate;
use meta::view;
use proto::report::{CopyCount, NEW_DISK};
use raft::{DataDir, IdentityStore, MetaHandle, RaftStatus};
use tokio::time::{sleep, timeout};

use super::decommission::POLL_INTERVAL;
use super::wait::wait;
use crate::peers::{PeerView, Peers};
use crate::replicas::repair::{Inventory, ReplicaScans, has_no_node_any};

/// File that exists while the disk is new.
const FILE: &str = "new-disk";
/// How long a node waits to become a voter. A leader of an earlier release never promotes it.
const VOTE_MAX: Duration = Duration::from_secs(60);
/// How long a node waits for the replicated state.
const STATE_MAX: Duration = Duration::from_secs(30 * 60);
/// A node stops waiting for its missing replicas if their number does not fall for this long.
const NO_PROGRESS_MAX: Duration = Duration::from_secs(30 * 60);

/// Marks a disk on which no node has started yet.
pub(crate) fn mark_if_empty(directory: &DataDir, data_dir: &Path) {
    if matches!(directory.load(), Ok(None)) {
        mark(data_dir);
    }
}

fn mark(data_dir: &Path) {
    if let Err(error) = std::fs::write(data_dir.join(FILE), "") {
        tracing::warn!(%error, "new disk not marked, the node does not wait for its replicas after a restart");
    }
}

/// What a node must catch up on after its start.
pub(crate) struct CatchUp {
    data_dir: PathBuf,
    /// Whether no node has been ready on this disk with its current identity.
    is_new: bool,
    was_decommissioned: bool,
}

impl CatchUp {
    /// Examines the node. Call it before the node claims its ordinal, which erases the record of a decommissioning.
    pub(crate) fn find(data_dir: &Path, metadata: &MetaHandle) -> Self {
        Self {
            data_dir: data_dir.to_owned(),
            is_new: metadata.boot_count() == 1 || data_dir.join(FILE).exists(),
            was_decommissioned: is_decommissioned(metadata),
        }
    }

    /// Waits until the node has its vote and its replicas, if it may lack them. `gate` reports what is missing.
    pub(crate) async fn run(self, metadata: &MetaHandle, (scans, peers): (ReplicaScans, &Peers), gate: &Gate) {
        let returns = self.was_decommissioned && is_wanted(metadata, peers).await;
        if !self.is_new && !returns {
            return;
        }
        // If the node restarts before it is ready, it continues to catch up.
        mark(&self.data_dir);
        if returns {
            gate.close(format!("{NEW_DISK}: waiting for the ordinal of this node"));
            timeout(VOTE_MAX, wait_for_ordinal(metadata, peers)).await.ok();
        }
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
        if !has_state || !copy_all(metadata, &scans, peers, gate).await {
            tracing::warn!("replicas are still missing on this disk, ready without them");
        }
        if let Err(error) = tokio::fs::remove_file(self.data_dir.join(FILE)).await {
            tracing::debug!(%error, "marker of the new disk not removed");
        }
    }
}

fn is_decommissioned(metadata: &MetaHandle) -> bool {
    view::layout(&metadata.local()).is_ok_and(|layout| layout.left.contains_key(&metadata.member().node))
}

/// Whether the current wanted number of nodes includes this node. Without a quorum the answer is no: the node cannot
/// get its ordinal, and its old replicas should serve pulls.
async fn is_wanted(metadata: &MetaHandle, peers: &Peers) -> bool {
    metadata.linearizable().await.is_ok()
        && view::layout(&metadata.local()).is_ok_and(|layout| !layout.is_surplus(peers.view().own()))
}

/// Waits until blobs are placed on this node again. Until then, the node would not know which replicas it lacks.
async fn wait_for_ordinal(metadata: &MetaHandle, peers: &Peers) {
    let is_placed = |view: &PeerView| view.peer(view.own()).is_some() && !view.is_leaving(view.own());
    while is_decommissioned(metadata) || !is_placed(&peers.view()) {
        sleep(POLL_INTERVAL).await;
    }
}

/// Waits until this node has all replicas that it should have. Returns false if that makes no progress for a long time.
async fn copy_all(metadata: &MetaHandle, scans: &ReplicaScans, peers: &Peers, gate: &Gate) -> bool {
    if view::list_blobs(&metadata.local(), None, 1).is_ok_and(|blobs| blobs.is_empty()) {
        return true;
    }
    let mut n_missing = u64::MAX;
    loop {
        let progress = |inventory: &Inventory| {
            let CopyCount { expected, missing, .. } = inventory.copies;
            gate.close(format!("{NEW_DISK}: {missing} of {expected} replicas are missing"));
        };
        let complete = scans.wait_complete(progress, |blobs| async move { has_no_node_any(peers, &blobs).await });
        if timeout(NO_PROGRESS_MAX, complete).await.is_ok() {
            return true;
        }
        let before = std::mem::replace(&mut n_missing, scans.inventory().copies.missing);
        if n_missing >= before {
            return false;
        }
    }
}
