//! Proofs that a repository has a blob. Without one, a client could read the layers of a private repository through
//! another repository, because the cache stores each blob once for all.
//!
//! A proof is a manifest of the repository that lists the blob, or a response of its source registry. The replicated
//! state records proofs as links; this node also remembers those that are not recorded yet.

use std::num::NonZeroUsize;
use std::sync::{Mutex, MutexGuard, PoisonError};

use lru::LruCache;
use meta::{Command, Link, view};
use oci::{Digest, RawManifest, Repository};

use super::Blobs;
use crate::error::PullError;

/// Limit of remembered proofs. A manifest lists some 10 blobs. A forgotten proof costs a request to the source
/// registry.
const PROOFS_MAX: NonZeroUsize = NonZeroUsize::new(16_384).expect("not zero");

/// The proofs that this node remembers until it restarts.
pub(super) struct RepositoryProofs(Mutex<LruCache<(Repository, Digest), ()>>);

impl RepositoryProofs {
    /// Remembers that `repository` has the blobs that its manifest lists.
    fn insert_manifest(&self, repository: &Repository, raw: &RawManifest) {
        let Ok(manifest) = raw.parse() else { return };
        let mut proofs = self.lock();
        for blob in manifest.blobs() {
            proofs.put((repository.clone(), blob.digest.clone()), ());
        }
    }

    /// Remembers that `repository` has a blob.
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

impl Default for RepositoryProofs {
    fn default() -> Self {
        Self(Mutex::new(LruCache::new(PROOFS_MAX)))
    }
}

impl Blobs {
    /// Remembers a manifest of `repository`, which proves that the repository has the blobs that it lists.
    pub(crate) fn remember_proofs(&self, repository: &Repository, raw: &RawManifest) {
        self.proofs.insert_manifest(repository, raw);
    }

    /// Returns an error unless `repository` has the blob. Without a proof, it asks the source registry and records the
    /// result.
    pub(super) async fn ensure_proven(&self, repository: &Repository, digest: &Digest) -> Result<(), PullError> {
        if self.is_proven(repository, digest)? {
            return Ok(());
        }
        // The source registry takes as long to deliver the blob itself, so waiting for its answer is the best option.
        let sources = &self.parts.sources;
        sources
            .head_blob(repository, digest, sources.response_timeout())
            .await?;
        self.proofs.insert(repository, digest);
        let link = Link {
            repository: repository.clone(),
            digest: digest.clone(),
        };
        self.parts.proposals.propose(Command::Link(link));
        Ok(())
    }

    /// Whether this node remembers a proof, or the replicated state records one.
    pub(super) fn is_proven(&self, repository: &Repository, digest: &Digest) -> Result<bool, PullError> {
        if self.proofs.contains(repository, digest) {
            return Ok(true);
        }
        let state = self.parts.metadata.local();
        let read = || match view::repository_id(&state, repository)? {
            Some(id) => view::is_linked(&state, id, digest),
            None => Ok(false),
        };
        read().map_err(|error: meta::ReadError| PullError::unreadable_state(&error))
    }
}
