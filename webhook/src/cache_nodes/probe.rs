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
use tokio::time::{Instant, timeout_at};

use super::{ANSWER_DEADLINE, CacheNodes, Node, NodeAnswer};

/// Interval between probes. It is shorter than the time that a failed node is queried last, so that the next probe is
/// under way before a pod's query reaches the node again.
const INTERVAL: Duration = Duration::from_secs(2);

impl CacheNodes {
    /// Probes the nodes until `tasks` stop; opens `gate` once a node can answer.
    pub(crate) fn start_probes(self: &Arc<Self>, gate: Gate, tasks: &TaskSet) {
        let (cache_nodes, stop) = (Arc::clone(self), tasks.stop_token());
        gate.close("no cache node has answered yet");
        tasks.spawn_critical("tier-probes", async move {
            let probing = async {
                loop {
                    if cache_nodes.probe().await {
                        gate.open();
                    }
                    tokio::time::sleep(INTERVAL).await;
                }
            };
            stop.run_until_cancelled(probing).await;
        });
    }

    /// Probes all nodes once, and updates the list of cache nodes from their replies. Returns whether any node can
    /// answer.
    async fn probe(&self) -> bool {
        let nodes = self.nodes.current();
        let probes = join_all(nodes.iter().map(|node| node.probe()));
        let lists = join_all(nodes.iter().map(|node| node.list()));
        let (can_answer, lists) = tokio::join!(probes, lists);
        let can_answer = can_answer.contains(&true);
        if !can_answer && lists.iter().all(Option::is_none) {
            self.nodes.add_seeds();
        }
        for list in lists.into_iter().flatten() {
            self.nodes.learn(&list);
        }
        can_answer
    }
}

impl Node {
    async fn probe(&self) -> bool {
        let deadline = Instant::now() + ANSWER_DEADLINE;
        let answer = timeout_at(deadline, self.query(&AdmitRequest::default(), deadline)).await;
        matches!(answer, Ok(NodeAnswer::Usable(_)))
    }
}
