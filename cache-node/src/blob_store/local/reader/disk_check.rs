//! Reads a replica from the disk to check it, and leaves the page cache as it was.
//!
//! A file that clients read often stays in the page cache for months. Reading it there would not show whether the disk
//! still has it.

use std::io::IoSliceMut;
use std::num::NonZeroU64;
use std::sync::Arc;

use rustix::fs::{Advice, fadvise};
use rustix::io::{ReadWriteFlags, preadv2};

use super::span::{Checked, Span};
use super::{BlobFile, OpenBlob};
use crate::blob_store::local::files::Shared;
use crate::blob_store::{BlobKey, ReadError};

impl OpenBlob {
    /// Opens the file of a committed blob anew, even if others have it open: it may have been deleted since.
    pub(in crate::blob_store::local) async fn open_to_check(
        shared: &Arc<Shared>,
        key: &BlobKey,
    ) -> Result<Self, ReadError> {
        if shared.index.get(key).is_none() {
            return Err(ReadError::NotFound(key.clone()));
        }
        let mut file = Self::open_file(shared, key).await?;
        file.is_disk_check = true;
        // Nothing is read ahead, since that would stay in the page cache. Like all advice, this is only a hint.
        let _ = fadvise(&file.file, 0, None, Advice::Random);
        Ok(Self(Arc::new(file)))
    }
}

impl BlobFile {
    /// Reads and checks a chunk. Blocks.
    pub(super) fn read_from_disk(&self, span: Span) -> Result<Checked, ReadError> {
        let at = span.range().start;
        let mut buffer = self.buffer_pool.get_whole(span.length);
        let drop_cached = || {
            let _ = fadvise(&self.file, at, NonZeroU64::new(span.length as u64), Advice::DontNeed);
        };
        let slices = &mut [IoSliceMut::new(buffer.as_mut())];
        let cached = preadv2(&self.file, slices, at, ReadWriteFlags::NOWAIT);
        drop_cached();
        let checked = self.read_into(buffer, span);
        if cached.ok() != Some(span.length) {
            drop_cached();
        }
        checked
    }
}
