//! The reports of this node for its admin port, in the formats of [`proto::report`].
//!
//! A blob is reported as stored only if it is found on the disk while the report is built.

mod degraded;
mod explain;
mod failure_tolerance;
mod images;
mod lost_volumes;
mod shortage;

pub(crate) use degraded::Problem;
pub(crate) use explain::unknown;
pub(crate) use images::Page;

use std::sync::{Arc, Mutex, PoisonError};

use daemon::admin::AdminError;
use daemon::runtime::one_line;
use meta::{ChildReference, Read, Visibility, view};
use oci::Repository;
use proto::object_store::ObjectStoreStatus;
use proto::prepared_restore;
use proto::report::{
    DiskSpace, ExtendedNodeStatus, FillProgress, NodeStatus, ParentStatus, Role, SourceAnswer, SourceTrouble,
};
use proto::shortage::Shortage;
use proto::v1::{BadCopies, MissingCopies, ScrubProgress};
use raft::{LocalView, MetaHandle, RaftStatus};
use tokio::sync::{Semaphore, watch};
use tokio::task::spawn_blocking;

use crate::access::cloud_tokens::CloudTokens;
use crate::access::rules::Rules;
use crate::access::share::Share;
use crate::balance::Balancer;
use crate::blob_store::BlobStore;
use crate::blob_store::disk::{DiskState, Fullness};
use crate::blob_store::provenance::Provenance;
use crate::clock::milliseconds;
use crate::images::desired::status_log::ImageStatusLog;
use crate::images::gc::requests::GcRequests;
use crate::membership::feature_level::RollbackTimeLeft;
use crate::object_store::{self, Objects};
use crate::peers::Peers;
use crate::pull::blobs::Blobs;
use crate::pull::manifests::Manifests;
use crate::replicas::repair::ReplicaScans;
use crate::replicas::scrub::Scrub;
use crate::sources::Sources;
use crate::swarms::Swarms;
use crate::worker::Workers;
use lost_volumes::LostVolumes;

/// Maximum number of source registries and repositories with problems that are listed.
const TROUBLES_MAX: usize = 100;
/// Maximum number of concurrent scans of the state for reports.
const SCANS_MAX: usize = 2;

/// Builds the reports, each from the current state.
pub(crate) struct Reports {
    parts: ReportParts,
    lost_volumes: LostVolumes,
    /// The space deficit in the last status.
    shortage: Mutex<Option<Shortage>>,
    scans: Arc<Semaphore>,
}

/// The parts of the node that the reports describe.
pub(crate) struct ReportParts {
    pub metadata: MetaHandle,
    pub peers: Peers,
    /// Stored blobs, and fills in progress.
    pub blobs: Arc<Blobs>,
    pub balancer: Arc<Balancer>,
    pub swarms: Arc<Swarms>,
    /// Knows which manifests could not be cached.
    pub manifests: Arc<Manifests>,
    pub store: Arc<dyn BlobStore>,
    /// Where each stored blob was fetched from.
    pub provenance: Arc<Provenance>,
    /// The source registries, and which of them are unavailable.
    pub sources: Arc<Sources>,
    /// The access rules, which may have mistakes.
    pub rules: Rules,
    pub share: Option<Arc<Share>>,
    /// The tokens of clouds, and why some are missing.
    pub tokens: Arc<CloudTokens>,
    /// The counts of the last disk scan.
    pub inventory: ReplicaScans,
    /// The scrub, which checks all replicas periodically; `None` if it is disabled.
    pub scrub: Option<Scrub>,
    /// The tasks of the object store; `None` if this node has none.
    pub objects: Option<Arc<Objects>>,
    /// The garbage collection.
    pub gc_requests: GcRequests,
    /// Whether the disk is full or hangs.
    pub disk: watch::Receiver<DiskState>,
    /// The status of each desired image.
    pub status_log: Arc<ImageStatusLog>,
    /// The periodic background jobs.
    pub workers: Workers,
    pub rollback_time_left: RollbackTimeLeft,
}

impl Reports {
    /// Creates reports about `parts`.
    pub(crate) fn new(parts: ReportParts) -> Self {
        Self {
            parts,
            lost_volumes: LostVolumes::default(),
            shortage: Mutex::default(),
            scans: Arc::new(Semaphore::new(SCANS_MAX)),
        }
    }

    /// Records the volumes that the controller reports as lost, replacing its previous report.
    pub(crate) fn receive_lost_volumes(&self, volumes: Vec<proto::v1::LostVolume>) {
        self.lost_volumes.replace(volumes);
    }

    /// Returns how busy this node is.
    pub(crate) fn load(&self) -> proto::v1::GetLoadReply {
        self.parts.balancer.report()
    }

    /// Returns this node's view of itself and of the cluster.
    pub(crate) async fn status(&self) -> NodeStatus {
        self.examine().await.0
    }

    /// Adds the fields that [`NodeStatus`] lacks.
    pub(crate) fn extend(&self, status: NodeStatus) -> ExtendedNodeStatus {
        let mut extended = ExtendedNodeStatus::from(status);
        extended.rollback_window_left_ms = self.parts.rollback_time_left.borrow().map(milliseconds);
        extended
    }

    /// Returns [`Reports::status`], and the kind of each problem.
    pub(crate) async fn examine(&self) -> (NodeStatus, Vec<Problem>) {
        let raft = self.parts.metadata.status().borrow().clone();
        let inventory = self.parts.inventory.inventory();
        let space = self.parts.store.space().await.ok();
        // A fill has no repository while it waits in the queue.
        let running = self
            .parts
            .blobs
            .fills()
            .into_iter()
            .filter(|fill| fill.repository.is_some());
        let fills = running.map(|fill| FillProgress {
            digest: fill.digest.to_string(),
            repository: fill
                .repository
                .map(|repository| repository.to_string())
                .unwrap_or_default(),
            bytes_done: fill.done_bytes,
            bytes_total: fill.total_bytes,
            source: fill.source.map(|source| source.to_string()).unwrap_or_default(),
            started_ms_ago: milliseconds(fill.running_for),
        });
        let (mut problems, mut degraded): (Vec<_>, Vec<_>) = self.degraded(&raft, space).into_iter().unzip();
        problems.extend(std::iter::repeat_n(Problem::Source, self.n_unavailable_sources()));
        // This reason explains the missing quorum, so it does not count as a further problem.
        let no_quorum_reason = self.parts.metadata.no_quorum_reason().borrow().clone();
        degraded.extend((!no_quorum_reason.is_empty()).then_some(no_quorum_reason));
        let cluster = view::cluster(&self.parts.metadata.local()).ok().flatten();
        let shortage = self
            .parts
            .status_log
            .read_all(|images| shortage::compute(images, space?, inventory.copies.missing_bytes));
        self.shortage
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .clone_from(&shortage);
        let status = NodeStatus {
            node_id: Some(raft.node.get()),
            ordinal: self.parts.peers.view().own(),
            // The storage id stays the same in all epochs.
            cluster_id: cluster.as_ref().map(|cluster| cluster.storage_id.to_string()),
            epoch: cluster.as_ref().map(|cluster| cluster.epoch),
            role: role(&raft),
            leader: raft.leader.map(meta::NodeId::get),
            term: raft.term,
            last_log_index: raft.last_log_index,
            applied_index: raft.applied,
            voters: raft.voters.iter().map(|id| id.get()).collect(),
            learners: raft.learners.iter().map(|id| id.get()).collect(),
            blobs: inventory.blobs,
            copies: inventory.copies,
            copies_per_blob: self.replicas_per_blob(),
            extra_copies: Some(inventory.extra_copies),
            is_counting: inventory.is_outdated,
            desired_images: view::wanted(&self.parts.metadata.local()).map_or(0, |wanted| wanted.n_desired),
            fills: fills.collect(),
            load: Some(self.parts.balancer.status()),
            version: Some(daemon::version::text().to_owned()),
            disk: space.map_or_else(DiskSpace::default, |space| DiskSpace {
                free_bytes: space.free_bytes,
                total_bytes: space.total_bytes,
            }),
            failure_tolerance: Some(self.failure_tolerance(&raft)),
            degraded,
            sources: self.source_troubles(),
            answered: self.source_answers(),
            warnings: self.warnings(),
            lost_volumes: self.lost_volumes.current(),
            scrub: self.parts.scrub.as_ref().map(Scrub::status),
            shortage: shortage.filter(|shortage| shortage.waiting_count > 0),
            kept_removed_images: Some(self.parts.gc_requests.n_kept_longer()).filter(|n_images| *n_images > 0),
            irreplaceable: self.parts.gc_requests.irreplaceable(),
            object_store: self.object_store(),
            workers: self.parts.workers.status(),
            parent: self.parts.sources.client().parent_report().map(|parent| ParentStatus {
                host: parent.host.to_string(),
                blob_bytes: parent.blob_bytes,
                problem: parent_problem(&parent).map(str::to_owned),
            }),
        };
        (status, problems)
    }

    /// Returns how many more cache nodes can fail before there is no quorum, or no replica of an image in use.
    pub(crate) fn failure_tolerance(&self, raft: &RaftStatus) -> u32 {
        let peers = self.parts.peers.view();
        let is_up = |node: meta::NodeId| {
            node == raft.node
                || raft
                    .members
                    .get(&node)
                    .is_some_and(|info| peers.is_up_at(&info.address))
        };
        failure_tolerance::compute(raft, is_up, self.parts.status_log.fewest_replicas())
    }

    /// Returns the reason if this node's disk is so full that the node records nothing.
    pub(crate) fn exhausted_disk(&self) -> Option<String> {
        let is_exhausted = self.parts.disk.borrow().fullness == Fullness::Exhausted;
        self.disk_problem().filter(|_| is_exhausted)
    }

    /// Returns what is wrong with this node's disk, and how to fix it.
    pub(crate) fn disk_problem(&self) -> Option<String> {
        self.parts.disk.borrow().reasons().last()
    }

    /// Returns the tasks of the object store. `None` if this node has none.
    pub(crate) fn objects(&self) -> Option<&Objects> {
        self.parts.objects.as_deref()
    }

    /// Returns the status of the object store. `None` if there is none.
    pub(crate) fn object_store(&self) -> Option<ObjectStoreStatus> {
        object_store::status(self.parts.objects.as_deref(), &self.parts.metadata)
    }

    /// Returns the problem with the object store, in one line.
    pub(crate) fn store_problem(&self) -> Option<String> {
        Some(self.object_store()?.problem?.message)
    }

    /// Returns some of the images with a blob that was recently missing or corrupt in the object store.
    pub(crate) fn images_with_bad_objects(&self) -> Vec<String> {
        let objects = self.parts.objects.as_deref();
        objects.map(Objects::images_with_bad_objects).unwrap_or_default()
    }

    /// Returns how many replicas this node lacks. `None` before its first scan.
    pub(crate) fn missing_copies(&self) -> Option<MissingCopies> {
        let copies = self.parts.inventory.inventory().copies;
        self.parts.inventory.has_searched().then_some(MissingCopies {
            blobs: copies.missing,
            bytes: copies.missing_bytes,
        })
    }

    /// Returns the replicas on this node's disk that were recently found corrupt or missing. `None` if there are none.
    pub(crate) fn bad_copies(&self) -> Option<BadCopies> {
        let scrub = self.parts.scrub.as_ref()?.status();
        scrub.bad_copy_found_ms_ago.map(|found_ms_ago| BadCopies {
            blobs: scrub.bad_copies,
            found_ms_ago,
        })
    }

    /// Returns the progress of the scrub. `None` if it is disabled.
    pub(crate) fn scrub_progress(&self) -> Option<ScrubProgress> {
        let scrub = self.parts.scrub.as_ref()?.status();
        Some(ScrubProgress {
            percent: scrub.percent,
            began_ms_ago: scrub.began_ms_ago,
            overdue: scrub.overdue,
        })
    }

    /// Returns the space deficit as of the last status, without waiting for the disk. The gauges refresh the status
    /// every few seconds.
    pub(crate) fn shortage(&self) -> Option<Shortage> {
        self.shortage.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Reads many records of the state, off the threads that serve pulls. Anybody can request reports, so only a few
    /// scans run at a time, and a scan keeps its place even if its client leaves.
    async fn scan<T: Send + 'static>(
        &self,
        read: impl FnOnce(&LocalView) -> Result<T, meta::ReadError> + Send + 'static,
    ) -> Result<T, AdminError> {
        let (place, state) = (
            Arc::clone(&self.scans).acquire_owned().await,
            self.parts.metadata.local(),
        );
        let scanned = spawn_blocking(move || {
            let _place = place;
            read(&state)
        });
        let scanned = scanned
            .await
            .map_err(|error| AdminError::Unavailable(one_line(&error)))?;
        scanned.map_err(unreadable)
    }

    fn replicas_per_blob(&self) -> Option<u32> {
        u32::try_from(self.parts.peers.view().copies()).ok()
    }

    /// Returns the mistakes in the access rules. They name no repository.
    pub(crate) fn rule_problems(&self) -> Vec<String> {
        let rules = &self.parts.rules.current().rules;
        rules.problems().iter().take(TROUBLES_MAX).cloned().collect()
    }

    /// Returns the problems with the files of the shared port.
    pub(crate) fn share_problems(&self) -> Vec<String> {
        self.parts
            .share
            .as_ref()
            .map(|share| share.problems())
            .unwrap_or_default()
    }

    fn warnings(&self) -> Vec<String> {
        let mut problems = self.parts.sources.client().settings_problems();
        problems.extend(self.rule_problems());
        problems.extend(self.share_problems());
        problems.extend(self.parts.sources.limit_warnings());
        problems.truncate(TROUBLES_MAX);
        if self.parts.disk.borrow().has_prepared_restore {
            problems.push(prepared_restore::warning(self.parts.peers.view().own()));
        }
        problems
    }

    fn source_troubles(&self) -> Vec<SourceTrouble> {
        let client = self.parts.sources.client();
        let slow = client.slow().into_iter().map(|(host, diagnosis)| SourceTrouble {
            registry: host.to_string(),
            repository: None,
            cause: diagnosis.text,
            kind: diagnosis.kind,
            asked_for: None,
            failed_ms_ago: None,
        });
        let failed = client.failures().into_iter().map(|trouble| SourceTrouble {
            registry: trouble.host.to_string(),
            repository: trouble.name.map(|name| format!("{}/{name}", trouble.host)),
            cause: trouble.cause.to_string(),
            kind: trouble.kind,
            asked_for: trouble.asked_for.map(|repository| repository.to_string()),
            failed_ms_ago: Some(milliseconds(trouble.ago)),
        });
        let tokens = self.parts.tokens.troubles().into_iter();
        tokens.chain(slow).chain(failed).take(TROUBLES_MAX).collect()
    }

    fn source_answers(&self) -> Vec<SourceAnswer> {
        let answers = self.parts.sources.client().answers().into_iter();
        let answers = answers.map(|(repository, ago)| SourceAnswer {
            registry: repository.host.to_string(),
            repository: repository.to_string(),
            answered_ms_ago: milliseconds(ago),
        });
        answers.collect()
    }
}

fn is_private(state: &impl Read, repository: &Repository) -> Result<bool, meta::ReadError> {
    let visibility = view::visibility(state, repository)?;
    Ok(matches!(visibility, Some(Visibility::Private { .. })))
}

fn parent_problem(parent: &upstream::ParentReport) -> Option<&'static str> {
    match parent.refusal {
        _ if parent.is_paused => Some("it was unreachable or silent, so the source registries come first for a minute"),
        Some(401) => Some("it wants a valid login: check the account and its token"),
        Some(_) => Some("it has refused the last image: check its share.registries and its access rules"),
        None => None,
    }
}

fn role(raft: &RaftStatus) -> Role {
    match raft.role {
        raft::Role::Leader => Role::Leader,
        raft::Role::Follower => Role::Follower,
        raft::Role::Candidate => Role::Candidate,
        raft::Role::Learner => Role::Learner,
        raft::Role::Stopped => Role::None,
    }
}

fn platform(child: &ChildReference) -> Option<String> {
    let platform = child.platform.as_ref()?;
    let variant = platform
        .variant
        .as_ref()
        .map(|variant| format!("/{variant}"))
        .unwrap_or_default();
    Some(format!("{}/{}{variant}", platform.os, platform.architecture))
}

fn unreadable(error: meta::ReadError) -> AdminError {
    AdminError::Unavailable(one_line(&error))
}
