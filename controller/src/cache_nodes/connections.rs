//! Keeps the connections to the cache nodes up to date: when the controller's certificate is renewed, and when nodes
//! join the cluster or are decommissioned.

use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use proto::node_list::{KnownNodes, ListedNode, NodeList};
use proto::v1::control_client::ControlClient;
use proto::v1::{ListNodesReply, ListNodesRequest};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use tonic::transport::Channel;

use super::Channels;
use crate::config::NodeAddress;
use crate::pki::Identity;

/// Interval between queries for the list of cache nodes.
const LIST_INTERVAL: Duration = Duration::from_secs(5);
/// Timeout of such a query. It covers a new connection; the next query is soon.
const LIST_DEADLINE: Duration = Duration::from_secs(3);

/// Publishes connections to the configured nodes and to the nodes that the cluster lists, as soon as there is a
/// certificate. Publishes new connections whenever the certificate or the nodes change.
pub(crate) async fn maintain(
    nodes: &[NodeAddress],
    seeds: &[String],
    mut identities: watch::Receiver<Option<Identity>>,
    channels: watch::Sender<Arc<Channels>>,
) {
    let mut nodes = Nodes::new(nodes, seeds);
    loop {
        let identity = identities.borrow_and_update().clone();
        if let Some(identity) = identity {
            match Channels::new(&nodes.addresses(), Some(&identity)) {
                Ok(made) => drop(channels.send_replace(Arc::new(made))),
                Err(error) => {
                    let error = daemon::runtime::one_line(&error);
                    tracing::error!(error, "cannot connect to cache nodes");
                }
            }
        }
        let renewed = async {
            if identities.changed().await.is_err() {
                pending::<()>().await;
            }
        };
        tokio::select! {
            () = renewed => {}
            () = nodes.changed(&channels) => {}
        }
    }
}

/// The nodes that the controller knows now.
struct Nodes {
    known: KnownNodes<String>,
    /// If true, only listed nodes with TLS are used; if false, only nodes without TLS, which exist for tests.
    has_tls: bool,
}

impl Nodes {
    fn new(configured: &[NodeAddress], seeds: &[String]) -> Self {
        let configured = configured.iter().map(|node| (node.ordinal, node.grpc.clone()));
        let known = KnownNodes::new(configured, seeds.iter().cloned());
        let has_tls = !known.nodes().values().any(|url| url.starts_with("http:"));
        Self { known, has_tls }
    }

    fn addresses(&self) -> Vec<NodeAddress> {
        let nodes = self.known.nodes().iter();
        nodes
            .map(|(ordinal, grpc)| NodeAddress {
                ordinal: *ordinal,
                grpc: grpc.clone(),
            })
            .collect()
    }

    /// Queries the nodes periodically, and returns when the set of known nodes has changed. Cancel safe.
    async fn changed(&mut self, channels: &watch::Sender<Arc<Channels>>) {
        loop {
            let current = Arc::clone(&channels.borrow());
            let replies = join_all(current.in_turn().map(|(_, channel)| list_nodes(channel))).await;
            let lists: Vec<Option<NodeList>> = replies.into_iter().map(|reply| reply.map(NodeList::from)).collect();
            let has_changed = match lists.iter().all(Option::is_none) {
                true => self.known.add_seeds(),
                false => self.learn(lists.iter().flatten()),
            };
            if has_changed {
                let ordinals: Vec<u32> = self.known.nodes().keys().copied().collect();
                tracing::info!(nodes = ?ordinals, "cache nodes changed");
                return;
            }
            sleep(LIST_INTERVAL).await;
        }
    }

    fn learn<'a>(&mut self, lists: impl Iterator<Item = &'a NodeList>) -> bool {
        let has_tls = self.has_tls;
        let url = |node: &ListedNode| (node.has_tls() == has_tls).then(|| node.grpc.clone());
        let mut has_changed = false;
        for list in lists {
            has_changed |= self.known.learn(list, url);
        }
        has_changed
    }
}

/// Asks a node for the list of cache nodes. `None` if it does not answer, or runs a release without this call.
pub(crate) async fn list_nodes(channel: Channel) -> Option<ListNodesReply> {
    let mut client = ControlClient::new(channel);
    let reply = timeout(LIST_DEADLINE, client.list_nodes(ListNodesRequest {})).await;
    Some(reply.ok()?.ok()?.into_inner())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cache_nodes::CacheNodes;
    use crate::cache_nodes::fake::FakeNode;

    fn listed(ordinal: u32, grpc: &str) -> ListedNode {
        ListedNode {
            ordinal,
            grpc: grpc.to_owned(),
            ..ListedNode::default()
        }
    }

    #[tokio::test]
    async fn nodes_that_the_cluster_lists_are_called_too() {
        let (old, first, joined) = (FakeNode::default(), FakeNode::default(), FakeNode::default());
        let [old_url, first_url, joined_url] = [old.serve().await, first.serve().await, joined.serve().await];
        first.set_list(NodeList {
            epoch: 1,
            log_index: 1,
            nodes: vec![listed(1, &first_url), listed(2, &joined_url)],
            ..NodeList::default()
        });
        let configured = [(0, old_url), (1, first_url)].map(|(ordinal, grpc)| NodeAddress { ordinal, grpc });
        let identity = Identity {
            ca: String::new(),
            cert: String::new(),
            key: String::new(),
        };
        let (_identities, identity) = watch::channel(Some(identity));
        let (sender, mut channels) = watch::channel(Arc::new(Channels::default()));
        let story = async {
            let has_all = |channels: &Arc<Channels>| channels.in_turn().count() == 3;
            let current = Arc::clone(&channels.wait_for(has_all).await.unwrap());
            current.prefer(2);
            let image = "h.io/app:1".to_owned();
            CacheNodes::new(channels).refresh(&[image]).await.unwrap();
            assert_eq!(joined.refreshed().len(), 1);
        };
        tokio::select! {
            () = maintain(&configured, &[], identity, sender) => unreachable!("it runs until dropped"),
            found = timeout(Duration::from_secs(20), story) => found.unwrap(),
        }
    }
}
