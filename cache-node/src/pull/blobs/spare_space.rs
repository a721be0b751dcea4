//! The space that this node can give to extra replicas without becoming so full that images are evicted.

use std::sync::atomic::{AtomicU64, Ordering};

/// The spare space at the last measurement of the disk, less what was taken since.
#[derive(Debug, Default)]
pub(crate) struct SpareSpace(AtomicU64);

impl SpareSpace {
    pub(crate) fn bytes(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }

    pub(crate) fn set(&self, bytes: u64) {
        self.0.store(bytes, Ordering::Relaxed);
    }

    /// Takes space for one replica. Returns `false` if there is too little.
    pub(super) fn take(&self, size_bytes: u64) -> bool {
        let rest = |bytes: u64| bytes.checked_sub(size_bytes);
        self.0.try_update(Ordering::Relaxed, Ordering::Relaxed, rest).is_ok()
    }
}
