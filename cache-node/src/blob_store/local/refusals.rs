//! Remembers writes that were refused for lack of space, so that the node can report them. A blob larger than all free
//! space leaves that space free, so the volume alone looks healthy.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::time::Instant;

/// How long a refusal is reported. A client that still needs the blob is refused again within this time.
const REPORTED_FOR: Duration = Duration::from_hours(1);
/// Maximum number of remembered sizes. The largest sizes are kept.
const SIZES_MAX: usize = 64;

/// The sizes of recently refused writes, each with the time of its last refusal.
#[derive(Debug, Default)]
pub(super) struct Refusals {
    sizes: Mutex<BTreeMap<u64, Instant>>,
}

impl Refusals {
    /// Records that a write of `bytes` was refused.
    pub(super) fn note(&self, bytes: u64, now: Instant) {
        let mut sizes = self.recent(now);
        sizes.insert(bytes, now);
        if sizes.len() > SIZES_MAX {
            sizes.pop_first();
        }
    }

    /// Records that a blob of `bytes` was stored, and forgets refusals up to that size. The blob may have been refused
    /// earlier, even before its size was known, and no more space must be reclaimed for it. Other blobs that still wait
    /// will be refused again.
    pub(super) fn note_stored(&self, bytes: u64, now: Instant) {
        self.recent(now).retain(|refused, _| *refused > bytes);
    }

    /// Returns the largest recently refused write that still exceeds `free_bytes`. No space is reclaimed for a write
    /// above `evicting_max`, so such a write is returned only if there is no other.
    pub(super) fn larger_than(&self, free_bytes: u64, evicting_max: u64, now: Instant) -> Option<u64> {
        let sizes = self.recent(now);
        let too_large = sizes.keys().copied().filter(|bytes| *bytes > free_bytes);
        too_large.max_by_key(|bytes| (*bytes <= evicting_max, *bytes))
    }

    fn recent(&self, now: Instant) -> MutexGuard<'_, BTreeMap<u64, Instant>> {
        let mut sizes = self.sizes.lock().unwrap_or_else(PoisonError::into_inner);
        sizes.retain(|_, at| now.saturating_duration_since(*at) < REPORTED_FOR);
        sizes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn largest_refusal_is_reported_until_it_fits_or_expires() {
        let start = Instant::now();
        let after = |minutes: u64| start + Duration::from_mins(minutes);
        let refusals = Refusals::default();
        assert_eq!(refusals.larger_than(0, 500, start), None);
        refusals.note(300, start);
        refusals.note(200, after(1));
        for (free, minutes, expected) in [
            (100, 2, Some(300)),
            (299, 59, Some(300)),
            (300, 2, None),
            (100, 61, None),
        ] {
            assert_eq!(
                refusals.larger_than(free, 500, after(minutes)),
                expected,
                "{free} free after {minutes}"
            );
        }
        refusals.note(200, after(70));
        assert_eq!(refusals.larger_than(100, 500, after(71)), Some(200));
    }

    #[test]
    fn blob_waits_for_space_until_it_is_stored_even_beside_one_that_never_fits() {
        let (refusals, now) = (Refusals::default(), Instant::now());
        refusals.note(900, now);
        refusals.note(300, now);
        refusals.note_stored(10, now);
        assert_eq!(refusals.larger_than(100, 500, now), Some(300));
        refusals.note_stored(300, now);
        assert_eq!(refusals.larger_than(100, 500, now), Some(900));
    }
}
