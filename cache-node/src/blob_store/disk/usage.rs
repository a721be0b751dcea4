//! Disk usage of a data directory, and its quota.
//!
//! Blobs are counted as they are written and deleted. The other files, mostly of the databases, are few. They are
//! measured every second, since a database does not report its size.

use std::fs::DirEntry;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use super::fullness::{Margin, Volume};

/// Subdirectory of a data directory for blobs. It has thousands of files, so it is not measured every second.
pub(crate) const STORE_DIRECTORY: &str = "store";
/// Subdirectory of the blob store for corrupt replicas, which the blob store does not count.
const CORRUPT_DIRECTORY: &str = "corrupt";
/// Bytes on disk per blob in addition to its length: checksums, and the unused ends of two files in blocks of 4 KiB.
const OVERHEAD_PER_BLOB: u64 = 8 << 10;
/// Unit of `st_blocks`.
const BLOCK_BYTES: u64 = 512;

/// Counts the bytes of a data directory. Cheap to clone; clones share the counters.
#[derive(Clone, Debug, Default)]
pub(crate) struct Usage {
    counts: Arc<Counts>,
}

#[derive(Debug, Default)]
struct Counts {
    quota_bytes: Option<u64>,
    leave_free_percent: u8,
    blob_bytes: AtomicU64,
    other_bytes: AtomicU64,
}

impl Usage {
    /// Starts at zero. Without a quota only the volume limits the usage.
    #[cfg(test)]
    pub(crate) fn new(quota_bytes: Option<u64>) -> Self {
        Self::leaving_free(quota_bytes, 0)
    }

    /// Starts at zero. Blobs stay within the quota, and leave a share of the file system free.
    pub(crate) fn leaving_free(quota_bytes: Option<u64>, leave_free_percent: u8) -> Self {
        Self {
            counts: Arc::new(Counts {
                quota_bytes,
                leave_free_percent,
                ..Counts::default()
            }),
        }
    }

    pub(crate) fn quota_bytes(&self) -> Option<u64> {
        self.counts.quota_bytes
    }

    /// Measures the volume that contains `path`, limited to the quota. Blocks.
    ///
    /// # Errors
    /// As [`Volume::measure`].
    pub(crate) fn measure(&self, path: &Path) -> io::Result<Volume> {
        let volume = Volume::measure(path)?;
        let Some(quota_bytes) = self.counts.quota_bytes else {
            return Ok(volume);
        };
        Ok(volume.within(quota_bytes, self.used_bytes()))
    }

    /// Returns by how much the data directory exceeds its quota.
    pub(crate) fn excess_bytes(&self) -> u64 {
        self.used_bytes()
            .saturating_sub(self.counts.quota_bytes.unwrap_or(u64::MAX))
    }

    fn used_bytes(&self) -> u64 {
        let [blobs, other] =
            [&self.counts.blob_bytes, &self.counts.other_bytes].map(|count| count.load(Ordering::Relaxed));
        blobs.saturating_add(other)
    }

    /// Measures the share of the file system that belongs to other programs; `None` if they have none. Blocks.
    ///
    /// # Errors
    /// As [`Volume::measure`].
    pub(crate) fn measure_margin(&self, path: &Path) -> io::Result<Option<Margin>> {
        let percent = self.counts.leave_free_percent;
        let volume = (percent > 0).then(|| Volume::measure(path)).transpose()?;
        Ok(volume.map(|volume| Margin::of(volume, percent)))
    }

    /// Measures the files in `data_dir` other than blobs, if there is a quota. Blocks.
    ///
    /// # Errors
    /// The I/O error. Files removed in the meantime are skipped.
    pub(crate) fn measure_other_files(&self, data_dir: &Path) -> io::Result<()> {
        if self.counts.quota_bytes.is_some() {
            let bytes = bytes_below(data_dir, &|entry| entry.file_name() != STORE_DIRECTORY)?;
            let corrupt = bytes_below(&data_dir.join(STORE_DIRECTORY).join(CORRUPT_DIRECTORY), &|_| true)?;
            self.counts.other_bytes.store(bytes + corrupt, Ordering::Relaxed);
        }
        Ok(())
    }

    /// Measures all files including blobs, for the time before a blob store counts them. Blocks, possibly for a while.
    ///
    /// # Errors
    /// As [`Self::measure_other_files`].
    pub(crate) fn measure_all(&self, data_dir: &Path) -> io::Result<()> {
        if self.counts.quota_bytes.is_some() {
            // Corrupt replicas count as other files.
            let is_blob = |entry: &DirEntry| entry.file_name() != CORRUPT_DIRECTORY;
            let blobs = bytes_below(&data_dir.join(STORE_DIRECTORY), &is_blob)?;
            self.counts.blob_bytes.store(blobs, Ordering::Relaxed);
        }
        self.measure_other_files(data_dir)
    }

    /// Sets the number and the total length of the stored blobs.
    pub(crate) fn set_blobs(&self, n_blobs: u64, bytes: u64) {
        let all = bytes.saturating_add(n_blobs.saturating_mul(OVERHEAD_PER_BLOB));
        self.counts.blob_bytes.store(all, Ordering::Relaxed);
    }

    /// Counts bytes written to an unfinished blob.
    pub(crate) fn wrote(&self, bytes: u64) {
        self.counts.blob_bytes.fetch_add(bytes, Ordering::Relaxed);
    }

    /// Counts the overhead of a blob that was just committed.
    pub(crate) fn committed(&self) {
        self.wrote(OVERHEAD_PER_BLOB);
    }

    /// Subtracts an unfinished blob that was removed.
    pub(crate) fn dropped(&self, bytes: u64) {
        let less = |count: u64| Some(count.saturating_sub(bytes));
        let counted = &self.counts.blob_bytes;
        counted.try_update(Ordering::Relaxed, Ordering::Relaxed, less).ok();
    }

    /// Subtracts a committed blob that was deleted.
    pub(crate) fn deleted(&self, bytes: u64) {
        self.dropped(bytes.saturating_add(OVERHEAD_PER_BLOB));
    }
}

/// Bytes on disk of all files below `directory`. Its direct entries count only if `is_included` returns true.
fn bytes_below(directory: &Path, is_included: &dyn Fn(&DirEntry) -> bool) -> io::Result<u64> {
    let entries = match std::fs::read_dir(directory) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(0),
        entries => entries?,
    };
    let mut bytes = 0;
    for entry in entries {
        let entry = entry?;
        if !is_included(&entry) {
            continue;
        }
        // Symbolic links are not followed, so the recursion ends.
        match entry.metadata() {
            Ok(metadata) if metadata.is_dir() => bytes += bytes_below(&entry.path(), &|_| true)?,
            Ok(metadata) => bytes += metadata.blocks() * BLOCK_BYTES,
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(error),
        }
    }
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    fn free(usage: &Usage, path: &Path) -> u64 {
        usage.measure(path).unwrap().free_bytes
    }

    #[test]
    fn databases_and_blobs_count_against_the_quota() {
        let dir = tempfile::tempdir().unwrap();
        let write = |name: &str, mib: usize| {
            let path = dir.path().join(name);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(path, vec![1; mib << 20]).unwrap();
        };
        write("raft/log/000001.sst", 2);
        write("store/blobs/sha256/ab/blob", 3);
        let usage = Usage::new(Some(10 * MIB));
        assert_eq!(usage.measure(dir.path()).unwrap().total_bytes, 10 * MIB);
        usage.measure_all(dir.path()).unwrap();
        assert_eq!(free(&usage, dir.path()), 5 * MIB);

        usage.set_blobs(1, 3 * MIB);
        assert_eq!(free(&usage, dir.path()), 5 * MIB - OVERHEAD_PER_BLOB);
        usage.wrote(MIB);
        usage.committed();
        write("raft/log/000002.sst", 1);
        write("store/corrupt/blob", 1);
        usage.measure_other_files(dir.path()).unwrap();
        assert_eq!(free(&usage, dir.path()), 2 * MIB - 2 * OVERHEAD_PER_BLOB);
        usage.deleted(MIB);
        usage.deleted(3 * MIB);
        assert_eq!(free(&usage, dir.path()), 6 * MIB);
    }

    #[test]
    fn corrupt_replicas_count_once_before_the_store_opens() {
        let dir = tempfile::tempdir().unwrap();
        let corrupt = dir.path().join(STORE_DIRECTORY).join(CORRUPT_DIRECTORY);
        std::fs::create_dir_all(&corrupt).unwrap();
        std::fs::write(corrupt.join("blob"), vec![1; MIB as usize]).unwrap();
        let usage = Usage::new(Some(10 * MIB));
        usage.measure_all(dir.path()).unwrap();
        assert_eq!(free(&usage, dir.path()), 9 * MIB);
    }

    #[test]
    fn without_a_quota_the_volume_is_not_limited() {
        let dir = tempfile::tempdir().unwrap();
        let usage = Usage::new(None);
        usage.wrote(u64::MAX / 2);
        let measured = usage.measure(dir.path()).unwrap();
        assert_eq!(measured.total_bytes, Volume::measure(dir.path()).unwrap().total_bytes);
        assert!(measured.free_bytes > 0);
    }
}
