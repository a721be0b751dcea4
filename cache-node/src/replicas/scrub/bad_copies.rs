//! Counts the replicas that were lately found corrupt or missing.
//!
//! Pure: the time is an argument.

use serde::{Deserialize, Serialize};

/// Long enough for somebody who looks once a week, and short enough that the count reflects the disk's current health.
const FORGOTTEN_AFTER_MS: u64 = 7 * 24 * 3600 * 1000;

/// The replicas that were found bad. The count resets after a week without a new bad replica.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct BadCopies {
    pub(super) count: u64,
    /// When the last one was found, in milliseconds since 1970.
    pub(super) found_at_ms: u64,
}

impl BadCopies {
    pub(super) fn add(&mut self, count: u64, now_ms: u64) {
        let before = self.recent(now_ms).map_or(0, |bad| bad.count);
        *self = Self {
            count: before + count,
            found_at_ms: now_ms,
        };
    }

    /// Returns `None` if none was found for a week.
    pub(super) fn recent(self, now_ms: u64) -> Option<Self> {
        let is_recent = now_ms.saturating_sub(self.found_at_ms) < FORGOTTEN_AFTER_MS;
        (self.count > 0 && is_recent).then_some(self)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY_MS: u64 = FORGOTTEN_AFTER_MS / 7;

    #[test]
    fn bad_replicas_are_counted_until_none_was_found_for_a_week() {
        let mut bad = BadCopies::default();
        assert_eq!(bad.recent(0), None);
        bad.add(2, 100 * DAY_MS);
        bad.add(3, 106 * DAY_MS);
        assert_eq!(bad.recent(112 * DAY_MS).map(|bad| bad.count), Some(5));
        assert_eq!(bad.recent(113 * DAY_MS), None);
        bad.add(1, 120 * DAY_MS);
        assert_eq!(bad.recent(120 * DAY_MS).map(|bad| bad.count), Some(1));
    }
}
