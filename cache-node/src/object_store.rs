//! Keeps the object store in line with the replicated state (ADR 28).
//!
//! [`lease`] ensures that only one cluster writes to the object store. [`upload`] uploads blobs, and [`eviction`] then
//! deletes their replicas from a full disk. The leader saves the state and deletes garbage ([`maintenance`]), and
//! releases objects whose blobs are back on the nodes ([`move_to_nodes`]). [`scan`] finds missing objects, and
//! [`repair`] fetches the blobs of missing and corrupt objects again.

mod affected;
mod delete;
mod eviction;
mod lease;
mod lease_file;
mod maintenance;
mod move_to_nodes;
mod repair;
mod saved_state;
mod scan;
mod upload;
mod upload_queue;
mod writers;

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use daemon::runtime::one_line;
use meta::{BlobHome, Command, ReadError, Rejected, StoreClaim, view};
use proto::object_store::{Home, ObjectStoreStatus, StoreProblem};
use proto::report::BlobCount;
use raft::MetaHandle;
use tokio::sync::watch;
use tokio::time::error::Elapsed;
use tokio::time::{Instant, timeout};

use self::affected::AffectedImages;
use self::lease::Ownership;
use crate::blob_store::disk::Thresholds;
use crate::blob_store::generations::Generations;
use crate::blob_store::provenance::Provenance;
use crate::blob_store::read_times::ReadTimes;
use crate::blob_store::{BlobStore, StoreError};
use crate::images::merge::MergeError;
use crate::object_store_client::{Activity, Bucket, BucketError, ErrorKind};
use crate::peers::Peers;
use crate::pull::blobs::Blobs;
use crate::replicas::extra::{ExtraReplicas, OwnReplicas};
use crate::worker::{WorkerError, Workers};
pub(crate) use lease::{OtherOwner, claim_if_new};

/// A node that has just started reads the lease within this time.
const FIRST_READ_MAX: Duration = Duration::from_secs(5);

/// Dependencies of the tasks.
pub(crate) struct ObjectParts {
    pub bucket: Arc<Bucket>,
    /// If this cluster does not renew the lease for this long, another cluster may take over the object store.
    pub owner_timeout: Duration,
    pub metadata: MetaHandle,
    pub peers: Peers,
    pub blobs: Arc<Blobs>,
    pub store: Arc<dyn BlobStore>,
    pub provenance: Arc<Provenance>,
    pub read_times: Arc<ReadTimes>,
    pub generations: Arc<Generations>,
    pub own_replicas: Arc<OwnReplicas>,
    pub extra_copies: Arc<ExtraReplicas>,
    /// A saved state is unpacked here before it is merged.
    pub data_dir: PathBuf,
}

/// The tasks' dependencies and shared state.
pub(crate) struct Objects {
    parts: ObjectParts,
    /// Blobs that wait for their upload.
    n_waiting: AtomicU64,
    /// The time of the state that this node saved last.
    saved_at: watch::Sender<Option<Instant>>,
    ownership: watch::Sender<Ownership>,
    affected: AffectedImages,
}

/// Why a task could not do its work now.
#[derive(Debug, thiserror::Error)]
enum ObjectError {
    #[error(transparent)]
    Bucket(#[from] BucketError),
    #[error("read the replicated state")]
    State(#[from] ReadError),
    #[error("no quorum")]
    NoQuorum(#[from] raft::ReadError),
    #[error("record a change")]
    Write(#[from] raft::WriteError),
    #[error("record a change")]
    Rejected(#[from] Rejected),
    #[error("list the replicas on this disk")]
    Disk(#[from] StoreError),
    #[error("read a replica on this disk")]
    Copy(#[from] crate::blob_store::ReadError),
    #[error("write the state")]
    Save(#[source] io::Error),
    #[error("unpack the saved state on this node")]
    Unpack(#[source] raft::RestoreError),
    #[error("merge the saved state")]
    Merge(#[from] MergeError),
    #[error("no longer the leader")]
    Deposed,
}

impl From<ObjectError> for WorkerError {
    fn from(error: ObjectError) -> Self {
        match error {
            ObjectError::State(error) => error.into(),
            error => Self::Other(error.into()),
        }
    }
}

/// Starts the workers.
pub(crate) fn start(parts: ObjectParts, workers: &Workers) -> Arc<Objects> {
    let objects = Arc::new(Objects {
        parts,
        n_waiting: AtomicU64::new(0),
        saved_at: watch::Sender::new(None),
        ownership: watch::Sender::default(),
        affected: AffectedImages::default(),
    });
    workers.start(lease::Lease::new(Arc::clone(&objects)));
    workers.start(upload::Uploader::new(Arc::clone(&objects)));
    workers.start(eviction::Eviction::new(Arc::clone(&objects)));
    workers.start(repair::Repair::new(Arc::clone(&objects)));
    workers.start(scan::Scan::new(Arc::clone(&objects)));
    workers.start(maintenance::Maintenance::new(Arc::clone(&objects)));
    workers.start(move_to_nodes::MoveToNodes(Arc::clone(&objects)));
    objects
}

impl Objects {
    /// Returns some of the images with a blob whose object this node has lately found missing or corrupt.
    pub(crate) fn images_with_bad_objects(&self) -> Vec<String> {
        self.affected.list()
    }

    pub(crate) fn bucket(&self) -> &Bucket {
        &self.parts.bucket
    }

    /// Returns the other cluster that owns the object store, if any. Fails unless the last read of the lease succeeded.
    pub(crate) async fn other_owner(&self) -> Result<Option<OtherOwner>, Elapsed> {
        let mut ownership = self.ownership.subscribe();
        let read = timeout(FIRST_READ_MAX, ownership.wait_for(|ownership| ownership.is_read)).await?;
        Ok(read.ok().and_then(|ownership| ownership.other_owner.clone()))
    }

    /// Returns how many bytes of replicas the objects would put on each disk, and how many bytes this disk can hold.
    pub(crate) async fn bytes_per_disk(&self, object_bytes: u64) -> Result<(u64, u64), StoreError> {
        let (peers, store) = (self.parts.peers.view(), &self.parts.store);
        let (n_nodes, space) = (peers.others().count() as u64 + 1, store.space().await?);
        let needed = object_bytes.saturating_mul(n_nodes.min(peers.replicas_max().get().into())) / n_nodes;
        let reserve = Thresholds::of(space.total_bytes).low_bytes;
        // The replicas on this disk count toward the needed bytes, unless they still wait for their upload.
        let reusable_bytes = if self.may_lack_uploads() {
            0
        } else {
            store.total().bytes
        };
        Ok((needed, (reusable_bytes + space.free_bytes).saturating_sub(reserve / 2)))
    }

    /// Whether some blobs on this disk may not be in the object store yet.
    pub(crate) fn may_lack_uploads(&self) -> bool {
        self.n_waiting.load(Ordering::Relaxed) > 0 || self.parts.bucket.health.problem().is_some()
    }

    /// Whether this node has been the only writer of the lease for a while. A clone of the cluster would be a second
    /// writer.
    fn may_delete(&self) -> bool {
        self.parts.bucket.health.is_owned() && self.ownership.borrow().is_sole_writer
    }

    /// Whether this node leads a cluster that has a quorum.
    fn leads(&self) -> bool {
        let status = self.parts.metadata.status();
        let status = status.borrow();
        status.is_leader() && status.has_quorum
    }

    /// Whether this cluster holds the lease, and this node's state reliably says which objects should exist.
    fn holds_store(&self) -> bool {
        let metadata = &self.parts.metadata;
        let store = view::object_store(&metadata.local()).ok().flatten();
        let is_held = store.is_some_and(|store| store.claim == StoreClaim::Held) && self.parts.bucket.health.is_owned();
        let status = metadata.status();
        let status = status.borrow();
        is_held && status.has_quorum && !status.state_differs
    }

    fn hour_of_uptime(&self) -> Result<u64, ReadError> {
        Ok(view::collection(&self.parts.metadata.local())?.uptime_s / 3600)
    }

    async fn write(&self, command: Command) -> Result<(), ObjectError> {
        self.parts.metadata.write(command).await?.accepted()?;
        Ok(())
    }

    /// Updates the object store's health from the result of an activity. Unrelated problems are reported elsewhere.
    fn note<T>(&self, activity: Activity, result: &Result<T, ObjectError>) {
        match result {
            Ok(_) => self.parts.bucket.health.note(activity, None),
            Err(ObjectError::Bucket(problem) | ObjectError::Merge(MergeError::Bucket(problem))) => {
                self.parts.bucket.health.note(activity, Some(problem))
            }
            Err(error @ (ObjectError::Save(_) | ObjectError::Unpack(_) | ObjectError::Merge(_))) => {
                let problem = BucketError::new(ErrorKind::Failing, one_line(error));
                self.parts.bucket.health.note(activity, Some(&problem));
            }
            Err(error) => tracing::debug!(?activity, error = one_line(error), "object store task failed, retrying"),
        }
    }
}

/// Returns the object store's status on this node. `objects` is `None` if the node has no object store configured.
pub(crate) fn status(objects: Option<&Objects>, metadata: &MetaHandle) -> Option<ObjectStoreStatus> {
    let record = view::object_store(&metadata.local()).ok().flatten();
    let home = record.map_or(BlobHome::Nodes, |record| record.home);
    let stored = record.map_or_else(BlobCount::default, |record| BlobCount {
        count: record.n_objects,
        bytes: record.object_bytes,
    });
    let problem = match objects {
        Some(objects) => objects.parts.bucket.health.problem(),
        None if home == BlobHome::Nodes && stored.count == 0 => return None,
        None => Some(BucketError::new(
            ErrorKind::Misconfigured,
            "the cluster uses one, but this node has none; configure it again. It can be removed after kuik blobs move \
             --to nodes has ended",
        )),
    };
    let saved_at = objects.and_then(|objects| *objects.saved_at.borrow());
    Some(ObjectStoreStatus {
        url: objects.map(|objects| objects.parts.bucket.url().location()),
        home: reported_home(home),
        objects: stored,
        bootstrap: record.map_or(0, |record| record.n_bootstrap),
        has_loose_objects: view::list_loose_objects(&metadata.local(), None, 1).is_ok_and(|loose| !loose.is_empty()),
        waiting: objects.map_or(0, |objects| objects.n_waiting.load(Ordering::Relaxed)),
        saved_ms_ago: saved_at.and_then(|at| at.elapsed().as_millis().try_into().ok()),
        problem: problem.map(|problem| StoreProblem {
            kind: problem.kind.name().to_owned(),
            message: problem.to_string(),
        }),
    })
}

fn reported_home(home: BlobHome) -> Home {
    match home {
        BlobHome::Nodes => Home::Nodes,
        BlobHome::Store => Home::Store,
        BlobHome::Both => Home::Both,
    }
}

/// Converts the setting to its form in the replicated state.
pub(crate) fn recorded_home(home: Home) -> BlobHome {
    match home {
        Home::Nodes => BlobHome::Nodes,
        Home::Store => BlobHome::Store,
        Home::Both => BlobHome::Both,
    }
}
