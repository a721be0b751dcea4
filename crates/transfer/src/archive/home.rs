//! The part of an input that one image comes from. Whether a platform was left out on purpose depends on the files of the
//! image's own archive, and not on the archives beside it.

use std::collections::BTreeSet;

use async_trait::async_trait;
use oci::{Digest, ManifestReference, RawManifest, Repository};

use super::Archive;
use crate::error::Result;
use crate::source::{BlobStream, Source};

pub(super) struct Home<'a> {
    pub(super) archive: &'a Archive,
    /// The positions in [`Archive::files`] of the tars and directories that list the image.
    pub(super) positions: &'a BTreeSet<usize>,
}

impl Home<'_> {
    /// In a truncated tar, a missing file is an error, so that it is not mistaken for a platform that was left out.
    fn check_missing(&self, digest: &Digest) -> Result<()> {
        let checked = self.archive.check_whole(self.positions);
        checked.map_err(|error| error.of(format_args!("blob {digest}")))
    }
}

#[async_trait]
impl Source for Home<'_> {
    fn name(&self, repository: &Repository) -> String {
        self.archive.name(repository)
    }

    async fn manifest(&self, repository: &Repository, reference: &ManifestReference) -> Result<Option<RawManifest>> {
        let manifest = self.archive.manifest(repository, reference).await?;
        if let (None, Some(digest)) = (&manifest, reference.digest()) {
            self.check_missing(digest)?;
        }
        Ok(manifest)
    }

    async fn blob(&self, repository: &Repository, digest: &Digest, offset: u64) -> Result<BlobStream> {
        self.archive.blob(repository, digest, offset).await
    }

    async fn may_have_blob(&self, digest: &Digest) -> Result<bool> {
        let has_it = |position: &usize| self.archive.blobs.contains_key(&(digest.clone(), *position));
        if self.positions.iter().any(has_it) {
            return self.archive.may_have_blob(digest).await;
        }
        self.check_missing(digest).map(|()| false)
    }
}
