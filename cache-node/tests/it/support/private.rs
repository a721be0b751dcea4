//! Runs cache nodes with TLS that enforce access to private images, and sends them the requests of the webhook, the
//! controller and proxies.

use std::path::{Path, PathBuf};
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use cache_node::{Config, start};
use daemon::readiness::Readiness;
use daemon::shutdown::Shutdown;
use daemon::telemetry::Metrics;
use daemon::tls::{Protocol, Tls, TlsFiles};
use http::{HeaderMap, HeaderValue, Method};
use node_client::{NodeCall, NodeClient, NodeTransport, NodeUrl};
use oci::{ManifestReference, Repository};
use proto::access::{NODE_HEADER, Role};
use proto::node_http::Hops;
use proto::v1 as pb;
use proto::v1::control_client::ControlClient;
use proto::v1::{Admission, GrantOutcome};
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, IsCa, KeyPair};
use testkit::{Auth, FakeRegistry, Image, eventually, free_port, image};
use tonic::Code;
use tonic::transport::{Certificate, Channel, ClientTlsConfig, Endpoint, Identity};
use upstream::{SilencePolicy, UpstreamError};

use super::SOON;

pub(crate) const USER: &str = "robot";
pub(crate) const PASSWORD: &str = "c4n4ry-Pa55word-0123456789";
pub(crate) const REPOSITORY: &str = "source.example/team/secret";

pub(crate) struct CertificateAuthority {
    issuer: CertifiedIssuer<'static, KeyPair>,
}

impl CertificateAuthority {
    pub(crate) fn new() -> Self {
        let mut params = CertificateParams::new(Vec::new()).unwrap();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let issuer = CertifiedIssuer::self_signed(params, KeyPair::generate().unwrap()).unwrap();
        Self { issuer }
    }

    /// Writes a certificate with `role` into `dir`.
    pub(crate) fn issue(&self, dir: &Path, role: Role) -> TlsFiles {
        std::fs::create_dir_all(dir).unwrap();
        let key = KeyPair::generate().unwrap();
        let names = vec!["127.0.0.1".to_owned(), role.dns_name().to_owned()];
        let leaf = CertificateParams::new(names)
            .unwrap()
            .signed_by(&key, &self.issuer)
            .unwrap();
        let files = TlsFiles {
            ca: dir.join("ca.crt"),
            cert: dir.join("tls.crt"),
            key: dir.join("tls.key"),
        };
        std::fs::write(&files.ca, self.issuer.pem()).unwrap();
        std::fs::write(&files.cert, leaf.pem()).unwrap();
        std::fs::write(&files.key, key.serialize_pem()).unwrap();
        files
    }
}

pub(crate) struct Node {
    pub registry: String,
    pub grpc: String,
    pub admin: String,
    pub shutdown: Shutdown,
}

pub(crate) struct Cluster {
    pub ca: CertificateAuthority,
    pub nodes: Vec<Node>,
    pub data: tempfile::TempDir,
}

impl Drop for Cluster {
    fn drop(&mut self) {
        let nodes: Vec<&Shutdown> = self.nodes.iter().map(|node| &node.shutdown).collect();
        super::end(&nodes);
    }
}

impl Cluster {
    pub(crate) async fn start(source: &FakeRegistry) -> Self {
        Self::of(3, source).await
    }

    /// Starts three nodes with the real timeouts, for a test in which some fail. All other clusters are patient.
    pub(crate) async fn for_failover(source: &FakeRegistry) -> Self {
        daemon::patience::set(false);
        Self::start(source).await
    }

    pub(crate) async fn of(n_nodes: usize, source: &FakeRegistry) -> Self {
        Self::with_settings(n_nodes, source, "").await
    }

    /// Starts nodes with additional `settings`, which are lines of TOML.
    pub(crate) async fn with_settings(n_nodes: usize, source: &FakeRegistry, settings: &str) -> Self {
        Self::with_access(n_nodes, source, "", settings).await
    }

    /// Does the same as [`Self::with_settings`], with additional keys in the table `access`.
    pub(crate) async fn with_access(n_nodes: usize, source: &FakeRegistry, access: &str, settings: &str) -> Self {
        daemon::patience::set(true);
        let (ca, data) = (CertificateAuthority::new(), tempfile::tempdir().unwrap());
        let keys = data.path().join("keys");
        std::fs::create_dir(&keys).unwrap();
        std::fs::write(keys.join("k1"), STANDARD.encode([7; 32])).unwrap();
        std::fs::write(keys.join("active"), "k1").unwrap();
        let addresses: Vec<[String; 3]> = (0..n_nodes).map(|_| free_addresses()).collect();
        let peers = peers(&addresses);
        let mut cluster = Self {
            ca,
            nodes: Vec::new(),
            data,
        };
        let mut starting = Vec::new();
        for addresses in addresses {
            starting.push(cluster.start_node(addresses, &peers, source, access, settings).await);
        }
        for readiness in starting {
            tokio::time::timeout(SOON * 3, readiness.ready())
                .await
                .expect("the node is ready");
        }
        cluster
    }

    /// Starts another node, which the configurations of the others do not name.
    pub(crate) async fn add_node(&mut self, source: &FakeRegistry) {
        let readiness = self.start_another_node(source).await;
        tokio::time::timeout(SOON * 3, readiness.ready())
            .await
            .expect("the node is ready");
    }

    /// Does the same as [`Self::add_node`], without waiting for the node.
    pub(crate) async fn start_another_node(&mut self, source: &FakeRegistry) -> Readiness {
        let own = free_addresses();
        let before = self.nodes.iter();
        let before = before.map(|node| [node.registry.clone(), node.grpc.clone(), node.admin.clone()]);
        let peers = peers(&before.chain([own.clone()]).collect::<Vec<_>>());
        self.start_node(own, &peers, source, "", "").await
    }

    /// Restarts a node with a gRPC port that the leader does not know, so that its state stays as it is.
    pub(crate) async fn stop_replication_to(&mut self, ordinal: usize) {
        let mut config = Config::load(&self.dir(&format!("node-{ordinal}/node.toml"))).unwrap();
        config.listen.grpc.set_port(free_port());
        let shutdown = &mut self.nodes[ordinal].shutdown;
        super::end(&[shutdown]);
        *shutdown = Shutdown::new();
        let readiness = Readiness::new(shutdown);
        start(config, Metrics::install().unwrap(), shutdown, &readiness)
            .await
            .unwrap();
    }

    async fn start_node(
        &mut self,
        [registry, grpc, admin]: [String; 3],
        peers: &str,
        source: &FakeRegistry,
        access: &str,
        settings: &str,
    ) -> Readiness {
        let ordinal = self.nodes.len();
        let dir = self.data.path().join(format!("node-{ordinal}"));
        let tls = self.ca.issue(&dir.join("tls"), Role::CacheNode);
        let text = format!(
            r#"
            ordinal = {ordinal}
            data_dir = "{data}"
            allow_genesis = true
            listen = {{ registry = "{registry}", grpc = "{grpc}", admin = "{admin}" }}
            peers = [{peers}]
            tls = {{ ca = "{ca}", cert = "{cert}", key = "{key}" }}
            access = {{ enforce = true, keys_dir = "{keys}" {access} }}
            upstream.hosts."source.example" = {{ url = "{url}" }}
            {settings}
            "#,
            data = dir.join("data").display(),
            ca = tls.ca.display(),
            cert = tls.cert.display(),
            key = tls.key.display(),
            keys = self.data.path().join("keys").display(),
            url = source.url(),
        );
        let file = dir.join("node.toml");
        std::fs::write(&file, text).unwrap();
        let shutdown = Shutdown::new();
        let readiness = Readiness::new(&shutdown);
        let config = Config::load(&file).unwrap();
        start(config, Metrics::install().unwrap(), &shutdown, &readiness)
            .await
            .unwrap();
        self.nodes.push(Node {
            registry,
            grpc,
            admin,
            shutdown,
        });
        readiness
    }

    pub(crate) fn dir(&self, name: &str) -> PathBuf {
        self.data.path().join(name)
    }

    pub(crate) async fn control(&self, node: usize, role: Role) -> ControlClient<Channel> {
        ControlClient::new(self.channel(node, role).await)
    }

    /// Connects to a node's gRPC port with the certificate of `role`.
    pub(crate) async fn channel(&self, node: usize, role: Role) -> Channel {
        let files = self.ca.issue(&self.dir(&format!("{role:?}")), role);
        let read = |path: &Path| std::fs::read(path).unwrap();
        let tls = ClientTlsConfig::new()
            .ca_certificate(Certificate::from_pem(read(&files.ca)))
            .identity(Identity::from_pem(read(&files.cert), read(&files.key)));
        let endpoint = Endpoint::from_shared(format!("https://{}", self.nodes[node].grpc)).unwrap();
        endpoint.tls_config(tls).unwrap().connect().await.unwrap()
    }

    /// Returns the registry client of a Kubernetes node's proxy.
    pub(crate) fn proxy(&self, worker: &str) -> NodeClient {
        self.client(Role::Proxy, Some(worker))
    }

    pub(crate) fn client(&self, role: Role, worker: Option<&str>) -> NodeClient {
        let files = self.ca.issue(&self.dir(&format!("{role:?}")), role);
        let mut headers = HeaderMap::new();
        if let Some(worker) = worker {
            headers.insert(NODE_HEADER, HeaderValue::from_str(worker).unwrap());
        }
        let defaults = NodeTransport::default();
        NodeClient::new(NodeTransport {
            // A proxy would try the next node if this one is slow. The tests have no such fallback.
            connect_timeout: SOON,
            silence: SilencePolicy {
                ping_deadline: SOON,
                ..defaults.silence
            },
            tls: Some(Tls::load(files).unwrap().client_config(Protocol::Http1)),
            headers,
            ..defaults
        })
    }

    pub(crate) fn url(&self, node: usize) -> NodeUrl {
        format!("https://{}", self.nodes[node].registry).parse().unwrap()
    }

    /// Requests the tag as a proxy does. Returns whether the response was stale.
    pub(crate) async fn pull(&self, client: &NodeClient, node: usize) -> Result<bool, UpstreamError> {
        let repository: Repository = REPOSITORY.parse().unwrap();
        let reference = ManifestReference::Tag("1".parse().unwrap());
        let call = NodeCall {
            hop: Hops::Proxy,
            cache_index: None,
        };
        let manifest = client
            .manifest(&self.url(node), Method::GET, &repository, &reference, &call)
            .await?;
        Ok(manifest.notes.warning.is_some())
    }

    /// Returns the reason why a proxy is denied the tag. A node answers 503 instead while it has no quorum, which a busy
    /// machine can cause.
    pub(crate) async fn refusal(&self, client: &NodeClient, node: usize) -> String {
        eventually(SOON, "the node denies access", || async {
            let answer = self.pull(client, node).await;
            let is_final = is_denied(&answer);
            let error = answer.expect_err("the image was served");
            assert!(is_final || format!("{error:?}").contains("no quorum"), "{error:?}");
            is_final.then(|| error.explanation())
        })
        .await
    }
}

/// Returns addresses for the registry, gRPC and admin port of a node.
fn free_addresses() -> [String; 3] {
    [(); 3].map(|()| format!("127.0.0.1:{}", free_port()))
}

/// Returns the entries of the configuration for nodes at these addresses.
fn peers(addresses: &[[String; 3]]) -> String {
    let entries = (0..).zip(addresses).map(|(n, [registry, grpc, _])| {
        format!("{{ ordinal = {n}, grpc = \"https://{grpc}\", registry = \"https://{registry}\" }}")
    });
    entries.collect::<Vec<_>>().join(", ")
}

/// Starts a registry that requires the login for every request.
pub(crate) async fn private_source() -> FakeRegistry {
    let auth = Auth::Token {
        account: Some((USER.into(), PASSWORD.into())),
        lifetime: Duration::from_secs(300),
    };
    let source = FakeRegistry::builder().auth(auth).start().await.unwrap();
    source.push(&secret_image());
    source
}

pub(crate) fn secret_image() -> Image {
    image("team/secret")
        .tag("1")
        .platform("linux/amd64")
        .random_layer(400_000, 5)
        .index()
        .build()
}

pub(crate) async fn admit(control: &mut ControlClient<Channel>, namespace: &str) -> Result<Admission, tonic::Status> {
    let request = pb::AdmitRequest {
        namespace: namespace.into(),
        references: vec![format!("{REPOSITORY}:1")],
    };
    let reply = control.admit(request).await?.into_inner();
    Ok(reply.admissions[0].try_into().unwrap())
}

pub(crate) async fn grant(control: &mut ControlClient<Channel>) -> Result<GrantOutcome, tonic::Status> {
    Ok(grant_with(control, "team", PASSWORD).await?.outcome())
}

pub(crate) async fn grant_with(
    control: &mut ControlClient<Channel>,
    namespace: &str,
    password: &str,
) -> Result<pb::GrantReply, tonic::Status> {
    let request = pb::GrantRequest {
        namespace: namespace.into(),
        reference: format!("{REPOSITORY}:1"),
        credentials: vec![pb::Credential {
            username: USER.into(),
            password: password.into(),
            origin: format!("{namespace}/pull-secret"),
        }],
    };
    Ok(control.grant(request).await?.into_inner())
}

/// Sends a heartbeat of the controller.
pub(crate) async fn live(control: &mut ControlClient<Channel>) {
    control.place(pb::PlaceRequest::default()).await.unwrap();
}

/// Sends heartbeats of the controller until the node that `webhook` is connected to has received one and admits the
/// image.
pub(crate) async fn live_until_admitted(controller: &ControlClient<Channel>, webhook: &ControlClient<Channel>) {
    eventually(SOON, "the heartbeat reaches the other node", || {
        let (mut controller, mut webhook) = (controller.clone(), webhook.clone());
        async move {
            live(&mut controller).await;
            (admit(&mut webhook, "team").await.unwrap() == Admission::Admitted).then_some(())
        }
    })
    .await;
}

/// Gives only `worker` access to the image. Repeats the request until there is a leader.
pub(crate) async fn place(control: &mut ControlClient<Channel>, worker: &str) {
    let request = pb::PlaceRequest {
        placements: vec![pb::Placement {
            node: worker.into(),
            repositories: vec![REPOSITORY.into()],
        }],
        replace: true,
        ..pb::PlaceRequest::default()
    };
    eventually(SOON * 2, "node access is committed", || {
        let (mut control, request) = (control.clone(), request.clone());
        async move {
            match control.place(request).await {
                Err(status) if status.code() == Code::Unavailable => None,
                placed => Some(placed.unwrap()),
            }
        }
    })
    .await;
}

pub(crate) async fn desire(control: &mut ControlClient<Channel>) {
    let request = pb::ChangeDesiredRequest {
        put: vec![pb::DesiredImage {
            reference: format!("{REPOSITORY}:1"),
            retain: true,
        }],
        replace: true,
        last: true,
        platforms: vec!["linux/amd64".into()],
        ..pb::ChangeDesiredRequest::default()
    };
    control.change_desired(request).await.unwrap();
}

/// Watches the images from `resume` on until one is as `expected`. Returns whether the watch began from the start, and
/// where to resume it.
pub(crate) async fn watch_until(
    control: &mut ControlClient<Channel>,
    resume: Vec<u8>,
    expected: impl Fn(&pb::ImageState) -> bool,
) -> (bool, Vec<u8>) {
    let request = pb::WatchImagesRequest { resume: resume.into() };
    let mut stream = control.watch_images(request).await.unwrap().into_inner();
    let watched = tokio::time::timeout(SOON * 3, async {
        let mut from_beginning = false;
        loop {
            let changes = stream.message().await.unwrap().expect("an open stream");
            from_beginning |= changes.from_beginning;
            if changes.changed.iter().any(&expected) {
                return (from_beginning, changes.resume.to_vec());
            }
        }
    });
    watched.await.expect("the image reaches the expected state")
}

pub(crate) fn is_denied(answer: &Result<bool, UpstreamError>) -> bool {
    matches!(answer, Err(UpstreamError::Denied { status: 403, .. }))
}
