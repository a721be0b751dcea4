//! Where images are read from.

use async_trait::async_trait;
use bytes::Bytes;
use futures::stream::BoxStream;
use oci::{Digest, ManifestReference, MediaType, RawManifest, Repository, Tag};
use serde::Deserialize;
use serde::de::IgnoredAny;

use crate::error::{Result, TransferError};

pub type BlobStream = BoxStream<'static, Result<Bytes>>;

/// Which parts of a multi-platform image a source usually lacks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Gaps {
    /// A missing platform is lost.
    None,
    /// Half a platform is damage.
    WholePlatforms,
    /// It has what was pulled, and the state of one platform says nothing about the other platforms.
    Any,
}

/// Registries, the cache, an archive, or the content stores of Kubernetes nodes. Each has its own timeouts.
#[async_trait]
pub trait Source: Send + Sync {
    /// Returns what completes the sentence "it is not in ...".
    fn name(&self, repository: &Repository) -> String;

    fn gaps(&self) -> Gaps {
        Gaps::WholePlatforms
    }

    /// Returns a manifest that matches its digest, or `None` if there is none.
    async fn manifest(&self, repository: &Repository, reference: &ManifestReference) -> Result<Option<RawManifest>>;

    /// Returns the unverified bytes of a blob from `offset` on.
    async fn blob(&self, repository: &Repository, digest: &Digest, offset: u64) -> Result<BlobStream>;

    /// Returns `false` if a blob is known to be missing. Runtimes keep the manifests of other platforms without layers.
    async fn may_have_blob(&self, _digest: &Digest) -> Result<bool> {
        Ok(true)
    }

    async fn referrers(&self, _repository: &Repository, _subject: &Digest) -> Result<Vec<Digest>> {
        Ok(Vec::new())
    }

    /// Returns some tags that follow `last`, or none at the end.
    async fn tags_after(&self, _repository: &Repository, _last: Option<&Tag>) -> Result<Vec<Tag>> {
        Ok(Vec::new())
    }

    /// Whether the tags that were listed last came from a cache whose own source has not confirmed them.
    fn is_list_stale(&self, _repository: &Repository) -> bool {
        false
    }
}

/// Verifies a manifest from a file, and finds its media type in its content.
///
/// # Errors
/// If the bytes do not match the digest.
pub fn manifest_of(bytes: Bytes, digest: &Digest) -> Result<RawManifest> {
    #[derive(Default, Deserialize)]
    #[serde(rename_all = "camelCase")]
    struct Fields {
        media_type: Option<MediaType>,
        manifests: Option<IgnoredAny>,
    }
    let fields: Fields = serde_json::from_slice(&bytes).unwrap_or_default();
    let implied = fields
        .manifests
        .map_or(MediaType::OCI_MANIFEST, |_| MediaType::OCI_INDEX);
    let media_type = fields
        .media_type
        .unwrap_or_else(|| implied.parse().expect("a valid media type"));
    RawManifest::verified(bytes, media_type, digest).map_err(TransferError::new)
}
