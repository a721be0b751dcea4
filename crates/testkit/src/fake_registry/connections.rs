//! Accepts connections, each with a way to reset it, or makes them time out.

use std::net::SocketAddr;
use std::os::fd::{AsFd, OwnedFd};
use std::sync::Arc;
use std::time::Duration;

use distribution::Server;
use rustix::net::sockopt::set_socket_linger;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use super::Shared;
use super::routes::FakeRoutes;

/// The backlog of a listener that accepts connections.
const BACKLOG: i32 = 1024;

/// Timeout after which a local connection attempt counts as dropped by the kernel.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(100);

/// More connections than it takes to fill a backlog of 0.
const FILLERS_MAX: usize = 16;

/// True while the registry accepts connections.
#[derive(Debug)]
pub(super) struct Gate(watch::Sender<bool>);

impl Default for Gate {
    fn default() -> Self {
        Self(watch::Sender::new(true))
    }
}

/// New connections time out until this is lifted or dropped.
#[derive(Debug)]
pub struct ConnectHang {
    gate: watch::Sender<bool>,
    fillers: Vec<TcpStream>,
}

impl ConnectHang {
    /// Lets the registry accept connections again.
    pub fn lift(self) {}
}

impl Drop for ConnectHang {
    fn drop(&mut self) {
        self.fillers.clear();
        self.gate.send_replace(true);
    }
}

impl Gate {
    /// Stops accepting, and fills the listener's backlog until the kernel drops further connection attempts.
    pub(super) async fn close(&self, address: SocketAddr) -> ConnectHang {
        self.0.send_replace(false);
        let mut fillers = Vec::new();
        while fillers.len() < FILLERS_MAX {
            match timeout(CONNECT_TIMEOUT, TcpStream::connect(address)).await {
                Ok(Ok(filler)) => fillers.push(filler),
                Ok(Err(_)) | Err(_) => break,
            }
        }
        ConnectHang {
            gate: self.0.clone(),
            fillers,
        }
    }
}

/// A listener of a fake registry.
pub(super) struct BoundListener {
    pub(super) shared: Arc<Shared>,
    pub(super) listener: TcpListener,
    /// The address to which blob requests are redirected.
    pub(super) content_address: Option<SocketAddr>,
    /// True for the listener at `content_address`.
    pub(super) is_content: bool,
}

impl BoundListener {
    pub(super) async fn accept_all(self) {
        let mut connections = JoinSet::new();
        let mut gate = self.shared.gate.0.subscribe();
        loop {
            let open = *gate.borrow_and_update();
            self.set_backlog(if open || self.is_content { BACKLOG } else { 0 });
            tokio::select! {
                biased;
                _ = gate.changed(), if !self.is_content => (),
                accepted = self.listener.accept(), if open || self.is_content => {
                    if let Ok((stream, _)) = accepted {
                        self.serve(stream, &mut connections);
                    }
                }
                Some(_) = connections.join_next() => (),
            }
        }
    }

    fn set_backlog(&self, backlog: i32) {
        rustix::net::listen(&self.listener, backlog).expect("a listener's backlog can be changed");
    }

    fn serve(&self, stream: TcpStream, connections: &mut JoinSet<()>) {
        let Ok(socket) = stream.as_fd().try_clone_to_owned() else {
            return;
        };
        let reset = Reset {
            socket,
            cut: CancellationToken::new(),
        };
        let cut = reset.cut.clone();
        let routes = FakeRoutes {
            shared: Arc::clone(&self.shared),
            reset: Arc::new(reset),
            address: stream.local_addr().expect("a connected socket has an address"),
            content_address: self.content_address,
            is_content: self.is_content,
        };
        let mut server = Server::new(Arc::clone(&self.shared.library)).routes(Arc::new(routes));
        if let Some(tls) = self.shared.tls.as_ref().filter(|_| !self.is_content) {
            server = server.tls(Arc::clone(tls));
        }
        connections.spawn(async move {
            tokio::select! {
                () = server.serve_connection(stream, CancellationToken::new()) => (),
                () = cut.cancelled() => (),
            }
        });
    }
}

/// Resets one connection.
#[derive(Debug)]
pub(super) struct Reset {
    socket: OwnedFd,
    cut: CancellationToken,
}

impl Reset {
    /// Closes the connection soon after, with a TCP reset.
    pub(super) fn reset(&self) {
        // Fails only if the socket is closed already.
        let _ = set_socket_linger(&self.socket, Some(Duration::ZERO));
        self.cut.cancel();
    }
}
