//! A fake cache node that records requests and returns what the test sets.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};

use proto::v1::control_server::{Control, ControlServer};
use proto::v1::*;
use tokio::sync::broadcast;
use tokio_stream::StreamExt;
use tokio_stream::wrappers::{BroadcastStream, TcpListenerStream};
use tonic::{Request, Response, Status};

/// The requests that a fake node received, and its responses.
#[derive(Default)]
pub(crate) struct Received {
    pub(crate) desired: BTreeMap<String, bool>,
    pub(crate) platforms: Vec<String>,
    pub(crate) refreshed: Vec<String>,
    pub(crate) grants: Vec<GrantRequest>,
    /// Grants by repository.
    pub(crate) grants_in_cache: BTreeMap<String, GrantInfo>,
    pub(crate) n_complete_node_access: usize,
    /// Whether it lacks a quorum.
    pub(crate) lacks_quorum: bool,
    /// How often node access was set without a quorum.
    pub(crate) n_in_memory: usize,
    pub(crate) node_access: BTreeMap<String, Vec<String>>,
    pub(crate) states: BTreeMap<String, ImageState>,
    /// How many cache nodes there should be.
    pub(crate) size: Option<SetSizeRequest>,
    /// How many more cache nodes may fail. `None` makes it a node of an earlier version.
    pub(crate) failure_tolerance: Option<u32>,
    /// Whether its disk is full.
    pub(crate) needs_room: bool,
    pub(crate) bootstrap_images: Vec<String>,
}

/// A fake cache node. Clones are the same node.
#[derive(Clone)]
pub(crate) struct FakeCacheNode {
    received: Arc<Mutex<Received>>,
    changes: broadcast::Sender<ImageChanges>,
}

impl FakeCacheNode {
    /// Starts a node that serves without TLS.
    pub(crate) async fn start() -> (Self, SocketAddr) {
        let fake = Self {
            received: Arc::default(),
            changes: broadcast::channel(64).0,
        };
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let server = tonic::transport::Server::builder().add_service(ControlServer::new(fake.clone()));
        #[expect(clippy::disallowed_methods, reason = "ends with the test's runtime")]
        tokio::spawn(server.serve_with_incoming(TcpListenerStream::new(listener)));
        (fake, address)
    }

    /// Returns a part of the recorded requests.
    pub(crate) fn received<T>(&self, look: impl FnOnce(&Received) -> T) -> T {
        look(&self.received.lock().unwrap())
    }

    /// Sets whether the node has a quorum from now on.
    pub(crate) fn set_quorum(&self, has_quorum: bool) {
        self.received.lock().unwrap().lacks_quorum = !has_quorum;
    }

    /// Sets how many more cache nodes may fail from now on.
    pub(crate) fn set_failure_tolerance(&self, failure_tolerance: u32) {
        self.received.lock().unwrap().failure_tolerance = Some(failure_tolerance);
    }

    /// Sets whether the node's disk is full from now on.
    pub(crate) fn set_needs_room(&self, needs_room: bool) {
        self.received.lock().unwrap().needs_room = needs_room;
    }

    /// Sets the state of an image from now on.
    pub(crate) fn set_state(&self, state: ImageState) {
        self.received
            .lock()
            .unwrap()
            .states
            .insert(state.reference.clone(), state.clone());
        let _nobody_listens = self.changes.send(ImageChanges {
            changed: vec![state],
            synced: true,
            ..Default::default()
        });
    }
}

#[tonic::async_trait]
impl Control for FakeCacheNode {
    type WatchImagesStream = std::pin::Pin<Box<dyn tokio_stream::Stream<Item = Result<ImageChanges, Status>> + Send>>;

    async fn change_desired(
        &self,
        request: Request<ChangeDesiredRequest>,
    ) -> Result<Response<ChangeDesiredReply>, Status> {
        let request = request.into_inner();
        let mut received = self.received.lock().unwrap();
        if request.replace {
            received.desired.clear();
        }
        for reference in &request.drop {
            received.desired.remove(reference);
        }
        received
            .desired
            .extend(request.put.into_iter().map(|image| (image.reference, image.retain)));
        if !request.platforms.is_empty() {
            received.platforms = request.platforms;
        }
        Ok(Response::new(ChangeDesiredReply {}))
    }

    async fn watch_images(&self, _: Request<WatchImagesRequest>) -> Result<Response<Self::WatchImagesStream>, Status> {
        let later = BroadcastStream::new(self.changes.subscribe())
            .filter_map(Result::ok)
            .map(Ok);
        let all = self.received(|received| received.states.values().cloned().collect());
        let all = ImageChanges {
            from_beginning: true,
            changed: all,
            synced: true,
            ..Default::default()
        };
        Ok(Response::new(Box::pin(tokio_stream::once(Ok(all)).chain(later))))
    }

    async fn refresh(&self, request: Request<RefreshRequest>) -> Result<Response<RefreshReply>, Status> {
        self.received
            .lock()
            .unwrap()
            .refreshed
            .extend(request.into_inner().references);
        Ok(Response::new(RefreshReply {}))
    }

    async fn admit(&self, request: Request<AdmitRequest>) -> Result<Response<AdmitReply>, Status> {
        let admissions = vec![Admission::Admitted.into(); request.into_inner().references.len()];
        let reasons = Vec::new();
        Ok(Response::new(AdmitReply { admissions, reasons }))
    }

    async fn grant(&self, request: Request<GrantRequest>) -> Result<Response<GrantReply>, Status> {
        let request = request.into_inner();
        let origin = request.credentials[0].origin.clone();
        let repository = request.reference.rsplit_once(':').unwrap().0.to_owned();
        let verified_at_ms = u64::try_from(jiff::Timestamp::now().as_millisecond()).unwrap();
        let grants_in_cache = GrantInfo {
            repository,
            namespace: request.namespace.clone(),
            origin: origin.clone(),
            verified_at_ms,
            ..Default::default()
        };
        let has_it = !request.reference.ends_with("typo");
        self.received.lock().unwrap().grants.push(request);
        if !has_it {
            return Ok(Response::new(GrantReply {
                outcome: GrantOutcome::Refused.into(),
                error: "the source has no such image".to_owned(),
                ..Default::default()
            }));
        }
        self.received
            .lock()
            .unwrap()
            .grants_in_cache
            .insert(grants_in_cache.repository.clone(), grants_in_cache);
        Ok(Response::new(GrantReply {
            outcome: GrantOutcome::Granted.into(),
            origin,
            error: String::new(),
        }))
    }

    async fn revoke(&self, _: Request<RevokeRequest>) -> Result<Response<RevokeReply>, Status> {
        Ok(Response::new(RevokeReply {}))
    }

    async fn list_grants(&self, _: Request<ListGrantsRequest>) -> Result<Response<ListGrantsReply>, Status> {
        let grants = self.received(|received| received.grants_in_cache.values().cloned().collect());
        Ok(Response::new(ListGrantsReply {
            grants,
            ..ListGrantsReply::default()
        }))
    }

    async fn place(&self, request: Request<PlaceRequest>) -> Result<Response<PlaceReply>, Status> {
        let request = request.into_inner();
        let mut received = self.received.lock().unwrap();
        if received.lacks_quorum {
            received.n_in_memory += 1;
            return Ok(Response::new(PlaceReply { in_memory: true }));
        }
        if request.replace {
            received.n_complete_node_access += 1;
            received.node_access.clear();
        }
        for mut one in request.placements {
            if request.add {
                one.repositories
                    .extend(received.node_access.remove(&one.node).unwrap_or_default());
            }
            received.node_access.insert(one.node, one.repositories);
        }
        Ok(Response::new(PlaceReply::default()))
    }

    async fn list_nodes(&self, _: Request<ListNodesRequest>) -> Result<Response<ListNodesReply>, Status> {
        let failure_tolerance = self.received(|received| received.failure_tolerance);
        if failure_tolerance.is_none() {
            return Err(Status::unimplemented("as before this call existed"));
        }
        Ok(Response::new(ListNodesReply {
            has_quorum: Some(true),
            failure_tolerance,
            ..ListNodesReply::default()
        }))
    }

    async fn set_bootstrap_images(
        &self,
        request: Request<SetBootstrapImagesRequest>,
    ) -> Result<Response<SetBootstrapImagesReply>, Status> {
        self.received.lock().unwrap().bootstrap_images = request.into_inner().references;
        Ok(Response::new(SetBootstrapImagesReply {}))
    }

    async fn set_size(&self, request: Request<SetSizeRequest>) -> Result<Response<SetSizeReply>, Status> {
        let mut received = self.received.lock().unwrap();
        received.size = Some(request.into_inner());
        Ok(Response::new(SetSizeReply {
            needs_room: Some(received.needs_room),
            blob_bytes: 0,
        }))
    }
}
