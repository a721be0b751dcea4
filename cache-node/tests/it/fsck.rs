//! The command `fsck`, on the data directory of a running and of a stopped node.

use std::path::Path;
use std::process::{Child, Command, Output, Stdio};
use std::time::Duration;

use testkit::{eventually, free_port};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

const PROGRAM: &str = env!("CARGO_BIN_EXE_kuik-cache-node");
const SOON: Duration = Duration::from_secs(20);

struct Running {
    child: Child,
    admin: String,
}

impl Drop for Running {
    fn drop(&mut self) {
        // Simulates a crash. The process may have ended already.
        self.child.kill().ok();
        self.child.wait().ok();
    }
}

fn start(directory: &Path) -> Running {
    let [registry, grpc, admin] = [(); 3].map(|()| format!("127.0.0.1:{}", free_port()));
    let text = format!(
        r#"
        ordinal = 0
        data_dir = "{data}"
        copies = 1
        allow_genesis = true
        listen = {{ registry = "{registry}", grpc = "{grpc}", admin = "{admin}" }}
        peers = [{{ ordinal = 0, grpc = "http://{grpc}", registry = "http://{registry}" }}]
        "#,
        data = directory.join("node").display(),
    );
    let file = directory.join("node.toml");
    std::fs::write(&file, text).unwrap();
    let mut command = Command::new(PROGRAM);
    command.arg("--config").arg(file).arg("--exit-with-stdin");
    let command = command
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        .stderr(Stdio::null());
    let child = command.spawn().unwrap();
    Running { child, admin }
}

async fn is_ready(admin: &str) -> Option<()> {
    let mut stream = TcpStream::connect(admin).await.ok()?;
    let request = b"GET /readyz HTTP/1.1\r\nHost: node\r\nConnection: close\r\n\r\n";
    stream.write_all(request).await.ok()?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer).await.ok()?;
    answer.starts_with("HTTP/1.1 200").then_some(())
}

fn fsck(directory: &Path) -> (Option<i32>, String) {
    let mut command = Command::new(PROGRAM);
    let Output { status, stdout, .. } = command.arg("fsck").arg("--data").arg(directory).output().unwrap();
    (status.code(), String::from_utf8(stdout).unwrap())
}

#[tokio::test]
async fn data_directory_is_checked_only_after_the_node_has_stopped() {
    let temp = tempfile::tempdir().unwrap();
    let data = temp.path().join("node");
    let (code, text) = fsck(&data);
    assert_eq!(code, Some(2), "{text}");
    assert!(text.contains("is not the data directory of a node"), "{text}");

    let running = start(temp.path());
    eventually(SOON, "a ready node", || is_ready(&running.admin)).await;
    let (code, text) = fsck(&data);
    assert_eq!(code, Some(2), "{text}");
    assert!(text.contains("is in use by another process"), "{text}");
    drop(running);

    let (code, text) = fsck(&data);
    assert_eq!(code, Some(0), "{text}");
    assert!(text.ends_with("is good\n"), "{text}");
}
