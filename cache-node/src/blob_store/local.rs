//! Blobs as files on one volume.
//!
//! The root directory contains:
//! - `blobs/<algorithm>/<ab>/<hex>.<generation>`, each blob with its checksums in a second file `….sums`,
//! - `tmp/` for unfinished blobs, emptied when the blob store is opened,
//! - `corrupt/` for the last few replicas that failed a check (the quarantine).
//!
//! The list of blobs is read when the blob store is opened, and then stays in memory, about 200 bytes per blob.
//! The caller ensures that only one process at a time uses the root.

mod budget;
mod buffer_pool;
mod files;
mod index;
mod io_breaker;
mod layout;
mod reader;
mod refusals;
mod writeback;
mod writer;

use std::collections::BTreeSet;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use async_trait::async_trait;
use oci::Digest;
use proto::report::BlobCount;

use self::files::{Shared, blocking};
use self::reader::OpenBlob;
use self::writer::LocalWriter;
use super::{BlobKey, BlobReader, BlobStat, BlobStore, BlobWriter, ReadError, Space, StoreError, WriteError};
use crate::blob_store::disk::Usage;

/// Limits of a [`LocalBlobStore`].
#[derive(Clone, Debug)]
pub(crate) struct LocalOptions {
    /// Limit for blobs in bytes, unfinished ones included. With `None` only the volume limits them.
    pub quota_bytes: Option<u64>,
    /// Bytes of the volume reserved for metadata. `None` means `low_bytes` of [`crate::blob_store::disk::Thresholds`].
    pub reserve_bytes: Option<u64>,
    /// Disk usage of the complete data directory. The blob store counts its blobs there.
    pub usage: Usage,
    /// Blobs open at the same time, for reading or writing. Each takes one file descriptor.
    pub open_blobs_max: usize,
}

impl Default for LocalOptions {
    fn default() -> Self {
        Self {
            quota_bytes: None,
            reserve_bytes: None,
            usage: Usage::default(),
            // Half of the usual limit of 1024 descriptors per process.
            open_blobs_max: 512,
        }
    }
}

/// A [`BlobStore`] of local files. Cheap to clone.
#[derive(Clone, Debug)]
pub(crate) struct LocalBlobStore {
    shared: Arc<Shared>,
}

impl LocalBlobStore {
    /// Opens or creates the blob store in `root`, and removes unfinished blobs that a crash left behind.
    ///
    /// # Errors
    /// [`StoreError`] with the directory that cannot be read or written.
    pub(crate) async fn open(root: impl AsRef<Path>, options: LocalOptions) -> Result<Self, StoreError> {
        let root = root.as_ref().to_owned();
        let at = root.clone();
        let shared = blocking(move || Shared::open(&root, options))
            .await
            .unwrap_or_else(|error| Err(StoreError::new("open", &at, error)))?;
        Ok(Self {
            shared: Arc::new(shared),
        })
    }

    async fn on_files<T: Send + 'static>(
        &self,
        action: &'static str,
        work: impl FnOnce(&Arc<Shared>) -> Result<T, StoreError> + Send + 'static,
    ) -> Result<T, StoreError> {
        let shared = Arc::clone(&self.shared);
        blocking(move || work(&shared))
            .await
            .unwrap_or_else(|error| Err(StoreError::new(action, self.shared.layout.root(), error)))
    }
}

#[async_trait]
impl BlobStore for LocalBlobStore {
    async fn stat(&self, key: &BlobKey) -> Result<Option<BlobStat>, StoreError> {
        Ok(self.shared.index.get(key))
    }

    async fn find(&self, digest: &Digest) -> Result<Option<BlobStat>, StoreError> {
        Ok(self.shared.index.newest(digest))
    }

    async fn open(&self, key: &BlobKey) -> Result<Box<dyn BlobReader>, ReadError> {
        Ok(Box::new(OpenBlob::open(&self.shared, key).await?))
    }

    async fn open_to_check(&self, key: &BlobKey) -> Result<Box<dyn BlobReader>, ReadError> {
        Ok(Box::new(OpenBlob::open_to_check(&self.shared, key).await?))
    }

    async fn begin_write(&self, key: &BlobKey, expected_bytes: Option<u64>) -> Result<Box<dyn BlobWriter>, WriteError> {
        Ok(Box::new(LocalWriter::begin(&self.shared, key, expected_bytes).await?))
    }

    async fn delete(&self, key: &BlobKey) -> Result<bool, StoreError> {
        let (shared, key, breaker) = (Arc::clone(&self.shared), key.clone(), &self.shared.write_breaker);
        let failed = |error| StoreError::new("delete in", self.shared.layout.root(), error);
        if breaker.is_open() {
            return Err(failed(io::ErrorKind::TimedOut.into()));
        }
        // Before any wait, as `BlobStore::delete` promises.
        let Some(size_bytes) = shared.index.remove(&key) else {
            return Ok(false);
        };
        let remove = move || shared.remove_files(&key, size_bytes);
        let removed = breaker.run(io_breaker::COMMIT_TIMEOUT, remove).await;
        removed.unwrap_or_else(|error| Err(failed(error))).map(|()| true)
    }

    async fn list(&self, after: Option<&BlobKey>, limit: usize) -> Result<Vec<BlobStat>, StoreError> {
        Ok(self.shared.index.page(after, limit))
    }

    fn total(&self) -> BlobCount {
        self.shared.index.total()
    }

    async fn quarantine(&self, key: &BlobKey, reason: &str) -> Result<(), StoreError> {
        let (key, reason) = (key.clone(), reason.to_owned());
        self.on_files("quarantine in", move |shared| shared.quarantine(&key, &reason))
            .await
    }

    fn n_quarantined(&self) -> u64 {
        self.shared.n_quarantined.load(Ordering::Relaxed)
    }

    fn copies_token(&self) -> Option<u64> {
        (!self.shared.read_breaker.is_open()).then(|| self.shared.index.token())
    }

    fn take_changed_replicas(&self) -> Option<BTreeSet<Digest>> {
        self.shared.index.take_changed()
    }

    async fn space(&self) -> Result<Space, StoreError> {
        let (shared, at) = (Arc::clone(&self.shared), self.shared.layout.root());
        let measured = move || shared.budget.space(shared.layout.root());
        let measured = self.shared.write_breaker.run(io_breaker::IO_TIMEOUT, measured).await;
        measured.unwrap_or_else(|error| Err(StoreError::new("measure", at, error)))
    }

    async fn has_space(&self, bytes: u64) -> Result<bool, StoreError> {
        let has_space = self.space().await?.free_bytes >= bytes;
        if !has_space {
            self.shared.budget.note_refusal(bytes);
        }
        Ok(has_space)
    }
}

#[cfg(test)]
mod tests;
