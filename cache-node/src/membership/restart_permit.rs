//! Makes a node that was told to stop wait for the leader's permit, in case other nodes restart at the same time.
//!
//! The node keeps serving while it waits. The leader decides ([`super::restart_order`]).

use std::sync::Arc;
use std::time::Duration;

use daemon::shutdown::GRACE_DEFAULT;
use proto::v1::MayStopRequest;
use raft::MetaHandle;
use tokio::time::{Instant, sleep, timeout};

use crate::clock::milliseconds;
use crate::membership::restart_order::{Answer, Question, RestartOrder, TRANSFER_MAX};
use crate::peers::{Ordinal, Peers};

/// Interval between requests to the leader.
const ASK_INTERVAL: Duration = Duration::from_secs(1);
/// How long a node waits without a leader, when nobody can tell it whether other nodes restart. An election takes less
/// time.
const NO_LEADER_MAX: Duration = Duration::from_secs(3);
/// How long a node waits without a leader if other nodes were restarting at the last answer. One of them may have been
/// the leader, and an election takes longer on busy machines. If this node stopped too, the cluster would lose its
/// quorum.
const NO_LEADER_MAX_DURING_RESTARTS: Duration = Duration::from_secs(15);
/// Maximum wait of a node that keeps its disk, whose stop only makes a part of the cache unavailable for seconds. It is
/// enough for two other nodes to restart first.
const WAIT_MAX_WITH_DISK: Duration = Duration::from_secs(60);
/// Time reserved after the longest wait to give up the vote, as the other nodes could otherwise lose their quorum. The
/// node may be the only voter, or may learn at the end of the wait that it is removed.
const LEAVE_MIN: Duration = Duration::from_secs(5);

/// The parts that a node needs to ask for a permit.
pub(crate) struct RestartPermit {
    pub(crate) ordinal: Ordinal,
    /// Whether its disk is still there when it returns.
    pub(crate) keeps_disk: bool,
    pub(crate) metadata: MetaHandle,
    pub(crate) peers: Peers,
    pub(crate) order: Arc<RestartOrder>,
    /// Timeout of a decommissioning ([`Config::leave_max`](crate::Config::leave_max)).
    pub(crate) leave_max: Duration,
}

/// Returns the part of `leave_max` that the shutdown does not need. Decommissioning may take half of a short grace
/// period, but a process that is killed does not finish its responses.
fn time_before_shutdown(leave_max: Duration) -> Duration {
    leave_max.saturating_sub(GRACE_DEFAULT.saturating_sub(leave_max))
}

/// Returns how long a node may wait for its permit, given the time that is `left` before its shutdown. The node may still
/// have to be decommissioned afterwards.
fn wait_max(left: Duration, keeps_disk: bool) -> Duration {
    let time_max = left.saturating_sub(LEAVE_MIN);
    if keeps_disk {
        time_max.min(WAIT_MAX_WITH_DISK)
    } else {
        time_max
    }
}

/// Returns how long a node waits without a leader.
fn no_leader_max(do_others_restart: bool) -> Duration {
    if do_others_restart {
        NO_LEADER_MAX_DURING_RESTARTS
    } else {
        NO_LEADER_MAX
    }
}

impl RestartPermit {
    /// Waits until this node, which was told to stop at `told_at`, may stop. It is safe to drop the future early and
    /// wait again later.
    pub(super) async fn wait(&self, told_at: Instant) {
        let time_max = wait_max(self.time_left(told_at), self.keeps_disk);
        if !time_max.is_zero() {
            self.wait_at_most(time_max).await;
        }
    }

    /// Transfers the cluster's only vote, if this node has it and there is enough time.
    pub(super) async fn transfer_only_vote(&self, told_at: Instant) {
        if self.time_left(told_at) >= TRANSFER_MAX {
            self.order.transfer_only_vote().await;
        }
    }

    fn time_left(&self, told_at: Instant) -> Duration {
        time_before_shutdown(self.leave_max).saturating_sub(told_at.elapsed())
    }

    async fn wait_at_most(&self, time_max: Duration) {
        let started = Instant::now();
        let mut waited_for = Vec::new();
        let is_late = timeout(time_max, self.ask_until_allowed(&mut waited_for))
            .await
            .is_err();
        if waited_for.is_empty() {
            return;
        }
        if is_late {
            tracing::warn!(after = ?time_max, ?waited_for, "stopping, other cache nodes did not return in time");
        } else {
            tracing::info!(waited = ?started.elapsed(), "restart permitted");
        }
    }

    /// Sets `waits_for` to the nodes that must return or stop first.
    async fn ask_until_allowed(&self, waits_for: &mut Vec<Ordinal>) {
        let started = Instant::now();
        let mut answered_at = started;
        while answered_at.elapsed() < no_leader_max(!waits_for.is_empty()) {
            match self.ask(started.elapsed()).await {
                Some(Answer::Go) => return,
                Some(Answer::Wait(nodes)) => {
                    answered_at = Instant::now();
                    if waits_for.is_empty() && !nodes.is_empty() {
                        tracing::info!(
                            waits_for = ?nodes,
                            "told to stop while other cache nodes restart or stop, waiting for them"
                        );
                    }
                    if !nodes.is_empty() {
                        *waits_for = nodes;
                    }
                }
                None if self.is_needed_by(waits_for).await => answered_at = Instant::now(),
                None => {}
            }
            sleep(ASK_INTERVAL).await;
        }
        tracing::info!("no leader available to coordinate the restart, shutting down");
    }

    /// Whether one of these nodes may still be copying blobs from this node, whose disk will be lost. Copying continues
    /// even without a leader.
    async fn is_needed_by(&self, others: &[Ordinal]) -> bool {
        !self.keeps_disk && self.order.is_ready() && self.order.is_any_unready(others).await
    }

    /// Asks the leader whether this node may stop; `None` without a leader. `waited` is how long this node has waited
    /// for its permit.
    async fn ask(&self, waited: Duration) -> Option<Answer> {
        let question = Question {
            ordinal: self.ordinal,
            boot: self.order.own_boot(),
            keeps_disk: self.keeps_disk,
            waited,
        };
        let leader = self.peers.leader(&self.metadata)?;
        if leader == self.ordinal {
            return self.order.answer(&question).await.ok();
        }
        let request = MayStopRequest {
            ordinal: question.ordinal,
            node_id: question.boot.node_id,
            boot_count: question.boot.count,
            keeps_disk: question.keeps_disk,
            waited_ms: milliseconds(waited),
        };
        match self.peers.may_stop(leader, request).await {
            Ok(reply) if !reply.may_stop => Some(Answer::Wait(reply.waits_for)),
            Ok(_) => Some(Answer::Go),
            Err(error) if error.is_unimplemented() => Some(Answer::Go),
            Err(_) => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wait_leaves_the_time_to_leave_and_to_shut_down_in_any_grace_period() {
        for (grace, expected) in [(10_u64, 0), (25, 0), (30, 0), (40, 10), (60, 25), (90, 40), (600, 550)] {
            // As in the chart.
            let leave_seconds = grace.saturating_sub(45).max(grace / 2).max(1);
            let left = time_before_shutdown(Duration::from_secs(leave_seconds));
            let wait = wait_max(left, false);
            assert_eq!(wait.as_secs(), expected, "{grace} s");
            assert_eq!(
                left - wait >= TRANSFER_MAX,
                grace >= 30,
                "{grace} s, for the transfer of the only vote"
            );
            assert!(wait.is_zero() || wait + LEAVE_MIN + GRACE_DEFAULT <= Duration::from_secs(grace));
        }
        assert_eq!(wait_max(Duration::from_secs(555), true), WAIT_MAX_WITH_DISK);
    }
}
