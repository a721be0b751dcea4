//! Tracks which cache nodes are up. [`NodeClient`] judges that, by the same rule as for proxies.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use daemon::task::TaskSet;
use node_client::NodeClient;
use tokio::sync::watch;
use tokio::time::{Instant, MissedTickBehavior, interval, sleep, timeout};
use upstream::liveness::QUIET_AFTER;

use super::view::{Ordinal, Peer, PeerView};

/// How long a starting node waits for a first response from the other nodes. Nodes ping each other every half second.
const SETTLE_MAX: Duration = Duration::from_secs(3);
/// How often a starting node checks for these responses.
const SETTLE_POLL: Duration = Duration::from_millis(20);
/// A node that has been down for this long counts as gone. Restarting its pod takes less, also on another Kubernetes node.
const GONE_AFTER: Duration = Duration::from_secs(10 * 60);

/// The health of one node.
#[derive(Default)]
pub(super) struct PeerHealth {
    down_since: Mutex<Option<Instant>>,
    /// Whether it has responded since this node started.
    has_responded: AtomicBool,
}

impl PeerHealth {
    fn down_since(&self) -> MutexGuard<'_, Option<Instant>> {
        self.down_since.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl PeerView {
    /// Whether a node responded to the last ping or request. This node is always up.
    pub(crate) fn is_up(&self, ordinal: Ordinal) -> bool {
        let is_up = |peer: &Arc<Peer>| peer.health.down_since().is_none();
        ordinal == self.own || self.peer(ordinal).is_some_and(is_up)
    }

    /// Whether a node has been down for so long that the other nodes continue without it. It may still come back.
    pub(crate) fn is_gone(&self, ordinal: Ordinal) -> bool {
        self.has_been_down_for(ordinal, GONE_AFTER)
    }

    /// Whether a node has not responded for at least `time`.
    pub(crate) fn has_been_down_for(&self, ordinal: Ordinal, time: Duration) -> bool {
        self.down_for(ordinal).is_some_and(|down_for| down_for >= time)
    }

    /// Returns how long a node has not responded; `None` if it is up.
    pub(crate) fn down_for(&self, ordinal: Ordinal) -> Option<Duration> {
        let down_since = self.peer(ordinal).and_then(|peer| *peer.health.down_since());
        down_since.map(|since| since.elapsed())
    }

    /// Records that a node did not respond, with the `error` for the log. It counts as down until it responds to a ping.
    pub(crate) fn mark_down(&self, ordinal: Ordinal, error: &str) {
        if let Some(peer) = self.peer(ordinal) {
            peer.mark_down(error);
        }
    }

    /// Waits until every other node has responded, at most [`SETTLE_MAX`]. Nodes that start together see each other as
    /// down at first, and a node that served with that view would fetch blobs that another node also fetches.
    pub(crate) async fn settle(&self) {
        let has_responded = |peer: &Peer| peer.health.has_responded.load(Ordering::Relaxed);
        let all_up = async {
            while !self
                .others()
                .all(|peer| has_responded(peer) && self.is_up(peer.ordinal))
            {
                sleep(SETTLE_POLL).await;
            }
        };
        // The result does not matter: a node that stays down must not block the other nodes.
        timeout(SETTLE_MAX, all_up).await.ok();
    }
}

impl Peer {
    fn mark_up(&self) {
        self.health.has_responded.store(true, Ordering::Relaxed);
        if self.health.down_since().take().is_some() {
            tracing::info!(peer = self.ordinal, "cache node reachable again");
        }
    }

    fn mark_down(&self, error: &str) {
        let mut down_since = self.health.down_since();
        if down_since.is_none() {
            *down_since = Some(Instant::now());
            tracing::warn!(peer = self.ordinal, error, "cache node unreachable");
        }
    }
}

/// Pings `peer` until it leaves the current view, or `tasks` stop.
pub(super) fn start_pings(
    peer: Arc<Peer>,
    mut current: watch::Receiver<Arc<PeerView>>,
    nodes: NodeClient,
    tasks: &TaskSet,
) {
    let stop = tasks.stop_token();
    tasks.spawn("peer ping", async move {
        let pings = async {
            let mut ticks = interval(QUIET_AFTER);
            ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
            loop {
                ticks.tick().await;
                if nodes.ping(&peer.registry).await {
                    peer.mark_up();
                } else {
                    peer.mark_down("no response to a ping");
                }
            }
        };
        let has_left = |view: &Arc<PeerView>| !view.peers.iter().any(|other| Arc::ptr_eq(other, &peer));
        tokio::select! {
            () = stop.cancelled() => {}
            () = pings => {}
            _ = current.wait_for(has_left) => {}
        }
    });
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::peers::view::tests::view;

    #[tokio::test(start_paused = true)]
    async fn settling_ends_when_all_nodes_have_responded_or_on_timeout() {
        let view = view(0, 3);
        let started = Instant::now();
        view.peer(1).unwrap().mark_up();
        view.peer(2).unwrap().mark_up();
        view.settle().await;
        assert!(started.elapsed() < SETTLE_POLL);
        view.mark_down(2, "no response");
        view.settle().await;
        assert!(started.elapsed() >= SETTLE_MAX);
    }

    #[tokio::test(start_paused = true)]
    async fn a_node_is_gone_after_being_down_for_longer_than_a_restart() {
        let view = view(0, 3);
        view.mark_down(1, "no response");
        tokio::time::advance(GONE_AFTER / 2).await;
        view.mark_down(1, "no response");
        assert!(!view.is_gone(1));
        tokio::time::advance(GONE_AFTER / 2).await;
        assert!(view.is_gone(1) && !view.is_gone(2) && !view.is_gone(0));
        view.peer(1).unwrap().mark_up();
        view.mark_down(1, "no response");
        assert!(!view.is_gone(1), "it came back in between");
    }
}
