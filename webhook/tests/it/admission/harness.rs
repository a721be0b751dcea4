//! A webhook in this process, and a client that calls it like an API server.

use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use base64::Engine as _;
use daemon::readiness::Readiness;
use daemon::shutdown::{Phase, Shutdown};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::{ClientConfig, RootCertStore};
use serde_json::{Value, json};
use tempfile::TempDir;
use testkit::eventually;
use testkit::fake_cache_node::{Behaviour, FakeCacheNode};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use webhook::{Config, Metrics, ProxyCoverage, ProxyDaemonSet};

use crate::admission::certificates::{CertificateAuthority, files_in};

/// If a review takes longer than this, the machine may have stalled and healthy nodes timed out.
pub const STALL: Duration = Duration::from_secs(1);
/// Maximum number of attempts after such a stall.
pub const ATTEMPTS_MAX: usize = 5;

pub struct Webhook {
    pub address: SocketAddr,
    pub shutdown: Shutdown,
    pub readiness: Readiness,
    pub proxies: watch::Sender<ProxyCoverage>,
    pub ca: CertificateAuthority,
    /// The cache nodes whose behaviour is known.
    nodes: Vec<FakeCacheNode>,
    dir: TempDir,
}

pub struct Answer {
    pub status: u16,
    pub body: Vec<u8>,
}

/// Starts a webhook with certificate and policy, in front of these nodes.
pub async fn webhook(nodes: &[&FakeCacheNode]) -> Webhook {
    let urls: Vec<_> = nodes.iter().map(|node| node.url()).collect();
    let webhook = start_signed(&urls, false, CertificateAuthority::new()).await;
    webhook.serves().await;
    webhook.with_nodes(nodes)
}

/// The same in front of one node, with additional lines in its configuration.
pub async fn configured(settings: &str, node: &FakeCacheNode) -> Webhook {
    let (proxies, known) = watch::channel(ProxyCoverage::Everywhere);
    let url = node.url();
    let webhook = start_with(
        settings,
        None,
        &[url],
        false,
        CertificateAuthority::new(),
        |_shutdown, _readiness| known,
    )
    .await;
    let webhook = Webhook { proxies, ..webhook };
    webhook.serves().await;
    webhook.with_nodes(&[node])
}

/// Starts a webhook without a certificate, with a node at this URL.
pub async fn start(node: &str) -> Webhook {
    start_signed(&[node.to_owned()], false, CertificateAuthority::new()).await
}

/// Starts a webhook without a certificate. With `tls`, its client certificate for the nodes is of `ca`.
pub async fn start_signed(nodes: &[String], tls: bool, ca: CertificateAuthority) -> Webhook {
    let (proxies, known) = watch::channel(ProxyCoverage::Everywhere);
    let webhook = start_with("", None, nodes, tls, ca, |_shutdown, _readiness| known).await;
    Webhook { proxies, ..webhook }
}

/// Starts a webhook that watches the proxies through this client, in front of this node.
pub async fn watching(client: &kube::Client, node: &FakeCacheNode) -> Webhook {
    let url = node.url();
    let proxies = |shutdown: &Shutdown, readiness: &Readiness| {
        let (gate, tasks) = (readiness.gate("proxies"), shutdown.tasks(Phase::Work));
        webhook::proxies::start(client.clone(), &proxy_daemonset(), gate, Metrics::new(), tasks)
    };
    let webhook = start_with(
        "",
        Some(client.clone()),
        &[url],
        false,
        CertificateAuthority::new(),
        proxies,
    )
    .await;
    webhook.write_certificate();
    tokio::time::timeout(Duration::from_secs(10), webhook.readiness.ready())
        .await
        .unwrap();
    webhook.with_nodes(&[node])
}

fn proxy_daemonset() -> ProxyDaemonSet {
    ProxyDaemonSet {
        namespace: "kuik-proxy".into(),
        daemonset: "kuik-proxy".into(),
    }
}

async fn start_with(
    settings: &str,
    client: Option<kube::Client>,
    nodes: &[String],
    tls: bool,
    ca: CertificateAuthority,
    proxies: impl FnOnce(&Shutdown, &Readiness) -> watch::Receiver<ProxyCoverage>,
) -> Webhook {
    let dir = tempfile::tempdir().unwrap();
    let files = files_in(dir.path());
    let own = format!("cert = {:?}, key = {:?}", files.cert, files.key);
    let tls = if tls {
        format!("tls = {{ ca = {:?}, {own} }}\n", files.ca)
    } else {
        String::new()
    };
    let nodes = nodes.iter().enumerate();
    let nodes: Vec<_> = nodes
        .map(|(ordinal, url)| format!("{{ ordinal = {ordinal}, grpc = {url:?} }}"))
        .collect();
    let text = format!(
        "{settings}\nlisten = \"127.0.0.1:0\"\nadmin = \"127.0.0.1:0\"\nnamespace = \"kuik\"\n\
         policy_file = {:?}\nserving = {{ {own} }}\n{tls}nodes = [ {} ]\n\
         proxy = {{ namespace = \"kuik-proxy\", daemonset = \"kuik-proxy\" }}\n",
        dir.path().join("policy.toml"),
        nodes.join(", "),
    );
    let file = dir.path().join("webhook.toml");
    std::fs::write(&file, text).unwrap();
    let config = Config::load(&file).unwrap();
    std::fs::write(&config.policy_file, "").unwrap();
    let listener = TcpListener::bind(config.listen).await.unwrap();
    let address = listener.local_addr().unwrap();
    let shutdown = Shutdown::new();
    let readiness = Readiness::new(&shutdown);
    let known = proxies(&shutdown, &readiness);
    webhook::start(&config, client, listener, known, Metrics::new(), &shutdown, &readiness);
    Webhook {
        address,
        shutdown,
        readiness,
        proxies: watch::Sender::new(ProxyCoverage::Unknown),
        ca,
        nodes: Vec::new(),
        dir,
    }
}

impl Webhook {
    fn with_nodes(self, nodes: &[&FakeCacheNode]) -> Self {
        let nodes = nodes.iter().map(|node| (*node).clone()).collect();
        Self { nodes, ..self }
    }

    pub fn policy_file(&self) -> PathBuf {
        self.dir.path().join("policy.toml")
    }

    pub fn write_certificate(&self) {
        self.ca.write(self.dir.path(), "webhook.kuik.internal");
    }

    /// Writes a certificate, and waits until only the cache nodes keep the webhook from being ready.
    pub async fn serves(&self) {
        self.write_certificate();
        eventually(Duration::from_secs(10), "a webhook that serves", async || {
            let reasons = self.readiness.unready_reasons();
            reasons.iter().all(|reason| reason.starts_with("tier: ")).then_some(())
        })
        .await;
    }

    pub async fn connect(&self) -> io::Result<TlsStream<TcpStream>> {
        let mut roots = RootCertStore::empty();
        let ca = CertificateDer::from_pem_slice(self.ca.pem().as_bytes()).unwrap();
        roots.add(ca).unwrap();
        let provider = Arc::new(daemon::tls::ring_provider());
        let config = ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_root_certificates(roots)
            .with_no_client_auth();
        let stream = TcpStream::connect(self.address).await?;
        let name = ServerName::try_from("localhost").unwrap();
        TlsConnector::from(Arc::new(config)).connect(name, stream).await
    }

    pub async fn request(&self, head: &str, body: &[u8]) -> io::Result<Answer> {
        let mut stream = self.connect().await?;
        let length = body.len();
        let head = format!("{head} HTTP/1.1\r\nHost: webhook\r\nConnection: close\r\nContent-Length: {length}\r\n\r\n");
        stream.write_all(head.as_bytes()).await?;
        // A server may answer and close before it has read everything.
        let _cut = stream.write_all(body).await;
        let mut answer = Vec::new();
        let read = stream.read_to_end(&mut answer).await;
        let end = answer.windows(4).position(|window| window == b"\r\n\r\n");
        let Some(end) = end else {
            return Err(read.err().unwrap_or_else(|| io::ErrorKind::UnexpectedEof.into()));
        };
        let status = std::str::from_utf8(&answer[9..12]).unwrap().parse().unwrap();
        let body = answer.split_off(end + 4);
        Ok(Answer { status, body })
    }

    /// Returns the pod as it would enter the cluster, and the duration of the review.
    pub async fn create(&self, namespace: &str, pod: &Value) -> (Value, Duration) {
        self.create_within(5, namespace, pod).await
    }

    /// The same for an API server with this timeout.
    pub async fn create_within(&self, seconds: u64, namespace: &str, pod: &Value) -> (Value, Duration) {
        let path = format!("/mutate-core-v1-pod?timeout={seconds}s");
        self.create_at(&path, namespace, pod).await
    }

    /// The same at this path. Retries if the machine stalled and the nodes timed out.
    pub async fn create_at(&self, path: &str, namespace: &str, pod: &Value) -> (Value, Duration) {
        for _ in 1..ATTEMPTS_MAX {
            let (created, took) = self.create_once(path, namespace, pod).await;
            if reason(&created).as_deref() != Some("TierSilent") || took < STALL || !self.is_answered() {
                return (created, took);
            }
        }
        self.create_once(path, namespace, pod).await
    }

    /// Returns whether a node answers, and none hangs.
    fn is_answered(&self) -> bool {
        let is = |behaviour: Behaviour| self.nodes.iter().any(|node| node.behaviour() == behaviour);
        is(Behaviour::Answers) && !is(Behaviour::Hangs)
    }

    /// Returns the pod after the controller's question whether it may fall back to the cache.
    pub async fn try_fallback(&self, namespace: &str, pod: &Value, dry_run: bool) -> Value {
        let update = json!({"operation": "UPDATE", "oldObject": pod, "dryRun": dry_run});
        self.review("/fallback-core-v1-pod?timeout=5s", namespace, pod, update)
            .await
            .0
    }

    /// Returns the pod of the namespace `default` after an update.
    pub async fn update(&self, old: &Value, pod: &Value) -> Value {
        let update = json!({"operation": "UPDATE", "oldObject": old});
        self.review("/mutate-core-v1-pod?timeout=5s", "default", pod, update)
            .await
            .0
    }

    /// Reports the deletion of a pod.
    pub async fn delete(&self, namespace: &str, pod: &Value) {
        let deletion = json!({"operation": "DELETE", "object": null, "oldObject": pod});
        self.review("/mutate-core-v1-pod?timeout=5s", namespace, pod, deletion)
            .await;
    }

    async fn create_once(&self, path: &str, namespace: &str, pod: &Value) -> (Value, Duration) {
        self.review(path, namespace, pod, json!({})).await
    }

    /// Sends the review of a new pod, with the fields of `other` instead of the usual ones.
    async fn review(&self, path: &str, namespace: &str, pod: &Value, other: Value) -> (Value, Duration) {
        let mut review = json!({
            "apiVersion": "admission.k8s.io/v1", "kind": "AdmissionReview",
            "request": {
                "uid": "0b4c9a6e", "namespace": namespace, "operation": "CREATE",
                "kind": {"group": "", "version": "v1", "kind": "Pod"},
                "resource": {"group": "", "version": "v1", "resource": "pods"},
                "userInfo": {"username": "system:serviceaccount:kube-system:replicaset-controller"},
                "object": pod, "oldObject": null, "dryRun": false,
            },
        });
        json_patch::merge(&mut review["request"], &other);
        let began = Instant::now();
        let body = review.to_string();
        let answer = self.request(&format!("POST {path}"), body.as_bytes()).await.unwrap();
        let took = began.elapsed();
        assert_eq!(answer.status, 200);
        let answer: Value = serde_json::from_slice(&answer.body).unwrap();
        let response = &answer["response"];
        assert_eq!(
            (&response["uid"], &response["allowed"]),
            (&json!("0b4c9a6e"), &json!(true))
        );
        (patched(pod, response), took)
    }
}

fn patched(pod: &Value, response: &Value) -> Value {
    let mut pod = pod.clone();
    if let Some(patch) = response["patch"].as_str() {
        assert_eq!(response["patchType"], "JSONPatch");
        let patch = base64::engine::general_purpose::STANDARD.decode(patch).unwrap();
        let patch: json_patch::Patch = serde_json::from_slice(&patch).unwrap();
        json_patch::patch(&mut pod, &patch).unwrap();
    }
    pod
}

pub fn pod(image: &str) -> Value {
    json!({
        "apiVersion": "v1", "kind": "Pod",
        "metadata": {"generateName": "web-", "labels": {"app": "web"}},
        "spec": {
            "containers": [{"name": "app", "image": image, "resources": {"limits": {"cpu": "1"}}}],
            "schedulerName": "default-scheduler",
        },
    })
}

pub fn image(pod: &Value) -> &str {
    pod["spec"]["containers"][0]["image"].as_str().unwrap()
}

/// Returns the reason code if the image of container `app` was not rewritten.
pub fn reason(pod: &Value) -> Option<String> {
    let reasons = pod["metadata"]["annotations"]["kuik.enix.io/not-rewritten"].as_str()?;
    let reasons: Value = serde_json::from_str(reasons).unwrap();
    let reason = reasons["app"].as_str()?;
    Some(reason.split_once(':').unwrap().0.to_owned())
}
