//! The gRPC client of the cache nodes, used by the controller and the webhook.
//!
//! [`ControlNodes`] has a connection to each configured node and to each node that the cluster lists. The caller
//! chooses the order of the nodes for a call, and [`Failover`] tries them in that order.

mod connect;
mod failover;

use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use http::Uri;
use proto::extended::extended_client::ExtendedClient;
use proto::node_list::{KnownNodes, ListedNode, NodeList};
use proto::v1::control_client::ControlClient;
use proto::v1::{ListNodesReply, ListNodesRequest};
use rustls::ClientConfig;
use tokio::sync::watch;
use tonic::Request;
use tonic::transport::Channel;

pub use failover::Failover;

/// The timeouts of the connections to cache nodes.
#[derive(Clone, Copy, Debug)]
pub struct Timeouts {
    /// Timeout for TCP alone. If a name has several addresses, they share it.
    pub tcp: Duration,
    /// Timeout for DNS, TCP and TLS together.
    pub connect: Duration,
    /// Interval of HTTP/2 keep-alive pings, and the timeout for their response.
    pub keep_alive: Duration,
    /// Timeout of a query for the list of cache nodes.
    pub list: Duration,
}

/// A cache node. Its client connects at the first call, and again after the connection broke.
#[derive(Clone)]
pub struct ControlNode {
    pub ordinal: u32,
    pub client: ControlClient<Channel>,
    channel: Channel,
    url: Uri,
}

impl ControlNode {
    /// Returns the client of the calls that earlier releases lack. It shares the connection.
    pub fn extended(&self) -> ExtendedClient<Channel> {
        ExtendedClient::new(self.channel.clone()).max_decoding_message_size(proto::recall::DOCUMENT_BYTES_MAX)
    }
}

/// The cache nodes that a component currently knows. Clones share the nodes and their connections.
#[derive(Clone)]
pub struct ControlNodes {
    state: watch::Sender<State>,
    has_tls: bool,
    timeouts: Timeouts,
}

struct State {
    known: KnownNodes<Uri>,
    tls: Option<Arc<ClientConfig>>,
    nodes: Vec<ControlNode>,
}

impl ControlNodes {
    /// Starts with the configured nodes and the seeds, without connecting to them. Nodes with an `https` URL are left
    /// out until [`ControlNodes::set_tls`]. Of the nodes that the cluster lists, only nodes with TLS are used if
    /// `has_tls`, and otherwise only nodes without TLS.
    pub fn new(known: KnownNodes<Uri>, has_tls: bool, timeouts: Timeouts) -> Self {
        let mut state = State {
            known,
            tls: None,
            nodes: Vec::new(),
        };
        state.connect(timeouts);
        Self {
            state: watch::Sender::new(state),
            has_tls,
            timeouts,
        }
    }

    /// Uses these channels as the nodes 0, 1 and so on. For tests without a network.
    pub fn with_channels(channels: impl IntoIterator<Item = Channel>, timeouts: Timeouts) -> Self {
        let node = |(ordinal, channel): (u32, Channel)| ControlNode {
            ordinal,
            client: ControlClient::new(channel.clone()),
            channel,
            url: Uri::default(),
        };
        let this = Self::new(KnownNodes::new([], []), false, timeouts);
        this.state
            .send_modify(|state| state.nodes = (0..).zip(channels).map(node).collect());
        this
    }

    /// Sets the trusted CAs and the client certificate, and replaces all connections. Running calls continue.
    pub fn set_tls(&self, tls: Arc<ClientConfig>) {
        self.state.send_modify(|state| {
            state.tls = Some(tls);
            state.nodes.clear();
            state.connect(self.timeouts);
        });
    }

    /// Returns the nodes, sorted by ordinal.
    pub fn current(&self) -> Vec<ControlNode> {
        self.state.borrow().nodes.clone()
    }

    /// Returns a future that completes once the nodes or the certificate have changed since this call.
    pub fn changed(&self) -> impl Future<Output = ()> + use<> {
        let mut state = self.state.subscribe();
        async move { state.changed().await.unwrap_or_default() }
    }

    /// Asks every node for the list of cache nodes, and returns the replies by ordinal. A reply is `None` if the node
    /// does not respond, or runs a release without this call.
    pub async fn list_nodes(&self) -> Vec<(u32, Option<ListNodesReply>)> {
        let list = |mut node: ControlNode| async move {
            let mut request = Request::new(ListNodesRequest {});
            request.set_timeout(self.timeouts.list);
            let reply = tokio::time::timeout(self.timeouts.list, node.client.list_nodes(request)).await;
            let reply = reply.ok().and_then(Result::ok);
            (node.ordinal, reply.map(tonic::Response::into_inner))
        };
        join_all(self.current().into_iter().map(list)).await
    }

    /// Asks every node for the list of cache nodes, and uses the newest list from now on. Returns whether any node sent
    /// a list.
    pub async fn discover(&self) -> bool {
        let replies = self.list_nodes().await.into_iter();
        let lists: Vec<NodeList> = replies.filter_map(|(_, reply)| Some(reply?.into())).collect();
        let url = |node: &ListedNode| node.grpc.parse().ok().filter(|_| node.has_tls() == self.has_tls);
        for list in &lists {
            self.change(|known| known.learn(list, url));
        }
        !lists.is_empty()
    }

    /// Uses the seeds again. Call it when no node responds, since all nodes may have moved.
    pub fn add_seeds(&self) {
        self.change(KnownNodes::add_seeds);
    }

    fn change(&self, change: impl FnOnce(&mut KnownNodes<Uri>) -> bool) {
        let has_changed = self.state.send_if_modified(|state| {
            let has_changed = change(&mut state.known);
            if has_changed {
                state.connect(self.timeouts);
            }
            has_changed
        });
        if has_changed {
            let ordinals: Vec<u32> = self.state.borrow().known.nodes().keys().copied().collect();
            tracing::info!(nodes = ?ordinals, "cache nodes changed");
        }
    }
}

impl State {
    /// Creates a client for each known node. A node whose URL is unchanged keeps its connection.
    fn connect(&mut self, timeouts: Timeouts) {
        let node = |(&ordinal, url): (&u32, &Uri)| {
            let same = self
                .nodes
                .iter()
                .find(|node| node.ordinal == ordinal && node.url == *url);
            same.cloned().or_else(|| {
                let channel = connect::channel(url, self.tls.as_ref(), timeouts)?;
                let (client, url) = (ControlClient::new(channel.clone()), url.clone());
                Some(ControlNode {
                    ordinal,
                    client,
                    channel,
                    url,
                })
            })
        };
        self.nodes = self.known.nodes().iter().filter_map(node).collect();
    }
}

#[cfg(test)]
mod tests {
    use proto::v1::AdmitRequest;
    use testkit::Authority;
    use testkit::fake_cache_node::{Behaviour, FakeCacheNode};
    use testkit::ring_provider;
    use tokio::net::TcpListener;
    use tokio::time::timeout;

    use super::*;

    const LONG: Duration = Duration::from_secs(20);
    const TIMEOUTS: Timeouts = Timeouts {
        tcp: LONG,
        connect: LONG,
        keep_alive: LONG,
        list: LONG,
    };

    fn known(urls: &[String]) -> KnownNodes<Uri> {
        KnownNodes::new((0..).zip(urls.iter().map(|url| url.parse().unwrap())), [])
    }

    #[tokio::test]
    async fn nodes_that_the_cluster_lists_are_called_too() {
        let start = || FakeCacheNode::start(Behaviour::AdmitsAll);
        let (old, first, joined) = (start().await, start().await, start().await);
        let nodes = ControlNodes::new(known(&[old.url(), first.url()]), false, TIMEOUTS);
        assert!(!nodes.discover().await, "no node has a list yet");
        first.set_list(1, &[&old, &first, &joined]);
        let changed = nodes.changed();
        assert!(nodes.discover().await);
        timeout(LONG, changed).await.unwrap();
        nodes.current()[2].client.admit(AdmitRequest::default()).await.unwrap();
        assert_eq!(joined.received(|received| received.n_probes), 1);
    }

    #[tokio::test]
    async fn https_node_needs_a_certificate_and_its_handshake_times_out() {
        let frozen = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("https://{}", frozen.local_addr().unwrap());
        let connect = Duration::from_millis(100);
        let nodes = ControlNodes::new(known(&[url]), true, Timeouts { connect, ..TIMEOUTS });
        assert!(nodes.current().is_empty());
        let tls = ClientConfig::builder_with_provider(Arc::new(ring_provider()))
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_root_certificates(Authority::new().roots());
        nodes.set_tls(Arc::new(tls.with_no_client_auth()));
        let mut node = nodes.current().remove(0);
        let reply = timeout(LONG, node.client.admit(AdmitRequest::default())).await;
        reply.unwrap().unwrap_err();
    }
}
