//! Polls the lease in the object store, which also shows whether the object store works. The leader renews the lease.

use std::sync::Arc;
use std::time::Duration;

use daemon::runtime::one_line;
use futures::TryStreamExt;
use meta::{BlobHome, Command, FeatureLevel, NodeId, RepositoryId, SetObjectStore, StoreClaim, view};
use raft::MetaHandle;
use tokio::sync::watch;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, timeout};

use super::lease_file::{Claimant, Liveness, Owner, Step};
use super::writers::Writers;
use super::{ObjectError, Objects};
use crate::object_store_client::{Activity, BucketError, ErrorKind};
use crate::worker::{Next, Worker, WorkerError};

/// How many times the lease is read and renewed within its timeout.
const HEARTBEATS_PER_TIMEOUT: u32 = 6;
/// A larger object is not a valid lease.
const FILE_BYTES_MAX: u64 = 4096;

const CLAIM_ATTEMPTS: u32 = 3;
const TAKE_OVER: &str = "kuik blobs take-over";

/// The rights of this cluster, according to the last read of the lease.
#[derive(Debug, Default)]
pub(super) struct Ownership {
    /// The uptime after which objects of other epochs may be deleted.
    pub(super) inherited_until_s: u64,
    /// The epoch whose state was saved last.
    pub(super) saved_epoch: Option<u64>,
    /// Whether this node leads, and nobody else has written the lease recently.
    pub(super) is_sole_writer: bool,
    /// Whether the last read has succeeded.
    pub(super) is_read: bool,
    pub(super) other_owner: Option<OtherOwner>,
}

/// Another cluster or epoch that owns the object store.
#[derive(Clone, Debug)]
pub(crate) struct OtherOwner {
    pub(crate) cluster: String,
    /// The owner counts as ended after this many seconds without a renewal.
    pub(crate) timeout_s: u64,
    pub(crate) has_ended: bool,
}

/// Records that a new cluster uses its object store. Without that record, as after an upgrade, the object store is left
/// alone until somebody moves the blobs. The node that bootstraps the cluster calls this before it serves pulls.
pub(crate) async fn claim_if_new(metadata: &MetaHandle, home: BlobHome) {
    let cluster = view::cluster(&metadata.local()).ok().flatten();
    let is_new = cluster.is_some_and(|cluster| {
        let is_empty = cluster.next_repository_id == RepositoryId::FIRST;
        is_empty && cluster.object_store.is_none() && cluster.feature_level >= FeatureLevel::OBJECT_STORE
    });
    if !is_new || metadata.member().node != NodeId::FIRST {
        return;
    }
    let command = Command::SetObjectStore(SetObjectStore {
        home: Some(home),
        claim: Some(StoreClaim::Founded),
    });
    for _ in 0..CLAIM_ATTEMPTS {
        match metadata.write(command.clone()).await {
            Ok(_) => return,
            Err(error) => tracing::warn!(error = one_line(&error), "object store not recorded, retrying"),
        }
    }
    tracing::warn!("object store not recorded, run kuik blobs move to use it");
}

/// The worker that reads and renews the lease.
pub(super) struct Lease {
    objects: Arc<Objects>,
    saves: watch::Receiver<Option<Instant>>,
    seen: Option<Seen>,
    writers: Writers,
}

impl Worker for Lease {
    const NAME: &'static str = "object store lease";
    /// Maximum pause between reads while this cluster is not known to hold the lease.
    const INTERVAL: Duration = Duration::from_secs(2);

    async fn step(&mut self) -> Result<Next, WorkerError> {
        let checked = self.check().await;
        self.objects.note(Activity::Own, &checked);
        Ok(checked?)
    }

    async fn wait(&mut self, pause: Duration) {
        // The lease names the saved state, so renew it right after a save.
        timeout(pause.min(self.interval()), self.saves.changed()).await.ok();
    }
}

/// The lease as it was last read.
struct Seen {
    owner: Owner,
    /// Since when every read has returned the same content.
    since: Instant,
    /// Whether the same cluster had written something else before.
    has_changed: bool,
}

impl Seen {
    fn liveness(&self) -> Liveness {
        match self.since.elapsed().as_secs() >= self.owner.timeout_seconds {
            true => Liveness::Ended,
            false if self.has_changed => Liveness::Alive,
            false => Liveness::Unknown,
        }
    }
}

impl Lease {
    pub(super) fn new(objects: Arc<Objects>) -> Self {
        Self {
            saves: objects.saved_at.subscribe(),
            objects,
            seen: None,
            writers: Writers::default(),
        }
    }

    fn interval(&self) -> Duration {
        self.objects.parts.owner_timeout / HEARTBEATS_PER_TIMEOUT
    }

    async fn check(&mut self) -> Result<Next, ObjectError> {
        let objects = Arc::clone(&self.objects);
        let health = &objects.parts.bucket.health;
        let bucket = Arc::clone(&objects.parts.bucket);
        spawn_blocking(move || bucket.reload()).await.ok();
        let Some(claimant) = self.claimant()? else {
            return Ok(Next::Interval);
        };
        let read_at = Instant::now();
        let read = self.read().await;
        health.note(Activity::Read, read.as_ref().err());
        // The owner may also have been unable to reach the object store, so its silence counts only while the object
        // store responds.
        let before = self.seen.take();
        if !matches!(read, Ok(None | Some(Ok(_)))) {
            objects.ownership.send_modify(|ownership| {
                (ownership.is_read, ownership.is_sole_writer, ownership.other_owner) = (read.is_ok(), false, None);
            });
        }
        let earlier_heartbeat = before.as_ref().map(|before| before.owner.heartbeat);
        let owner = match read? {
            Some(Ok(owner)) => Some(owner),
            Some(Err(problem)) if claimant.claim != StoreClaim::TakeOver => return Err(problem.into()),
            Some(Err(_)) | None => None,
        };
        self.seen = owner.clone().map(|owner| seen(before, owner));
        let liveness = self.seen.as_ref().map_or(Liveness::Unknown, Seen::liveness);
        let step = claimant.next_step(owner.as_ref(), liveness);
        let own = owner.as_ref().filter(|_| step == Step::Keep);
        let heartbeats = own
            .filter(|_| objects.leads())
            .map(|own| (earlier_heartbeat, own.heartbeat));
        self.writers.note_read(heartbeats, read_at, self.interval());
        let other_owner = owner.as_ref().filter(|_| own.is_none()).map(|other_owner| OtherOwner {
            cluster: other_owner.cluster.clone(),
            timeout_s: other_owner.timeout_seconds,
            has_ended: liveness == Liveness::Ended,
        });
        objects.ownership.send_replace(Ownership {
            inherited_until_s: own.map_or(u64::MAX, |own| own.inherited_until_seconds),
            saved_epoch: owner.as_ref().and_then(|owner| owner.saved_epoch),
            is_sole_writer: self.writers.is_sole(),
            is_read: true,
            other_owner,
        });
        health.set_owned_until(own.map(|_| read_at + objects.parts.owner_timeout / 2));
        match step {
            Step::Keep | Step::Take if objects.leads() => {
                self.write(&claimant, owner.as_ref()).await?;
                self.set_claim(&claimant, StoreClaim::Held).await?;
            }
            Step::Yield if objects.leads() && claimant.claim == StoreClaim::Founded => {
                self.set_claim(&claimant, StoreClaim::Wanted).await?;
            }
            Step::Keep | Step::Take | Step::Watch | Step::Yield | Step::Miss => {}
        }
        if self.writers.has_clone() {
            let detail = "a clone of this cluster writes to it too, so neither deletes anything; stop one of them, or give \
                          it another prefix";
            return Err(BucketError::new(ErrorKind::Foreign, detail).into());
        }
        match problem(step, &claimant, owner.as_ref()) {
            Some(problem) => Err(problem.into()),
            None if step == Step::Keep => Ok(Next::After(self.interval())),
            None => Ok(Next::Interval),
        }
    }

    /// Returns `None` if the cluster does not use an object store.
    fn claimant(&self) -> Result<Option<Claimant>, ObjectError> {
        let state = self.objects.parts.metadata.local();
        let uptime_s = view::collection(&state)?.uptime_s;
        Ok(view::cluster(&state)?.and_then(|cluster| {
            Some(Claimant {
                cluster: cluster.storage_id.to_string(),
                epoch: cluster.epoch,
                uptime_s,
                claim: cluster.object_store?.claim,
            })
        }))
    }

    /// Returns `None` if there is no lease, and an inner error if the lease is invalid.
    async fn read(&self) -> Result<Option<Result<Owner, BucketError>>, BucketError> {
        let bucket = &self.objects.parts.bucket;
        let path = bucket.layout.owner();
        let Some((size_bytes, content)) = bucket.open(&path, 0).await? else {
            return Ok(None);
        };
        let content: Vec<u8> = match size_bytes {
            ..=FILE_BYTES_MAX => content.map_ok(Vec::from).try_concat().await?,
            _ => Vec::new(),
        };
        Ok(Some(serde_json::from_slice(&content).map_err(|_| {
            let detail = format!("{path} is not a lease of kuik; use another prefix, or replace it with {TAKE_OVER}");
            BucketError::new(ErrorKind::Misconfigured, detail)
        })))
    }

    async fn write(&mut self, claimant: &Claimant, before: Option<&Owner>) -> Result<(), BucketError> {
        let (bucket, timeout) = (&self.objects.parts.bucket, self.objects.parts.owner_timeout);
        let mut file = claimant.file(before, timeout.as_secs(), fastrand::u32(..).into());
        self.writers.note_write(file.heartbeat);
        if self.objects.saved_at.borrow().is_some() {
            file.saved_epoch = Some(claimant.epoch);
        }
        let content = serde_json::to_vec(&file).expect("it has only text and numbers");
        bucket.put(&bucket.layout.owner(), content.into()).await?;
        if before.is_none_or(|before| !claimant.is(before)) {
            tracing::info!(
                store = bucket.url().location(),
                "this cluster is the owner of the object store now"
            );
        }
        Ok(())
    }

    async fn set_claim(&self, claimant: &Claimant, claim: StoreClaim) -> Result<(), ObjectError> {
        // An administrator may have changed the claim during the requests to the object store.
        let is_current = self.claimant()?.is_some_and(|now| now.claim == claimant.claim);
        if claimant.claim == claim || !is_current {
            return Ok(());
        }
        let (home, claim) = (None, Some(claim));
        let command = Command::SetObjectStore(SetObjectStore { home, claim });
        self.objects.write(command).await
    }
}

fn seen(before: Option<Seen>, owner: Owner) -> Seen {
    match before {
        Some(before) if before.owner == owner => before,
        before => Seen {
            has_changed: before.is_some_and(|before| before.owner.epoch == owner.epoch),
            since: Instant::now(),
            owner,
        },
    }
}

/// Returns why new blobs do not go to the object store.
fn problem(step: Step, claimant: &Claimant, owner: Option<&Owner>) -> Option<BucketError> {
    let (other, timeout_s) = owner.map_or(("", 0), |owner| (&owner.cluster, owner.timeout_seconds));
    let (kind, detail) = match step {
        Step::Keep | Step::Take => return None,
        Step::Watch if other == claimant.cluster => (
            ErrorKind::Foreign,
            format!("this cluster was restored or recovered; uploads resume automatically within {timeout_s} s"),
        ),
        Step::Watch => (
            ErrorKind::Foreign,
            format!("if its owner, cluster {other}, stays silent for {timeout_s} s, this cluster adds its images"),
        ),
        Step::Yield => (
            ErrorKind::Foreign,
            format!(
                "it belongs to cluster {other}, so new blobs stay on the nodes; use another prefix, or {TAKE_OVER} if that \
                 cluster is gone permanently, which adds its images to this one"
            ),
        ),
        Step::Miss => (
            ErrorKind::Misconfigured,
            format!(
                "the lease of this cluster is missing; check bucket and prefix, or use {TAKE_OVER} if they are new"
            ),
        ),
    };
    Some(BucketError::new(kind, detail))
}
