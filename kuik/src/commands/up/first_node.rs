//! Delays the start of the proxy until a cache node serves. Without one, the proxy would take frozen tags from their
//! source registries.

use std::time::Duration;

use proto::report::NodeStatus;
use reports::client::ask;
use tokio::time::{sleep, timeout};

use crate::local::cluster::Cluster;
use crate::output::console::Console;

/// After this time, pulls from the source registries are better than none.
const WAIT_MAX: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Returns immediately for a new cluster, which has no rules.
pub(super) async fn wait(cluster: &Cluster, console: &Console) {
    if cluster.cluster_id.is_none() {
        return;
    }
    let serving = async {
        for node in cluster.nodes.iter().cycle() {
            if ask::<NodeStatus>(node.listen.admin, "/status").await.is_ok() {
                return;
            }
            sleep(POLL_INTERVAL).await;
        }
    };
    if timeout(WAIT_MAX, serving).await.is_err() {
        console.note("until a cache node serves, pulls go to their registries, also for frozen tags");
    }
}
