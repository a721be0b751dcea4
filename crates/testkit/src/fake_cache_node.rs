//! A fake cache node with only the services of the controller. It records requests, and responds as the test sets.
//!
//! [`FakeCacheNode::start`] serves it on a port. [`FakeCacheNode::channel`] connects without a network, so that a test
//! can pause the clock.

#![allow(clippy::unwrap_used, reason = "a test ends where it fails")]
#![expect(clippy::disallowed_methods, reason = "the servers end with the test's runtime")]

mod service;

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use hyper_util::rt::TokioIo;
use proto::extended::extended_server::ExtendedServer;
use proto::progress::ProxyState;
use proto::v1::control_server::ControlServer;
use proto::v1::{
    AdmitRequest, BadCopies, GrantInfo, GrantRequest, ImageState, ListNodesReply, ListedNode, Placement, SetSizeRequest,
};
use tokio::net::TcpListener;
use tokio::sync::broadcast;
use tonic::transport::server::TcpIncoming;
use tonic::transport::{Certificate, Channel, Endpoint, Identity, Server, ServerTlsConfig};

/// The reason that a node with [`Behaviour::NotReady`] gives.
pub const WHY_NOT_READY: &str = "no heartbeat from the controller for a while";
/// Maximum number of image changes that a watcher has not read yet.
const CHANGES_MAX: usize = 10_000;

/// How a node responds to `Admit`.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub enum Behaviour {
    #[default]
    AdmitsAll,
    /// Admits everything except references that contain `private`.
    Answers,
    NotReady,
    /// Reaches no source registry.
    SourceUnreachable,
    Refuses,
    Hangs,
    /// Returns one answer, however many images were requested.
    Miscounts,
}

/// The requests that a node has received, and their effects.
#[derive(Default)]
pub struct Received {
    /// The desired images, and whether each is retained.
    pub desired: BTreeMap<String, bool>,
    pub platforms: Vec<String>,
    pub bootstrap_images: Vec<String>,
    /// The number of `Admit` requests without an image.
    pub n_probes: usize,
    pub grants: Vec<GrantRequest>,
    /// The recorded grants, by repository and namespace.
    pub grants_in_cache: BTreeMap<(String, String), GrantInfo>,
    /// The private repositories that each Kubernetes node may pull.
    pub node_access: BTreeMap<String, Vec<String>>,
    /// How often the access of all nodes was replaced.
    pub n_complete_node_access: usize,
    /// How often node access was set without a quorum.
    pub n_in_memory: usize,
    /// The accepted numbers of cache nodes.
    pub sizes: Vec<SetSizeRequest>,
    admit_requests: Vec<AdmitRequest>,
    refreshed: Vec<Vec<String>>,
}

/// A fake cache node. Clones are the same node.
#[derive(Clone, Default)]
pub struct FakeCacheNode {
    state: Arc<Mutex<State>>,
    address: Option<SocketAddr>,
    /// Delay of the responses to `Refresh` and `SetSize`, and to `Place` without a quorum.
    delay: Duration,
    is_unreachable: bool,
}

type Observer = Box<dyn Fn(&Placement) + Send>;
type ProxyStateOf = Box<dyn Fn(&str) -> Option<ProxyState> + Send>;

#[derive(Default)]
struct State {
    received: Received,
    behaviour: Behaviour,
    lacks_quorum: bool,
    rejects_sizes: bool,
    needs_room: Option<bool>,
    /// `None` makes it a node of a release without `ListNodes`.
    list: Option<ListNodesReply>,
    images: BTreeMap<String, ImageState>,
    /// Created by the first watch.
    changes: Option<broadcast::Sender<ImageState>>,
    state_of_desired: Option<fn(&str) -> ImageState>,
    on_placement: Option<Observer>,
    state_of_proxies: Option<ProxyStateOf>,
}

impl FakeCacheNode {
    /// Starts a node on a free port, without TLS.
    pub async fn start(behaviour: Behaviour) -> Self {
        let node = Self::serve(Server::builder()).await;
        node.set_behaviour(behaviour);
        node
    }

    /// Starts a node on a free port, which requires a client certificate of `ca`. All arguments are PEM.
    pub async fn start_tls(ca: &str, cert: &str, key: &str) -> Self {
        let tls = ServerTlsConfig::new()
            .identity(Identity::from_pem(cert, key))
            .client_ca_root(Certificate::from_pem(ca));
        Self::serve(Server::builder().tls_config(tls).unwrap()).await
    }

    async fn serve(mut server: Server) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let node = Self {
            address: Some(listener.local_addr().unwrap()),
            ..Self::default()
        };
        let router = server
            .add_service(ControlServer::new(node.clone()))
            .add_service(ExtendedServer::new(node.clone()));
        tokio::spawn(router.serve_with_incoming(TcpIncoming::from(listener).with_nodelay(Some(true))));
        node
    }

    /// Returns a node that responds to `Refresh` and `SetSize` after this delay.
    pub fn answering_after(delay: Duration) -> Self {
        Self {
            delay,
            ..Self::default()
        }
    }

    /// Returns a node that refuses connections.
    pub fn unreachable() -> Self {
        Self {
            is_unreachable: true,
            ..Self::default()
        }
    }

    /// Returns a node that has no quorum, and waits for a leader as long as a real node.
    pub fn without_quorum() -> Self {
        let node = Self::answering_after(Duration::from_secs(2));
        node.set_quorum(false);
        node
    }

    /// Returns a node that does not support `SetSize` until [`FakeCacheNode::upgrade`].
    pub fn of_earlier_version() -> Self {
        let node = Self::default();
        node.state().rejects_sizes = true;
        node
    }

    /// Returns the address of a started node.
    pub fn address(&self) -> SocketAddr {
        self.address.expect("the node was started on a port")
    }

    /// Returns the URL of a node that was started without TLS.
    pub fn url(&self) -> String {
        format!("http://{}", self.address())
    }

    /// Returns a connection to the node that needs no network.
    pub fn channel(&self) -> Channel {
        let node = self.clone();
        let connect = move |_| {
            let node = node.clone();
            async move {
                if node.is_unreachable {
                    return Err(io::Error::from(io::ErrorKind::ConnectionRefused));
                }
                let (client, server) = tokio::io::duplex(1 << 16);
                let router = Server::builder().add_service(ControlServer::new(node));
                tokio::spawn(router.serve_with_incoming(tokio_stream::once(io::Result::Ok(server))));
                Ok(TokioIo::new(client))
            }
        };
        Endpoint::from_static("http://node").connect_with_connector_lazy(tower::service_fn(connect))
    }

    /// Returns a part of what the node has received.
    pub fn received<T>(&self, read: impl FnOnce(&Received) -> T) -> T {
        read(&self.state().received)
    }

    /// Returns the `Admit` requests that named images.
    pub fn admit_requests(&self) -> Vec<AdmitRequest> {
        self.received(|received| received.admit_requests.clone())
    }

    /// Returns the images that were refreshed, by call.
    pub fn refreshed(&self) -> Vec<Vec<String>> {
        self.received(|received| received.refreshed.clone())
    }

    /// Returns the numbers of cache nodes that the node accepted.
    pub fn sizes(&self) -> Vec<u32> {
        self.received(|received| received.sizes.iter().map(|size| size.replicas).collect())
    }

    pub fn behaviour(&self) -> Behaviour {
        self.state().behaviour
    }

    pub fn set_behaviour(&self, behaviour: Behaviour) {
        self.state().behaviour = behaviour;
    }

    /// Makes the node support `SetSize`.
    pub fn upgrade(&self) {
        self.state().rejects_sizes = false;
    }

    /// Sets whether the node can record node access with a quorum.
    pub fn set_quorum(&self, has_quorum: bool) {
        self.state().lacks_quorum = !has_quorum;
    }

    /// Sets whether the node's disk is full. `None` makes it a node that does not report that.
    pub fn set_needs_room(&self, needs_room: Option<bool>) {
        self.state().needs_room = needs_room;
    }

    /// Lists these started nodes with the ordinals from 0, as of this log entry.
    pub fn set_list(&self, log_index: u64, nodes: &[&Self]) {
        let listed = |(ordinal, node): (u32, &&Self)| ListedNode {
            ordinal,
            grpc: node.url(),
            ..ListedNode::default()
        };
        let nodes = (0..).zip(nodes).map(listed).collect();
        let mut state = self.state();
        let list = state.list.get_or_insert_default();
        (list.epoch, list.log_index, list.nodes) = (1, log_index, nodes);
    }

    /// Reports whether the cluster has a quorum, and how many more nodes may fail.
    pub fn set_availability(&self, has_quorum: bool, failure_tolerance: u32) {
        let mut state = self.state();
        let list = state.list.get_or_insert_default();
        (list.has_quorum, list.failure_tolerance) = (Some(has_quorum), Some(failure_tolerance));
    }

    /// Reports a healthy cluster, and that `blobs` blobs on the node's disk were just found corrupt or missing.
    pub fn set_bad_copies(&self, blobs: u64) {
        self.set_availability(true, 1);
        self.state().list.get_or_insert_default().bad_copies = Some(BadCopies { blobs, found_ms_ago: 0 });
    }

    /// Sets the state of an image, and sends it to the watchers.
    pub fn set_state(&self, image: ImageState) {
        self.state().set_image(image);
    }

    /// Gives each image this state as soon as it is desired, until it is dropped.
    pub fn set_state_of_desired(&self, state_of: fn(&str) -> ImageState) {
        self.state().state_of_desired = Some(state_of);
    }

    /// Sets what the proxy of each Kubernetes node has reported.
    pub fn set_state_of_proxies(&self, state_of: impl Fn(&str) -> Option<ProxyState> + Send + 'static) {
        self.state().state_of_proxies = Some(Box::new(state_of));
    }

    /// Returns the state of an image.
    pub fn image(&self, reference: &str) -> Option<ImageState> {
        self.state().images.get(reference).cloned()
    }

    /// Records a grant that was just verified.
    pub fn add_grant(&self, repository: String, namespace: String) {
        self.state().add_grant(repository, namespace, String::new());
    }

    /// Calls `observe` for each placement that is recorded. It must not call the node.
    pub fn on_placement(&self, observe: impl Fn(&Placement) + Send + 'static) {
        self.state().on_placement = Some(Box::new(observe));
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap()
    }
}

impl State {
    fn set_image(&mut self, image: ImageState) {
        self.images.insert(image.reference.clone(), image.clone());
        if let Some(changes) = &self.changes {
            let _nobody_watches = changes.send(image);
        }
    }

    fn add_grant(&mut self, repository: String, namespace: String, origin: String) {
        let now = std::time::UNIX_EPOCH.elapsed().unwrap();
        let key = (repository.clone(), namespace.clone());
        let grant = GrantInfo {
            repository,
            namespace,
            origin,
            verified_at_ms: now.as_millis().try_into().unwrap(),
            ..GrantInfo::default()
        };
        self.received.grants_in_cache.insert(key, grant);
    }
}
