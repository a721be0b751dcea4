//! A relay to the API server on which a connection can die as when a machine loses power: it stays open, but no data
//! arrives.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};

/// More than any response has that does not contain a large pod.
const LARGE_BYTES: usize = 96 << 10;

/// A relay, which ends with the test's runtime.
pub(crate) struct Relay {
    pub(crate) port: u16,
    wire: Arc<Wire>,
}

#[derive(Default)]
struct Wire {
    is_cut_next: AtomicBool,
    n_cut: AtomicUsize,
}

impl Relay {
    pub(crate) async fn to(port: u16) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let relay = Self {
            port: listener.local_addr().unwrap().port(),
            wire: Arc::default(),
        };
        let wire = Arc::clone(&relay.wire);
        #[expect(clippy::disallowed_methods, reason = "ends with the test's runtime")]
        tokio::spawn(async move {
            while let Ok((near, _client)) = listener.accept().await {
                let far = TcpStream::connect(("127.0.0.1", port)).await.unwrap();
                tokio::spawn(pass(near, far, Arc::clone(&wire)));
            }
        });
        relay
    }

    /// Lets the next connection with a large response die in the middle of it.
    pub(crate) fn cut_next_large_answer(&self) {
        self.wire.is_cut_next.store(true, Ordering::Relaxed);
    }

    /// Returns how many connections have died.
    pub(crate) fn n_cut(&self) -> usize {
        self.wire.n_cut.load(Ordering::Relaxed)
    }
}

async fn pass(near: TcpStream, far: TcpStream, wire: Arc<Wire>) {
    let (mut from_client, to_client) = near.into_split();
    let (from_server, mut to_server) = far.into_split();
    tokio::select! {
        _ended = tokio::io::copy(&mut from_client, &mut to_server) => {}
        () = answer(from_server, to_client, &wire) => {}
    }
}

async fn answer(mut from_server: OwnedReadHalf, mut to_client: OwnedWriteHalf, wire: &Wire) {
    let mut buffer = vec![0; 16 << 10];
    let mut n_bytes = 0;
    while let Ok(read @ 1..) = from_server.read(&mut buffer).await {
        n_bytes = if wire.is_cut_next.load(Ordering::Relaxed) {
            n_bytes + read
        } else {
            0
        };
        if n_bytes > LARGE_BYTES && wire.is_cut_next.swap(false, Ordering::Relaxed) {
            wire.n_cut.fetch_add(1, Ordering::Relaxed);
            return std::future::pending().await;
        }
        if to_client.write_all(&buffer[..read]).await.is_err() {
            return;
        }
    }
}
