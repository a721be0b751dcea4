//! Blobs: served from this node's disk, or from a fill that all clients of the same blob share.
//!
//! A blob is stored once, however many repositories have it; [`claims`] decides which repositories may serve it.
//! [`stored`] reads this node's disk, [`recorded`] reads the replicated state, and [`fetch_plan`] decides where a
//! missing blob is fetched from. Clients have [`priority`] over the copies of other cache nodes.

mod announce;
mod answer;
mod background_fetch;
mod claims;
mod copy_rate;
mod fetch_plan;
mod fill_sources;
mod misses;
mod object_source;
mod priority;
mod recorded;
mod resume;
mod spare_space;
mod stored;

use std::sync::{Arc, Mutex};
use std::time::Duration;

use daemon::task::TaskSet;
use distribution::{BlobAnswer, Notes, Source, UnreadBlob};
use oci::{Digest, Repository};
use raft::MetaHandle;

use crate::blob_store::BlobStore;
use crate::blob_store::generations::Generations;
use crate::blob_store::read_times::ReadTimes;
use crate::error::PullError;
use crate::fill::{FillPlan, FillReader, FillStatus, Fills, Sharing};
use crate::object_store_client::Bucket;
use crate::peers::Peers;
use crate::proposals::{Proposals, StoredReplicas};
use crate::request::RequestScope;
use crate::sources::Sources;
use crate::sources::downloads::{Downloader, Portion};

use announce::Announcer;
use answer::{PeerReplica, StoredAnswer};
pub(crate) use background_fetch::FetchOutcome;
use claims::Claims;
pub(crate) use copy_rate::CopyRate;
use fetch_plan::{AllowedSources, FetchPlan, FetchPlanParts, may_relay};
use misses::Misses;
use priority::Priority;
use recorded::RecordedBlob;
use resume::{BlobRequest, resuming};
use spare_space::SpareSpace;

const FILL_CHECK_INTERVAL: Duration = Duration::from_millis(20);

/// The dependencies of [`Blobs`].
pub(crate) struct BlobParts {
    /// This node's disk.
    pub store: Arc<dyn BlobStore>,
    /// The object store, if there is one, and the read times that decide which replicas of its blobs are evicted.
    pub bucket: Option<(Arc<Bucket>, Arc<ReadTimes>)>,
    /// Fills in flight.
    pub fills: Fills,
    /// Identifies each write of a blob.
    pub generations: Arc<Generations>,
    /// The other cache nodes. Each blob has one cache node as its owner.
    pub peers: Peers,
    pub sources: Arc<Sources>,
    /// The replicated state.
    pub metadata: MetaHandle,
    /// Records stored blobs, and which repositories have them.
    pub proposals: Proposals,
    /// Is told which replicas are read, so that they are not deleted meanwhile.
    pub copies: Arc<dyn StoredReplicas>,
    /// The bandwidth limit for copying blobs that no client waits for.
    pub copy_rate: Arc<CopyRate>,
    /// Runs background fetches and announcements.
    pub tasks: TaskSet,
}

/// Serves and fetches blobs.
pub(crate) struct Blobs {
    parts: BlobParts,
    announcer: Announcer,
    claims: Claims,
    priority: Priority,
    /// Locked while a background fill starts.
    background_start: Mutex<()>,
    pub(crate) misses: Misses,
    pub(crate) spare_space: SpareSpace,
}

impl Blobs {
    pub(crate) fn new(parts: BlobParts) -> Self {
        let announcer = Announcer::new(parts.peers.clone(), parts.tasks.clone());
        Self {
            parts,
            announcer,
            claims: Claims::default(),
            priority: Priority::default(),
            background_start: Mutex::default(),
            misses: Misses::default(),
            spare_space: SpareSpace::default(),
        }
    }

    /// Answers a request for a blob of `repository`.
    ///
    /// # Errors
    /// [`PullError`]; [`PullError::NotFound`] if the source registry does not have the blob, or if another node
    /// requests a replica that this node does not have.
    pub(crate) async fn answer(
        self: &Arc<Self>,
        repository: &Repository,
        digest: &Digest,
        request: RequestScope,
    ) -> Result<BlobAnswer, PullError> {
        let answer = self.find_answer(repository, digest, request).await?;
        if request.is_shared {
            let request = BlobRequest {
                blobs: Arc::clone(self),
                repository: repository.clone(),
                digest: digest.clone(),
                scope: request,
            };
            return Ok(resuming(answer, request));
        }
        let reader = if request.is_background_copy() {
            let (blobs, repository, digest) = (Arc::clone(self), repository.clone(), digest.clone());
            // If the blob cannot be stored, its slowest reader delays all other readers. So a copy is slowed down in
            // favour of clients only while the blob is being stored.
            let is_storing = move || blobs.is_storing(&repository, &digest);
            self.priority.of_copy(answer.reader, answer.digest.clone(), is_storing)
        } else if request.may_fetch() {
            let is_download = answer.notes.source == Some(Source::Upstream) && request.has_client();
            self.priority
                .of_client(answer.reader, is_download.then(|| digest.clone()))
        } else {
            answer.reader
        };
        Ok(BlobAnswer { reader, ..answer })
    }

    async fn find_answer(
        self: &Arc<Self>,
        repository: &Repository,
        digest: &Digest,
        request: RequestScope,
    ) -> Result<BlobAnswer, PullError> {
        if request.needs_proof() && self.sharing(repository, digest)? == Sharing::Exclusive {
            request.allow_miss()?;
            let fill = self.fetch_exclusively((repository, digest), &self.recorded(digest)?, None, request)?;
            return answer::of_fill(fill, digest, Source::Upstream, request).await;
        }
        let stat = self.find(digest).await;
        if request.needs_proof() && stat.is_some() {
            self.ensure_claimed(repository, digest, request).await?;
        }
        if let Some(stat) = stat
            && let Some(reader) = self.open(&stat.key).await
        {
            self.parts.copies.note_read(digest);
            if let Some((_, read_times)) = &self.parts.bucket {
                read_times.note_read(digest);
            }
            let notes = Notes::from_source(Source::Local);
            let fallback = PeerReplica {
                blobs: Arc::clone(self),
                repository: repository.clone(),
                digest: digest.clone(),
            };
            let reader = Box::new(StoredAnswer::new(reader, stat.size_bytes, fallback));
            return Ok(BlobAnswer {
                digest: digest.clone(),
                size: Some(stat.size_bytes),
                notes,
                reader,
            });
        }
        self.answer_miss(repository, digest, request).await
    }

    /// Answers a request for a blob that is not on this node's disk.
    async fn answer_miss(
        &self,
        repository: &Repository,
        digest: &Digest,
        request: RequestScope,
    ) -> Result<BlobAnswer, PullError> {
        let mut recorded = self.recorded(digest)?;
        if request.needs_proof()
            && (recorded.is_cached() || self.is_fetched_for_another(repository, digest))
            && !self.is_claimed(repository, digest)?
        {
            self.ensure_claimed(repository, digest, request).await?;
            // The other repository's fetch may have ended while the source registry was asked.
            recorded = self.recorded(digest)?;
        }
        let source = if recorded.is_cached() {
            Source::Peer
        } else {
            request.allow_miss()?;
            if request.has_client() {
                self.misses.note_pull(digest);
            }
            Source::Upstream
        };
        let fill = self.fetch((repository, digest), recorded, None, request)?;
        let answer = answer::of_fill(fill, digest, source, request).await?;
        // The source registry of this repository has begun to send the blob, which shows that the repository has it.
        if self
            .fill_status(digest)
            .is_some_and(|fill| fill.repository.as_ref() == Some(repository))
        {
            self.claims.insert(repository, digest);
        }
        Ok(answer)
    }

    /// Answers a `HEAD` request for a blob of `repository`, without fetching the blob.
    ///
    /// # Errors
    /// As [`Blobs::answer`].
    pub(crate) async fn stat(
        &self,
        repository: &Repository,
        digest: &Digest,
        request: RequestScope,
    ) -> Result<BlobAnswer, PullError> {
        let size = if request.needs_proof() && self.sharing(repository, digest)? == Sharing::Exclusive {
            None
        } else {
            self.known_size(digest).await?
        };
        let (size, source) = match size {
            Some(size) => {
                if request.needs_proof() {
                    self.ensure_claimed(repository, digest, request).await?;
                }
                (Some(size), Source::Local)
            }
            None if !request.may_fetch() => return Err(PullError::NotFound),
            None => {
                request.allow_miss()?;
                let sources = &self.parts.sources;
                let head = sources
                    .head_blob(repository, digest, sources.response_timeout())
                    .await?;
                (head.size_bytes, Source::Upstream)
            }
        };
        let (notes, reader) = (Notes::from_source(source), Box::new(UnreadBlob));
        Ok(BlobAnswer {
            digest: digest.clone(),
            size,
            notes,
            reader,
        })
    }

    /// Returns the length in bytes of a blob that is stored on any node, or is being fetched.
    pub(crate) async fn known_size(&self, digest: &Digest) -> Result<Option<u64>, PullError> {
        let fill = self.fill_status(digest);
        let stored_size = self.find(digest).await.map(|stat| stat.size_bytes);
        let size = stored_size.or(fill.and_then(|fill| fill.total_bytes));
        Ok(size.or(self.recorded(digest)?.cached_size))
    }

    /// Counts a request that a client sent to another node as the miss that caused this node's download. Returns
    /// `false` if this node has no recent download of the blob, or if earlier requests already account for it.
    pub(crate) fn charge_download(&self, digest: &Digest, portion: Portion) -> bool {
        self.parts.sources.downloads().charge(digest, portion) == Some(Downloader::ThisNode)
    }

    /// Returns the progress of all fills in flight.
    pub(crate) fn fills(&self) -> Vec<FillStatus> {
        self.parts.fills.status()
    }

    /// Waits until this node has CPU time for another pull of an image that is not cached.
    pub(crate) async fn admit_first_pull(&self) {
        self.parts.fills.admit().await;
    }

    /// Returns the number of fills that wait for a slot.
    pub(crate) fn n_queued_fills(&self) -> usize {
        self.parts.fills.n_queued()
    }

    /// Returns `false` while a fill only streams a blob, and does not store it.
    fn is_storing(&self, repository: &Repository, digest: &Digest) -> bool {
        self.parts
            .fills
            .statuses_for(repository, digest)
            .all(|fill| fill.is_storing)
    }

    /// Whether clients wait for blobs that this node is fetching. Background work yields to these clients.
    pub(crate) fn has_waiting_clients(&self) -> bool {
        self.fills().iter().any(|fill| fill.has_client)
    }

    pub(crate) fn fill_status(&self, digest: &Digest) -> Option<FillStatus> {
        self.parts.fills.status_of(digest)
    }

    /// Waits until no fill is in flight that may serve the blob to a client of `repository`.
    pub(crate) async fn fill_ended(&self, repository: &Repository, digest: &Digest) {
        while self.is_filling(repository, digest) {
            tokio::time::sleep(FILL_CHECK_INTERVAL).await;
        }
    }

    /// Whether a fill is in flight that may serve the blob to a client of `repository`.
    pub(crate) fn is_filling(&self, repository: &Repository, digest: &Digest) -> bool {
        self.parts.fills.statuses_for(repository, digest).next().is_some()
    }

    /// Returns `false` if the source registry of `repository` must send the blob even if it is cached.
    pub(crate) fn may_use_copy(&self, repository: &Repository, digest: &Digest) -> bool {
        matches!(self.sharing(repository, digest), Ok(Sharing::Shared))
    }

    /// Whether a blob is being fetched for another repository. That fetch does not show that `repository` has the blob.
    fn is_fetched_for_another(&self, repository: &Repository, digest: &Digest) -> bool {
        self.fill_status(digest)
            .is_some_and(|fill| fill.repository.as_ref() != Some(repository))
    }

    /// Attaches to the fill of a blob, and starts a fill if there is none. A request that is limited to what this node
    /// already has never starts a fill.
    fn fetch(
        &self,
        (repository, digest): (&Repository, &Digest),
        recorded: RecordedBlob,
        size_bytes: Option<u64>,
        request: RequestScope,
    ) -> Result<FillReader, PullError> {
        if !request.may_fetch() {
            let fill = self
                .fill_status(digest)
                .filter(|fill| may_relay(fill, recorded.is_cached()));
            let reader = fill.and_then(|_| self.parts.fills.attach_in_flight(digest));
            return reader.ok_or(PullError::NotFound);
        }
        let allowed = AllowedSources {
            copies: recorded.is_cached(),
            owner: request.may_ask_owner(),
            ongoing_fetches: self.parts.peers.view().has_restarted_recently() && self.is_claimed(repository, digest)?,
            source_registry: request.may_ask_source(),
            sharing: Sharing::Shared,
        };
        // If this node is not one of the blob's replica nodes, storing the blob creates an extra replica. Its space is
        // reserved immediately. Without spare space, the blob is only forwarded.
        let is_extra = request.has_client()
            && !self.fill_status(digest).is_some_and(|fill| fill.is_storing)
            && !self.parts.peers.view().is_replica_node(digest);
        let extra_bytes = if is_extra { recorded.cached_size } else { None };
        self.attach(FetchPlanParts {
            object: recorded.object,
            announcer: Some(self.announcer_for(digest, request)),
            may_store: extra_bytes.is_none_or(|bytes| self.spare_space.take(bytes)),
            ..self.plan(repository, digest, size_bytes.or(extra_bytes), allowed)
        })
    }

    /// Attaches to a fill that takes all bytes from the source of `repository`. The blob's owner applies the same rule, so
    /// the fill may go through the owner.
    fn fetch_exclusively(
        &self,
        (repository, digest): (&Repository, &Digest),
        recorded: &RecordedBlob,
        size_bytes: Option<u64>,
        request: RequestScope,
    ) -> Result<FillReader, PullError> {
        let allowed = AllowedSources {
            copies: false,
            owner: request.may_ask_owner(),
            ongoing_fetches: false,
            source_registry: true,
            sharing: Sharing::Exclusive,
        };
        let mut plan = self.plan(repository, digest, size_bytes, allowed);
        // If the blob is already cached, its replica nodes need not fetch it again.
        plan.announcer = (!recorded.is_cached()).then(|| self.announcer_for(digest, request));
        self.attach(plan)
    }

    /// Returns the announcer for a fill. If another node's announcement may have caused the fill, the announcer skips
    /// blobs that it has announced recently. Otherwise the nodes would keep restarting each other's fills while the
    /// source breaks off a blob.
    fn announcer_for(&self, digest: &Digest, request: RequestScope) -> Announcer {
        let is_owner = self.parts.peers.view().downloads_itself(digest.as_str());
        if request.has_client() || (is_owner && !request.is_from_cache_node()) {
            self.announcer.clone()
        } else {
            self.announcer.without_repeats()
        }
    }

    /// Reads a blob from another node that has a complete replica, not from a node that is still fetching it. The
    /// client has received bytes of a stored replica, and unverified bytes must not follow them.
    fn fetch_copy(&self, repository: &Repository, digest: &Digest) -> Result<FillReader, PullError> {
        self.attach(self.plan_copy(repository, digest, None)?)
    }

    /// Plans a fetch from the complete replicas on other nodes, or from the object store.
    fn plan_copy(
        &self,
        repository: &Repository,
        digest: &Digest,
        size_bytes: Option<u64>,
    ) -> Result<FetchPlanParts, PullError> {
        Ok(FetchPlanParts {
            object: self.recorded(digest)?.object,
            ..self.plan(repository, digest, size_bytes, AllowedSources::REPLICAS_ONLY)
        })
    }

    /// Plans a fetch that does not use the object store, has no rate limit and is not announced.
    fn plan(
        &self,
        repository: &Repository,
        digest: &Digest,
        size_bytes: Option<u64>,
        allowed: AllowedSources,
    ) -> FetchPlanParts {
        FetchPlanParts {
            peers: self.parts.peers.clone(),
            sources: Arc::clone(&self.parts.sources),
            announcer: None,
            repository: repository.clone(),
            digest: digest.clone(),
            // The size is also zero if the manifest does not state it.
            size_bytes: size_bytes.filter(|size| *size > 0),
            fills: self.parts.fills.clone(),
            allowed,
            object: None,
            limit: None,
            may_store: true,
        }
    }

    fn attach(&self, plan: FetchPlanParts) -> Result<FillReader, PullError> {
        let digest = plan.digest.clone();
        let plan = FillPlan {
            repository: plan.repository.clone(),
            size_bytes: plan.size_bytes,
            sharing: plan.allowed.sharing,
            may_store: plan.may_store,
            sources: Box::new(FetchPlan::new(plan)),
        };
        self.parts.fills.attach(&digest, plan)
    }
}
