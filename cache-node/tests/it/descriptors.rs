//! The program `kuik-cache-node` with a low limit of file descriptors, as in most containers.

use std::process::{Child, Command, Stdio};
use std::time::Duration;

use serde_json::json;
use testkit::{FakeRegistry, Image, Pull, eventually, free_port, image};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

const SOON: Duration = Duration::from_secs(60);
/// More connections than the default limit of a process allows.
const IDLE_CONNECTIONS: usize = 1200;
/// Manifests of 60 KB, which are stored in the log: enough for the log and the state to start new files.
const MANIFESTS: usize = 150;

struct Running {
    child: Child,
    client: String,
    registry: String,
    admin: String,
    _directory: tempfile::TempDir,
}

impl Drop for Running {
    fn drop(&mut self) {
        // Simulates a crash. The process may have ended already.
        self.child.kill().ok();
        self.child.wait().ok();
    }
}

/// Starts a node after `ulimit` with these arguments.
fn start(source: &FakeRegistry, limit: &str) -> Running {
    let directory = tempfile::tempdir().unwrap();
    let [client, registry, grpc, admin] = [(); 4].map(|()| format!("127.0.0.1:{}", free_port()));
    let text = format!(
        r#"
        ordinal = 0
        data_dir = "{data}"
        copies = 1
        allow_genesis = true
        listen = {{ client = "{client}", registry = "{registry}", grpc = "{grpc}", admin = "{admin}" }}
        peers = [{{ ordinal = 0, grpc = "http://{grpc}", registry = "http://{registry}" }}]
        upstream.hosts."source.example" = {{ url = "{url}" }}
        "#,
        data = directory.path().join("node").display(),
        url = source.url(),
    );
    let file = directory.path().join("node.toml");
    std::fs::write(&file, text).unwrap();
    let child = Command::new("sh")
        .args(["-c", &format!("ulimit {limit} && exec \"$@\""), "sh"])
        .arg(env!("CARGO_BIN_EXE_kuik-cache-node"))
        .arg("--config")
        .arg(file)
        .arg("--exit-with-stdin")
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        .spawn()
        .unwrap();
    Running {
        child,
        client,
        registry,
        admin,
        _directory: directory,
    }
}

async fn is_ready(admin: &str) -> Option<()> {
    let mut stream = TcpStream::connect(admin).await.ok()?;
    let request = b"GET /readyz HTTP/1.1\r\nHost: node\r\nConnection: close\r\n\r\n";
    stream.write_all(request).await.ok()?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer).await.ok()?;
    answer.starts_with("HTTP/1.1 200").then_some(())
}

fn with_a_large_manifest(number: usize) -> Image {
    let image = image("team/many").tag(&format!("t{number}")).build();
    image.written_as(|mut manifest| {
        manifest["annotations"] = json!({"number": number.to_string(), "padding": "x".repeat(60_000)});
        manifest.to_string()
    })
}

async fn serves_pulls_with_many_connections(limit: &str) {
    daemon::descriptors::raise_limit();
    let source = FakeRegistry::start().await;
    let mut node = start(&source, limit);
    eventually(SOON, "a ready node", || is_ready(&node.admin)).await;
    let mut idle = Vec::new();
    for _ in 0..IDLE_CONNECTIONS {
        idle.push(TcpStream::connect(&node.registry).await.unwrap());
    }
    let url = format!("http://{}", node.client);
    for number in 0..MANIFESTS {
        let image = with_a_large_manifest(number);
        source.push(&image);
        let pull = Pull::new(&url, "source.example/team/many", image.tag()).within(SOON);
        let manifest = pull.manifest().await.unwrap();
        assert_eq!(manifest.digest(), image.root());
    }
    eventually(SOON, "a healthy node", || is_ready(&node.admin)).await;
    assert!(node.child.try_wait().unwrap().is_none(), "the node has ended");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: 15 s"]
async fn node_raises_its_soft_limit_of_descriptors() {
    serves_pulls_with_many_connections("-Sn 1024").await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: 30 s"]
async fn node_at_its_hard_limit_refuses_connections_and_keeps_running() {
    serves_pulls_with_many_connections("-n 1024").await;
}
