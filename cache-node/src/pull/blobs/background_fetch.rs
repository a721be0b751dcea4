//! Fetches, copies and stores blobs in the background, while no client waits for them.

use std::num::NonZeroU64;
use std::sync::{Arc, PoisonError};

use bytes::{Bytes, BytesMut};
use daemon::runtime::one_line;
use futures::StreamExt;
use meta::view::Links;
use meta::{BlobState, Command, CommitBlob, ReadError, view};
use oci::{Digest, ImageReference, MANIFEST_SIZE_BYTES_MAX, Repository, SourceHost};

use super::Blobs;
use super::copy_rate::LimitedCopy;
use crate::blob_store::disk::Thresholds;
use crate::blob_store::{BlobKey, BlobStat, BlobStore, Space, WriteError};
use crate::error::PullError;
use crate::fill::{FillReader, FillStatus, Sharing, SourceName};
use crate::peers::{Ordinal, Owner};
use crate::request::RequestScope;

/// The answer of this node when it is asked to store a blob.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum FetchOutcome {
    /// The blob is on the disk.
    Stored,
    /// The blob is being fetched, or the limit of fills is reached.
    Filling,
    /// The disk has too little free space for the blob.
    NoRoom,
    /// The source registry is rate limiting. Retry later.
    RateLimited,
}

impl Blobs {
    /// Fetches a blob in the background, unless it is stored or being fetched.
    pub(crate) fn fetch_in_background(
        self: &Arc<Self>,
        repository: &Repository,
        digest: &Digest,
        size_bytes: Option<u64>,
    ) {
        let (blobs, repository, digest) = (Arc::clone(self), repository.clone(), digest.clone());
        self.parts.tasks.spawn_request(async move {
            blobs.fetch_if_missing(&repository, &digest, size_bytes).await;
        });
    }

    /// Starts to fetch a blob, unless it is being fetched, or it is stored and `repository` may serve it. Does not wait for
    /// the fetch.
    pub(crate) async fn fetch_if_missing(
        &self,
        repository: &Repository,
        digest: &Digest,
        size_bytes: Option<u64>,
    ) -> FetchOutcome {
        let outcome = self.try_fetch_if_missing(repository, digest, size_bytes).await;
        outcome.unwrap_or_else(|error| {
            tracing::debug!(digest = %digest, error = one_line(&error), "background fetch not started");
            FetchOutcome::Filling
        })
    }

    async fn try_fetch_if_missing(
        &self,
        repository: &Repository,
        digest: &Digest,
        size_bytes: Option<u64>,
    ) -> Result<FetchOutcome, PullError> {
        let has_state = view::has_registered(&self.parts.metadata.local(), self.parts.metadata.member().node);
        if !has_state.map_err(|error| PullError::unreadable_state(&error))? {
            return Err(PullError::unavailable(
                "this node cannot tell yet whether the blob is private",
            ));
        }
        self.propose_lost_proof(repository, digest)?;
        let sharing = self.sharing(repository, digest)?;
        if sharing == Sharing::Shared
            && let Some(stat) = self.find(digest).await
        {
            if let Err(error) = self.propose_if_unrecorded(repository, stat).await {
                tracing::error!(error = one_line(&error), "replicated state unreadable");
            }
            return Ok(FetchOutcome::Stored);
        }
        if !self.may_fill_in_background(&repository.host, digest) {
            return Ok(FetchOutcome::Filling);
        }
        let recorded = self.recorded(digest)?;
        let is_cached = recorded.is_cached();
        let is_only_for_proof = sharing == Sharing::Exclusive && is_cached;
        let space = self.parts.store.space().await.ok();
        let displaces = || !is_cached && space.is_some_and(|space| self.would_displace_images(digest, space));
        if displaces() {
            return Ok(FetchOutcome::NoRoom);
        }
        if !is_cached {
            self.misses.note();
        }
        if !is_only_for_proof && !self.has_space(size_bytes).await {
            return Ok(FetchOutcome::NoRoom);
        }
        let needs_source = sharing == Sharing::Exclusive || !is_cached && self.fill_status(digest).is_none();
        if needs_source && self.is_rate_limited(repository, digest) {
            return Ok(FetchOutcome::RateLimited);
        }
        // The blobs of an image are requested concurrently. Their fills start one at a time, so that the checks for
        // each fill count the earlier fills.
        let _start = self.background_start.lock().unwrap_or_else(PoisonError::into_inner);
        if self.may_fill_in_background(&repository.host, digest) && !displaces() {
            // The returned reader is dropped immediately, and the fill continues without it.
            let request = RequestScope::background();
            match sharing {
                Sharing::Shared => self.fetch((repository, digest), recorded, size_bytes, request)?,
                Sharing::Exclusive => self.fetch_exclusively((repository, digest), &recorded, size_bytes, request)?,
            };
        }
        Ok(FetchOutcome::Filling)
    }

    /// Whether another background fill of a blob from `host` may start. Fills that wait for a first byte from `host`
    /// may use only half of the limit for background fills: if `host` does not respond, each may take minutes.
    fn may_fill_in_background(&self, host: &SourceHost, digest: &Digest) -> bool {
        let fills = self.fills();
        let limits = self.parts.fills.limits();
        if fills.len() >= limits.copies_max() && !self.parts.peers.view().may_own(digest.as_str()) {
            return false;
        }
        let max = limits.background_max();
        let is_from_host = |fill: &FillStatus| fill.repository.as_ref().is_some_and(|from| from.host == *host);
        // Throttled downloads from one registry share a bandwidth. More of them would not be faster, and would keep the
        // fills of other registries waiting for hours.
        let is_download = |fill: &&FillStatus| fill.source.is_none_or(|source| source == SourceName::Registry);
        let throttled = fills
            .iter()
            .filter(is_download)
            .filter(|fill| !fill.has_client && (fill.repository.is_none() || is_from_host(fill)));
        if self.would_be_throttled(host, digest) && throttled.count() >= limits.copies_max().div_ceil(2) {
            return false;
        }
        let waits_for_host = |fill: &&FillStatus| fill.done_bytes == 0 && is_from_host(fill);
        fills.len() < max && fills.iter().filter(waits_for_host).count() < max.div_ceil(2)
    }

    /// Whether this node would download a blob from a source registry with a bandwidth limit, and not copy it.
    fn would_be_throttled(&self, host: &SourceHost, digest: &Digest) -> bool {
        let limits = self.parts.sources.client().download_limits(host);
        limits.background_bytes_per_second.is_some()
            && self.parts.peers.view().downloads_itself(digest.as_str())
            && !self.recorded(digest).is_ok_and(|blob| blob.is_cached())
    }

    /// Whether a blob of this size fits on the disk. If the free space is unknown, it returns `true`, and the write
    /// fails if the disk is full.
    pub(crate) async fn has_space(&self, size_bytes: Option<u64>) -> bool {
        let has_space = self.parts.store.has_space(size_bytes.unwrap_or(1).max(1)).await;
        has_space.unwrap_or(true)
    }

    /// Returns how many bytes of blobs fit on the disk before images are evicted; `None` if the disk does not respond.
    pub(crate) async fn spare_bytes(&self) -> Option<u64> {
        self.parts.store.space().await.ok().map(bytes_before_eviction)
    }

    /// Whether fetching a lost blob would evict images, although no desired image needs the blob and no client has
    /// pulled it. The images of a restored backup may not all fit, and their source registries may be gone, so only a
    /// pull may evict other images for them.
    fn would_displace_images(&self, digest: &Digest, space: Space) -> bool {
        let state = self.parts.metadata.local();
        let record = |digest: &Digest| view::blob(&state, digest).ok().flatten();
        let Some(lost) = record(digest).filter(|record| record.present().is_none()) else {
            return false;
        };
        if self.misses.was_pulled(digest) {
            return false;
        }
        let is_desired = |image: &ImageReference| view::desired(&state, image).is_ok_and(|record| record.is_some());
        // A fill allocates its disk space only after its source has responded.
        let others = self.fills().into_iter().filter(|fill| fill.digest != *digest);
        let filling_bytes: u64 = others
            .filter_map(|fill| fill.total_bytes.or_else(|| Some(record(&fill.digest)?.size)))
            .sum();
        bytes_before_eviction(space) < lost.size + filling_bytes
            && view::images_of_blob(&state, digest).is_ok_and(|images| !images.iter().any(is_desired))
    }

    /// Whether this node would download the blob itself, from a source registry that is rate limiting and has no
    /// mirror.
    fn is_rate_limited(&self, repository: &Repository, digest: &Digest) -> bool {
        let sources = &self.parts.sources;
        self.parts.peers.view().downloads_itself(digest.as_str())
            && sources.is_limiting(repository)
            && !sources.has_mirrors(repository, Some(digest))
    }

    /// Returns the owner of a blob if the blob does not fit on the owner's disk. If the owner is another node and has
    /// enough free space, it starts to fetch the blob.
    pub(crate) async fn owner_without_space(
        &self,
        repository: &Repository,
        digest: &Digest,
        size_bytes: u64,
    ) -> Option<Ordinal> {
        let view = self.parts.peers.view();
        let owner = match view.owner(digest.as_str()) {
            Owner::ThisNode => return (!self.has_space(Some(size_bytes)).await).then(|| view.own()),
            Owner::Peer(owner) => owner,
        };
        let blob = (digest.clone(), Some(size_bytes));
        let reply = self.parts.peers.keep(owner, repository, &[blob]).await.ok()?;
        (reply.no_room > 0).then_some(owner)
    }

    /// Returns the rate that all transfers from other cache nodes share.
    pub(crate) fn copy_bytes_per_second(&self) -> NonZeroU64 {
        self.parts.copy_rate.bytes_per_second
    }

    /// Copies a blob from another cache node at the limited copy rate, unless the blob is already stored. Returns
    /// whether it is stored at the end.
    pub(crate) async fn copy_if_missing(&self, repository: &Repository, digest: &Digest, size_bytes: u64) -> bool {
        if self.find(digest).await.is_some() {
            return true;
        }
        // A running fill has already allocated its disk space.
        if self.fill_status(digest).is_none() && !self.has_space(Some(size_bytes)).await {
            return false;
        }
        let limit = LimitedCopy {
            rate: Arc::clone(&self.parts.copy_rate),
            fills: self.parts.fills.clone(),
            digest: digest.clone(),
        };
        let plan = self.plan_copy(repository, digest, Some(size_bytes));
        // The reader is dropped immediately, and the fill continues without it. A reader would count as a waiting
        // client, which lifts the rate limit.
        if let Err(error) = plan.and_then(|plan| self.attach(plan.limited(limit))) {
            tracing::debug!(digest = %digest, error = one_line(&error), "blob copy not started");
            return false;
        }
        self.parts.fills.ended(digest).await;
        self.find(digest).await.is_some()
    }

    /// Proposes a stored blob again if the replicated state does not have it as present: its first proposal was lost, or it
    /// is recorded as lost. The record is a proof for `repository`, which must be allowed to serve the blob.
    ///
    /// # Errors
    /// [`ReadError`].
    pub(crate) async fn propose_if_unrecorded(&self, repository: &Repository, stat: BlobStat) -> Result<(), ReadError> {
        let record = view::blob(&self.parts.metadata.local(), &stat.key.digest)?;
        let generation = match record.map(|record| record.state) {
            Some(BlobState::Present { .. }) => return Ok(()),
            Some(BlobState::Lost { .. }) if self.open(&stat.key).await.is_none() => return Ok(()),
            // The cluster never accepts the lost generation again, and this replica may have that generation.
            Some(BlobState::Lost { .. }) => self.parts.generations.next(),
            None => stat.key.generation,
        };
        // A state restored from a backup may not know the repository, and would treat it as public.
        let (state, digest) = (self.parts.metadata.local(), &stat.key.digest);
        let links = Links::of(&state, repository)?;
        let repository = if links.needs_delivery(digest)? && !links.is_claimed(digest)? {
            view::reserved_repository()
        } else {
            repository.clone()
        };
        self.parts.proposals.propose(Command::CommitBlob(CommitBlob {
            digest: stat.key.digest,
            size: stat.size_bytes,
            generation,
            repository,
            collection: None,
        }));
        Ok(())
    }

    /// Reads a complete blob from this node's disk, another node's replica or the object store, if it is within the
    /// size limit for manifests. After a `source_error` it also waits for an unhealthy object store.
    pub(crate) async fn read_small_anywhere(
        &self,
        repository: &Repository,
        digest: &Digest,
        source_error: Option<&PullError>,
    ) -> Option<Bytes> {
        if let Some(bytes) = self.read_small(digest).await {
            return Some(bytes);
        }
        let mut plan = self.plan_copy(repository, digest, None).ok()?;
        if let Some(error) = source_error {
            plan.object = Some(plan.object?.as_last_resort(error)?);
        }
        read_to_end(self.attach(plan).ok()?).await
    }

    /// Stores a blob of `repository` that is in memory, in the background. Calls `stored` after the blob was stored and
    /// proposed to the cluster.
    pub(crate) fn store_small(
        self: &Arc<Self>,
        repository: &Repository,
        digest: Digest,
        bytes: Bytes,
        stored: impl FnOnce() + Send + 'static,
    ) {
        let (own, repository) = (Arc::clone(self), repository.clone());
        self.parts.tasks.spawn_request(async move {
            let generation = own.parts.generations.next();
            let (key, size) = (BlobKey { digest, generation }, bytes.len() as u64);
            if let Err(error) = write_blob(own.parts.store.as_ref(), &key, bytes).await {
                tracing::warn!(blob = %key, error, "manifest not stored");
                return;
            }
            own.parts.proposals.propose(Command::CommitBlob(CommitBlob {
                digest: key.digest,
                size,
                generation,
                repository,
                collection: None,
            }));
            stored();
        });
    }
}

fn bytes_before_eviction(space: Space) -> u64 {
    space
        .free_bytes
        .saturating_sub(Thresholds::of(space.total_bytes).low_bytes / 2)
}

/// Returns `None` if the fill fails or has more bytes than a manifest may have.
async fn read_to_end(fill: FillReader) -> Option<Bytes> {
    let mut stream = fill.read(0, None);
    let mut content = BytesMut::new();
    while let Some(bytes) = stream.next().await {
        content.extend_from_slice(&bytes.ok()?);
        if content.len() > MANIFEST_SIZE_BYTES_MAX {
            return None;
        }
    }
    Some(content.freeze())
}

/// Stores a blob, or returns the reason why it is not stored.
async fn write_blob(store: &dyn BlobStore, key: &BlobKey, bytes: Bytes) -> Result<(), String> {
    let write = async {
        let mut writer = store.begin_write(key, Some(bytes.len() as u64)).await?;
        writer.append(vec![bytes]).await?;
        Ok(writer)
    };
    let writer = write.await.map_err(|error: WriteError| one_line(&error))?;
    let verified = writer.verify().map_err(|mismatch| mismatch.to_string())?;
    let stored = verified.commit().await;
    stored.map(|_| ()).map_err(|error| one_line(&error))
}
