//! Finds manifests by digest: in memory, in the replicated state or on disk, at the cache node that owns the digest, or
//! at the source registry or its mirrors. Records new manifests in the state.

mod entry;
mod storage;

use std::num::NonZeroUsize;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use daemon::runtime::one_line;
use distribution::Source;
use lru::LruCache;
use meta::{Candidate, Command, FeatureLevel, ManifestContent, PutManifest, view};
use oci::{Digest, ImageReference, ManifestReference, RawManifest, Repository};
use raft::MetaHandle;
use tokio::time::Instant;

use self::entry::EntryContent;
pub(crate) use self::entry::ManifestEntry;
use self::storage::{NotStored, StoredParts};
use crate::error::PullError;
use crate::peers::{Ordinal, Owner, Peers};
use crate::proposals::Proposals;
use crate::pull::blobs::Blobs;
use crate::pull::completion_queue::CompletionQueue;
use crate::request::RequestScope;
use crate::sources::Sources;
use crate::sources::downloads::Downloader;

/// Number of manifests cached in memory. The memory cache serves a manifest until the state has it, and saves reads of
/// the state. Most manifests are under 10 KiB.
const MEMORY_MANIFESTS_MAX: NonZeroUsize = NonZeroUsize::new(512).expect("512 is not zero");
/// Larger manifests are not cached in memory.
const MEMORY_MANIFEST_BYTES_MAX: usize = 64 << 10;
/// How often a manifest that is served from memory is looked up in the state. It may not be recorded yet, or not any more.
const RECORD_CHECK_EVERY: Duration = Duration::from_secs(10);
/// The interval that applies instead if the state has changed since the last lookup. A GC run may have deleted the
/// manifest, and this pull may be the only one that would cache it again.
const RECORD_CHECK_AFTER_CHANGES: Duration = Duration::from_millis(100);

/// A manifest, and where this request found it.
#[derive(Debug, Clone)]
pub(crate) struct FoundManifest {
    pub raw: RawManifest,
    pub source: Source,
}

/// A manifest in memory.
struct MemoryManifest {
    raw: RawManifest,
    /// When it was last looked up in the replicated state, and the applied log index at that time.
    checked: (Instant, u64),
}

impl MemoryManifest {
    /// Whether the caller should look the manifest up in the state now.
    fn take_due_check(&mut self, now: Instant, applied: u64) -> bool {
        let interval = if applied == self.checked.1 {
            RECORD_CHECK_EVERY
        } else {
            RECORD_CHECK_AFTER_CHANGES
        };
        let is_due = now.duration_since(self.checked.0) >= interval;
        if is_due {
            self.checked = (now, applied);
        }
        is_due
    }
}

/// Finds manifests by digest.
pub(crate) struct Manifests {
    metadata: MetaHandle,
    peers: Peers,
    sources: Arc<Sources>,
    blobs: Arc<Blobs>,
    proposals: Proposals,
    completion: CompletionQueue,
    memory: Mutex<LruCache<(Repository, Digest), MemoryManifest>>,
    not_stored: Mutex<LruCache<(Repository, ManifestReference), NotStored>>,
}

/// The dependencies of [`Manifests`].
pub(crate) struct ManifestParts {
    /// The replicated state.
    pub metadata: MetaHandle,
    /// The other cache nodes. Each digest has one cache node as its owner.
    pub peers: Peers,
    pub sources: Arc<Sources>,
    /// Stores manifests that are too large for the state.
    pub blobs: Arc<Blobs>,
    /// Records new manifests.
    pub proposals: Proposals,
    /// Fetches the blobs and manifests that a new manifest refers to.
    pub completion: CompletionQueue,
}

impl Manifests {
    pub(crate) fn new(parts: ManifestParts) -> Self {
        let ManifestParts {
            metadata,
            peers,
            sources,
            blobs,
            proposals,
            completion,
        } = parts;
        let memory = Mutex::new(LruCache::new(MEMORY_MANIFESTS_MAX));
        Self {
            metadata,
            peers,
            sources,
            blobs,
            proposals,
            completion,
            memory,
            not_stored: Mutex::new(LruCache::new(MEMORY_MANIFESTS_MAX)),
        }
    }

    /// Returns a manifest of `repository`.
    ///
    /// # Errors
    /// [`PullError::NotFound`] if the source does not have the manifest, or if this request may not go to the source;
    /// other [`PullError`]s otherwise.
    pub(crate) async fn by_digest(
        &self,
        repository: &Repository,
        digest: &Digest,
        request: RequestScope,
    ) -> Result<FoundManifest, PullError> {
        let raw = match self.cached(repository, digest, request, None).await? {
            Some(raw) => raw,
            None => match self.fetch(repository, digest, request).await {
                Ok(found) => return Ok(found),
                Err(error) => self
                    .cached(repository, digest, request, Some(&error))
                    .await?
                    .ok_or(error)?,
            },
        };
        let source = Source::Local;
        Ok(FoundManifest { raw, source })
    }

    /// Waits until a request for an uncached tag or manifest may go on.
    ///
    /// # Errors
    /// As [`RequestScope::allow_miss`].
    pub(crate) async fn admit_miss(&self, request: RequestScope) -> Result<(), PullError> {
        request.allow_miss()?;
        if request.begins_first_pull() {
            self.blobs.admit_first_pull().await;
        }
        Ok(())
    }

    /// Fetches a manifest through the digest's owner, or from the source.
    async fn fetch(
        &self,
        repository: &Repository,
        digest: &Digest,
        request: RequestScope,
    ) -> Result<FoundManifest, PullError> {
        self.admit_miss(request).await?;
        if !self.sources.allows_fetch(repository, digest, request.urgency()) {
            return Err(PullError::reserved_for_pulls(&repository.host));
        }
        if request.may_ask_owner()
            && let Owner::Peer(owner) = self.peers.view().owner(digest.as_str())
            && let Some(answer) = self.ask_owner(owner, repository, digest, request).await
        {
            return answer;
        }
        if !request.may_ask_source() {
            return Err(PullError::NotFound);
        }
        let _pass = self
            .sources
            .wait_for_turn(repository, Some(digest), request.urgency())
            .await;
        if !request.has_client() {
            self.sources.learn_limit(repository, digest).await;
            if !self.sources.allows_fetch(repository, digest, request.urgency()) {
                return Err(PullError::reserved_for_pulls(&repository.host));
            }
        }
        let raw = self
            .sources
            .fetch_manifest(repository, digest, request.urgency())
            .await?;
        self.store(repository, &raw, None);
        Ok(FoundManifest {
            raw,
            source: Source::Upstream,
        })
    }

    /// Returns a manifest that the cluster has. After a `source_error` it also waits for an unhealthy object store.
    ///
    /// # Errors
    /// [`PullError::Internal`] if the state cannot be read.
    async fn cached(
        &self,
        repository: &Repository,
        digest: &Digest,
        request: RequestScope,
        source_error: Option<&PullError>,
    ) -> Result<Option<RawManifest>, PullError> {
        let key = (repository.clone(), digest.clone());
        let applied = *self.metadata.applied().borrow();
        // A probe starts no download. So it must not count as the check that the next pull would make.
        let is_checking = request.may_ask_source();
        let cached = self.lock_memory().get_mut(&key).map(|cached| {
            let is_check_due = is_checking && cached.take_due_check(Instant::now(), applied);
            (cached.raw.clone(), is_check_due)
        });
        if let Some((raw, is_check_due)) = cached {
            if is_check_due {
                self.ensure_recorded(repository, &raw, request).await?;
            }
            return Ok(Some(raw));
        }
        let Some(ManifestEntry {
            media_type, content, ..
        }) = self.read_entry(repository, digest, request).await?
        else {
            return Ok(None);
        };
        let bytes = match content {
            EntryContent::Inline(bytes) => Some(bytes),
            EntryContent::Blob => self.blobs.read_small_anywhere(repository, digest, source_error).await,
        };
        let Some(bytes) = bytes else { return Ok(None) };
        let raw = match RawManifest::verified(bytes, media_type, digest) {
            Ok(raw) => raw,
            Err(error) => {
                tracing::error!(%digest, error = one_line(&error), "stored manifest is corrupt");
                return Ok(None);
            }
        };
        if is_checking {
            self.cache(repository, &raw);
        } else {
            self.blobs.remember_claims(repository, &raw);
        }
        Ok(Some(raw))
    }

    /// Proposes a manifest in memory again if the replicated state does not have it: there was no quorum when it was
    /// fetched, the proposal was lost, or it was removed as unused.
    async fn ensure_recorded(
        &self,
        repository: &Repository,
        raw: &RawManifest,
        request: RequestScope,
    ) -> Result<(), PullError> {
        if self.read_entry(repository, raw.digest(), request).await?.is_none() {
            self.store(repository, raw, None);
        }
        Ok(())
    }

    /// Returns the entry of a manifest that `repository` may serve, and queues its image for completion if it needs
    /// that. No scan finds an image that has no tag.
    async fn read_entry(
        &self,
        repository: &Repository,
        digest: &Digest,
        request: RequestScope,
    ) -> Result<Option<ManifestEntry>, PullError> {
        let state = self.metadata.local();
        let entry = match state.read_from_memory(|state| ManifestEntry::read(&state, repository, digest)) {
            Some(entry) => entry,
            None => {
                let (repository, digest) = (repository.clone(), digest.clone());
                let read = state.read_from_disk(move |state| ManifestEntry::read(&state, &repository, &digest));
                read.await.map_err(|error| PullError::unreadable_state(&error))?
            }
        };
        let entry = entry.map_err(|error| PullError::unreadable_state(&error))?;
        if request.may_ask_source() && entry.as_ref().is_some_and(|entry| entry.needs_completion) {
            self.completion.complete(repository, digest);
        }
        Ok(entry)
    }

    /// Returns `None` if the owner could not answer.
    async fn ask_owner(
        &self,
        owner: Ordinal,
        repository: &Repository,
        digest: &Digest,
        request: RequestScope,
    ) -> Option<Result<FoundManifest, PullError>> {
        let reference = ManifestReference::Digest(digest.clone());
        match self.peers.manifest(owner, repository, &reference, request).await {
            Ok((raw, _)) => {
                self.sources.downloads().note(digest, Downloader::Peer(owner));
                self.cache(repository, &raw);
                Some(Ok(FoundManifest {
                    raw,
                    source: Source::Peer,
                }))
            }
            Err(PullError::Unavailable { why, .. }) => {
                tracing::debug!(peer = owner, %digest, why, "manifest owner unavailable");
                None
            }
            Err(error) => Some(Err(error)),
        }
    }

    /// Caches a manifest that was fetched from the source: in memory immediately, and in the cluster with all that it
    /// refers to, unless it is [`NotStored`].
    ///
    /// `candidate` is the tag that now points to it.
    pub(crate) fn store(&self, repository: &Repository, raw: &RawManifest, candidate: Option<Candidate>) {
        let reference = match &candidate {
            Some(candidate) => ManifestReference::Tag(candidate.tag.clone()),
            None => ManifestReference::Digest(raw.digest().clone()),
        };
        let key = (repository.clone(), reference);
        if raw.parse().is_ok() {
            self.cache(repository, raw);
        }
        let StoredParts { content, blob } = match self.stored_parts(raw) {
            Ok(parts) => parts,
            Err(why) => {
                tracing::debug!(%repository, digest = %raw.digest(), %why, "manifest not cached");
                self.lock_not_stored().put(key, why);
                return;
            }
        };
        self.lock_not_stored().pop(&key);
        let put = put_command(repository, raw, content, candidate);
        if let Some(bytes) = blob {
            let proposals = self.proposals.clone();
            self.blobs
                .store_small(repository, raw.digest().clone(), bytes, move || {
                    proposals.propose(put);
                });
        } else {
            self.proposals.propose(put);
        }
        self.completion.complete(repository, raw.digest());
    }

    /// Stores a manifest again that was removed from the replicated state while a client pulled its image. Does nothing if
    /// it is not in memory any more; the next pull fetches it.
    pub(crate) fn store_again(&self, repository: &Repository, digest: &Digest, candidate: Option<Candidate>) {
        let key = (repository.clone(), digest.clone());
        let cached = self.lock_memory().get(&key).map(|cached| cached.raw.clone());
        if let Some(raw) = cached {
            self.store(repository, &raw, candidate);
        }
    }

    /// Checks that a manifest can be cached.
    ///
    /// # Errors
    /// [`NotStored`] if it is only passed on to clients.
    pub(crate) fn check_storable(&self, raw: &RawManifest) -> Result<(), NotStored> {
        self.stored_parts(raw).map(drop)
    }

    /// Returns why an image was not cached, if this node has recently served its manifest without caching it.
    pub(crate) fn why_not_stored(&self, image: &ImageReference) -> Option<NotStored> {
        let key = (image.repository.clone(), image.manifest());
        self.lock_not_stored().peek(&key).cloned()
    }

    pub(crate) fn stored_parts(&self, raw: &RawManifest) -> Result<StoredParts, NotStored> {
        // If the level cannot be read, assume the lowest: some nodes might misread the entry.
        let level = view::feature_level(&self.metadata.local()).unwrap_or(FeatureLevel::FIRST);
        StoredParts::split(raw, level)
    }

    /// Caches a manifest in memory unless it is large, and remembers that `repository` claims the blobs that it names.
    fn cache(&self, repository: &Repository, raw: &RawManifest) {
        self.blobs.remember_claims(repository, raw);
        if raw.bytes().len() <= MEMORY_MANIFEST_BYTES_MAX {
            let cached = MemoryManifest {
                raw: raw.clone(),
                checked: (Instant::now(), *self.metadata.applied().borrow()),
            };
            self.lock_memory()
                .put((repository.clone(), raw.digest().clone()), cached);
        }
    }

    fn lock_not_stored(&self) -> MutexGuard<'_, LruCache<(Repository, ManifestReference), NotStored>> {
        self.not_stored.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn lock_memory(&self) -> MutexGuard<'_, LruCache<(Repository, Digest), MemoryManifest>> {
        self.memory.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn put_command(
    repository: &Repository,
    raw: &RawManifest,
    content: ManifestContent,
    candidate: Option<Candidate>,
) -> Command {
    Command::PutManifest(PutManifest {
        repository: repository.clone(),
        digest: raw.digest().clone(),
        media_type: raw.media_type().clone(),
        content,
        candidate_of: candidate,
    })
}
