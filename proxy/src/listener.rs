//! The loopback listeners for container runtimes.
//!
//! Guarantees that the start fails if the proxy cannot listen on the first address. If the node lacks one of the other
//! addresses (IPv6 switched off), that is only a warning. On shutdown the listeners close first. Either another proxy
//! on the same port takes over ([`handover`]), or a runtime's next connection is refused and it immediately tries its
//! next host.

mod handover;
mod steering;

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use daemon::shutdown::{Phase, Shutdown};
use distribution::{Limits, Registry, Server};
use tokio::net::{TcpListener, TcpSocket};

use handover::Handover;

/// Timeout for a client that reads nothing. It is long because most registries have no such timeout, and because a slow
/// client can read from the kernel's buffers for minutes without the proxy seeing any progress. A cache node closes its
/// connection earlier, and the proxy then resumes the body.
const WRITE_STALL: Duration = Duration::from_secs(1800);

/// Reasons why the proxy cannot listen.
#[derive(Debug, thiserror::Error)]
pub enum ListenError {
    /// Another process listens on the address.
    #[error("listen on {address}: address already in use; another proxy may be running")]
    InUse {
        /// The requested address.
        address: SocketAddr,
    },
    /// The operating system refuses the address.
    #[error("listen on {address}")]
    Refused {
        /// The requested address.
        address: SocketAddr,
        /// Error of the system.
        source: io::Error,
    },
}

/// A bound address that does not listen yet: a connection is refused, or goes to another proxy on the same port.
#[derive(Debug)]
pub struct BoundSocket {
    socket: TcpSocket,
    address: SocketAddr,
    reuse_port: bool,
}

/// Binds every address. With `reuse_port`, other proxies of the same user may share it if they use that option too.
///
/// # Errors
/// [`ListenError`] if the first address cannot be bound, or a further one is in use.
pub fn bind_all(addresses: &[SocketAddr], reuse_port: bool) -> Result<Vec<BoundSocket>, ListenError> {
    let mut sockets = Vec::with_capacity(addresses.len());
    for &address in addresses {
        match BoundSocket::bind(address, reuse_port) {
            Ok(socket) => sockets.push(socket),
            Err(ListenError::Refused { address, source }) if !sockets.is_empty() => {
                tracing::warn!(%address, error = %source, "address unavailable, not listening on it");
            }
            Err(error) => return Err(error),
        }
    }
    Ok(sockets)
}

impl BoundSocket {
    /// Binds one address.
    ///
    /// # Errors
    /// [`ListenError`].
    pub fn bind(address: SocketAddr, reuse_port: bool) -> Result<Self, ListenError> {
        let bind = || {
            let socket = daemon::listener::bind(address, reuse_port)?;
            let address = socket.local_addr()?;
            Ok(Self {
                socket,
                address,
                reuse_port,
            })
        };
        bind().map_err(|error| ListenError::of(address, error))
    }

    /// Begins to listen.
    ///
    /// # Errors
    /// [`ListenError`].
    pub fn listen(self) -> Result<TcpListener, ListenError> {
        let address = self.address;
        self.socket
            .listen(daemon::listener::BACKLOG)
            .map_err(|error| ListenError::of(address, error))
    }
}

impl ListenError {
    fn of(address: SocketAddr, source: io::Error) -> Self {
        match source.kind() {
            io::ErrorKind::AddrInUse => Self::InUse { address },
            _ => Self::Refused { address, source },
        }
    }
}

/// The limits of the listeners.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Bounds {
    /// Maximum number of connections per listener.
    pub(crate) connections_max: usize,
    /// Time for answers in flight after a shutdown begins.
    pub(crate) drain: Duration,
    /// How long an answer may take to begin in normal operation.
    pub(crate) answer_max: Duration,
}

/// Listens on all sockets, and serves `registry` there until the shutdown's serving phase. Returns the addresses.
///
/// # Errors
/// [`ListenError`].
pub(crate) fn serve<R: Registry>(
    registry: &Arc<R>,
    sockets: Vec<BoundSocket>,
    bounds: Bounds,
    shutdown: &Shutdown,
) -> Result<Vec<SocketAddr>, ListenError> {
    let tasks = shutdown.tasks(Phase::Serve);
    let addresses = sockets.iter().map(|socket| socket.address).collect();
    for socket in sockets {
        let limits = Limits {
            connections_max: bounds.connections_max,
            grace: bounds.drain,
            write_stall: WRITE_STALL,
            ..Limits::with_answers_after(bounds.answer_max)
        };
        let shared = socket.reuse_port;
        let incoming = Handover::new(socket.listen()?, shared);
        let server = Server::new(Arc::clone(registry)).limits(limits);
        tasks.spawn_critical("listener", server.run(incoming, tasks.stop_token()));
    }
    Ok(addresses)
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    #[tokio::test]
    async fn only_the_first_address_is_required() {
        let here: SocketAddr = "127.0.0.1:0".parse().unwrap();
        // An address for documentation, which no machine has. Without IPv6 the socket itself is refused.
        let elsewhere: SocketAddr = "[2001:db8::1]:7439".parse().unwrap();
        assert_eq!(bind_all(&[here, elsewhere], true).unwrap().len(), 1);
        let refused = bind_all(&[elsewhere, here], true).unwrap_err();
        assert_matches!(refused, ListenError::Refused { address, .. } if address == elsewhere);
    }

    #[tokio::test]
    async fn port_is_shared_only_with_reuse_port() {
        let any = "127.0.0.1:0".parse().unwrap();
        let first = BoundSocket::bind(any, true).unwrap().listen().unwrap();
        let address = first.local_addr().unwrap();
        BoundSocket::bind(address, true).unwrap().listen().unwrap();
        assert_matches!(BoundSocket::bind(address, false), Err(ListenError::InUse { .. }));
        let alone = BoundSocket::bind(any, false).unwrap().listen().unwrap();
        let address = alone.local_addr().unwrap();
        assert_matches!(BoundSocket::bind(address, true), Err(ListenError::InUse { .. }));
    }
}
