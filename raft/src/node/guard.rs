//! Watches the disk of a node: a leader whose disk is full or hangs transfers leadership.
//!
//! A leader with a hanging disk still sends heartbeats, so the other nodes would never replace it, although nothing it
//! proposes is applied. A follower with such a disk delays nobody, and goes on serving what it can read.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use super::Node;
use super::successor::TriedSuccessors;
use crate::disk::health::{LogRoom, Stall};
use crate::environment::runtime::Runtime;
use crate::state::store::StateStore;

/// How often the disk is checked.
const LOOK_EVERY: Duration = Duration::from_millis(250);
/// A disk hangs if one operation takes longer: ten heartbeats, and far longer than any sync of a healthy disk.
const HANGS_AFTER: Duration = Duration::from_secs(2);
/// A leader whose disk has hung this long aborts, so that the other nodes elect a new leader, provided that they can.
const ABORT_AFTER: Duration = Duration::from_secs(10);
/// Interval between attempts to transfer leadership.
const HAND_OVER_EVERY: Duration = Duration::from_secs(3);
/// Interval between attempts with the same node: if every disk is full, leadership visits each voter once per interval.
const SAME_AGAIN_AFTER: Duration = Duration::from_secs(60);

/// The leader's reaction to the state of its disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Action {
    Nothing,
    TransferLeadership { same_again_after: Duration },
    Abort,
}

/// Decides what to do. `stall` is the oldest running disk operation, `replaceable` whether the other nodes could elect
/// a leader without this node.
fn decide(room: LogRoom, stall: Option<Stall>, is_leader: bool, replaceable: bool) -> Action {
    let lasts = stall.map_or(Duration::ZERO, |stall| stall.lasts);
    match is_leader {
        false => Action::Nothing,
        // If no other node can become the leader, an abort would only end the reads that still work here.
        true if lasts >= ABORT_AFTER && replaceable => Action::Abort,
        // There is little time, so try even the voters that were tried just now.
        true if lasts >= HANGS_AFTER => Action::TransferLeadership {
            same_again_after: Duration::ZERO,
        },
        true if room > LogRoom::Enough => Action::TransferLeadership {
            same_again_after: SAME_AGAIN_AFTER,
        },
        true => Action::Nothing,
    }
}

impl<RT: Runtime, S: StateStore> Node<RT, S> {
    /// Watches the disk until the node stops.
    pub(crate) async fn guard(self: Arc<Self>) {
        let stop = self.stop.clone();
        stop.run_until_cancelled(self.watch_disk()).await;
    }

    /// Whether the disk would let this node keep its leadership.
    pub(super) fn disk_is_fit_to_lead(&self) -> bool {
        decide(self.disk.room(), self.disk.oldest_work(), true, true) == Action::Nothing
    }

    async fn watch_disk(&self) {
        let mut handed_at: Option<Instant> = None;
        let mut tried = TriedSuccessors::default();
        loop {
            tokio::time::sleep(LOOK_EVERY).await;
            let stall = self.disk.oldest_work();
            match decide(self.disk.room(), stall, self.is_leader(), self.is_replaceable()) {
                Action::Nothing => {}
                Action::Abort => {
                    let what = stall.map_or("work", |stall| stall.what);
                    self.on_fatal.fatal(&format!(
                        "the disk hangs ({what} takes more than {ABORT_AFTER:?}) and no other node takes over leadership"
                    ));
                    return;
                }
                Action::TransferLeadership { same_again_after }
                    if handed_at.is_none_or(|at| at.elapsed() >= HAND_OVER_EVERY)
                        && self.hand_over_once(&mut tried, same_again_after).await =>
                {
                    handed_at = Some(Instant::now());
                    tracing::warn!(?stall, room = ?self.disk.room(), "disk unhealthy, leadership transferred");
                }
                Action::TransferLeadership { .. } => {}
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn busy(seconds: u64) -> Option<Stall> {
        Some(Stall {
            what: "sync the log",
            lasts: Duration::from_secs(seconds),
        })
    }

    #[test]
    fn a_leader_transfers_leadership_before_it_aborts_and_a_follower_does_neither() {
        let (slowly, quickly) = (
            Action::TransferLeadership {
                same_again_after: SAME_AGAIN_AFTER,
            },
            Action::TransferLeadership {
                same_again_after: Duration::ZERO,
            },
        );
        for (room, stall, is_leader, replaceable, expected) in [
            (LogRoom::Enough, None, true, true, Action::Nothing),
            (LogRoom::Enough, busy(1), true, true, Action::Nothing),
            (LogRoom::Enough, busy(2), true, true, quickly),
            (LogRoom::Enough, busy(10), true, true, Action::Abort),
            (LogRoom::Enough, busy(600), true, false, quickly),
            (LogRoom::Scarce, None, true, true, slowly),
            (LogRoom::Exhausted, busy(3), true, true, quickly),
            (LogRoom::Exhausted, busy(60), false, true, Action::Nothing),
        ] {
            let action = decide(room, stall, is_leader, replaceable);
            assert_eq!(action, expected, "{room:?} {stall:?} {is_leader} {replaceable}");
        }
    }
}
