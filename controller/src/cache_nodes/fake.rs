//! Fake cache nodes in this process, without a network, so that a test can pause the clock.

use std::convert::Infallible;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll};
use std::time::Duration;

use futures::future::BoxFuture;
use futures::stream;
use http::Uri;
use hyper_util::rt::TokioIo;
use proto::node_list::NodeList;
use proto::v1::control_server::{Control, ControlServer};
use proto::v1::{
    AdmitReply, AdmitRequest, BadCopies, ChangeDesiredReply, ChangeDesiredRequest, GrantReply, GrantRequest,
    ImageChanges, ListGrantsReply, ListGrantsRequest, ListNodesReply, ListNodesRequest, PlaceReply, PlaceRequest,
    RefreshReply, RefreshRequest, RevokeReply, RevokeRequest, SetBootstrapImagesReply, SetBootstrapImagesRequest,
    SetSizeReply, SetSizeRequest, WatchImagesRequest,
};
use tokio::io::DuplexStream;
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio_stream::wrappers::TcpListenerStream;
use tonic::codegen::Service;
use tonic::transport::{Endpoint, Server};
use tonic::{Request, Response, Status};

use super::{CacheNodes, Channels};

/// A node that supports only refreshing images, and setting node access and the number of cache nodes. Clones are the same
/// node.
#[derive(Clone, Default)]
pub(crate) struct FakeNode {
    answers_after: Duration,
    is_unreachable: bool,
    lacks_quorum: bool,
    node_access_requests: Arc<AtomicUsize>,
    refreshed: Arc<Mutex<Vec<Vec<String>>>>,
    list: Arc<Mutex<Option<ListNodesReply>>>,
    is_of_earlier_version: Arc<AtomicBool>,
    sizes: Arc<Mutex<Vec<u32>>>,
    needs_room: Arc<Mutex<Option<bool>>>,
}

impl FakeNode {
    pub(crate) fn answering_after(answers_after: Duration) -> Self {
        Self {
            answers_after,
            ..Self::default()
        }
    }

    /// Returns a node that refuses connections.
    pub(crate) fn unreachable() -> Self {
        Self {
            is_unreachable: true,
            ..Self::default()
        }
    }

    /// Returns a node that has no quorum.
    pub(crate) fn without_quorum() -> Self {
        Self {
            lacks_quorum: true,
            ..Self::default()
        }
    }

    /// Returns a node that does not support setting the number of cache nodes until it is upgraded.
    pub(crate) fn of_earlier_version() -> Self {
        let node = Self::default();
        node.is_of_earlier_version.store(true, Ordering::Relaxed);
        node
    }

    pub(crate) fn upgrade(&self) {
        self.is_of_earlier_version.store(false, Ordering::Relaxed);
    }

    /// Returns the numbers of cache nodes that it accepted.
    pub(crate) fn sizes(&self) -> Vec<u32> {
        self.sizes.lock().unwrap().clone()
    }

    /// Sets whether its disk is full from now on. `None` makes it a node that does not report that.
    pub(crate) fn set_needs_room(&self, needs_room: Option<bool>) {
        *self.needs_room.lock().unwrap() = needs_room;
    }

    /// Returns how often the node access was set.
    pub(crate) fn n_node_access_requests(&self) -> usize {
        self.node_access_requests.load(Ordering::Relaxed)
    }

    /// Returns the images that were refreshed, by call.
    pub(crate) fn refreshed(&self) -> Vec<Vec<String>> {
        self.refreshed.lock().unwrap().clone()
    }

    /// Makes the node return this list from now on. Until then, the node does not support the call.
    pub(crate) fn set_list(&self, list: NodeList) {
        *self.list.lock().unwrap() = Some(list.into());
    }

    /// Makes the node report this state of the cluster from now on.
    pub(crate) fn set_availability(&self, has_quorum: bool, failure_tolerance: u32) {
        *self.list.lock().unwrap() = Some(ListNodesReply {
            has_quorum: Some(has_quorum),
            failure_tolerance: Some(failure_tolerance),
            ..ListNodesReply::default()
        });
    }

    /// Makes the node report from now on that `blobs` blobs on its disk were just found corrupt or missing.
    pub(crate) fn set_bad_copies(&self, blobs: u64) {
        let found_ms_ago = 0;
        *self.list.lock().unwrap() = Some(ListNodesReply {
            has_quorum: Some(true),
            failure_tolerance: Some(1),
            bad_copies: Some(BadCopies { blobs, found_ms_ago }),
            ..ListNodesReply::default()
        });
    }

    /// Serves the node on this machine, and returns its URL.
    pub(crate) async fn serve(&self) -> String {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let server = Server::builder().add_service(ControlServer::new(self.clone()));
        #[expect(clippy::disallowed_methods, reason = "ends with the test's runtime")]
        tokio::spawn(server.serve_with_incoming(TcpListenerStream::new(listener)));
        url
    }

    /// Returns a client that calls these nodes in this order.
    pub(crate) fn client(nodes: &[&Self]) -> CacheNodes {
        let channels = nodes.iter().map(|node| {
            let endpoint = Endpoint::from_static("http://node");
            endpoint.connect_with_connector_lazy(Connector((*node).clone()))
        });
        let channels = Channels::over((0..).zip(channels).collect());
        CacheNodes::new(watch::channel(Arc::new(channels)).1)
    }
}

struct Connector(FakeNode);

impl Service<Uri> for Connector {
    type Response = TokioIo<DuplexStream>;
    type Error = std::io::Error;
    type Future = BoxFuture<'static, Result<Self::Response, Self::Error>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, _: Uri) -> Self::Future {
        let node = self.0.clone();
        Box::pin(async move {
            if node.is_unreachable {
                return Err(std::io::ErrorKind::ConnectionRefused.into());
            }
            let (ours, its) = tokio::io::duplex(1 << 16);
            let server = Server::builder().add_service(ControlServer::new(node));
            let incoming = stream::once(async { Ok::<_, Infallible>(its) });
            #[expect(clippy::disallowed_methods, reason = "ends with the test's runtime")]
            tokio::spawn(server.serve_with_incoming(incoming));
            Ok(TokioIo::new(ours))
        })
    }
}

type Answer<T> = Result<Response<T>, Status>;

#[tonic::async_trait]
impl Control for FakeNode {
    type WatchImagesStream = Pin<Box<dyn futures::Stream<Item = Result<ImageChanges, Status>> + Send>>;

    async fn refresh(&self, request: Request<RefreshRequest>) -> Answer<RefreshReply> {
        self.refreshed.lock().unwrap().push(request.into_inner().references);
        tokio::time::sleep(self.answers_after).await;
        Ok(Response::new(RefreshReply {}))
    }

    async fn change_desired(&self, _: Request<ChangeDesiredRequest>) -> Answer<ChangeDesiredReply> {
        unreachable!("no test asks for it")
    }

    async fn watch_images(&self, _: Request<WatchImagesRequest>) -> Answer<Self::WatchImagesStream> {
        unreachable!("no test asks for it")
    }

    async fn admit(&self, _: Request<AdmitRequest>) -> Answer<AdmitReply> {
        unreachable!("no test asks for it")
    }

    async fn grant(&self, _: Request<GrantRequest>) -> Answer<GrantReply> {
        unreachable!("no test asks for it")
    }

    async fn revoke(&self, _: Request<RevokeRequest>) -> Answer<RevokeReply> {
        unreachable!("no test asks for it")
    }

    async fn list_grants(&self, _: Request<ListGrantsRequest>) -> Answer<ListGrantsReply> {
        unreachable!("no test asks for it")
    }

    async fn place(&self, request: Request<PlaceRequest>) -> Answer<PlaceReply> {
        assert!(request.get_ref().without_majority);
        let in_memory = self.lacks_quorum;
        if in_memory {
            // As long as a node waits for a leader.
            tokio::time::sleep(Duration::from_secs(2)).await;
        }
        self.node_access_requests.fetch_add(1, Ordering::Relaxed);
        Ok(Response::new(PlaceReply { in_memory }))
    }

    async fn list_nodes(&self, _: Request<ListNodesRequest>) -> Answer<ListNodesReply> {
        let list = self.list.lock().unwrap().clone();
        list.map(Response::new)
            .ok_or_else(|| Status::unimplemented("as in the first release"))
    }

    async fn set_bootstrap_images(&self, _: Request<SetBootstrapImagesRequest>) -> Answer<SetBootstrapImagesReply> {
        Err(Status::unimplemented("as before this call existed"))
    }

    async fn set_size(&self, request: Request<SetSizeRequest>) -> Answer<SetSizeReply> {
        tokio::time::sleep(self.answers_after).await;
        if self.is_of_earlier_version.load(Ordering::Relaxed) {
            return Err(Status::unimplemented("as before this call existed"));
        }
        self.sizes.lock().unwrap().push(request.into_inner().replicas);
        let needs_room = *self.needs_room.lock().unwrap();
        Ok(Response::new(SetSizeReply {
            needs_room,
            blob_bytes: 0,
        }))
    }
}
