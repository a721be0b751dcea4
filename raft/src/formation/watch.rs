//! Watches the cluster that this node belongs to: rejoins it after a removal, and recovers it if its quorum is
//! permanently lost.

use std::collections::BTreeSet;
use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use meta::{ClusterId, view};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep_until};

use super::plan::{Epoch, PeerMember, PeerStates, members, replacement, successor};
use super::recovery::{self, Hold, Lost, Survivor, WayOut};
use super::start::RunningNode;
use super::{Dependencies, Joiner, follow, probe};
use crate::api::handle::MetaHandle;
use crate::api::service::RecoverCall;
use crate::disk::health::LogRoom;
use crate::disk::identity::IdentityStore;
use crate::disk::next_epoch::NextEpoch;

/// Interval between checks.
const CHECK_EVERY: Duration = Duration::from_secs(5);
/// A node counts as unresponsive after this many consecutive missed probes. Fewer misses do not restart the wait for
/// lost disks.
const MISSED_PROBES_MAX: u32 = 3;

/// The dependencies of the watch.
pub(super) struct ClusterWatch {
    pub(super) handle: MetaHandle,
    pub(super) joiner: Joiner,
    pub(super) identities: Arc<dyn IdentityStore>,
    pub(super) dependencies: Dependencies,
    /// Recovery requests from operators.
    pub(super) recoveries: mpsc::Receiver<RecoverCall>,
}

/// Returns the epoch that the replicated state is in.
pub(super) fn epoch_of(state: &impl meta::Read) -> Option<Epoch> {
    let cluster = view::cluster(state).ok().flatten()?;
    Some(Epoch {
        storage: cluster.storage_id,
        number: cluster.epoch,
    })
}

/// Tracks how long the cluster has been unable to regain a quorum.
#[derive(Default)]
struct RecoveryWait {
    since: Option<Instant>,
    n_missed: u32,
    /// Why there is no quorum now.
    reason: String,
}

impl RecoveryWait {
    /// Records the result of a check. Returns the action to take once the wait has lasted for `wanted`. `is_fine` means
    /// that this node hears from a leader. A leader of an earlier release does not report its quorum to probes, so no
    /// missing quorum is logged in that case.
    fn next(&mut self, checked: Result<WayOut, Hold>, wanted: Duration, is_fine: bool) -> Option<WayOut> {
        let reason = match checked {
            Ok(way_out) => {
                self.n_missed = 0;
                let since = *self.since.get_or_insert_with(|| {
                    tracing::warn!(?way_out, after = ?wanted, "majority of disks lost, automatic recovery scheduled");
                    self.reason = format!(
                        "most disks are lost: the cluster recovers automatically unless they return within {wanted:?}"
                    );
                    Instant::now()
                });
                return (since.elapsed() >= wanted).then_some(way_out);
            }
            Err(Hold::Silent(reason)) => {
                self.n_missed += 1;
                if self.n_missed < MISSED_PROBES_MAX {
                    return None;
                }
                reason
            }
            Err(Hold::NotNeeded(reason) | Hold::NotThisNode(reason)) => reason,
        };
        self.since = None;
        if reason != self.reason && !is_fine {
            tracing::warn!(reason, "no quorum, and this node cannot recover the cluster alone");
            self.reason = reason;
        }
        None
    }
}

/// Returns the next request of an operator, or `None` once the next check is due. Requests do not delay that check,
/// however many there are. `next_check` is `None` after a check; the pause then begins here.
async fn next_call(
    recoveries: &mut mpsc::Receiver<RecoverCall>,
    next_check: &mut Option<Instant>,
) -> Option<RecoverCall> {
    let due = *next_check.get_or_insert_with(|| Instant::now() + CHECK_EVERY);
    let call = async {
        match recoveries.recv().await {
            Some(call) => call,
            // The service has ended, and the node stops.
            None => pending().await,
        }
    };
    tokio::select! {
        biased;
        () = sleep_until(due) => {
            *next_check = None;
            None
        }
        call = call => Some(call),
    }
}

impl RunningNode {
    /// Starts the watch. It ends with the node.
    pub(super) fn watch_cluster(&self, watch: ClusterWatch) {
        let stop = self.tasks.stop_token();
        self.tasks.spawn("raft-watch", async move {
            stop.run_until_cancelled(watch.run()).await;
        });
    }
}

impl ClusterWatch {
    async fn run(mut self) {
        let mut wait = RecoveryWait::default();
        // No leader contacts a decommissioned node, so such a node checks immediately and asks to rejoin.
        let mut next_check = self.has_left().then(Instant::now);
        loop {
            if let Some(call) = next_call(&mut self.recoveries, &mut next_check).await {
                if self.answer(call).await {
                    return;
                }
                continue;
            }
            let peers = probe::all(&self.joiner.peers, &self.others()).await;
            if let Some(cluster) = self.successor(&peers) {
                self.leave(cluster);
                return;
            }
            let status = self.handle.status().borrow().clone();
            let member = self.handle.member();
            let in_cluster = |(_, peer): &(&String, &PeerMember)| peer.cluster == member.cluster;
            let is_led = status.is_leader() && status.has_quorum
                || members(&peers).filter(in_cluster).any(|(_, peer)| peer.leads);
            if !is_led || !status.has_quorum {
                let through = members(&peers).filter(in_cluster).map(|(address, _)| address.clone());
                self.joiner
                    .request_membership(member, &through.collect::<Vec<_>>())
                    .await;
            }
            if is_led {
                wait = RecoveryWait::default();
                self.handle.set_no_quorum_reason("");
                continue;
            }
            let checked = self.check_recovery(&peers).await.and_then(WayOut::without_a_person);
            let is_led = status.has_quorum;
            let way_out = wait.next(checked, self.joiner.config.recover_after, is_led);
            self.handle.set_no_quorum_reason(if is_led { "" } else { &wait.reason });
            match way_out {
                Some(WayOut::Continue(lost)) if self.plan_epoch(&lost) => {
                    self.restart();
                    return;
                }
                Some(WayOut::Join(cluster)) => {
                    self.leave(cluster);
                    return;
                }
                _ => {}
            }
        }
    }

    /// Returns the cluster that has replaced this node's cluster, if there is one.
    fn successor(&self, peers: &PeerStates) -> Option<ClusterId> {
        match epoch_of(&self.handle.local()) {
            Some(epoch) => successor(self.handle.member().cluster, epoch, peers),
            None => replacement(self.handle.member().cluster, peers),
        }
    }

    /// Whether this node had been decommissioned when it stopped.
    fn has_left(&self) -> bool {
        let layout = view::layout(&self.handle.local()).unwrap_or_default();
        layout.left.contains_key(&self.handle.member().node)
    }

    /// Returns the addresses of all other nodes: the configured peers that are not decommissioned, and members that
    /// joined later.
    pub(super) fn others(&self) -> BTreeSet<String> {
        let layout = view::layout(&self.handle.local()).unwrap_or_default();
        let has_left =
            |ordinal: &u32| !layout.slots.contains_key(ordinal) && layout.left.values().any(|left| left == ordinal);
        let configured = self.joiner.config.other_peers();
        let configured = configured
            .filter(|peer| !has_left(&peer.ordinal))
            .map(|peer| peer.address.clone());
        let members = self.handle.status().borrow().members.clone();
        let own = &self.joiner.config.addresses.grpc;
        let members = members
            .into_values()
            .map(|info| info.address)
            .filter(|address| address != own);
        configured.chain(members).collect()
    }

    async fn check_recovery(&self, peers: &PeerStates) -> Result<WayOut, Hold> {
        recovery::check(&self.survivor().await?, peers)
    }

    /// Returns the facts that decide whether this node can recover the cluster.
    pub(super) async fn survivor(&self) -> Result<Survivor<'_>, Hold> {
        let not_this_node = |reason: &str| Hold::NotThisNode(reason.to_owned());
        if self.dependencies.disk.room() > LogRoom::Enough {
            return Err(not_this_node(
                "the disk of this node is nearly full, so it cannot recover the cluster",
            ));
        }
        let status = self.handle.status().borrow().clone();
        let replica = self.handle.replica();
        let last_log = replica.last_log().await;
        Ok(Survivor {
            member: self.handle.member(),
            epoch: epoch_of(&self.handle.local()).ok_or_else(|| not_this_node("this node has no state yet"))?,
            address: &self.joiner.config.addresses.grpc,
            last_log: last_log.ok_or_else(|| not_this_node("the log of this node is empty"))?,
            voter_sets: replica.voter_sets(),
            addresses: status
                .members
                .iter()
                .map(|(id, info)| (id.get(), info.address.clone()))
                .collect(),
        })
    }

    /// Records that this node bootstraps the next epoch when it restarts. Returns false if that is not possible.
    pub(super) fn plan_epoch(&self, lost: &Lost) -> bool {
        let status = self.handle.status().borrow().clone();
        let epoch = epoch_of(&self.handle.local()).map_or(0, |epoch| epoch.number);
        let Some(info) = status.members.get(&status.node).cloned() else {
            return false;
        };
        let now_ms = self.dependencies.clock.now_ms();
        let next = NextEpoch {
            cluster: ClusterId::new(self.dependencies.entropy.draw()),
            epoch: now_ms.max(epoch + 1),
            planned_at_ms: now_ms,
            address: info.address,
            zone: info.zone,
            gone: lost.voters.clone(),
            declared_lost: lost.silent.clone(),
            others: self.others(),
        };
        if let Err(error) = self.identities.plan_epoch(&next) {
            tracing::error!(%error, "next epoch of the cluster not recorded");
            return false;
        }
        true
    }

    /// Ends the process. The next process begins the planned epoch.
    pub(super) fn restart(&self) {
        self.dependencies.on_fatal.restart(
            "most voters have lost their disks: restarting to recover the cluster from the state of this node",
        );
    }

    fn leave(&self, cluster: ClusterId) {
        // The error is for callers that can return it.
        let _stopped = follow(&*self.dependencies.on_fatal, self.handle.member().cluster, cluster);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn missed_probe_does_not_restart_the_wait_but_a_returned_disk_does() {
        const WANTED: Duration = Duration::from_secs(300);
        let way_out = || {
            WayOut::Continue(Lost {
                voters: BTreeSet::from([2]),
                silent: BTreeSet::new(),
            })
        };
        let silent = || Err(Hold::Silent("n1 does not respond".to_owned()));
        let mut wait = RecoveryWait::default();
        let mut next = |checked| wait.next(checked, WANTED, false);
        assert_eq!(next(Ok(way_out())), None);
        tokio::time::advance(WANTED).await;
        assert_eq!(next(silent()), None);
        assert_eq!(next(Ok(way_out())), Some(way_out()));
        assert_eq!(next(Err(Hold::NotNeeded("it returned".to_owned()))), None);
        assert_eq!(next(Ok(way_out())), None);
        tokio::time::advance(WANTED).await;
        for _ in 0..MISSED_PROBES_MAX {
            assert_eq!(next(silent()), None);
        }
        assert_eq!(next(Ok(way_out())), None);
    }

    #[tokio::test(start_paused = true)]
    async fn requests_do_not_delay_the_next_check() {
        let (calls, mut recoveries) = mpsc::channel(1);
        let mut next_check = None;
        for _ in 0..2 {
            let started = Instant::now();
            loop {
                let (reply, _) = tokio::sync::oneshot::channel();
                let request = proto::v1::RecoverRequest::default();
                calls.try_send(RecoverCall { request, reply }).ok();
                if next_call(&mut recoveries, &mut next_check).await.is_none() {
                    break;
                }
                tokio::time::advance(Duration::from_secs(1)).await;
            }
            assert_eq!(started.elapsed(), CHECK_EVERY);
        }
    }
}
