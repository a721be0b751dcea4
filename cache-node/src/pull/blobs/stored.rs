//! Finds and reads blobs on this node's disk.

use bytes::{Bytes, BytesMut};
use daemon::runtime::one_line;
use futures::TryStreamExt;
use oci::{Digest, MANIFEST_SIZE_BYTES_MAX};

use super::Blobs;
use crate::blob_store::{BlobKey, BlobReader, BlobStat, ReadError};

impl Blobs {
    /// Finds a blob on this node's disk. If the disk fails, the blob counts as missing.
    pub(crate) async fn find(&self, digest: &Digest) -> Option<BlobStat> {
        match self.parts.store.find(digest).await {
            Ok(stat) => stat,
            Err(error) => {
                tracing::warn!(digest = %digest, error = one_line(&error), "blob lookup on disk failed");
                None
            }
        }
    }

    pub(super) async fn open(&self, key: &BlobKey) -> Option<Box<dyn BlobReader>> {
        match self.parts.store.open(key).await {
            Ok(reader) => Some(reader),
            Err(ReadError::NotFound(_)) => None,
            Err(error) => {
                tracing::warn!(blob = %key, error = one_line(&error), "stored blob unreadable");
                None
            }
        }
    }

    /// Checks on the disk whether a blob is stored and readable: its file, its length and its checksums.
    pub(crate) async fn is_readable(&self, digest: &Digest) -> bool {
        match self.find(digest).await {
            Some(stat) => self.open(&stat.key).await.is_some(),
            None => false,
        }
    }

    /// Returns which of these blobs are in the index of the disk, without touching the disk.
    pub(crate) async fn are_indexed(&self, digests: &[Digest]) -> Vec<bool> {
        let mut are_indexed = Vec::with_capacity(digests.len());
        for digest in digests {
            are_indexed.push(matches!(self.parts.store.find(digest).await, Ok(Some(_))));
        }
        are_indexed
    }

    /// Checks on the disk which of these blobs are stored and readable. Returns `None` if the disk does not respond.
    pub(crate) async fn are_stored(&self, digests: &[Digest]) -> Option<Vec<bool>> {
        let mut are_stored = Vec::with_capacity(digests.len());
        for digest in digests {
            let stat = self.parts.store.find(digest).await.ok()?;
            are_stored.push(match stat {
                Some(stat) => match self.parts.store.open(&stat.key).await {
                    Ok(_) => true,
                    Err(ReadError::NotFound(_) | ReadError::Corrupt { .. }) => false,
                    Err(error) => {
                        tracing::warn!(blob = %stat.key, error = one_line(&error), "stored blob unreadable");
                        return None;
                    }
                },
                None => false,
            });
        }
        Some(are_stored)
    }

    /// Returns a token that changes whenever a replica on this node may be gone; `None` while the disk does not
    /// respond.
    pub(crate) fn copies_token(&self) -> Option<u64> {
        self.parts.store.copies_token()
    }

    /// Reads a complete blob from this node's disk, if it is within the size limit for manifests.
    pub(super) async fn read_small(&self, digest: &Digest) -> Option<Bytes> {
        let stat = self
            .find(digest)
            .await
            .filter(|stat| stat.size_bytes <= MANIFEST_SIZE_BYTES_MAX as u64)?;
        let reader = self.open(&stat.key).await?;
        let content = BytesMut::with_capacity(usize::try_from(stat.size_bytes).ok()?);
        let content = reader
            .read(0..stat.size_bytes)
            .try_fold(content, |mut content, bytes| async move {
                content.extend_from_slice(&bytes);
                Ok(content)
            });
        content.await.ok().map(BytesMut::freeze)
    }
}
