//! Fetches a missing blob once, streams it to every reader that needs it, verifies it and commits it to the blob store.
//!
//! A *fill* is one such download. It does not depend on any client connection. Any number of readers attach to it at
//! any time and stream from the first byte or an offset as bytes arrive. A reader that disconnects changes nothing.
//! When a source fails, the fill continues with the next one after the last byte received. No response with a whole
//! blob is complete before the digest is verified. On a mismatch every response ends early and nothing is stored. With
//! a full disk the blob is still streamed.
//!
//! Parallel [`ranges`] speed up a large blob, and serve the clients that request only a part of it.
//!
//! The caller decides which sources are used ([`SourcePlan`]) and which clients may read the blob. Repositories share a
//! fill only if each of them may have the blob. Otherwise a repository gets an exclusive fill ([`Sharing`]).

mod admission;
mod bandwidth;
mod buffers;
mod deliveries;
mod download;
mod flight;
mod hosts;
mod plans;
mod ranges;
mod reader;
mod response;
mod slots;
mod source;
mod task;
mod window;
mod writer;

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use async_trait::async_trait;
use daemon::task::TaskSet;
use oci::{Digest, Repository};
use tokio::sync::Semaphore;
use upstream::Timeouts;

use self::deliveries::Deliveries;
use self::flight::Flight;
use self::hosts::Hosts;
use self::slots::Slots;
use self::task::FillTask;
use crate::blob_store::generations::Generations;
use crate::blob_store::{BlobStat, BlobStore};
use crate::error::{PullError, SOURCE_RETRY_AFTER};

pub(crate) use bandwidth::Bandwidth;
pub(crate) use reader::FillReader;
pub(crate) use slots::Class;
pub(crate) use source::{RangeSource, Source, SourceFailure, SourceName, SourcePlan, SourceStream};

/// Limit of remembered failures, see [`FillLimits::not_found_cached_for`].
const REMEMBERED_MAX: usize = 1024;

/// Limit of blobs that are synced to the disk at once. More would take the threads that other fills need for their
/// writes, and delay the syncs of the Raft log.
const COMMITS_MAX: usize = 8;

/// Default limit of running fills on one node. Each takes a file, a connection and its [`buffers`].
pub(crate) const FILLS_MAX: usize = 256;

/// Limits and timeouts of [`Fills`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FillLimits {
    /// Limit of running fills. Each takes half a MiB of memory and a connection to a source. Further fills wait.
    pub fills_max: usize,
    /// Timeout for the first byte of a source.
    pub first_byte: Duration,
    /// Timeout between bytes after the first.
    pub no_progress: Duration,
    /// How long a "not found" is returned to later requests for the blob in the same repository.
    pub not_found_cached_for: Duration,
    /// How long one slow reader may delay all other readers, while the blob cannot be stored.
    pub slow_reader_timeout: Duration,
}

impl FillLimits {
    /// Derives the timeouts from those of the upstream client.
    pub fn with_timeouts(timeouts: &Timeouts) -> Self {
        Self {
            fills_max: FILLS_MAX,
            first_byte: timeouts.headers.max(timeouts.no_progress),
            no_progress: timeouts.no_progress,
            not_found_cached_for: Duration::from_secs(1),
            slow_reader_timeout: Duration::from_secs(2),
        }
    }

    /// The number of fills in flight at which no more background fills start. The other half is for waiting clients.
    pub fn background_max(&self) -> usize {
        (self.fills_max / 2).max(1)
    }

    /// The number of fills in flight at which this node stops copying the downloads of other nodes. Replica repair
    /// creates the missing replicas later.
    pub(crate) fn copies_max(&self) -> usize {
        (self.fills_max / 8).max(1)
    }
}

impl Default for FillLimits {
    fn default() -> Self {
        Self::with_timeouts(&Timeouts::default())
    }
}

/// Is notified of blobs that were stored.
#[async_trait]
pub(crate) trait CommittedSink: Send + Sync + 'static {
    /// Called when the blob store has the blob. Runs in the fill's task, so a slow implementation delays no client.
    async fn committed(&self, filled: Filled);

    /// Called instead of `committed` if an exclusive fill has verified the blob but stored no new replica.
    fn delivered(&self, repository: &Repository, digest: &Digest);
}

/// A blob that was fetched and stored.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Filled {
    pub blob: BlobStat,
    /// The source that sent the last byte.
    pub source: Option<SourceName>,
    /// Repository of the plan with that source.
    pub repository: Repository,
}

/// The sources for a blob, as one client may use them.
pub(crate) struct FillPlan {
    /// The requested repository. Errors of its sources apply to this repository only.
    pub repository: Repository,
    /// Length in bytes from the descriptor. A source that reports another length is not used.
    pub size_bytes: Option<u64>,
    pub sources: Box<dyn SourcePlan>,
    pub sharing: Sharing,
    /// Whether a new fill stores the blob. If not, it only streams the blob to its readers.
    pub may_store: bool,
}

/// Whether a repository may get the bytes of a blob from elsewhere than its own source registry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Sharing {
    /// The bytes may also come from this node's disk, and from the sources of other repositories.
    Shared,
    /// The blob may be private, so all bytes come from the repository's own plan. A fill that matches the digest then
    /// proves that the repository has the blob.
    Exclusive,
}

/// Identifies a fill.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct FillKey {
    digest: Digest,
    /// The repository of an exclusive fill.
    only_for: Option<Repository>,
}

impl FillKey {
    fn shared(digest: &Digest) -> Self {
        let (digest, only_for) = (digest.clone(), None);
        Self { digest, only_for }
    }

    fn exclusive(digest: &Digest, repository: &Repository) -> Self {
        let (digest, only_for) = (digest.clone(), Some(repository.clone()));
        Self { digest, only_for }
    }
}

/// The progress of a fill in flight, for status reports.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct FillStatus {
    pub digest: Digest,
    pub done_bytes: u64,
    /// The bytes that ranges have delivered beyond a gap.
    pub ahead_bytes: u64,
    /// Length of the blob, if known.
    pub total_bytes: Option<u64>,
    /// Repository of the plan in use; `None` before the first.
    pub repository: Option<Repository>,
    /// The current source; `None` before the first.
    pub source: Option<SourceName>,
    pub running_for: Duration,
    pub n_readers: usize,
    /// Whether a reader is a client, and not only a cache node that makes its replica.
    pub has_client: bool,
    /// `false` if the blob cannot be stored and is only streamed.
    pub is_storing: bool,
}

/// All fills of this process, at most one shared fill per digest and one exclusive fill per repository. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Fills {
    shared: Arc<Shared>,
}

struct Shared {
    admission: admission::Admission,
    store: Arc<dyn BlobStore>,
    generations: Arc<Generations>,
    sink: Arc<dyn CommittedSink>,
    tasks: TaskSet,
    limits: FillLimits,
    slots: Slots,
    hosts: Hosts,
    large_buffers: Arc<Semaphore>,
    commits: Semaphore,
    flights: Mutex<HashMap<FillKey, Arc<Flight>>>,
    deliveries: Deliveries,
}

impl Fills {
    /// Fills run in `tasks`. After its stop token is cancelled, each fill ends with its last reader.
    pub(crate) fn new(
        store: Arc<dyn BlobStore>,
        generations: Arc<Generations>,
        sink: Arc<dyn CommittedSink>,
        tasks: TaskSet,
        limits: FillLimits,
    ) -> Self {
        ranges::init_metrics();
        let shared = Shared {
            admission: admission::Admission::new(tasks.clone()),
            store,
            generations,
            sink,
            tasks,
            limits,
            slots: Slots::new(limits.fills_max),
            hosts: Hosts::default(),
            large_buffers: Arc::new(Semaphore::new(buffers::LARGE_MAX)),
            commits: Semaphore::new(COMMITS_MAX),
            flights: Mutex::default(),
            deliveries: Deliveries::default(),
        };
        Self {
            shared: Arc::new(shared),
        }
    }

    pub(crate) fn limits(&self) -> &FillLimits {
        &self.shared.limits
    }

    /// Attaches to the fill of `digest`, and starts it if there is none.
    ///
    /// If a fill exists, `plan` is used after the plans of earlier readers fail. So a client still gets the blob if
    /// another client's repository does not have it. If the blob was stored in the meantime, it is read from the blob
    /// store.
    ///
    /// A new fill may have to wait for a [slot](slots). It does so only as long as it has a reader.
    ///
    /// # Errors
    /// [`PullError::Unavailable`] if too many fills wait. The reader returns all other errors.
    pub(crate) fn attach(&self, digest: &Digest, plan: FillPlan) -> Result<FillReader, PullError> {
        let mut flights = self.shared.lock();
        let repository = Some(plan.repository.clone());
        let exclusive = FillKey::exclusive(digest, &plan.repository);
        // A repository can count as having the blob, and so send a shared plan, a moment before its exclusive fill has
        // stored the blob. The request then joins that exclusive fill.
        let has_exclusive = flights.get(&exclusive).is_some_and(|flight| !flight.is_failed());
        let key = match plan.sharing {
            Sharing::Shared if !has_exclusive => FillKey::shared(digest),
            Sharing::Shared | Sharing::Exclusive => exclusive,
        };
        let plan = match flights.get(&key) {
            Some(flight) => match flight.join(plan, self.shared.limits.not_found_cached_for) {
                Ok(id) => return Ok(FillReader::new(Arc::clone(flight), id, repository)),
                Err(plan) => plan,
            },
            None => plan,
        };
        let slot = self.shared.slots.request(plan.sources.class(), &plan.repository.host);
        let slot = slot.ok_or_else(too_many_fills)?;
        let key = match plan.sharing {
            Sharing::Shared => FillKey::shared(digest),
            Sharing::Exclusive => key,
        };
        let may_store = plan.may_store;
        let flight = Arc::new(Flight::new(key.clone(), plan));
        let id = flight.join_in_flight().ok_or_else(stopped)?;
        flights.insert(key, Arc::clone(&flight));
        drop(flights);
        let task = FillTask::new(Arc::clone(&self.shared), Arc::clone(&flight), may_store);
        self.shared.tasks.spawn("fill", task.run(slot));
        Ok(FillReader::new(flight, id, repository))
    }

    /// Attaches to the shared fill of `digest` if one is in flight. Never starts one.
    pub(crate) fn attach_in_flight(&self, digest: &Digest) -> Option<FillReader> {
        let flight = self.shared.lock().get(&FillKey::shared(digest)).cloned()?;
        let id = flight.join_in_flight()?;
        Some(FillReader::new(flight, id, None))
    }

    /// Returns the progress of the shared fill of `digest`, if one is in flight.
    pub(crate) fn status_of(&self, digest: &Digest) -> Option<FillStatus> {
        self.status_by_key(&FillKey::shared(digest))
    }

    /// Returns the progress of the fills in flight to which a client of `repository` may be attached for `digest`.
    pub(crate) fn statuses_for(&self, repository: &Repository, digest: &Digest) -> impl Iterator<Item = FillStatus> {
        let keys = [FillKey::shared(digest), FillKey::exclusive(digest, repository)];
        keys.into_iter().filter_map(|key| self.status_by_key(&key))
    }

    fn status_by_key(&self, key: &FillKey) -> Option<FillStatus> {
        let flight = self.shared.lock().get(key).cloned()?;
        (!flight.is_failed()).then(|| flight.status())
    }

    /// Waits until no shared fill of `digest` is in flight.
    pub(crate) async fn ended(&self, digest: &Digest) {
        let Some(flight) = self.shared.lock().get(&FillKey::shared(digest)).cloned() else {
            return;
        };
        let mut changes = flight.changes();
        while !flight.is_failed() && self.shared.has(&flight) && changes.changed().await.is_ok() {}
    }

    /// Whether an exclusive fill of this process has shown that `repository` has the blob.
    pub(crate) fn was_delivered(&self, repository: &Repository, digest: &Digest) -> bool {
        self.shared.deliveries.contains(repository, digest)
    }

    /// Returns the number of fills that wait for a slot.
    pub(crate) fn n_queued(&self) -> usize {
        self.shared.slots.n_queued()
    }

    /// Waits until this node has CPU time for another pull of an image that is not cached.
    pub(crate) async fn admit(&self) {
        self.shared.admission.wait().await;
    }

    /// Returns the progress of all fills in flight, sorted by digest.
    pub(crate) fn status(&self) -> Vec<FillStatus> {
        let flights: Vec<_> = self.shared.lock().values().cloned().collect();
        let in_flight = flights.iter().filter(|flight| !flight.is_failed());
        let mut all: Vec<_> = in_flight.map(|flight| flight.status()).collect();
        all.sort_by(|a, b| a.digest.cmp(&b.digest));
        all
    }
}

impl Shared {
    fn lock(&self) -> MutexGuard<'_, HashMap<FillKey, Arc<Flight>>> {
        self.flights.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Whether a flight is in the map, and no newer one has replaced it.
    fn has(&self, flight: &Arc<Flight>) -> bool {
        let flights = self.lock();
        let current = flights.get(&flight.key);
        current.is_some_and(|current| Arc::ptr_eq(current, flight))
    }

    /// Removes a flight from the map, unless a newer one has replaced it.
    fn forget(&self, flight: &Arc<Flight>) {
        let mut flights = self.lock();
        if flights
            .get(&flight.key)
            .is_some_and(|current| Arc::ptr_eq(current, flight))
        {
            flights.remove(&flight.key);
        }
        drop(flights);
        flight.forgotten();
    }

    fn can_remember_more(&self) -> bool {
        self.lock().len() < self.limits.fills_max.saturating_add(REMEMBERED_MAX)
    }
}

fn too_many_fills() -> PullError {
    PullError::unavailable("too many fills")
}

/// Returns the error for a fill that has waited too long for a slot. It looks like a failure of the source, so that a
/// proxy turns to the source registry instead of queueing at the next cache node.
fn queued_too_long() -> PullError {
    PullError::Unavailable {
        why: "the download has waited too long for other downloads".to_owned(),
        after: Some(SOURCE_RETRY_AFTER),
    }
}

/// The process is stopping, or the fill panicked. The blob can be read elsewhere.
fn stopped() -> PullError {
    PullError::unavailable("the fill was stopped")
}

/// The node cannot store the blob, and the reader is too slow to be served from memory. It can be read elsewhere.
fn lagged() -> PullError {
    PullError::unavailable("the blob is not stored and the reader is too slow")
}

#[cfg(test)]
mod tests;
