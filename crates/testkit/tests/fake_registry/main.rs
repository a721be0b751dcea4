//! Tests that the fake registry has exactly the faults that a test sets, and that the pull client detects them.

#![allow(clippy::unwrap_used)]

mod access;
mod faults;
mod images;

use std::net::SocketAddr;
use std::time::Duration;

use oci::Digest;
use testkit::{FakeRegistry, Image, Pull, image};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;

const NAME: &str = "library/nginx";
const DEADLINE: Duration = Duration::from_secs(10);
const SHORT: Duration = Duration::from_millis(300);
const LAYER_BYTES: usize = 300_000;

fn nginx() -> Image {
    image(NAME)
        .platform("linux/amd64")
        .random_layer(LAYER_BYTES, 1)
        .platform("linux/arm64")
        .layer("arm")
        .attested()
        .build()
}

async fn start() -> (FakeRegistry, Image, Digest) {
    let (registry, image) = (FakeRegistry::start().await, nginx());
    registry.push(&image);
    let layer = image.largest_blob().0.clone();
    (registry, image, layer)
}

fn pull(registry: &FakeRegistry) -> Pull {
    Pull::new(registry.url(), NAME, "latest").within(DEADLINE)
}

/// Sends one request on a connection of its own, and returns everything received. A reset is an error.
async fn raw(address: SocketAddr, method: &str, target: &str, headers: &str) -> std::io::Result<Vec<u8>> {
    let mut stream = TcpStream::connect(address).await?;
    let request = format!("{method} {target} HTTP/1.1\r\nhost: x\r\nconnection: close\r\n{headers}\r\n");
    stream.write_all(request.as_bytes()).await?;
    let mut answer = Vec::new();
    timeout(DEADLINE, stream.read_to_end(&mut answer))
        .await
        .expect("the connection ends in time")?;
    Ok(answer)
}

fn body(answer: &[u8]) -> &[u8] {
    let end = answer
        .windows(4)
        .position(|window| window == b"\r\n\r\n")
        .expect("a complete head");
    &answer[end + 4..]
}

fn head(answer: &[u8]) -> String {
    String::from_utf8(answer[..answer.len() - body(answer).len()].to_vec())
        .unwrap()
        .to_ascii_lowercase()
}
