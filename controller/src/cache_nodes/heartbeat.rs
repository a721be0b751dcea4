//! Sends a heartbeat to the cache nodes every few seconds, which says that a controller keeps the node access up to
//! date.
//!
//! Without the heartbeat the cache admits no private image, because a pod could be scheduled to a node that has no
//! access yet. So only the leader sends the heartbeat, and only while it makes plans and watches pods. The heartbeat
//! uses the same call as node access, so that it needs a quorum too.

use std::time::Duration;

use daemon::runtime::one_line;
use proto::v1::PlaceRequest;
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, MissedTickBehavior, interval};

use super::CacheNodes;
use crate::state::Change;

/// Interval between heartbeats. A heartbeat is valid for 20 s on the cache nodes, so three may be lost.
const INTERVAL: Duration = Duration::from_secs(5);
/// Without a quorum, everything is sent again after this many heartbeats: a node may have restarted, or missed a part.
const RESEND_AFTER: u32 = 6;
/// Maximum age of the last plan. Plans are made at least every five seconds, so an older plan means that node access is
/// no longer updated.
const PLAN_AGE_MAX: Duration = Duration::from_secs(15);

/// The signs that node access is kept up to date.
pub(crate) struct Liveness {
    /// Time of the last plan that was based on all pods. `None` while the cache nodes do not accept node access.
    pub(crate) last_plan: watch::Receiver<Option<Instant>>,
    /// Time of the API server's last response to the pod watch.
    pub(crate) last_pod_response: watch::Receiver<Option<Instant>>,
    /// Maximum age of that response. Covers the duration of one watch, and a slow start of the next watch.
    pub(crate) pod_response_age_max: Duration,
}

/// Sends heartbeats forever. Once the cache has a quorum again, it requests through `changes` that everything is sent
/// again.
pub(crate) async fn send_heartbeats(cache_nodes: CacheNodes, mut liveness: Liveness, changes: mpsc::Sender<Change>) {
    if liveness.last_plan.wait_for(Option::is_some).await.is_err() {
        return std::future::pending().await;
    }
    let mut ticks = interval(INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let (mut was_alive, mut n_unrecorded) = (true, 0_u32);
    loop {
        ticks.tick().await;
        let problem = liveness.problem(Instant::now());
        if let Some(problem) = problem.filter(|_| was_alive) {
            tracing::warn!(problem, "heartbeat to cache nodes paused");
        }
        was_alive = problem.is_none();
        if !was_alive {
            continue;
        }
        let must_resend = match cache_nodes.set_node_access(PlaceRequest::default()).await {
            Ok(true) => {
                n_unrecorded = 0;
                cache_nodes.take_unrecorded()
            }
            Ok(false) => {
                n_unrecorded += 1;
                n_unrecorded % RESEND_AFTER == 0
            }
            Err(error) => {
                tracing::debug!(error = one_line(&error), "heartbeat to cache nodes failed");
                false
            }
        };
        if must_resend && changes.send(Change::CacheStateUnknown).await.is_err() {
            return;
        }
    }
}

impl Liveness {
    fn problem(&self, now: Instant) -> Option<&'static str> {
        let is_within = |at: Option<Instant>, within| at.is_some_and(|at| now.saturating_duration_since(at) < within);
        if !is_within(*self.last_plan.borrow(), PLAN_AGE_MAX) {
            return Some("no recent plan, or the cache nodes did not accept its node access");
        }
        let has_response = is_within(*self.last_pod_response.borrow(), self.pod_response_age_max);
        (!has_response).then_some("no recent response to the pod watch")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn heartbeat_needs_recent_plans_and_a_working_pod_watch() {
        let now = Instant::now();
        let later = now + Duration::from_secs(60);
        let is_alive = |last_plan, last_pod_response| {
            let liveness = Liveness {
                last_plan: watch::channel(last_plan).1,
                last_pod_response: watch::channel(last_pod_response).1,
                pod_response_age_max: Duration::from_secs(60),
            };
            liveness.problem(later).is_none()
        };
        assert!(is_alive(Some(later), Some(later)));
        assert!(
            is_alive(Some(later), Some(now + Duration::from_secs(1))),
            "a quiet cluster"
        );
        assert!(!is_alive(Some(later), Some(now)) && !is_alive(Some(later), None));
        assert!(!is_alive(Some(now), Some(later)) && !is_alive(None, Some(later)));
    }
}
