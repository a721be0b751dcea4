//! Space for new blobs: the rest of the quota, and the free bytes of the volume beyond the reserve.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use tokio::time::Instant;

use super::LocalOptions;
use super::refusals::Refusals;
use crate::blob_store::disk::{Thresholds, Usage};
use crate::blob_store::{Space, StoreError, WriteError};

/// Counts the bytes of blobs, unfinished ones included, against the quota and the volume.
#[derive(Debug)]
pub(super) struct Budget {
    quota_bytes: Option<u64>,
    reserve_bytes: Option<u64>,
    used_bytes: AtomicU64,
    /// The part of `used_bytes` that is reserved and not written yet. The volume reports it as free.
    unwritten_bytes: AtomicU64,
    /// The part of `used_bytes` that belongs to unfinished blobs.
    unfinished_bytes: AtomicU64,
    /// Disk usage of the complete data directory.
    usage: Usage,
    refusals: Refusals,
}

/// Bytes reserved for one unfinished blob, released when dropped.
#[derive(Debug)]
pub(super) struct Reservation {
    budget: Arc<Budget>,
    bytes: u64,
    written: u64,
}

impl Budget {
    pub(super) fn new(options: &LocalOptions, used_bytes: u64) -> Self {
        Self {
            quota_bytes: options.quota_bytes,
            reserve_bytes: options.reserve_bytes,
            used_bytes: AtomicU64::new(used_bytes),
            unwritten_bytes: AtomicU64::new(0),
            unfinished_bytes: AtomicU64::new(0),
            usage: options.usage.clone(),
            refusals: Refusals::default(),
        }
    }

    pub(super) fn reserve(self: &Arc<Self>, root: &Path, bytes: u64) -> Result<Reservation, WriteError> {
        let mut reservation = Reservation {
            budget: Arc::clone(self),
            bytes: 0,
            written: 0,
        };
        reservation.grow_to(root, bytes)?;
        Ok(reservation)
    }

    /// Releases the bytes of a committed blob that was removed.
    pub(super) fn release(&self, bytes: u64) {
        self.used_bytes.fetch_sub(bytes, Ordering::Relaxed);
        self.usage.deleted(bytes);
    }

    /// Records that a write of `bytes` was refused.
    pub(super) fn note_refusal(&self, bytes: u64) {
        self.refusals.note(bytes, Instant::now());
    }

    pub(super) fn space(&self, root: &Path) -> Result<Space, StoreError> {
        let mut space = self.volume(root, self.unwritten_bytes.load(Ordering::Relaxed))?;
        if let Some(quota) = self.quota_bytes {
            let left = quota.saturating_sub(self.used_bytes.load(Ordering::Relaxed));
            space.free_bytes = space.free_bytes.min(left);
            space.total_bytes = space.total_bytes.min(quota);
        }
        let evicting_max = Thresholds::of(space.total_bytes).evicting_blob_bytes_max;
        space.refused_bytes = self
            .refusals
            .larger_than(space.free_bytes, evicting_max, Instant::now());
        Ok(space)
    }

    fn volume(&self, root: &Path, unwritten: u64) -> Result<Space, StoreError> {
        let failed = |error| StoreError::new("measure", root, error);
        let volume = self.usage.measure(root).map_err(failed)?;
        let margin = self.usage.measure_margin(root).map_err(failed)?;
        let low = || Thresholds::of(volume.total_bytes).low_bytes;
        let reserve_bytes = self.reserve_bytes.unwrap_or_else(low);
        let overdrawn_bytes = reserve_bytes.saturating_sub(volume.free_bytes) + self.usage.excess_bytes();
        let free_bytes = volume.free_bytes.saturating_sub(reserve_bytes);
        let free_bytes = margin.map_or(free_bytes, |margin| margin.beyond_bytes.min(free_bytes));
        Ok(Space {
            free_bytes: free_bytes.saturating_sub(unwritten),
            total_bytes: volume.total_bytes,
            refused_bytes: None,
            unfinished_bytes: self.unfinished_bytes.load(Ordering::Relaxed),
            overdrawn_bytes: overdrawn_bytes.max(margin.map_or(0, |margin| margin.short_bytes)),
            owed_bytes: margin.map_or(0, |margin| margin.owed_bytes),
        })
    }
}

impl Reservation {
    /// Extends the reservation to `bytes` in total.
    pub(super) fn grow_to(&mut self, root: &Path, bytes: u64) -> Result<(), WriteError> {
        let grown = self.try_grow_to(root, bytes);
        if grown.is_err() {
            self.budget.note_refusal(bytes);
        }
        grown
    }

    fn try_grow_to(&mut self, root: &Path, bytes: u64) -> Result<(), WriteError> {
        let no_space = |free_bytes| WriteError::NoSpace {
            path: root.to_owned(),
            free_bytes,
        };
        let more = bytes.saturating_sub(self.bytes);
        let before = self.budget.used_bytes.fetch_add(more, Ordering::Relaxed);
        self.budget.unwritten_bytes.fetch_add(more, Ordering::Relaxed);
        self.budget.unfinished_bytes.fetch_add(more, Ordering::Relaxed);
        self.bytes += more;
        if let Some(quota) = self.budget.quota_bytes
            && before.saturating_add(more) > quota
        {
            self.shrink_by(more);
            return Err(no_space(quota.saturating_sub(before)));
        }
        let unwritten_by_others = self.budget.unwritten_bytes.load(Ordering::Relaxed) - self.unwritten();
        // If the volume cannot be measured, the write itself will tell.
        match self.budget.volume(root, unwritten_by_others) {
            Ok(volume) if volume.free_bytes < bytes.saturating_sub(self.written) => Err(no_space(volume.free_bytes)),
            _ => Ok(()),
        }
    }

    /// Records that `bytes` of the blob are written.
    pub(super) fn wrote(&mut self, bytes: u64) {
        let newly = bytes.min(self.bytes).saturating_sub(self.written);
        self.budget.usage.wrote(newly);
        self.budget.unwritten_bytes.fetch_sub(newly, Ordering::Relaxed);
        self.written += newly;
    }

    /// Ends the reservation of a committed blob, whose `bytes` stay counted.
    pub(super) fn commit(mut self, bytes: u64) {
        self.wrote(bytes);
        self.budget.usage.committed();
        self.budget.refusals.note_stored(bytes, Instant::now());
        self.shrink_by(self.unwritten());
        self.budget.unfinished_bytes.fetch_sub(self.bytes, Ordering::Relaxed);
        (self.bytes, self.written) = (0, 0);
    }

    fn unwritten(&self) -> u64 {
        self.bytes - self.written
    }

    /// Releases bytes that were not written.
    fn shrink_by(&mut self, bytes: u64) {
        self.bytes -= bytes;
        self.budget.unfinished_bytes.fetch_sub(bytes, Ordering::Relaxed);
        self.budget.unwritten_bytes.fetch_sub(bytes, Ordering::Relaxed);
        self.budget.used_bytes.fetch_sub(bytes, Ordering::Relaxed);
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.shrink_by(self.unwritten());
        self.budget.used_bytes.fetch_sub(self.bytes, Ordering::Relaxed);
        self.budget.unfinished_bytes.fetch_sub(self.bytes, Ordering::Relaxed);
        self.budget.usage.dropped(self.written);
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;
    use crate::blob_store::disk::fullness::Volume;

    fn budget(quota_bytes: Option<u64>, reserve_bytes: u64, usage: &Usage) -> Arc<Budget> {
        let options = LocalOptions {
            quota_bytes,
            reserve_bytes: Some(reserve_bytes),
            usage: usage.clone(),
            ..LocalOptions::default()
        };
        Arc::new(Budget::new(&options, 0))
    }

    #[test]
    fn reserved_bytes_are_not_free_for_another_blob() {
        let dir = tempfile::tempdir().unwrap();
        let free = Volume::measure(dir.path()).unwrap().free_bytes;
        // Half of the free bytes may be used, and each reservation takes two thirds of that.
        let budget = budget(None, free / 2, &Usage::default());
        let first = budget.reserve(dir.path(), free / 3).unwrap();
        let second = budget.reserve(dir.path(), free / 3);
        assert_matches!(second, Err(WriteError::NoSpace { .. }));
        assert!(budget.space(dir.path()).unwrap().free_bytes < free / 3);
        drop(first);
        budget.reserve(dir.path(), free / 3).unwrap();
    }

    #[test]
    fn reservation_releases_exactly_what_it_took() {
        let dir = tempfile::tempdir().unwrap();
        let budget = budget(Some(1000), 0, &Usage::default());
        let mut committed = budget.reserve(dir.path(), 600).unwrap();
        committed.wrote(200);
        committed.grow_to(dir.path(), 700).unwrap();
        assert!(committed.grow_to(dir.path(), 1001).is_err());
        committed.wrote(500);
        committed.commit(500);
        let mut dropped = budget.reserve(dir.path(), 500).unwrap();
        dropped.wrote(100);
        drop(dropped);
        let counts = [&budget.used_bytes, &budget.unwritten_bytes].map(|count| count.load(Ordering::Relaxed));
        assert_eq!(counts, [500, 0]);
    }

    #[test]
    fn other_files_count_against_the_quota() {
        const MIB: u64 = 1 << 20;
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(dir.path().join("log"), vec![1; 4 << 20]).unwrap();
        let usage = Usage::new(Some(10 * MIB));
        usage.measure_other_files(dir.path()).unwrap();
        // A tenth of the quota is reserved, as on a volume.
        let options = LocalOptions {
            usage: usage.clone(),
            ..LocalOptions::default()
        };
        let budget = Arc::new(Budget::new(&options, 0));
        let refused = budget.reserve(dir.path(), 6 * MIB);
        assert_matches!(refused, Err(WriteError::NoSpace { free_bytes, .. }) if free_bytes == 5 * MIB);
        let mut committed = budget.reserve(dir.path(), 3 * MIB).unwrap();
        committed.wrote(3 * MIB);
        committed.commit(3 * MIB);
        let space = budget.space(dir.path()).unwrap();
        assert_eq!((space.total_bytes, space.refused_bytes), (10 * MIB, Some(6 * MIB)));
        assert!(space.free_bytes < 2 * MIB && space.free_bytes > MIB, "{space:?}");
        let mut dropped = budget.reserve(dir.path(), MIB).unwrap();
        dropped.wrote(MIB);
        drop(dropped);
        assert_eq!(budget.space(dir.path()).unwrap(), space);
        budget.release(3 * MIB);
        assert_eq!(budget.space(dir.path()).unwrap().free_bytes, 5 * MIB);
    }
}
