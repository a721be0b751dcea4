//! Opens TCP connections to the addresses of a host. Tries IPv4 and IPv6 concurrently if it has both.

use std::convert::Infallible;
use std::future::{Ready, ready};
use std::net::{IpAddr, SocketAddr};
use std::task::{Context, Poll};
use std::time::Duration;

use http::Uri;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::client::legacy::connect::dns::Name;
use hyper_util::rt::TokioIo;
use tokio::net::TcpStream;
use tower::Service;

use super::ConnectError;
use crate::liveness::DOWN_AFTER;

/// Interval of TCP keepalive probes, which detect a peer that has vanished.
const KEEPALIVE: Duration = Duration::from_secs(30);

/// Who is at the other end of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Remote {
    /// A registry, an object store or a proxy in front of them.
    External,
    /// One of kuik's own servers. A client waits for such a server as long as it answers pings. So only TCP can notice
    /// that one connection was lost, as when a NAT or a firewall forgets it, and TCP has to do so soon.
    Component,
}

/// A resolver that returns fixed addresses.
#[derive(Clone)]
struct FixedAddresses(Vec<IpAddr>);

/// Connects to the port of `uri` at the first of `addresses` that accepts.
pub(super) async fn dial(
    uri: Uri,
    addresses: Vec<IpAddr>,
    limit: Duration,
    remote: Remote,
) -> Result<TcpStream, ConnectError> {
    let mut connector = HttpConnector::new_with_resolver(FixedAddresses(addresses));
    connector.enforce_http(false);
    connector.set_nodelay(true);
    match remote {
        Remote::External => connector.set_keepalive(Some(KEEPALIVE)),
        Remote::Component => {
            // The server's kernel answers these probes, however busy the server is.
            connector.set_keepalive(Some(DOWN_AFTER));
            connector.set_keepalive_interval(Some(DOWN_AFTER));
            #[cfg(target_os = "linux")]
            connector.set_tcp_user_timeout(Some(crate::liveness::CONNECTION_LOST_AFTER));
        }
    }
    connector.set_connect_timeout(Some(limit));
    let connected = connector.call(uri).await;
    connected
        .map(TokioIo::into_inner)
        .map_err(|error| ConnectError::Tcp(Box::new(error)))
}

impl Service<Name> for FixedAddresses {
    type Response = std::vec::IntoIter<SocketAddr>;
    type Error = Infallible;
    type Future = Ready<Result<Self::Response, Infallible>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, _: Name) -> Self::Future {
        // The connector sets the port.
        let addresses: Vec<_> = self.0.iter().map(|address| SocketAddr::new(*address, 0)).collect();
        ready(Ok(addresses.into_iter()))
    }
}
