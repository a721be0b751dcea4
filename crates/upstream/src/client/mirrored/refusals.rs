//! Decides which mirrors are asked after the source has answered 401, 403 or 404.
//!
//! A registry gives these answers for a deleted or forbidden image, but also during an outage of its logins or behind an
//! ingress without a backend. A second request tells the cases apart.

use std::time::Duration;

use oci::{Digest, ManifestReference, RawManifest, Repository, Tag};
use tokio::time::timeout;

use super::MirroredClient;
use super::mirrors::Mirrors;
use crate::client::RegistryClient;
use crate::error::{Target, UpstreamError};

/// Timeout of the second request. The source's error is held back until that request ends.
const CHECK_TIMEOUT: Duration = Duration::from_secs(5);

impl MirroredClient {
    /// Returns true if a mirror may deliver `digest`, or a tag of `repository`, although the source has refused it.
    pub fn has_mirrors_after_refusal(&self, repository: &Repository, digest: Option<&Digest>) -> bool {
        let mirrors = Mirrors::of(self, repository, digest);
        mirrors.has_one_of_prefix() || (!mirrors.is_empty() && self.policy.is_public(repository))
    }

    /// Returns the manifest of `tag` at the mirror to which its repository has moved, unless that is the `known`
    /// manifest. The caller has seen that the source no longer has the tag. An unchanged tag costs only a `HEAD`
    /// request.
    pub async fn newer_at_successor(&self, repository: &Repository, tag: &Tag, known: &Digest) -> Option<RawManifest> {
        let mut mirrors = Mirrors::of(self, repository, None);
        mirrors.keep_only_of_prefix();
        let reference = &ManifestReference::Tag(tag.clone());
        let newer = |client: RegistryClient, at| async move {
            let digest = client.head_manifest(&at, reference).await?.digest;
            // Make sure that the source's 404 came from the registry: an ingress without a backend answers 404 too.
            if digest == *known || self.source.check_api(repository).await.is_err() {
                return Ok(None);
            }
            client
                .get_manifest(&at, &ManifestReference::Digest(digest))
                .await
                .map(Some)
        };
        let target = Target::new(repository.host.as_str(), format!("manifest {tag} of {repository}"));
        mirrors.first(&target, newer).await?
    }

    /// Removes the `mirrors` that must not be asked, and returns the failure to report. `None` if the refusal is final.
    pub(super) async fn choose_after_refusal(
        &self,
        repository: &Repository,
        refusal: &UpstreamError,
        mirrors: &mut Mirrors,
    ) -> Option<UpstreamError> {
        if !self.policy.is_public(repository) {
            mirrors.keep_only_of_prefix();
        }
        if mirrors.is_empty() {
            return None;
        }
        // A repository that has become private looks like an outage of the registry's logins. The mirrors are asked
        // anonymously, because a mirror's login might give access to that private repository.
        if matches!(refusal, UpstreamError::Denied { .. }) {
            mirrors.make_anonymous();
        }
        if let Ok(Some(outage)) = timeout(CHECK_TIMEOUT, self.outage(repository, refusal)).await {
            return Some(outage);
        }
        mirrors.keep_only_of_prefix();
        matches!(refusal, UpstreamError::NotFound { .. }).then(|| refusal.clone())
    }

    /// Returns the source's failure if it gives the same answer to a request that is not about the image.
    async fn outage(&self, repository: &Repository, refusal: &UpstreamError) -> Option<UpstreamError> {
        match refusal {
            UpstreamError::NotFound { .. } => {
                let failure = self.source.check_api(repository).await.err()?;
                (failure.failure_status() == Some(404)).then_some(failure)
            }
            UpstreamError::Denied { status: 401 | 403, .. } => {
                let failure = self.source.list_tags(repository, Some(1), None).await.err()?;
                matches!(failure, UpstreamError::Denied { status: 401 | 403, .. }).then(|| refusal.clone())
            }
            _ => None,
        }
    }
}
