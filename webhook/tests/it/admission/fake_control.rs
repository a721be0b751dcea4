//! A cache node that implements only `Admit`, with a configurable behaviour.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};

use proto::node_list::NodeList;
use proto::v1::control_server::{Control, ControlServer};
use proto::v1::*;
use tokio::net::TcpListener;
use tokio_stream::wrappers::TcpListenerStream;
use tonic::transport::{Certificate, Identity, Server, ServerTlsConfig};
use tonic::{Request, Response, Status};

use crate::admission::certificates::CertificateAuthority;

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Behaviour {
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

/// Reason of a node that cannot serve.
pub const WHY_NOT_READY: &str = "no heartbeat from the controller for a while";

#[derive(Clone)]
pub struct FakeControl {
    behaviour: Arc<Mutex<Behaviour>>,
    requests: Arc<Mutex<Vec<AdmitRequest>>>,
    n_probes: Arc<AtomicUsize>,
    /// `None` is a node of a release that has no list.
    list: Arc<Mutex<Option<NodeList>>>,
    pub address: SocketAddr,
}

impl FakeControl {
    pub async fn start(behaviour: Behaviour) -> Self {
        Self::serve(behaviour, Server::builder()).await
    }

    pub async fn start_tls(behaviour: Behaviour, ca: &CertificateAuthority) -> Self {
        let leaf = ca.issue("cache-node.kuik.internal");
        let tls = ServerTlsConfig::new()
            .identity(Identity::from_pem(leaf.cert, leaf.key))
            .client_ca_root(Certificate::from_pem(ca.pem()));
        Self::serve(behaviour, Server::builder().tls_config(tls).unwrap()).await
    }

    async fn serve(behaviour: Behaviour, mut server: Server) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let control = Self {
            behaviour: Arc::new(Mutex::new(behaviour)),
            requests: Arc::default(),
            n_probes: Arc::default(),
            list: Arc::default(),
            address: listener.local_addr().unwrap(),
        };
        let router = server.add_service(ControlServer::new(control.clone()));
        tokio::spawn(router.serve_with_incoming(TcpListenerStream::new(listener)));
        control
    }

    pub fn set(&self, behaviour: Behaviour) {
        *self.behaviour.lock().unwrap() = behaviour;
    }

    /// Lists these nodes from now on, as of this log entry.
    pub fn set_list(&self, log_index: u64, nodes: &[&Self]) {
        let listed = |(ordinal, node): (u32, &&Self)| proto::node_list::ListedNode {
            ordinal,
            grpc: format!("http://{}", node.address),
            ..Default::default()
        };
        *self.list.lock().unwrap() = Some(NodeList {
            epoch: 1,
            log_index,
            nodes: (0..).zip(nodes).map(listed).collect(),
            ..NodeList::default()
        });
    }

    pub fn behaviour(&self) -> Behaviour {
        *self.behaviour.lock().unwrap()
    }

    /// Returns the number of requests without any image.
    pub fn probes(&self) -> usize {
        self.n_probes.load(Ordering::Relaxed)
    }

    pub fn requests(&self) -> Vec<AdmitRequest> {
        self.requests.lock().unwrap().clone()
    }
}

fn admission(reference: &str) -> Admission {
    if reference.contains("private") {
        Admission::NoGrant
    } else {
        Admission::Admitted
    }
}

type Answer<T> = Result<Response<T>, Status>;

#[tonic::async_trait]
impl Control for FakeControl {
    type WatchImagesStream = tokio_stream::Empty<Result<ImageChanges, Status>>;

    async fn admit(&self, request: Request<AdmitRequest>) -> Answer<AdmitReply> {
        let request = request.into_inner();
        let behaviour = self.behaviour();
        if request.references.is_empty() {
            self.n_probes.fetch_add(1, Ordering::Relaxed);
            if behaviour == Behaviour::NotReady {
                return Err(Status::unavailable("told not to be ready"));
            }
        } else {
            self.requests.lock().unwrap().push(request.clone());
        }
        let same_for_all = |admission: Admission| vec![i32::from(admission); request.references.len()];
        let admissions = match behaviour {
            Behaviour::Answers => request
                .references
                .iter()
                .map(|image| i32::from(admission(image)))
                .collect(),
            Behaviour::NotReady => same_for_all(Admission::NotReady),
            Behaviour::SourceUnreachable => same_for_all(Admission::SourceUnreachable),
            Behaviour::Miscounts => vec![i32::from(Admission::Admitted)],
            Behaviour::Refuses => return Err(Status::unavailable("told to refuse")),
            Behaviour::Hangs => std::future::pending().await,
        };
        let reasons = match behaviour {
            Behaviour::NotReady => vec![WHY_NOT_READY.to_owned(); request.references.len()],
            _ => Vec::new(),
        };
        Ok(Response::new(AdmitReply { admissions, reasons }))
    }

    async fn change_desired(&self, _: Request<ChangeDesiredRequest>) -> Answer<ChangeDesiredReply> {
        Err(Status::unimplemented(""))
    }

    async fn watch_images(&self, _: Request<WatchImagesRequest>) -> Answer<Self::WatchImagesStream> {
        Err(Status::unimplemented(""))
    }

    async fn refresh(&self, _: Request<RefreshRequest>) -> Answer<RefreshReply> {
        Err(Status::unimplemented(""))
    }

    async fn grant(&self, _: Request<GrantRequest>) -> Answer<GrantReply> {
        Err(Status::unimplemented(""))
    }

    async fn revoke(&self, _: Request<RevokeRequest>) -> Answer<RevokeReply> {
        Err(Status::unimplemented(""))
    }

    async fn list_grants(&self, _: Request<ListGrantsRequest>) -> Answer<ListGrantsReply> {
        Err(Status::unimplemented(""))
    }

    async fn place(&self, _: Request<PlaceRequest>) -> Answer<PlaceReply> {
        Err(Status::unimplemented(""))
    }

    async fn list_nodes(&self, _: Request<ListNodesRequest>) -> Answer<ListNodesReply> {
        let list = self.list.lock().unwrap().clone();
        list.map(|list| Response::new(list.into()))
            .ok_or_else(|| Status::unimplemented(""))
    }

    async fn set_bootstrap_images(&self, _: Request<SetBootstrapImagesRequest>) -> Answer<SetBootstrapImagesReply> {
        Err(Status::unimplemented("as before this call existed"))
    }

    async fn set_size(&self, _: Request<SetSizeRequest>) -> Answer<SetSizeReply> {
        Err(Status::unimplemented("as before this call existed"))
    }
}
