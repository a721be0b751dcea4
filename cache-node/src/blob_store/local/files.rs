//! State shared by the readers and writers of one local blob store. Methods that do I/O block.

use std::collections::HashMap;
use std::fs;
use std::io;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::{SystemTime, UNIX_EPOCH};

use tokio::sync::Semaphore;

use super::LocalOptions;
use super::budget::Budget;
use super::buffer_pool::BufferPool;
use super::index::Index;
use super::io_breaker::IoBreaker;
use super::layout::{self, Layout};
use super::reader::{BlobFile, KnownParts};
use super::writeback::Writeback;
use crate::blob_store::{BlobKey, StoreError};

/// Corrupt replicas kept for investigation, two files each.
const QUARANTINED_MAX: usize = 8;
/// Quarantined replicas take at most one part in this many of the volume. Otherwise large replicas would leave no space
/// for their own replacements.
const QUARANTINED_SHARE: u64 = 100;

#[derive(Debug)]
pub(super) struct Shared {
    pub(super) layout: Layout,
    pub(super) index: Index,
    pub(super) budget: Arc<Budget>,
    pub(super) descriptors: Arc<Semaphore>,
    pub(super) read_breaker: Arc<IoBreaker>,
    pub(super) write_breaker: Arc<IoBreaker>,
    pub(super) writeback: Writeback,
    pub(super) known_parts: KnownParts,
    pub(super) n_quarantined: AtomicU64,
    open_files: Mutex<HashMap<BlobKey, Weak<BlobFile>>>,
    buffer_pool: Mutex<Weak<BufferPool>>,
    n_temporary: AtomicU64,
}

impl Shared {
    pub(super) fn open(root: &Path, options: LocalOptions) -> Result<Self, StoreError> {
        let layout = Layout::create(root)?;
        let blobs = layout.scan()?;
        let index = Index::new(blobs.committed);
        let total = index.total();
        options.usage.set_blobs(total.count, total.bytes);
        let shared = Self {
            budget: Arc::new(Budget::new(&options, total.bytes)),
            layout,
            index,
            buffer_pool: Mutex::default(),
            descriptors: Arc::new(Semaphore::new(options.open_blobs_max)),
            read_breaker: Arc::default(),
            write_breaker: Arc::default(),
            writeback: Writeback::default(),
            known_parts: KnownParts::default(),
            n_quarantined: AtomicU64::new(blobs.without_checksums.len() as u64),
            open_files: Mutex::default(),
            n_temporary: AtomicU64::new(0),
        };
        for key in blobs.without_checksums {
            shared.quarantine(&key, "its checksum file is missing")?;
        }
        Ok(shared)
    }

    /// Returns a name for a file in `tmp/`, unique since the blob store was opened.
    pub(super) fn temporary_name(&self) -> String {
        self.n_temporary.fetch_add(1, Ordering::Relaxed).to_string()
    }

    /// Returns the pool that all open blobs share. It is freed with the last of them, so an idle node keeps no buffers.
    pub(super) fn buffer_pool(&self) -> Arc<BufferPool> {
        let mut shared = self.buffer_pool.lock().unwrap_or_else(PoisonError::into_inner);
        let pool = shared.upgrade().unwrap_or_default();
        *shared = Arc::downgrade(&pool);
        pool
    }

    /// Returns the file of a blob if another reader has it open, so that readers share a file descriptor.
    pub(super) fn open_file(&self, key: &BlobKey) -> Option<Arc<BlobFile>> {
        self.open_files().get(key)?.upgrade()
    }

    /// Shares a file that was just opened. Returns another reader's file instead if that reader opened it first.
    pub(super) fn share_file(&self, key: &BlobKey, file: BlobFile) -> Arc<BlobFile> {
        let mut open = self.open_files();
        if let Some(existing) = open.get(key).and_then(Weak::upgrade) {
            return existing;
        }
        open.retain(|_, file| file.strong_count() > 0);
        let file = Arc::new(file);
        open.insert(key.clone(), Arc::downgrade(&file));
        file
    }

    /// Removes the files of a replica that is not in the index any more.
    pub(super) fn remove_files(&self, key: &BlobKey, size_bytes: u64) -> Result<(), StoreError> {
        layout::remove(&self.layout.data(key))?;
        self.budget.release(size_bytes);
        layout::remove(&self.layout.sums(key))
    }

    pub(super) fn quarantine(&self, key: &BlobKey, reason: &str) -> Result<(), StoreError> {
        if let Some(size_bytes) = self.index.remove(key) {
            self.budget.release(size_bytes);
            self.n_quarantined.fetch_add(1, Ordering::Relaxed);
        }
        tracing::warn!(blob = %key, reason, "blob quarantined");
        let since_epoch = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        let name = format!("{:015}-{}", since_epoch.as_millis(), layout::file_name(key));
        let aside = self.layout.corrupt().join(name);
        rename(&self.layout.data(key), &aside.with_added_extension("data"))?;
        rename(&self.layout.sums(key), &aside.with_added_extension("sums"))?;
        self.prune_corrupt()
    }

    fn prune_corrupt(&self) -> Result<(), StoreError> {
        let files = layout::entries(self.layout.corrupt())?;
        let (oldest, newest) = files.split_at(files.len().saturating_sub(2 * QUARANTINED_MAX));
        oldest.iter().try_for_each(|path| layout::remove(path))?;
        let mut left_bytes = self.budget.space(self.layout.root())?.total_bytes / QUARANTINED_SHARE;
        for path in newest.iter().rev() {
            let size_bytes = fs::metadata(path).map_or(0, |file| file.len());
            match left_bytes.checked_sub(size_bytes) {
                Some(rest) => left_bytes = rest,
                None => layout::remove(path)?,
            }
        }
        Ok(())
    }

    fn open_files(&self) -> MutexGuard<'_, HashMap<BlobKey, Weak<BlobFile>>> {
        self.open_files.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Runs blocking file I/O outside the async workers.
pub(super) async fn blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> io::Result<T> {
    tokio::task::spawn_blocking(work).await.map_err(io::Error::other)
}

fn rename(from: &Path, to: &Path) -> Result<(), StoreError> {
    match fs::rename(from, to) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(StoreError::new("quarantine", from, error)),
        _ => Ok(()),
    }
}
