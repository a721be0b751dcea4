//! The ballast file only takes up space, which can be freed when the volume is full.
//!
//! A database on a full volume cannot even be opened to shrink it. Removing the ballast file frees the space for that
//! once. The file is created again when there is enough space.

use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use rustix::fs::{FallocateFlags, fallocate};

use super::fullness::{Fullness, Thresholds, Volume};

const FILE_NAME: &str = "ballast";

/// The ballast file of a data directory. Methods block.
#[derive(Clone, Debug)]
pub(super) struct Ballast {
    path: PathBuf,
    allocate: fn(&File, u64) -> io::Result<()>,
    /// The file system does not support `fallocate`, so the file is not tried again.
    is_unsupported: Arc<AtomicBool>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum BallastAction {
    Keep,
    /// Create the file with this many bytes.
    Create(u64),
    Remove,
}

/// Decides what to do with a ballast file of `size_bytes`; 0 if there is none.
pub(super) fn next_action(fullness: Fullness, volume: Volume, size_bytes: u64) -> BallastAction {
    let thresholds = Thresholds::of(volume.total_bytes);
    let fits = || {
        let after = volume.free_bytes.saturating_sub(thresholds.ballast_bytes);
        after > thresholds.low_bytes.saturating_add(thresholds.ballast_bytes)
    };
    match fullness {
        Fullness::Exhausted if size_bytes > 0 => BallastAction::Remove,
        Fullness::Ample if size_bytes == 0 && thresholds.ballast_bytes > 0 && fits() => {
            BallastAction::Create(thresholds.ballast_bytes)
        }
        _ => BallastAction::Keep,
    }
}

impl Ballast {
    /// The ballast file of `data_dir`, which need not exist.
    pub(super) fn of(data_dir: &Path) -> Self {
        Self {
            path: data_dir.join(FILE_NAME),
            allocate,
            is_unsupported: Arc::default(),
        }
    }

    /// Size of the file; 0 if there is none.
    pub(super) fn bytes(&self) -> u64 {
        std::fs::metadata(&self.path).map_or(0, |metadata| metadata.len())
    }

    /// Keeps, creates or removes the file.
    ///
    /// # Errors
    /// The I/O error. If space cannot be allocated, no file is left. A missing `fallocate` is reported once.
    pub(super) fn apply(&self, action: BallastAction) -> io::Result<()> {
        match action {
            BallastAction::Keep => Ok(()),
            BallastAction::Remove => std::fs::remove_file(&self.path),
            BallastAction::Create(_) if self.is_unsupported.load(Ordering::Relaxed) => Ok(()),
            BallastAction::Create(bytes) => self.create(bytes).inspect_err(|error| {
                drop(std::fs::remove_file(&self.path));
                self.note_if_unsupported(error);
            }),
        }
    }

    fn create(&self, bytes: u64) -> io::Result<()> {
        let file = File::create(&self.path)?;
        (self.allocate)(&file, bytes)
    }

    fn note_if_unsupported(&self, error: &io::Error) {
        if error.kind() == io::ErrorKind::Unsupported && !self.is_unsupported.swap(true, Ordering::Relaxed) {
            let path = self.path.display();
            tracing::warn!(%path, "no ballast file (fallocate unsupported): avoid a full volume");
        }
    }
}

/// Allocates real space. A sparse file takes up none, and neither do zeros on a file system that compresses.
fn allocate(file: &File, bytes: u64) -> io::Result<()> {
    Ok(fallocate(file, FallocateFlags::empty(), 0, bytes)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    #[test]
    fn ballast_is_removed_on_a_full_volume_and_created_with_ample_space() {
        let volume = |free_mib: u64| Volume {
            free_bytes: free_mib * MIB,
            total_bytes: 10 << 30,
        };
        for (fullness, free_mib, there, expected) in [
            (Fullness::Ample, 5000, 0, BallastAction::Create(128 * MIB)),
            (Fullness::Ample, 5000, 1, BallastAction::Keep),
            (Fullness::Ample, 1280, 0, BallastAction::Keep),
            (Fullness::Ample, 1281, 0, BallastAction::Create(128 * MIB)),
            (Fullness::Critical, 300, 1, BallastAction::Keep),
            (Fullness::Exhausted, 100, 1, BallastAction::Remove),
            (Fullness::Exhausted, 100, 0, BallastAction::Keep),
        ] {
            assert_eq!(
                next_action(fullness, volume(free_mib), there),
                expected,
                "{fullness:?} {free_mib} {there}"
            );
        }
    }

    #[test]
    fn ballast_takes_up_its_size_on_disk() {
        use std::os::unix::fs::MetadataExt;
        let dir = tempfile::tempdir().unwrap();
        let ballast = Ballast::of(dir.path());
        ballast.apply(BallastAction::Create(3 * MIB)).unwrap();
        assert_eq!(ballast.bytes(), 3 * MIB);
        let blocks = std::fs::metadata(dir.path().join(FILE_NAME)).unwrap().blocks();
        assert!(blocks * 512 >= 3 * MIB, "{blocks}");
        ballast.apply(BallastAction::Remove).unwrap();
        assert_eq!(ballast.bytes(), 0);
    }

    #[test]
    fn unsupported_fallocate_is_tried_only_once() {
        let dir = tempfile::tempdir().unwrap();
        let ballast = Ballast {
            allocate: |_, _| Err(rustix::io::Errno::OPNOTSUPP.into()),
            ..Ballast::of(dir.path())
        };
        let create = BallastAction::Create(3 * MIB);
        assert_eq!(ballast.apply(create).unwrap_err().kind(), io::ErrorKind::Unsupported);
        assert!(!dir.path().join(FILE_NAME).exists());
        // Any further attempt would fail without the directory.
        drop(dir);
        ballast.clone().apply(create).unwrap();
    }

    #[test]
    fn allocation_is_retried_after_a_full_disk() {
        let dir = tempfile::tempdir().unwrap();
        let mut ballast = Ballast {
            allocate: |_, _| Err(rustix::io::Errno::NOSPC.into()),
            ..Ballast::of(dir.path())
        };
        assert!(ballast.apply(BallastAction::Create(3 * MIB)).is_err());
        ballast.allocate = allocate;
        ballast.apply(BallastAction::Create(3 * MIB)).unwrap();
        assert_eq!(ballast.bytes(), 3 * MIB);
    }
}
