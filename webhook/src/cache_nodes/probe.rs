//! Probes every cache node regularly with an empty query.
//!
//! The probes restore connections before a pod waits for them, detect unavailable nodes, and keep the webhook unready
//! until a cache node has answered once. The probed nodes also return the list of cache nodes.

use std::sync::Arc;
use std::time::Duration;

use daemon::readiness::Gate;
use daemon::task::TaskSet;
use futures::future::join_all;
use proto::v1::AdmitRequest;
use tokio::time::{Instant, timeout, timeout_at};

use super::{ANSWER_DEADLINE, CacheNodes, NodeAnswer};

/// Interval between probes. It is shorter than the time that a failed node is queried last, so that the next probe is
/// under way before a pod's query reaches the node again.
const INTERVAL: Duration = Duration::from_secs(2);

impl CacheNodes {
    /// Probes the nodes until `tasks` stop; opens `gate` once a node can answer.
    pub(crate) fn start_probes(self: &Arc<Self>, gate: Gate, tasks: &TaskSet) {
        let (cache_nodes, stop) = (Arc::clone(self), tasks.stop_token());
        gate.close("no cache node has answered yet");
        tasks.spawn_critical("cache-node-probes", async move {
            let probing = async {
                loop {
                    let changed = cache_nodes.nodes.changed();
                    if cache_nodes.probe().await {
                        gate.open();
                    }
                    // New nodes, and connections with the first certificate, are probed immediately.
                    let _either = timeout(INTERVAL, changed).await;
                }
            };
            stop.run_until_cancelled(probing).await;
        });
    }

    /// Probes all nodes once, and updates the list of cache nodes from their replies. Returns whether any node can
    /// answer.
    async fn probe(&self) -> bool {
        let (request, deadline) = (AdmitRequest::default(), Instant::now() + ANSWER_DEADLINE);
        let probe = |node| timeout_at(deadline, self.query(node, &request, deadline));
        let probes = join_all(self.nodes.current().into_iter().map(probe));
        let (answers, has_list) = tokio::join!(probes, self.nodes.discover());
        let can_answer = answers.iter().any(|answer| matches!(answer, Ok(NodeAnswer::Usable(_))));
        if !can_answer && !has_list {
            self.nodes.add_seeds();
        }
        can_answer
    }
}
