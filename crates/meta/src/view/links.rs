//! Which repository may serve which blob or manifest (ADR 30).
//!
//! The cache stores each digest once. A source registry can claim any digest, so a claim alone lets a repository serve
//! only content that is public. Other content needs a proof: the repository's own source has delivered the bytes.

use oci::{Digest, Repository};

use crate::family::Family;
use crate::id::RepositoryId;
use crate::read::{Read, ReadError};
use crate::record::{self, LinkKind, PublicIn, Visibility, link_key};
use crate::view;

/// The host under which cache nodes copy and record blobs among themselves. No client may use its repositories.
pub const RESERVED_HOST: &str = "kuik.local";

/// Returns the repository for replication between cache nodes. Its links give nobody access.
pub fn reserved_repository() -> Repository {
    let name = format!("{RESERVED_HOST}/copies");
    name.parse().expect("a valid repository")
}

/// The links of one repository.
pub struct Links<'a, R> {
    state: &'a R,
    /// `None` if nothing is recorded about the repository.
    id: Option<RepositoryId>,
}

impl<'a, R: Read> Links<'a, R> {
    /// Looks up a repository.
    ///
    /// # Errors
    /// [`ReadError`], as all methods here.
    pub fn of(state: &'a R, repository: &Repository) -> Result<Self, ReadError> {
        let id = view::repository_id(state, repository)?;
        Ok(Self { state, id })
    }

    /// Whether the repository has a link to `digest`, even if the link is only a claim.
    ///
    /// # Errors
    /// [`ReadError`].
    pub fn is_claimed(&self, digest: &Digest) -> Result<bool, ReadError> {
        Ok(self.kind(digest)?.is_some())
    }

    /// Whether the repository may serve `digest` permanently, whatever becomes of other repositories.
    ///
    /// # Errors
    /// [`ReadError`].
    pub fn is_proven(&self, digest: &Digest) -> Result<bool, ReadError> {
        Ok(self.kind(digest)? == Some(LinkKind::Proven))
    }

    /// Whether the repository may serve the cached `digest` now.
    ///
    /// # Errors
    /// [`ReadError`].
    pub fn may_serve(&self, digest: &Digest) -> Result<bool, ReadError> {
        match self.kind(digest)? {
            Some(LinkKind::Proven) => Ok(true),
            Some(LinkKind::Claimed) => is_public(self.state, digest),
            None => Ok(false),
        }
    }

    /// Whether the repository's own source must deliver `digest` before the repository may serve it.
    ///
    /// # Errors
    /// [`ReadError`].
    pub fn needs_delivery(&self, digest: &Digest) -> Result<bool, ReadError> {
        Ok(requires_proofs(self.state)? && !self.is_proven(digest)? && !has_public_repository(self.state, digest)?)
    }

    /// Returns the manifest `digest` if the repository may serve it.
    ///
    /// # Errors
    /// [`ReadError`].
    pub fn manifest(&self, digest: &Digest) -> Result<Option<record::ManifestRecord>, ReadError> {
        if self.may_serve(digest)? {
            view::manifest(self.state, digest)
        } else {
            Ok(None)
        }
    }

    fn kind(&self, digest: &Digest) -> Result<Option<LinkKind>, ReadError> {
        self.id.map_or(Ok(None), |id| link_kind(self.state, id, digest))
    }
}

/// Whether the cache may hold private content, so that a claim is not enough.
pub(crate) fn requires_proofs(state: &impl Read) -> Result<bool, ReadError> {
    Ok(view::cluster(state)?.is_some_and(|cluster| cluster.proofs_since_ms.is_some()))
}

pub(crate) fn link_kind(
    state: &impl Read,
    repository: RepositoryId,
    digest: &Digest,
) -> Result<Option<LinkKind>, ReadError> {
    let value = state.get(Family::Links, &link_key(repository, digest))?;
    Ok(value.map(|value| LinkKind::from_value(&value)))
}

/// Whether everybody can get `digest` from the cache anyway. Content that is not stored yet may turn out to be private.
pub(crate) fn is_public(state: &impl Read, digest: &Digest) -> Result<bool, ReadError> {
    if requires_proofs(state)? {
        has_public_repository(state, digest)
    } else {
        Ok(view::blob(state, digest)?.is_some() || view::manifest(state, digest)?.is_some())
    }
}

/// Whether the repository that is recorded to serve `digest` to everybody still does.
pub(crate) fn has_public_repository(state: &impl Read, digest: &Digest) -> Result<bool, ReadError> {
    match record::get::<PublicIn>(state, PublicIn::key(digest))? {
        Some(PublicIn(repository)) => is_open(state, repository),
        None => Ok(false),
    }
}

/// Whether every Kubernetes node may pull from a repository.
pub(crate) fn is_open(state: &impl Read, repository: RepositoryId) -> Result<bool, ReadError> {
    let Some(repository) = view::repository(state, repository)? else {
        return Ok(false);
    };
    let is_private = matches!(view::visibility(state, &repository)?, Some(Visibility::Private { .. }));
    Ok(!is_private && repository.host.as_str() != RESERVED_HOST)
}
