//! One round over all replicas on a disk: its position, and when the next replica is due.
//!
//! Replicas are checked in key order, each at the point in the interval that its digest determines. So a replica that
//! is stored behind the current position is due within one interval, no matter how the disk has filled. Pure: the time
//! is an argument. It is wall-clock time, since a round outlasts a process.

use std::time::Duration;

use oci::Digest;
use proto::report::BlobCount;
use serde::{Deserialize, Serialize};

use crate::blob_store::{BlobKey, BlobStat};

/// The fixed cost of checking a replica, expressed in bytes: a hard disk could read about this much in the time that it
/// takes to seek to a file.
pub(super) const BYTES_PER_REPLICA: u64 = 64 << 10;

/// A round over all replicas.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Round {
    began_at_ms: u64,
    /// The last replica that was checked.
    #[serde(default)]
    after: Option<BlobKey>,
    /// The effort so far, in bytes.
    checked: u64,
}

impl Round {
    pub(super) fn begin(now_ms: u64) -> Self {
        Self {
            began_at_ms: now_ms,
            after: None,
            checked: 0,
        }
    }

    /// Returns the replica after which the round continues. `None` at its beginning.
    pub(super) fn position(&self) -> Option<&BlobKey> {
        self.after.as_ref()
    }

    /// Notes that the next replica was checked.
    pub(super) fn pass(&mut self, copy: BlobStat) {
        self.checked += copy.size_bytes + BYTES_PER_REPLICA;
        self.after = Some(copy.key);
    }

    /// Returns how long the `next` replica can wait.
    pub(super) fn pause(&self, next: &Digest, interval: Duration, now_ms: u64) -> Duration {
        let leading = next
            .encoded()
            .get(..8)
            .and_then(|hex| u32::from_str_radix(hex, 16).ok());
        let share = f64::from(leading.unwrap_or(0)) / f64::from(u32::MAX);
        self.until(interval.mul_f64(share), now_ms)
    }

    /// Whether the interval has ended, so that the next round may begin.
    pub(super) fn is_over(&self, interval: Duration, now_ms: u64) -> bool {
        self.until(interval, now_ms).is_zero()
    }

    /// Returns how much was checked, from 0 to 100.
    pub(super) fn percent(&self, total: BlobCount) -> u32 {
        // Rounded down, so that 100 means all.
        (self.share(total) * 100.0) as u32
    }

    /// Whether the round has taken more than 1.5 times its interval. Smaller delays are normal after a node was down.
    pub(super) fn is_overdue(&self, interval: Duration, now_ms: u64) -> bool {
        Duration::from_millis(self.elapsed_ms(now_ms)) > interval.mul_f64(1.5)
    }

    /// Returns the milliseconds since the beginning.
    pub(super) fn elapsed_ms(&self, now_ms: u64) -> u64 {
        now_ms.saturating_sub(self.began_at_ms)
    }

    /// Returns the time until the point `due` of the interval. Returns zero if the clock was set back to before the
    /// round began: the next round then begins with the correct time.
    fn until(&self, due: Duration, now_ms: u64) -> Duration {
        let elapsed = now_ms.checked_sub(self.began_at_ms).map(Duration::from_millis);
        elapsed.map_or(Duration::ZERO, |elapsed| due.saturating_sub(elapsed))
    }

    /// Returns how much was checked, from 0 to 1. Blobs may have been deleted since.
    fn share(&self, total: BlobCount) -> f64 {
        let total = total
            .bytes
            .saturating_add(total.count.saturating_mul(BYTES_PER_REPLICA));
        (self.checked as f64 / total.max(1) as f64).min(1.0)
    }
}

#[cfg(test)]
mod tests {
    use meta::{Gen, NodeId};

    use super::*;

    const DAY_MS: u64 = 24 * 3600 * 1000;
    const INTERVAL: Duration = Duration::from_secs(20 * 24 * 3600);

    /// Returns a replica whose digest begins with this hexadecimal digit.
    fn copy(digit: char) -> BlobStat {
        let generation = Gen {
            epoch: 1,
            node: NodeId::new(1),
            boot_count: 1,
            counter: 1,
        };
        let digest = format!("sha256:{digit}{}", "0".repeat(63)).parse().unwrap();
        let key = BlobKey { digest, generation };
        BlobStat { key, size_bytes: 1 }
    }

    /// Checks the replicas of these digits when they are due. Returns the day on which each is read.
    fn days(digits: &str, began_at_ms: u64, mut now_ms: u64) -> Vec<u64> {
        let (mut round, mut days) = (Round::begin(began_at_ms), Vec::new());
        for copy in digits.chars().map(copy) {
            now_ms += round.pause(&copy.key.digest, INTERVAL, now_ms).as_millis() as u64;
            days.push(now_ms / DAY_MS);
            round.pass(copy);
        }
        let count = digits.len() as u64;
        assert_eq!(round.percent(BlobCount { count, bytes: count }), 100);
        days
    }

    #[test]
    fn copy_is_due_on_the_same_day_whichever_others_there_are() {
        assert_eq!(days("048c", 0, 0), [0, 5, 10, 15]);
        assert_eq!(
            days("c", 0, 0),
            [15],
            "copies that are stored until then are not passed over"
        );
    }

    #[test]
    fn node_that_was_down_catches_up() {
        assert_eq!(days("048c", 0, 12 * DAY_MS), [12, 12, 12, 15]);
        assert_eq!(days("048c", 0, 50 * DAY_MS), [50; 4]);
    }

    #[test]
    fn round_from_the_future_ends_at_once() {
        assert_eq!(days("048c", 3650 * DAY_MS, DAY_MS), [1; 4]);
        assert!(Round::begin(3650 * DAY_MS).is_over(INTERVAL, DAY_MS));
    }

    #[test]
    fn round_is_overdue_after_a_month() {
        let round = Round::begin(0);
        assert!(!round.is_over(INTERVAL, 19 * DAY_MS) && round.is_over(INTERVAL, 20 * DAY_MS));
        assert!(!round.is_overdue(INTERVAL, 30 * DAY_MS));
        assert!(round.is_overdue(INTERVAL, 31 * DAY_MS));
    }
}
