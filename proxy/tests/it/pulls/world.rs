//! Starts cache nodes, a source registry, and a proxy in front of them.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use daemon::readiness::Readiness;
use daemon::shutdown::Shutdown;
use daemon::tls::{Tls, TlsFiles};
use http::HeaderValue;
use oci::Digest;
use proxy::Config;
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, IsCa, KeyPair};
use tempfile::TempDir;
use testkit::{FakeRegistry, image};

use crate::pulls::client::{self, Reply};
use crate::pulls::node::Node;

/// The size is many frames, so that a body is really in flight when a test interferes.
pub(crate) const BLOB_BYTES: usize = 4 << 20;
/// The name of the Kubernetes node that the proxy is on.
pub(crate) const NODE_NAME: &str = "worker-7";
/// A host name that is valid in the certificates of the cache nodes, and that no DNS server knows.
pub(crate) const NAMED_NODE: &str = "node-0.test";
/// The host name of the source registry.
pub(crate) const HOST: &str = "quay.example";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Link {
    Plain,
    MutualTls,
}

pub(crate) struct World {
    pub(crate) nodes: Vec<Node>,
    pub(crate) source: FakeRegistry,
    pub(crate) blob: Bytes,
    pub(crate) manifest: Bytes,
    pub(crate) address: SocketAddr,
    /// Its tasks end with the runtime, unless a test runs the shutdown.
    pub(crate) shutdown: Shutdown,
    /// The certificate of the cache nodes.
    tls: Option<Tls>,
    files: TempDir,
}

impl World {
    pub(crate) async fn start(n_nodes: usize, link: Link) -> Self {
        Self::start_beside(n_nodes, link, &[]).await
    }

    /// Starts a world whose proxy also has cache nodes at `others`.
    pub(crate) async fn start_beside(n_nodes: usize, link: Link, others: &[SocketAddr]) -> Self {
        Self::start_over(FakeRegistry::start().await, n_nodes, link, others).await
    }

    /// Starts a proxy without cache nodes, with these settings added to its configuration.
    pub(crate) async fn start_with(settings: &str) -> Self {
        Self::start_configured(FakeRegistry::start().await, 0, Link::Plain, &[], settings).await
    }

    /// Starts a world with this source registry, to which the image is pushed.
    pub(crate) async fn start_over(source: FakeRegistry, n_nodes: usize, link: Link, others: &[SocketAddr]) -> Self {
        Self::start_configured(source, n_nodes, link, others, "").await
    }

    async fn start_configured(
        source: FakeRegistry,
        n_nodes: usize,
        link: Link,
        others: &[SocketAddr],
        settings: &str,
    ) -> Self {
        let files = tempfile::tempdir().unwrap();
        let tls = certificates(files.path());
        let loaded = (link == Link::MutualTls).then(|| Tls::load(tls.clone()).unwrap());
        let image = image("a/b").tag("v1").layer(content(BLOB_BYTES)).build();
        let blob = image.largest_blob().1.clone();
        let manifest = image.manifests()[image.root()].bytes().clone();
        let mut nodes = Vec::new();
        for _ in 0..n_nodes {
            nodes.push(Node::start(blob.clone(), manifest.clone(), loaded.as_ref()).await);
        }
        source.push(&image);
        let scheme = if link == Link::MutualTls { "https" } else { "http" };
        let addresses: Vec<_> = nodes
            .iter()
            .map(|node| node.address)
            .chain(others.iter().copied())
            .collect();
        let text = config_text(&addresses, scheme, &tls, source.address()) + settings;
        let path = files.path().join("proxy.toml");
        std::fs::write(&path, text).unwrap();
        let shutdown = Shutdown::new();
        let address = start_proxy(&path, &shutdown);
        Self {
            nodes,
            source,
            blob,
            manifest,
            address,
            shutdown,
            tls: loaded,
            files,
        }
    }

    /// Returns the path of a file beside the proxy's configuration.
    pub(crate) fn file(&self, name: &str) -> PathBuf {
        self.files.path().join(name)
    }

    /// Replaces the proxy by one with a changed configuration.
    pub(crate) fn restart_proxy(&mut self, change: impl FnOnce(&str) -> String) {
        let path = self.file("proxy.toml");
        let text = std::fs::read_to_string(&path).unwrap();
        let changed = change(&text);
        assert_ne!(changed, text);
        std::fs::write(&path, changed).unwrap();
        self.address = start_proxy(&path, &self.shutdown);
    }

    /// Starts another cache node, which the proxy's configuration does not name.
    pub(crate) async fn add_node(&mut self) {
        let node = Node::start(self.blob.clone(), self.manifest.clone(), self.tls.as_ref()).await;
        self.nodes.push(node);
    }

    pub(crate) fn blob_path(&self) -> String {
        format!("/v2/{HOST}/a/b/blobs/{}", Digest::sha256(&self.blob))
    }

    pub(crate) fn blob_path_with_ns(&self) -> String {
        format!("/v2/a/b/blobs/{}?ns={HOST}", Digest::sha256(&self.blob))
    }

    pub(crate) async fn get(&self, path: &str) -> Reply {
        client::get(self.address, path).await
    }

    /// Returns the cache node that got a request for the blob.
    pub(crate) fn serving(&mut self) -> &mut Node {
        self.nodes
            .iter_mut()
            .find(|node| node.n_requests("blob") > 0)
            .expect("a node serves")
    }

    pub(crate) fn n_requests(&self, thing: &str) -> usize {
        self.nodes.iter().map(|node| node.n_requests(thing)).sum()
    }

    pub(crate) fn assert_whole_blob(&self, reply: &Reply) {
        assert_eq!(reply.status, 200);
        assert!(reply.whole, "cut after {} bytes", reply.body.len());
        assert!(reply.body == self.blob, "other bytes");
    }
}

fn start_proxy(configuration: &Path, shutdown: &Shutdown) -> SocketAddr {
    let mut config = Config::load(configuration).unwrap();
    config.node_name = Some(HeaderValue::from_static(NODE_NAME));
    let sockets = proxy::bind_all(&config.listen, config.reuse_port).unwrap();
    let proxy = proxy::start(config, sockets, shutdown, &Readiness::new(shutdown)).unwrap();
    proxy.addresses()[0]
}

pub(crate) fn content(length: usize) -> Bytes {
    testkit::random_bytes(length, 1)
}

pub(crate) fn config_text(nodes: &[SocketAddr], scheme: &str, tls: &TlsFiles, source: SocketAddr) -> String {
    let mut text = "listen = [\"127.0.0.1:0\"]\n".to_owned();
    for (ordinal, address) in nodes.iter().enumerate() {
        text += &format!("[[nodes]]\nordinal = {ordinal}\nregistry = \"{scheme}://{address}\"\n");
    }
    text += &format!("[tls]\nca = {:?}\ncert = {:?}\nkey = {:?}\n", tls.ca, tls.cert, tls.key);
    text + &format!("[upstream.hosts.\"{HOST}\"]\nurl = \"http://{source}\"\n")
}

/// Returns a certificate for servers and clients on this machine, and its CA.
pub(crate) fn certificates(directory: &Path) -> TlsFiles {
    let mut ca = CertificateParams::new(Vec::new()).unwrap();
    ca.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let ca = CertifiedIssuer::self_signed(ca, KeyPair::generate().unwrap()).unwrap();
    let key = KeyPair::generate().unwrap();
    let leaf = CertificateParams::new(vec!["127.0.0.1".to_owned(), NAMED_NODE.to_owned()]).unwrap();
    let leaf = leaf.signed_by(&key, &ca).unwrap();
    let write = |name: &str, text: String| {
        let path = directory.join(name);
        std::fs::write(&path, text).unwrap();
        path
    };
    TlsFiles {
        ca: write("ca.pem", ca.pem()),
        cert: write("cert.pem", leaf.pem()),
        key: write("key.pem", key.serialize_pem()),
    }
}
