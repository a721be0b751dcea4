//! Runs the shared port, with its own connections and on its own threads, which yield to those that serve pods.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use daemon::shutdown::{Phase, Shutdown};
use daemon::{listener, thread_pool};
use distribution::{Limits, Server};
use proto::share::ShareSettings;
use tokio::net::TcpSocket;

use super::low_priority::with_low_priority;
use super::tcp_options::limit_unsent_bytes;
use super::{StartError, servers};
use crate::api::registry::Registry;
use crate::api::shared_port::SharedPort;

/// Runtimes would keep their connections for 90 s after a pull, and this port has few.
const IDLE_TIMEOUT: Duration = Duration::from_secs(15);

/// Takes the address. It refuses connections until [`start`], so that clients turn to another cache node.
pub(super) fn bind(settings: &ShareSettings) -> Result<TcpSocket, StartError> {
    listener::bind(settings.listen, settings.reuse_port).map_err(|source| not_open(settings.listen, source))
}

pub(super) fn start(
    (socket, port): (TcpSocket, SharedPort),
    registry: Arc<Registry>,
    limits: Limits,
    shutdown: &Shutdown,
) -> Result<(), StartError> {
    let settings = &port.share.settings;
    let listener = socket
        .listen(listener::BACKLOG)
        .map_err(|source| not_open(settings.listen, source))?;
    limit_unsent_bytes(&listener);
    let mut server = Server::new(registry).limits(Limits {
        connections_max: settings.connection_limit().min(limits.connections_max),
        idle: IDLE_TIMEOUT,
        ..limits
    });
    if let Some(tls) = port.share.tls() {
        server = server.tls(tls);
    }
    let threads = with_low_priority(|| thread_pool::start("kuik-share", shutdown.tasks(Phase::Flush)));
    let tasks = shutdown.tasks(Phase::Serve).on(threads.map_err(StartError::Threads)?);
    servers::start_registry("shared port", server.routes(Arc::new(port)), listener, &tasks);
    Ok(())
}

fn not_open(address: SocketAddr, source: io::Error) -> StartError {
    StartError::Listen {
        address,
        purpose: "shared port",
        source,
    }
}
