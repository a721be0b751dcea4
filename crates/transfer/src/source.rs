//! Where images are read from.

use async_trait::async_trait;
use bytes::Bytes;
use futures::stream::BoxStream;
use oci::{Digest, ManifestReference, MediaType, RawManifest, Repository, Tag};
use serde::Deserialize;
use serde::de::IgnoredAny;

use crate::error::{Result, TransferError};

pub type BlobStream = BoxStream<'static, Result<Bytes>>;

/// Which parts of a multi-platform image a source may lack in normal operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Gaps {
    /// The source should have every platform, as a registry does. A missing platform is reported as lost.
    None,
    /// The source may leave out whole platforms, as an archive does. A platform that has some of its own layers but
    /// lacks another blob means that the source is damaged.
    WholePlatforms,
    /// The source has only what was pulled, as the cache or a Kubernetes node does. An incomplete platform is skipped,
    /// and does not affect the other platforms.
    Any,
}

/// A place to read images from: registries, the cache, an archive, or the content stores of Kubernetes nodes. Each
/// implementation applies its own timeouts.
#[async_trait]
pub trait Source: Send + Sync {
    /// Returns the name of the source for messages such as "it is not in NAME", for example "the archive".
    fn name(&self, repository: &Repository) -> String;

    fn gaps(&self) -> Gaps {
        Gaps::WholePlatforms
    }

    /// Returns a manifest that matches its digest, or `None` if there is none.
    async fn manifest(&self, repository: &Repository, reference: &ManifestReference) -> Result<Option<RawManifest>>;

    /// Returns the digest of a tag, or `None` if there is no such tag. A registry answers without counting a pull.
    async fn digest_of(&self, repository: &Repository, tag: &Tag) -> Result<Option<Digest>> {
        let manifest = self.manifest(repository, &ManifestReference::Tag(tag.clone())).await?;
        Ok(manifest.map(|manifest| manifest.digest().clone()))
    }

    /// Returns the unverified bytes of a blob from `offset` on.
    async fn blob(&self, repository: &Repository, digest: &Digest, offset: u64) -> Result<BlobStream>;

    /// Returns `false` if a blob is known to be missing. A manifest does not imply that its blobs are there: container
    /// runtimes keep the manifests of other platforms, but not their layers.
    async fn may_have_blob(&self, _digest: &Digest) -> Result<bool> {
        Ok(true)
    }

    async fn referrers(&self, _repository: &Repository, _subject: &Digest) -> Result<Vec<Digest>> {
        Ok(Vec::new())
    }

    /// Returns the next page of tags after `last`. The page is empty at the end of the list.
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
