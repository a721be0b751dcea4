//! Reads images from their source registries, or from one registry that has them under their full names.

use async_trait::async_trait;
use futures::{StreamExt, TryStreamExt};
use meta::Lookup;
use oci::{Digest, ManifestReference, RawManifest, Repository, SourceHost, Tag};
use upstream::{RegistryClient, UpstreamError};

use crate::error::{Result, TransferError, fail};
use crate::source::{BlobStream, Gaps, Source};

/// Limit of the pages in a list of referrers.
const PAGES_MAX: usize = 100;

pub struct Registries {
    pub client: RegistryClient,
    /// If set, all images are read from this registry, which serves them as `<host-port>/<name>`. The registry of
    /// kube-image-keeper v1 does that.
    pub only: Option<SourceHost>,
}

impl Registries {
    fn remote(&self, repository: &Repository) -> Result<Repository> {
        let Some(host) = &self.only else {
            return Ok(repository.clone());
        };
        let name = repository.to_string().replace(':', "-").parse();
        Ok(Repository::new(host.clone(), name.map_err(TransferError::new)?))
    }
}

#[async_trait]
impl Source for Registries {
    fn name(&self, repository: &Repository) -> String {
        self.only.as_ref().unwrap_or(&repository.host).to_string()
    }

    fn gaps(&self) -> Gaps {
        if self.only.is_some() {
            Gaps::WholePlatforms
        } else {
            Gaps::None
        }
    }

    async fn manifest(&self, repository: &Repository, reference: &ManifestReference) -> Result<Option<RawManifest>> {
        found(
            self.client.get_manifest(&self.remote(repository)?, reference).await,
            reference,
        )
    }

    async fn digest_of(&self, repository: &Repository, tag: &Tag) -> Result<Option<Digest>> {
        let reference = ManifestReference::Tag(tag.clone());
        let head = self.client.head_manifest(&self.remote(repository)?, &reference).await;
        Ok(found(head, &reference)?.map(|head| head.digest))
    }

    async fn blob(&self, repository: &Repository, digest: &Digest, offset: u64) -> Result<BlobStream> {
        let response = self.client.get_blob(&self.remote(repository)?, digest, offset).await?;
        Ok(response
            .stream
            .map_err(|error| TransferError::temporary(error.explanation()))
            .boxed())
    }

    async fn referrers(&self, repository: &Repository, subject: &Digest) -> Result<Vec<Digest>> {
        let (remote, mut referrers, mut last) = (self.remote(repository)?, Vec::new(), None);
        for _ in 0..PAGES_MAX {
            let page = match self.client.referrers(&remote, subject, None, last.as_ref()).await {
                Ok(Some(page)) => page,
                Ok(None) | Err(UpstreamError::Denied { .. }) => return Ok(referrers),
                Err(error) => return Err(error.into()),
            };
            let index = page.index.parse().map_err(TransferError::new)?;
            referrers.extend(index.children().iter().map(|child| child.digest.clone()));
            last = page.more_after;
            if last.is_none() {
                return Ok(referrers);
            }
        }
        fail(format!("their list has more than {PAGES_MAX} pages"))
    }

    async fn tags_after(&self, repository: &Repository, last: Option<&Tag>) -> Result<Vec<Tag>> {
        Ok(self.client.list_tags(&self.remote(repository)?, None, last).await?.tags)
    }

    fn is_list_stale(&self, repository: &Repository) -> bool {
        self.remote(repository)
            .is_ok_and(|remote| self.client.was_stale(&remote, None))
    }
}

/// Turns the answer that a manifest does not exist into `None`.
fn found<T>(answer: std::result::Result<T, UpstreamError>, reference: &ManifestReference) -> Result<Option<T>> {
    let is_signature = reference.tag().and_then(Lookup::subject_of).is_some();
    match answer {
        Err(UpstreamError::NotFound { .. }) => Ok(None),
        // Some registries answer "denied" instead of "not found" for a signature that does not exist.
        Err(UpstreamError::Denied { .. }) if is_signature => Ok(None),
        answer => Ok(Some(answer?)),
    }
}

/// These errors are permanent, because the registry client has already retried the request.
impl From<UpstreamError> for TransferError {
    fn from(error: UpstreamError) -> Self {
        Self::new(error.explanation())
    }
}
