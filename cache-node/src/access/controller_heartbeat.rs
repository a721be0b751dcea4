//! The controller's heartbeat. Without a controller, no further Kubernetes node gets access to private images.
//!
//! Every [`Place`](proto::v1::PlaceRequest) request that succeeds is a heartbeat; the controller sends one every few
//! seconds. The cache node that receives it forwards it to the other cache nodes, because each of them may have to
//! answer the webhook. The heartbeat is not stored: it is valid for seconds only.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use daemon::runtime::one_line;
use daemon::task::TaskSet;
use futures::future::join_all;
use tokio::time::Instant;

use crate::peers::Peers;

/// The controller counts as down after this time without a heartbeat: four heartbeats, and the time in which a standby
/// takes over its Lease.
pub(crate) const HEARTBEAT_TIMEOUT: Duration = Duration::from_secs(20);
/// Shortest interval between two forwarded heartbeats. While many pods start, the controller sends far more.
const FORWARD_INTERVAL: Duration = Duration::from_secs(1);

/// The time of the last heartbeat.
pub(crate) struct ControllerHeartbeat {
    /// `None` until the first heartbeat.
    last_at: Mutex<Option<Instant>>,
    /// The time of the last heartbeat that was forwarded.
    forwarded_at: Mutex<Option<Instant>>,
    peers: Peers,
    tasks: TaskSet,
}

impl ControllerHeartbeat {
    /// Creates the state without a heartbeat. Heartbeats are forwarded in `tasks`.
    pub(crate) fn new(peers: Peers, tasks: TaskSet) -> Arc<Self> {
        let last_at = Mutex::new(None);
        Arc::new(Self {
            last_at,
            forwarded_at: Mutex::default(),
            peers,
            tasks,
        })
    }

    /// Whether the controller is up: its last heartbeat is recent.
    pub(crate) fn is_alive(&self) -> bool {
        is_recent(*lock(&self.last_at), Instant::now())
    }

    /// Records a heartbeat that another node has received.
    pub(crate) fn record(&self) {
        let now = Instant::now();
        let previous = lock(&self.last_at).replace(now);
        if !is_recent(previous, now) {
            tracing::info!("controller is up, admitting private images");
        }
    }

    /// Records a heartbeat that this node has received, and forwards it to the other nodes, unless this node has just
    /// forwarded a heartbeat.
    pub(crate) fn receive(self: &Arc<Self>) {
        self.record();
        if !is_due(&mut lock(&self.forwarded_at), Instant::now()) {
            return;
        }
        let heartbeat = Arc::clone(self);
        self.tasks.spawn_request(async move {
            let view = heartbeat.peers.view();
            let requests = view
                .others()
                .map(|peer| heartbeat.peers.forward_controller_heartbeat(peer.ordinal));
            for error in join_all(requests).await.into_iter().filter_map(Result::err) {
                tracing::debug!(error = one_line(&error), "controller heartbeat not forwarded to a node");
            }
        });
    }
}

fn lock(time: &Mutex<Option<Instant>>) -> MutexGuard<'_, Option<Instant>> {
    time.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Whether a heartbeat should be forwarded now. If so, it counts as forwarded.
fn is_due(forwarded_at: &mut Option<Instant>, now: Instant) -> bool {
    let is_due = forwarded_at.is_none_or(|at| now.saturating_duration_since(at) >= FORWARD_INTERVAL);
    if is_due {
        *forwarded_at = Some(now);
    }
    is_due
}

fn is_recent(last_at: Option<Instant>, now: Instant) -> bool {
    last_at.is_some_and(|at| now.saturating_duration_since(at) < HEARTBEAT_TIMEOUT)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn heartbeat_expires_after_its_timeout() {
        let now = Instant::now();
        assert!(!is_recent(None, now));
        assert!(is_recent(Some(now), now + HEARTBEAT_TIMEOUT - Duration::from_millis(1)));
        assert!(!is_recent(Some(now), now + HEARTBEAT_TIMEOUT));
    }

    #[test]
    fn one_heartbeat_per_interval_is_forwarded() {
        let (now, mut forwarded_at) = (Instant::now(), None);
        let mut is_due = |after: Duration| is_due(&mut forwarded_at, now + after);
        assert!(is_due(Duration::ZERO) && !is_due(Duration::ZERO));
        assert!(!is_due(FORWARD_INTERVAL - Duration::from_millis(1)) && is_due(FORWARD_INTERVAL));
        assert!(!is_due(FORWARD_INTERVAL));
    }
}
