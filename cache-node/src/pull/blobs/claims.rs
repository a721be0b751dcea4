//! Decides whether a repository may serve a cached blob. The cache stores each blob once, so without this check a
//! client could read the layers of a private repository through another repository (ADR 30).
//!
//! A blob that may be private must be delivered by the repository's own source registry. For any other blob a claim is
//! enough: a manifest of the repository that lists the blob, or a response of its source registry. The replicated state
//! records claims as links; this node also remembers the claims that are not recorded yet.

use std::num::NonZeroUsize;
use std::sync::{Mutex, MutexGuard, PoisonError};

use lru::LruCache;
use meta::view::Links;
use meta::{Command, Link, ReadError};
use oci::{Digest, RawManifest, Repository};

use super::Blobs;
use crate::error::PullError;
use crate::fill::Sharing;
use crate::request::RequestScope;

/// Limit of remembered claims. A manifest lists some 10 blobs. A forgotten claim costs a request to the source registry.
const CLAIMS_MAX: NonZeroUsize = NonZeroUsize::new(16_384).expect("not zero");

/// The claims that this node remembers until it restarts.
pub(super) struct Claims(Mutex<LruCache<(Repository, Digest), ()>>);

impl Claims {
    /// Remembers that `repository` claims a blob.
    pub(super) fn insert(&self, repository: &Repository, digest: &Digest) {
        self.lock().put((repository.clone(), digest.clone()), ());
    }

    fn contains(&self, repository: &Repository, digest: &Digest) -> bool {
        self.lock().get(&(repository.clone(), digest.clone())).is_some()
    }

    fn lock(&self) -> MutexGuard<'_, LruCache<(Repository, Digest), ()>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Default for Claims {
    fn default() -> Self {
        Self(Mutex::new(LruCache::new(CLAIMS_MAX)))
    }
}

impl Blobs {
    /// Remembers that `repository` claims the blobs that its manifest lists.
    pub(crate) fn remember_claims(&self, repository: &Repository, raw: &RawManifest) {
        let Ok(manifest) = raw.parse() else { return };
        for blob in manifest.blobs() {
            self.claims.insert(repository, &blob.digest);
        }
    }

    /// Returns whether `repository` may get the blob from elsewhere than its own source.
    pub(super) fn sharing(&self, repository: &Repository, digest: &Digest) -> Result<Sharing, PullError> {
        let state = self.parts.metadata.local();
        let needs_delivery = Links::of(&state, repository).and_then(|links| links.needs_delivery(digest));
        if needs_delivery.map_err(unreadable)? && !self.parts.fills.was_delivered(repository, digest) {
            Ok(Sharing::Exclusive)
        } else {
            Ok(Sharing::Shared)
        }
    }

    /// Returns an error unless `repository` claims the blob. Without a known claim, it asks the source registry and
    /// records the result.
    pub(super) async fn ensure_claimed(
        &self,
        repository: &Repository,
        digest: &Digest,
        request: RequestScope,
    ) -> Result<(), PullError> {
        if self.is_claimed(repository, digest)? {
            return Ok(());
        }
        if !request.may_ask_source() {
            return Err(PullError::not_cached());
        }
        // Fetching the blob from the source registry would take as long, so waiting for this answer is the best option.
        let sources = &self.parts.sources;
        sources
            .head_blob(repository, digest, sources.response_timeout())
            .await?;
        self.claims.insert(repository, digest);
        self.parts.proposals.propose(Command::Link(link(repository, digest)));
        Ok(())
    }

    /// Whether this node remembers a claim or a delivery, or the replicated state records one.
    pub(super) fn is_claimed(&self, repository: &Repository, digest: &Digest) -> Result<bool, PullError> {
        if self.claims.contains(repository, digest) || self.parts.fills.was_delivered(repository, digest) {
            return Ok(true);
        }
        let state = self.parts.metadata.local();
        let is_claimed = Links::of(&state, repository).and_then(|links| links.is_claimed(digest));
        is_claimed.map_err(unreadable)
    }

    /// Proposes again the proof that `repository` has the blob, if this node has seen the source registry deliver it
    /// but the replicated state has no record of that.
    pub(super) fn propose_lost_proof(&self, repository: &Repository, digest: &Digest) -> Result<(), PullError> {
        let state = self.parts.metadata.local();
        let is_proven = || Links::of(&state, repository)?.is_proven(digest);
        if self.parts.fills.was_delivered(repository, digest) && !is_proven().map_err(unreadable)? {
            let proof = Command::ProveLink(link(repository, digest));
            self.parts.proposals.propose(proof);
        }
        Ok(())
    }
}

fn link(repository: &Repository, digest: &Digest) -> Link {
    let (repository, digest) = (repository.clone(), digest.clone());
    Link { repository, digest }
}

fn unreadable(error: ReadError) -> PullError {
    PullError::unreadable_state(&error)
}
