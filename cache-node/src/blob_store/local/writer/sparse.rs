//! Writes parts of an unfinished blob at their place in its file, ahead of the appended bytes.

use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;
use tokio::sync::Semaphore;

use super::PartialFile;
use crate::blob_store::local::io_breaker::IO_TIMEOUT;
use crate::blob_store::{SparseBlob, WriteError};

/// The writes of one file take turns, so more of them would only block the threads that other blobs need.
const WRITES_MAX: usize = 4;

pub(super) struct SparseFile {
    partial: Arc<PartialFile>,
    writes: Semaphore,
}

impl SparseFile {
    pub(super) fn new(partial: Arc<PartialFile>) -> Self {
        let writes = Semaphore::new(WRITES_MAX);
        Self { partial, writes }
    }
}

#[async_trait]
impl SparseBlob for SparseFile {
    async fn write(&self, offset: u64, bytes: Bytes) -> Result<usize, WriteError> {
        let _turn = self.writes.acquire().await;
        let file = Arc::clone(&self.partial);
        let write = move || file.write_at(offset, &bytes);
        let written = self.partial.shared.write_breaker.run(IO_TIMEOUT, write).await;
        written.unwrap_or_else(|error| Err(self.partial.error("write", error)))
    }

    fn extents(&self) -> Vec<Range<u64>> {
        self.partial.extents().all()
    }

    async fn read(&self, range: Range<u64>) -> Option<Bytes> {
        let blocks = self.partial.extents().blocks(&range)?;
        let file = Arc::clone(&self.partial.file);
        // The allocator would retain freed buffers for each of the many blocking threads.
        let mut content = vec![0; usize::try_from(blocks.range.end - blocks.range.start).ok()?];
        if file.read_page_cache(&mut content, blocks.range.start).is_ok() {
            return blocks.checked(content, &range).map(Bytes::from);
        }
        let read = move || {
            file.file().read_exact_at(&mut content, blocks.range.start).ok()?;
            Some((blocks, content))
        };
        let (blocks, content) = self.partial.shared.read_breaker.run(IO_TIMEOUT, read).await.ok()??;
        blocks.checked(content, &range).map(Bytes::from)
    }
}

impl PartialFile {
    fn write_at(&self, offset: u64, bytes: &[u8]) -> Result<usize, WriteError> {
        let mut reservation = self.reservation();
        let Some(reservation) = &mut *reservation else {
            return Ok(0);
        };
        if self.extents().is_full() {
            return Err(WriteError::Busy);
        }
        let bytes = self.extents().fitting(offset, bytes);
        let written_bytes = self.extents().written_bytes() + bytes.len() as u64;
        reservation.grow_to(self.shared.layout.root(), written_bytes)?;
        let written = self.file.file().write_all_at(bytes, offset);
        written.map_err(|error| self.error("write", error))?;
        self.extents().insert(offset, bytes);
        reservation.wrote(written_bytes);
        Ok(bytes.len())
    }
}
