//! Asks the cache nodes what the proxies of some Kubernetes nodes have reported to them.

use std::time::Duration;

use futures::future::join_all;
use node_client::ControlNode;
use proto::extended::ListProxiesRequest;
use proto::progress::{Progress, merge};
use tokio::sync::{mpsc, watch};
use tokio::time::{sleep, timeout};

use super::CacheNodes;
use crate::state::Change;

/// The pause between two rounds.
const PAUSE: Duration = Duration::from_secs(1);
/// A cache node answers from its memory, and the answer is outdated after a few seconds.
const TIMEOUT: Duration = Duration::from_secs(2);

/// Sends the states of the proxies on `nodes` after each round, until the receiver has gone. A round without nodes makes no
/// request.
pub(crate) async fn keep_asking(
    cache_nodes: CacheNodes,
    nodes: watch::Receiver<Vec<String>>,
    changes: mpsc::Sender<Change>,
) {
    loop {
        sleep(PAUSE).await;
        let mut request = ListProxiesRequest::default();
        request.nodes.clone_from(&nodes.borrow());
        let mut asked = cache_nodes.nodes.current();
        asked.retain(|_| !request.nodes.is_empty());
        let answers = join_all(asked.iter().map(|node| ask(node, request.clone()))).await;
        if changes
            .send(Change::ProxyStates(merge(answers.into_iter().flatten())))
            .await
            .is_err()
        {
            return;
        }
    }
}

/// Returns `None` if the node fails or runs an earlier version.
async fn ask(node: &ControlNode, request: ListProxiesRequest) -> Option<Progress> {
    let reply = timeout(TIMEOUT, node.extended().list_proxies(request)).await.ok()?;
    let reply = reply.inspect_err(|status| tracing::debug!(node = node.ordinal, %status, "no states of proxies"));
    serde_json::from_str(&reply.ok()?.get_ref().json).ok()
}
