//! The cache nodes that the webhook currently knows: the configured nodes, and the nodes that the cluster lists.

use std::sync::{Arc, PoisonError, RwLock};
use std::time::Duration;

use proto::node_list::{KnownNodes, ListedNode, NodeList};
use proto::v1::ListNodesRequest;
use tonic::Request;
use tonic::transport::Uri;

use super::{ClientIdentity, Node};
use crate::config::NodeAddress;

/// Timeout of a query for the list. A healthy node answers in a millisecond, and the next probe queries it again.
const LIST_DEADLINE: Duration = Duration::from_secs(1);

/// The nodes, and all that is needed to connect to new ones.
pub(super) struct NodeSet {
    identity: ClientIdentity,
    /// Whether the webhook has a certificate. If so, it uses only listed nodes with TLS, and otherwise only nodes
    /// without TLS.
    has_tls: bool,
    state: RwLock<State>,
}

struct State {
    known: KnownNodes<Uri>,
    nodes: Vec<Arc<Node>>,
}

impl NodeSet {
    /// Starts with the configured nodes and seeds, without connecting to them.
    pub(super) fn new(configured: &[NodeAddress], seeds: &[Uri], identity: Option<ClientIdentity>) -> Self {
        let has_tls = identity.is_some();
        let identity = identity.unwrap_or_default();
        let known = KnownNodes::new(
            configured.iter().map(|node| (node.ordinal, node.grpc.clone())),
            seeds.iter().cloned(),
        );
        let nodes = connect(&known, &[], &identity);
        Self {
            identity,
            has_tls,
            state: RwLock::new(State { known, nodes }),
        }
    }

    /// Returns the nodes as they are now.
    pub(super) fn current(&self) -> Vec<Arc<Node>> {
        let state = self.state.read().unwrap_or_else(PoisonError::into_inner);
        state.nodes.clone()
    }

    /// Uses the nodes of a newer list from now on. Nodes whose address is unchanged keep their connection.
    pub(super) fn learn(&self, list: &NodeList) {
        let url = |node: &ListedNode| node.grpc.parse().ok().filter(|_| node.has_tls() == self.has_tls);
        self.change(|known| known.learn(list, url));
    }

    /// Uses the seeds of the configuration again, because no node responds.
    pub(super) fn add_seeds(&self) {
        self.change(KnownNodes::add_seeds);
    }

    fn change(&self, change: impl FnOnce(&mut KnownNodes<Uri>) -> bool) {
        let mut state = self.state.write().unwrap_or_else(PoisonError::into_inner);
        if !change(&mut state.known) {
            return;
        }
        state.nodes = connect(&state.known, &state.nodes, &self.identity);
        let ordinals: Vec<u32> = state.nodes.iter().map(|node| node.ordinal).collect();
        tracing::info!(nodes = ?ordinals, "cache nodes changed");
    }
}

fn connect(known: &KnownNodes<Uri>, before: &[Arc<Node>], identity: &ClientIdentity) -> Vec<Arc<Node>> {
    let node = |(&ordinal, address): (&u32, &Uri)| {
        let same = before
            .iter()
            .find(|node| node.ordinal == ordinal && node.address == *address);
        same.map_or_else(|| Arc::new(Node::new(ordinal, address, identity)), Arc::clone)
    };
    known.nodes().iter().map(node).collect()
}

impl Node {
    /// Asks the node for the list of cache nodes. `None` if it does not answer, or runs a release without this call.
    pub(super) async fn list(&self) -> Option<NodeList> {
        let mut request = Request::new(ListNodesRequest {});
        request.set_timeout(LIST_DEADLINE);
        let mut client = self.client.clone();
        let reply = tokio::time::timeout(LIST_DEADLINE, client.list_nodes(request)).await;
        Some(reply.ok()?.ok()?.into_inner().into())
    }
}
