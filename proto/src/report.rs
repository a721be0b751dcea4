//! The reports of a cache node about itself: JSON documents that `kuik` requests from its admin port.
//!
//! | request | document |
//! |---|---|
//! | `GET /status` | [`ExtendedNodeStatus`], which contains a [`NodeStatus`] |
//! | `GET /images?limit=N&after=IMAGE` | [`ImagesReport`]; earlier releases ignore the parameters |
//! | `GET /removals` | a list of [`RemovedImage`] |
//! | `GET /explain?image=IMAGE` | [`ExplainReport`]; 404 if the node does not know the image |
//! | `GET /missing?image=IMAGE` | [`MissingReport`]; 404 unless the node knows why the image is missing |
//!
//! An absent field and `null` mean the same: unknown. Unknown fields are ignored, so that `kuik` can read reports of
//! newer nodes. Digests, hosts and names are plain text, because they are only displayed.

mod images;
mod tags;

use serde::{Deserialize, Serialize};

pub use crate::irreplaceable::Irreplaceable;
pub use crate::object_store::BlobCount;
use crate::object_store::ObjectStoreStatus;
use crate::shortage::Shortage;
use crate::worker::WorkerStatus;
pub use images::{
    BlobHeld, ExplainReport, ExtendedImagesReport, Image, ImagesReport, ManifestHeld, MissingReport, Removal,
    RemovedImage,
};
pub use tags::{HeldBack, OnlyCopy, OnlyCopyReason, SourceCheck, TagHistory, TagVersion, Verdict};

/// The status of a node, and its view of the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeStatus {
    /// Raft node id; `None` until the node has joined the cluster.
    pub node_id: Option<u64>,
    /// The node's number, from 0.
    pub ordinal: u32,
    /// Id of the cluster; `None` until it is formed.
    pub cluster_id: Option<String>,
    /// Increases when the cluster recovers from a lost quorum or is restored by force; its log then restarts. `None` in
    /// reports of earlier releases.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub epoch: Option<u64>,
    /// The node's current Raft role.
    pub role: Role,
    /// Node id of the current leader, if the node knows one.
    pub leader: Option<u64>,
    /// The current Raft term.
    pub term: u64,
    /// Index of the last entry in the node's Raft log.
    pub last_log_index: u64,
    /// Index of the last log entry that the node has applied to its state.
    pub applied_index: u64,
    /// Node ids of the voters.
    pub voters: Vec<u64>,
    /// Node ids of the learners, which follow without a vote.
    pub learners: Vec<u64>,
    /// Blobs whose files are on the node's disk.
    pub blobs: BlobCount,
    /// Replicas that this node should have.
    pub copies: CopyCount,
    /// Number of nodes that should have a replica of each blob. `None` in reports of earlier releases.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub copies_per_blob: Option<u32>,
    /// Surplus replicas on the node's disk. The node deletes them when the disk is nearly full. `None` in reports of
    /// earlier releases.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub extra_copies: Option<BlobCount>,
    /// Whether the node is still counting its replicas after a start or a layout change. If so, more may be missing.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_counting: bool,
    /// Number of images in the cluster that should stay cached.
    #[serde(default)]
    pub desired_images: u64,
    /// Ongoing downloads.
    pub fills: Vec<FillProgress>,
    /// How busy the node is. `None` in reports of earlier releases.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub load: Option<Load>,
    /// The version of the node's program, with its commit. `None` before version 0.3.0.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub version: Option<String>,
    /// Space on the node's data volume.
    pub disk: DiskSpace,
    /// Number of cache nodes that can still be lost, one after another without replacement, before the cluster loses its
    /// quorum or the last replica of an image in use. `None` in reports of earlier releases.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub failure_tolerance: Option<u32>,
    /// Reasons why the node is degraded ("disk full", "no leader"); empty if it is healthy.
    pub degraded: Vec<String>,
    /// Source registries and repositories that failed at the node's last request, and why.
    #[serde(default)]
    pub sources: Vec<SourceTrouble>,
    /// Repositories for which the source registry recently responded to this node. A failure that another node reports
    /// may thus be over.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub answered: Vec<SourceAnswer>,
    /// Problems with the settings for source registries and with the files that they name: one line each, without
    /// secrets.
    #[serde(default)]
    pub warnings: Vec<String>,
    /// Cache nodes that cannot start because of their volume, as the controllers of Kubernetes last reported them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub lost_volumes: Vec<LostVolume>,
    /// The scrub of the node's disk. `None` if it is disabled, and in reports of earlier releases.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub scrub: Option<ScrubStatus>,
    /// The images in use that do not fit. `None` if all do, and in reports of earlier releases.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub shortage: Option<Shortage>,
    /// Number of removed images that are kept for a day, because they are the majority of all images. `None` if there
    /// are none, and on all nodes but the leader.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub kept_removed_images: Option<u64>,
    /// The images that stay because their registries do not confirm them. `None` if there are none, and on all nodes but
    /// the leader.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub irreplaceable: Option<Irreplaceable>,
    /// The object store. `None` if there is none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub object_store: Option<ObjectStoreStatus>,
    /// The periodic background jobs. Empty in reports of earlier releases.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub workers: Vec<WorkerStatus>,
    /// The parent cache. `None` if there is none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub parent: Option<ParentStatus>,
}

/// A [`NodeStatus`] with the fields that were added after its release.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ExtendedNodeStatus {
    /// The released fields.
    #[serde(flatten)]
    pub status: NodeStatus,
    /// Milliseconds until the rollback window of an upgrade ends, as this node counts them. `None` if no window is open.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rollback_window_left_ms: Option<u64>,
}

impl From<NodeStatus> for ExtendedNodeStatus {
    fn from(status: NodeStatus) -> Self {
        Self {
            status,
            rollback_window_left_ms: None,
        }
    }
}

/// What a node has got from its parent cache.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ParentStatus {
    /// The parent's host and port.
    pub host: String,
    /// The bytes of blobs that it has sent since this node started.
    pub blob_bytes: u64,
    /// Why content comes from the source registries instead. It names no repository.
    pub problem: Option<String>,
}

impl NodeStatus {
    /// Whether the node sees a leader with a quorum.
    pub fn has_quorum(&self) -> bool {
        !self.degraded.iter().any(|reason| reason == NO_QUORUM)
    }
}

/// What a cache node sends, to clients and to other cache nodes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Load {
    /// Number of responses of at least 1 MiB that the node is sending, and for which a client waits.
    pub readers: u32,
    /// Bytes of blobs since the node started.
    pub sent_bytes: u64,
    /// Their rate in the last five seconds.
    pub sent_bytes_per_second: u64,
    /// Number of downloads that wait until other downloads end.
    pub queued_fills: u64,
}

/// The status of the scrub, the periodic check of all blobs on a node's disk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ScrubStatus {
    /// The part of the blobs that the current round has checked, from 0 to 100.
    pub percent: u32,
    /// Milliseconds since the round began.
    pub began_ms_ago: u64,
    /// Whether the round takes much longer than it should.
    pub overdue: bool,
    /// Number of replicas that the scrub or a pull found corrupt or missing. The count is reset after a week without a
    /// finding. The node fetches these blobs again.
    pub bad_copies: u64,
    /// Milliseconds since the last of them was found. `None` if there are none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub bad_copy_found_ms_ago: Option<u64>,
}

/// The volume of a cache node that cannot follow its pod to another machine.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LostVolume {
    /// The cache node's pod.
    pub pod: String,
    /// Name of the volume.
    pub volume: String,
    /// The machine that the volume is on. It has left the cluster.
    pub machine: String,
    /// The command that gives the cache node another volume.
    pub replacement: String,
}

/// The reason in [`NodeStatus::degraded`] of a node that sees no leader with a quorum. Other releases compare this
/// text, so it must not change.
pub const NO_QUORUM: &str = "no quorum: cached images are served, but no new ones are recorded";

/// The start of the reason why a node with a new disk is not ready: it waits to become a voter, or replicates blobs.
pub const NEW_DISK: &str = "new disk";

/// Returns the start of all reasons in [`NodeStatus::degraded`] that are about this source registry. Only nodes of
/// earlier releases have such reasons.
pub fn reason_about_source(registry: &str) -> String {
    format!("source {registry} ")
}

/// Returns the registry that a reason in [`NodeStatus::degraded`] is about, if it starts with [`reason_about_source`].
pub fn source_of_reason(reason: &str) -> Option<&str> {
    let (registry, what) = reason.strip_prefix("source ")?.split_once(' ')?;
    // Nodes of the first release report "is down". They have no list of sources that shows whether that is over.
    (what != "is down").then_some(registry)
}

/// Returns the reason in [`NodeStatus::degraded`] for another node that does not respond. Other releases compare this
/// text, so it must not change.
pub fn reason_about_peer(ordinal: impl std::fmt::Display) -> String {
    format!("node-{ordinal} is unreachable")
}

/// The failure of a source registry.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct SourceTrouble {
    /// Host of the registry, such as `registry.corp:5000`.
    pub registry: String,
    /// The failed repository, such as `registry.corp:5000/team/app`, if the rest of the registry may be healthy.
    pub repository: Option<String>,
    /// The cause in one line for people. It names the registry.
    pub cause: String,
    /// The kind of the cause, if a setting can fix it. `None` in reports of earlier releases.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub kind: Option<FailureKind>,
    /// The repository of the last failed request. The registry may respond for others.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub asked_for: Option<String>,
    /// Milliseconds since the last failure. This node has sent the registry no request since then. `None` while the
    /// node waits for a response.
    #[serde(default)]
    pub failed_ms_ago: Option<u64>,
}

/// A kind of failure of a source registry for which `kuik` has advice.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum FailureKind {
    /// The host needs other settings: a URL, a CA, a client certificate, or an entry that allows its address.
    HostSettings,
    /// The registry denied access, and the cache has no credentials for it.
    MissingCredentials,
    /// A kind of a later release.
    #[serde(other)]
    Unknown,
}

/// Part of the cause of a [`FailureKind::MissingCredentials`]. Programs recognise a message by its
/// [`Reason`](crate::reason::Reason), and not by these constants.
pub const NO_CREDENTIALS: &str = "no credentials for it were sent";
/// Replaces [`NO_CREDENTIALS`] if the credentials file has an entry that cannot be used.
pub const NO_USABLE_CREDENTIALS: &str = "the credentials file has no usable entry for it";
/// Part of the explanation of a failure that a rate limit has caused.
pub const RATE_LIMIT_EXCEEDED: &str = "rate limit exceeded";
/// Part of every error about a registry that is configured as offline.
pub const OFFLINE: &str = "it is offline (upstream.offline)";

/// A repository for which the source registry responded.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SourceAnswer {
    /// Host of the registry, such as `registry.corp:5000`.
    pub registry: String,
    /// Repository with its host, such as `registry.corp:5000/team/app`.
    pub repository: String,
    /// Milliseconds since the last response.
    pub answered_ms_ago: u64,
}

/// The Raft role of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Role {
    /// Accepts writes and replicates them.
    Leader,
    /// Votes and follows a leader.
    Follower,
    /// Requests votes to become the leader.
    Candidate,
    /// Follows without a vote.
    Learner,
    /// Is not a member yet, or is shutting down.
    None,
}

/// The replicas that one node should have. The sum over all nodes is the number of replicas in the cluster.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CopyCount {
    /// Number of cached blobs that should have a replica on this node.
    pub expected: u64,
    /// Number of these blobs whose file is not on this node.
    pub missing: u64,
    /// Total size of the missing blobs. 0 in reports of earlier releases.
    #[serde(default)]
    pub missing_bytes: u64,
}

/// The progress of a blob's download.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FillProgress {
    /// Digest of the blob.
    pub digest: String,
    /// The repository that the blob is downloaded for, with its host.
    pub repository: String,
    /// Bytes that are already on disk.
    pub bytes_done: u64,
    /// Size of the blob, if the source reported it.
    pub bytes_total: Option<u64>,
    /// The source of the bytes: `upstream`, `store` or `node-N`.
    pub source: String,
    /// Milliseconds since the download started.
    pub started_ms_ago: u64,
}

/// The free and total space of a volume.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DiskSpace {
    /// Bytes that the node may still write.
    pub free_bytes: u64,
    /// Size of the volume in bytes.
    pub total_bytes: u64,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn status_reads_as_documented() {
        let text = r#"{
            "node_id": 2, "ordinal": 1, "cluster_id": "c1", "role": "follower", "leader": 1, "term": 3,
            "last_log_index": 90, "applied_index": 88, "voters": [1, 2, 3], "learners": [],
            "blobs": {"count": 4, "bytes": 1000}, "copies": {"expected": 5, "missing": 1},
            "fills": [{"digest": "sha256:aa", "repository": "docker.io/library/nginx", "bytes_done": 10,
                       "bytes_total": null, "source": "upstream", "started_ms_ago": 40}],
            "disk": {"free_bytes": 10, "total_bytes": 20}, "degraded": [], "of_a_newer_version": true
        }"#;
        let status: NodeStatus = serde_json::from_str(text).unwrap();
        assert_eq!(status.role, Role::Follower);
        assert_eq!(status.fills[0].bytes_total, None);
        assert_eq!(status.sources, []);
        assert!(status.warnings.is_empty() && status.answered.is_empty() && status.lost_volumes.is_empty());
    }

    #[test]
    fn failure_may_have_no_kind_or_one_of_a_later_release() {
        for (field, kind) in [
            ("", None),
            (r#", "kind": null"#, None),
            (r#", "kind": "host_settings""#, Some(FailureKind::HostSettings)),
            (r#", "kind": "of_a_later_release""#, Some(FailureKind::Unknown)),
        ] {
            let text = format!(r#"{{"registry": "reg.test", "cause": "reg.test fails"{field}}}"#);
            assert_eq!(serde_json::from_str::<SourceTrouble>(&text).unwrap().kind, kind);
        }
    }

    #[test]
    fn reasons_about_sources_are_told_from_others() {
        let reason = reason_about_source("reg.test:5000") + "cannot be used";
        assert_eq!(source_of_reason(&reason), Some("reg.test:5000"));
        for other in ["source docker.io is down", "disk full"] {
            assert_eq!(source_of_reason(other), None);
        }
    }

    #[test]
    fn reasons_that_other_releases_compare_keep_their_text() {
        assert_eq!(
            NO_QUORUM,
            "no quorum: cached images are served, but no new ones are recorded"
        );
        assert_eq!(reason_about_peer(2), "node-2 is unreachable");
    }

    #[test]
    fn absent_is_unknown() {
        let text = r#"{"image": "docker.io/library/nginx:1", "applied_index": 3, "manifests": []}"#;
        let report: ExplainReport = serde_json::from_str(text).unwrap();
        assert_eq!(report.digest, None);
        assert!(!report.stale);
    }
}
