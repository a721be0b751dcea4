//! A source whose manifests are downloaded only once, however often `kuik save` is repeated. Registries count each download
//! of a manifest against their rate limit, so a repeated command must spend its allowance on what is missing.

use std::sync::atomic::Ordering;
use std::sync::{Mutex, PoisonError};

use async_trait::async_trait;
use oci::{Digest, ManifestReference, RawManifest, Repository, Tag};

use super::ArchiveWriter;
use crate::archive::blob_path;
use crate::error::Result;
use crate::source::{BlobStream, Gaps, Source, manifest_of};

struct Resumed<'a> {
    source: &'a dyn Source,
    writer: &'a ArchiveWriter,
    /// Whether an earlier command has left anything. If not, asking for the digest of a tag first would gain nothing.
    has_earlier_work: bool,
    /// The downloaded manifests that are not on disk. They are written only after the source has failed, so that a mistake
    /// such as a wrong platform leaves no files.
    unsaved: Mutex<Vec<RawManifest>>,
}

impl ArchiveWriter {
    /// Returns a source that takes manifests from the work of earlier commands if it can, and keeps the manifests that it
    /// has downloaded if a download fails. `source` is still asked for the digest of each tag.
    pub fn resuming<'a>(&'a self, source: &'a dyn Source) -> impl Source + 'a {
        Resumed {
            source,
            writer: self,
            has_earlier_work: self.previous.is_some() || self.directory.join("blobs").exists(),
            unsaved: Mutex::default(),
        }
    }
}

impl Resumed<'_> {
    fn keep(&self, downloaded: &Result<Option<RawManifest>>) -> Result<()> {
        let mut unsaved = self.unsaved.lock().unwrap_or_else(PoisonError::into_inner);
        unsaved.extend(downloaded.iter().flatten().cloned());
        if downloaded.is_ok() && !self.writer.is_interrupted.load(Ordering::Relaxed) {
            return Ok(());
        }
        self.writer.is_interrupted.store(true, Ordering::Relaxed);
        for manifest in unsaved.drain(..) {
            // A lost or damaged file only costs another download, so it needs no sync.
            let path = self.writer.directory.join(blob_path(manifest.digest()));
            path.parent().map_or(Ok(()), super::create_directories)?;
            std::fs::write(path, manifest.bytes())?;
        }
        Ok(())
    }

    async fn kept(&self, repository: &Repository, digest: &Digest) -> Option<RawManifest> {
        if let Ok(bytes) = tokio::fs::read(self.writer.directory.join(blob_path(digest))).await
            && let Ok(manifest) = manifest_of(bytes.into(), digest)
        {
            return Some(manifest);
        }
        let reference = ManifestReference::Digest(digest.clone());
        self.writer
            .previous
            .as_ref()?
            .manifest(repository, &reference)
            .await
            .ok()?
    }
}

#[async_trait]
impl Source for Resumed<'_> {
    fn name(&self, repository: &Repository) -> String {
        self.source.name(repository)
    }

    fn gaps(&self) -> Gaps {
        self.source.gaps()
    }

    async fn manifest(&self, repository: &Repository, reference: &ManifestReference) -> Result<Option<RawManifest>> {
        let digest = match reference {
            ManifestReference::Digest(digest) => Some(digest.clone()),
            ManifestReference::Tag(tag) if self.has_earlier_work => {
                match self.source.digest_of(repository, tag).await {
                    Ok(None) => return Ok(None),
                    // A registry that cannot answer this way may still deliver the manifest.
                    digest => digest.unwrap_or_default(),
                }
            }
            ManifestReference::Tag(_) => None,
        };
        if let Some(digest) = digest
            && let Some(manifest) = self.kept(repository, &digest).await
        {
            return Ok(Some(manifest));
        }
        let downloaded = self.source.manifest(repository, reference).await;
        self.keep(&downloaded)?;
        downloaded
    }

    async fn blob(&self, repository: &Repository, digest: &Digest, offset: u64) -> Result<BlobStream> {
        self.source.blob(repository, digest, offset).await
    }

    async fn may_have_blob(&self, digest: &Digest) -> Result<bool> {
        self.source.may_have_blob(digest).await
    }

    async fn referrers(&self, repository: &Repository, subject: &Digest) -> Result<Vec<Digest>> {
        self.source.referrers(repository, subject).await
    }

    async fn tags_after(&self, repository: &Repository, last: Option<&Tag>) -> Result<Vec<Tag>> {
        self.source.tags_after(repository, last).await
    }
}
