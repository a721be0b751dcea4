//! Tells whether the leader is the only writer of the lease. Pure.
//!
//! A cluster whose volumes were cloned has the identity of the original, so only its heartbeats give it away.

use std::time::Duration;

use tokio::time::Instant;

/// The leader is the sole writer after this many intervals without a heartbeat from another writer.
const QUIET_INTERVALS: u32 = 2;

/// The writers of the lease, as the leader has seen them.
#[derive(Debug, Default)]
pub(super) struct Writers {
    /// The heartbeat that this node has last tried to write.
    written: Option<u64>,
    /// Since when every read has found this node's heartbeat or an unchanged heartbeat.
    quiet_since: Option<Instant>,
    is_sole: bool,
    /// Heartbeats from other writers since this node was last the sole writer. One may come from the previous leader.
    n_foreign: u32,
}

impl Writers {
    pub(super) fn note_write(&mut self, heartbeat: u64) {
        self.written = Some(heartbeat);
    }

    /// Notes the heartbeats of the previous read (unless it failed) and of this read. `None` if this node is not a
    /// writer.
    pub(super) fn note_read(&mut self, heartbeats: Option<(Option<u64>, u64)>, at: Instant, interval: Duration) {
        let Some((earlier, heartbeat)) = heartbeats else {
            *self = Self::default();
            return;
        };
        let is_foreign = ![earlier, self.written].contains(&Some(heartbeat));
        if is_foreign || earlier.is_none() {
            self.quiet_since = None;
        }
        self.n_foreign += u32::from(is_foreign && earlier.is_some() && self.written.is_some());
        self.is_sole = at - *self.quiet_since.get_or_insert(at) >= interval * QUIET_INTERVALS;
        if self.is_sole {
            self.n_foreign = 0;
        }
    }

    pub(super) fn is_sole(&self) -> bool {
        self.is_sole
    }

    pub(super) fn has_clone(&self) -> bool {
        self.n_foreign > 1
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const INTERVAL: Duration = Duration::from_secs(20);

    /// Reads these heartbeats, and writes 1, 2 and so on after each. Returns whether the node is the sole writer, and
    /// whether it has a clone.
    fn after(reads: &[u64]) -> (bool, bool) {
        let (mut writers, mut earlier, began_at) = (Writers::default(), None, Instant::now());
        for (number, heartbeat) in (1..).zip(reads) {
            writers.note_read(Some((earlier, *heartbeat)), began_at + INTERVAL * number, INTERVAL);
            writers.note_write(number.into());
            earlier = Some(*heartbeat);
        }
        (writers.is_sole(), writers.has_clone())
    }

    #[test]
    fn new_leader_is_alone_after_two_intervals_also_if_its_writes_fail() {
        assert_eq!(after(&[70, 1]), (false, false));
        assert_eq!([after(&[70, 1, 2]), after(&[70, 70, 70])], [(true, false); 2]);
    }

    #[test]
    fn clone_ends_deletions_until_it_is_silent() {
        assert_eq!(after(&[70, 1, 2, 71]), (false, false));
        assert_eq!(after(&[70, 1, 2, 71, 72, 5]), (false, true));
        assert_eq!(after(&[70, 1, 2, 71, 72, 5, 6]), (true, false));
    }
}
