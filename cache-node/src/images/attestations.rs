//! Caches the attestation of each cached platform, together with its list of referrers and its signatures. Docker 29
//! fails a pull without them, although most other clients never request them.
//!
//! An attestation must not put its image at risk. Once the attestation's manifest is recorded, the index counts as
//! incomplete until the attestation's blobs are stored. So the blobs are fetched first, and the manifest is recorded
//! only if that succeeds. After a failure, [`backfill`] tries again.

pub(crate) mod backfill;
mod lacking;

use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use daemon::runtime::one_line;
use daemon::task::TaskSet;
use meta::ManifestReferences;
use oci::{Digest, RawManifest, Repository};
use raft::MetaHandle;
use tokio::time::{Instant, sleep, timeout};
use upstream::Work;

use self::lacking::{
    attestations_in, has_manifest, has_unknown_platform, is_stored, lacks_parts, referrers_tag, signatures_in,
};
use crate::error::PullError;
use crate::peers::Peers;
use crate::pull::blobs::{Blobs, FetchOutcome};
use crate::pull::completion_queue::CompletionQueue;
use crate::pull::manifests::Manifests;
use crate::pull::referrers::{Referrers, ReferrersRequest};
use crate::pull::tags::Tags;
use crate::request::{RequestScope, Urgency};
use crate::sources::Sources;

/// How long a new image waits for its attestations before it counts as complete without them.
const AWAITED_FOR: Duration = Duration::from_secs(10);
/// How long a node that does not own an index waits before it fetches an attestation, so that the owner goes first.
const OWNER_FIRST_FOR: Duration = Duration::from_secs(2);
/// Timeout for one attestation with all its parts. An SBOM may have tens of megabytes.
const FETCH_TIMEOUT: Duration = Duration::from_mins(5);
/// How long to wait, after a blob was downloaded, until the replicated state records it.
const RECORDED_WITHIN: Duration = Duration::from_secs(3);
/// Limit of the remembered attempts. The attestations of further images are left to the backfill.
const ATTEMPTS_MAX: usize = 1024;

/// Fetches attestations.
pub(crate) struct Attestations {
    pub metadata: MetaHandle,
    pub peers: Peers,
    pub sources: Arc<Sources>,
    pub manifests: Arc<Manifests>,
    pub blobs: Arc<Blobs>,
    pub tags: Arc<Tags>,
    pub referrers: Arc<Referrers>,
    pub completion: CompletionQueue,
    pub tasks: TaskSet,
    pub attempts: Attempts,
}

/// The attempts to fetch attestations.
#[derive(Default)]
pub(crate) struct Attempts {
    /// When each recent attempt began, and whether it has ended.
    recent: Mutex<HashMap<(Repository, Digest), (Instant, bool)>>,
    /// Whether an attempt for a new image has failed or was skipped since the last scan of the backfill.
    should_retry: AtomicBool,
}

impl Attestations {
    /// Starts to fetch the attestations of `platforms`, which are children of `index`. Returns whether the completion
    /// of the index should still wait for an attestation. The index is queued for completion when an attempt ends.
    pub(crate) async fn are_awaited(
        self: &Arc<Self>,
        repository: &Repository,
        index: &Digest,
        platforms: &[Digest],
    ) -> bool {
        let listed = self.lacking(repository, index).await.unwrap_or_default();
        let mut are_awaited = false;
        for (_, attestation) in listed.into_iter().filter(|(platform, _)| platforms.contains(platform)) {
            are_awaited |= self.is_awaited(repository, index, attestation);
        }
        are_awaited
    }

    fn is_awaited(self: &Arc<Self>, repository: &Repository, index: &Digest, attestation: Digest) -> bool {
        let (key, mut attempts) = ((repository.clone(), attestation), self.attempts.lock());
        attempts.retain(|_, (began_at, _)| began_at.elapsed() < FETCH_TIMEOUT);
        if let Some((began_at, has_ended)) = attempts.get(&key) {
            return !has_ended && began_at.elapsed() < AWAITED_FOR;
        }
        if attempts.len() >= ATTEMPTS_MAX {
            self.attempts.should_retry.store(true, Ordering::Relaxed);
            return false;
        }
        attempts.insert(key.clone(), (Instant::now(), false));
        let (own, index) = (Arc::clone(self), index.clone());
        let attempt = async move {
            if !own.peers.view().may_own(index.as_str()) {
                sleep(OWNER_FIRST_FOR).await;
            }
            if !own.fetch(&key.0, &key.1, Work::Request).await {
                own.attempts.should_retry.store(true, Ordering::Relaxed);
            }
            own.attempts
                .lock()
                .entry(key.clone())
                .and_modify(|(_, has_ended)| *has_ended = true);
            own.completion.complete(&key.0, &index);
        };
        let stop = self.tasks.stop_token();
        self.tasks.spawn("attestation", async move {
            stop.run_until_cancelled(attempt).await;
        });
        true
    }

    /// Returns each cached platform of `index` whose attestation lacks a part, together with that attestation.
    async fn lacking(&self, repository: &Repository, index: &Digest) -> Result<Vec<(Digest, Digest)>, PullError> {
        let unreadable = |error| PullError::unreadable_state(&error);
        if !has_unknown_platform(&self.metadata.local(), index).map_err(unreadable)? {
            return Ok(Vec::new());
        }
        let raw = self
            .manifests
            .by_digest(repository, index, RequestScope::probe())
            .await?
            .raw;
        let (state, mut lacking) = (self.metadata.local(), Vec::new());
        for (platform, attestation) in attestations_in(&raw) {
            if has_manifest(&state, repository, &platform).map_err(unreadable)?
                && lacks_parts(&state, repository, &attestation).map_err(unreadable)?
            {
                lacking.push((platform, attestation));
            }
        }
        Ok(lacking)
    }

    /// Fetches the missing parts of an attestation. Returns whether the attestation is cached afterwards.
    async fn fetch(&self, repository: &Repository, attestation: &Digest, work: Work) -> bool {
        let fetch = Fetch {
            parts: self,
            repository,
            work,
        };
        let fetched = timeout(FETCH_TIMEOUT, Box::pin(fetch.attestation(attestation))).await;
        let fetched = fetched.unwrap_or_else(|elapsed| Err(PullError::Timeout(elapsed.to_string())));
        if let Err(error) = &fetched {
            tracing::debug!(%repository, %attestation, error = one_line(error), "attestation not cached");
        }
        fetched.is_ok()
    }
}

impl Attempts {
    fn lock(&self) -> MutexGuard<'_, HashMap<(Repository, Digest), (Instant, bool)>> {
        self.recent.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The requests for one attestation.
struct Fetch<'a> {
    parts: &'a Attestations,
    repository: &'a Repository,
    work: Work,
}

impl Fetch<'_> {
    async fn attestation(&self, attestation: &Digest) -> Result<(), PullError> {
        let lacks_parts = lacks_parts(&self.parts.metadata.local(), self.repository, attestation);
        if !lacks_parts.map_err(|error| PullError::unreadable_state(&error))? {
            return Ok(());
        }
        self.manifest(attestation).await?;
        for signature in signatures_in(&self.referrers(attestation).await?) {
            self.manifest(&signature).await?;
        }
        Ok(())
    }

    /// Caches a manifest and its blobs. The manifest is recorded last, when all blobs are stored.
    async fn manifest(&self, digest: &Digest) -> Result<(), PullError> {
        let (
            Attestations {
                metadata,
                sources,
                manifests,
                ..
            },
            repository,
        ) = (self.parts, self.repository);
        if has_manifest(&metadata.local(), repository, digest).map_err(|error| PullError::unreadable_state(&error))? {
            return Ok(());
        }
        self.wait_for_turn().await;
        sources.learn_limit(repository, digest).await;
        if !sources.has_spare_pulls(repository, digest) {
            return Err(PullError::reserved_for_pulls(&repository.host));
        }
        let raw = sources.fetch_manifest(repository, digest, Urgency::Background).await?;
        self.blobs_of(&raw).await?;
        manifests.store(repository, &raw, None);
        Ok(())
    }

    async fn blobs_of(&self, raw: &RawManifest) -> Result<(), PullError> {
        let manifest = raw.parse().map_err(|error| PullError::Corrupt(error.to_string()))?;
        let (blobs, metadata) = (&self.parts.blobs, &self.parts.metadata);
        for blob in ManifestReferences::of(&manifest)
            .blobs
            .iter()
            .filter(|blob| blob.required)
        {
            let is_stored = || is_stored(&metadata.local(), self.repository, &blob.digest).unwrap_or(false);
            if is_stored() {
                continue;
            }
            self.wait_for_turn().await;
            let outcome = blobs
                .fetch_if_missing(self.repository, &blob.digest, Some(blob.size))
                .await;
            blobs.fill_ended(self.repository, &blob.digest).await;
            let mut applied = metadata.applied();
            let recorded = timeout(RECORDED_WITHIN, applied.wait_for(|_| is_stored()));
            if matches!(outcome, FetchOutcome::NoRoom | FetchOutcome::RateLimited) || recorded.await.is_err() {
                return Err(PullError::unavailable(format!(
                    "the blob {} was not stored",
                    blob.digest
                )));
            }
        }
        Ok(())
    }

    /// Returns the index that lists the referrers of `subject`, or empty bytes if there is no such index. The
    /// registry's answers are cached as if a client had asked.
    async fn referrers(&self, subject: &Digest) -> Result<Bytes, PullError> {
        let request = ReferrersRequest {
            repository: self.repository.clone(),
            subject: subject.clone(),
            artifact_type: None,
            last: None,
        };
        self.wait_for_turn().await;
        if let Some(answer) = self.parts.referrers.list(request, RequestScope::background()).await? {
            return Ok(answer.index);
        }
        let Some(tag) = referrers_tag(subject) else {
            return Ok(Bytes::new());
        };
        self.wait_for_turn().await;
        match self
            .parts
            .tags
            .by_tag(self.repository, &tag, RequestScope::background())
            .await
        {
            Ok(answer) => Ok(answer.raw.bytes().clone()),
            Err(PullError::NotFound) => Ok(Bytes::new()),
            Err(error) => Err(error),
        }
    }

    /// Waits until the registry's gate, which enforces its limits, admits this kind of work. The gate's pass is dropped
    /// at once, because the request that follows may have to take a pass itself.
    async fn wait_for_turn(&self) {
        self.parts
            .sources
            .gate_for(self.repository, None)
            .enter(self.work, None)
            .await;
    }
}
