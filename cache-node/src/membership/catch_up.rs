//! Keeps a node from being ready before it has its vote and its replicas: on a new disk, or when it returns after it was
//! decommissioned.
//!
//! Kubernetes drains or updates the next cache node when this node is ready. If that happened too early, a series of
//! empty disks would cost the cluster its votes and the last replicas. A disk is new until a node has been ready on it.
//! A node that only restarts is ready immediately, even without a leader.

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use daemon::readiness::Gate;
use meta::view;
use proto::reason::Reason;
use proto::report::{CopyCount, NEW_DISK};
use raft::{DataDir, IdentityStore, MetaHandle, RaftStatus};
use tokio::time::{sleep, timeout};

use super::decommission::POLL_INTERVAL;
use super::wait::wait;
use crate::peers::{PeerView, Peers};
use crate::replicas::repair::{Inventory, ReplicaScans};

/// File that exists until the node has caught up, so that it continues after a restart.
const FILE: &str = "new-disk";
/// How long a node waits to become a voter. A leader of an earlier release never promotes it.
const VOTE_MAX: Duration = Duration::from_secs(60);
/// How long a returning node waits for its ordinal. The controller must record the new number of nodes first, and may
/// just be failing over.
const ORDINAL_MAX: Duration = Duration::from_secs(60);
/// The same while the node knows no leader: enough for several requests to rejoin.
const ORDINAL_MAX_WITHOUT_LEADER: Duration = Duration::from_secs(20);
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

/// The work of a node that may lack its vote and its replicas.
pub(crate) struct CatchUp {
    marker: PathBuf,
    was_decommissioned: bool,
}

impl CatchUp {
    /// Returns `None` if the node only restarts. Call it before the node claims its ordinal, which erases the record of
    /// a decommissioning.
    pub(crate) fn find(data_dir: &Path, metadata: &MetaHandle) -> Option<Self> {
        let (marker, was_decommissioned) = (data_dir.join(FILE), is_decommissioned(metadata));
        let begins = metadata.boot_count() == 1 || was_decommissioned;
        if begins {
            mark(data_dir);
        }
        (begins || marker.exists()).then_some(Self {
            marker,
            was_decommissioned,
        })
    }

    /// Waits until the node has its vote and its replicas. `gate` reports what is missing.
    pub(crate) async fn run(self, metadata: &MetaHandle, (scans, peers): (ReplicaScans, &Peers), gate: &Gate) {
        if self.was_decommissioned {
            gate.close(not_ready("waiting for the ordinal of this node"));
            // A node that is not wanted, or has no quorum, can only serve its old replicas.
            if !timeout(STATE_MAX, gets_ordinal(metadata, peers)).await.unwrap_or(false) {
                tracing::warn!("this decommissioned node has no ordinal yet, ready with its old replicas only");
                return self.remove_marker().await;
            }
        }
        let wait_for = async |missing: &str, condition: fn(&RaftStatus) -> bool| {
            let text = not_ready(&format!("waiting for {missing}"));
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
        self.remove_marker().await;
    }

    async fn remove_marker(self) {
        if let Err(error) = tokio::fs::remove_file(self.marker).await {
            tracing::debug!(%error, "marker of the new disk not removed");
        }
    }
}

fn is_decommissioned(metadata: &MetaHandle) -> bool {
    view::layout(&metadata.local()).is_ok_and(|layout| layout.left.contains_key(&metadata.member().node))
}

/// Waits until blobs are placed on this node again, so that it knows which replicas it lacks. Returns false after
/// [`ORDINAL_MAX`], not counting the time in which the node receives the state from a leader.
async fn gets_ordinal(metadata: &MetaHandle, peers: &Peers) -> bool {
    let is_placed = |view: &PeerView| view.peer(view.own()).is_some() && !view.is_leaving(view.own());
    let is_receiving = |status: &RaftStatus| status.leader.is_some() && status.behind() > 0;
    let mut waited = Duration::ZERO;
    while is_decommissioned(metadata) || !is_placed(&peers.view()) {
        let has_leader = metadata.status().borrow().leader.is_some();
        if waited >= ORDINAL_MAX || !has_leader && waited >= ORDINAL_MAX_WITHOUT_LEADER {
            return false;
        }
        sleep(POLL_INTERVAL).await;
        if !is_receiving(&metadata.status().borrow()) {
            waited += POLL_INTERVAL;
        }
    }
    true
}

/// Waits until this node has all replicas that it should have. Returns false if that makes no progress for a long time.
async fn copy_all(metadata: &MetaHandle, scans: &ReplicaScans, peers: &Peers, gate: &Gate) -> bool {
    if view::list_blobs(&metadata.local(), None, 1).is_ok_and(|blobs| blobs.is_empty()) {
        return true;
    }
    // The first period is compared with the highest count in it, because the count rises during the first scan.
    let (most, mut n_missing) = (AtomicU64::new(0), None);
    loop {
        let progress = |inventory: &Inventory| {
            let CopyCount { expected, missing, .. } = inventory.copies;
            most.fetch_max(missing, Ordering::Relaxed);
            gate.close(not_ready(&format!("{missing} of {expected} replicas are missing")));
        };
        let complete = scans.wait_complete(progress, |blobs| scans.may_be_missing(peers, blobs));
        if timeout(NO_PROGRESS_MAX, complete).await.is_ok() {
            return true;
        }
        let now = scans.inventory().copies.missing;
        if now >= n_missing.replace(now).unwrap_or(most.load(Ordering::Relaxed)) {
            return false;
        }
    }
}

/// Returns why a node with a new disk is not ready.
fn not_ready(why: &str) -> String {
    format!("{NEW_DISK}: {why} {}", Reason::NewDisk)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn new_disk_is_reported_with_its_code_and_in_the_words_of_version_0_3_0() {
        assert_eq!(not_ready("waiting"), "new disk: waiting [NewDisk]");
    }
}
