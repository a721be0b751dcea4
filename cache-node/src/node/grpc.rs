//! gRPC connections that use renewed certificates without a restart, for servers and clients.
//!
//! tonic's own TLS never reloads certificates, so this module does the TLS handshakes.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use daemon::task::TaskSet;
use futures::Stream;
use http::uri::Scheme;
use rustls::ServerConfig;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Semaphore, mpsc};
use tokio::time::{sleep, timeout};
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::server::Connected;
use tonic::transport::{Channel, Endpoint, Uri};
use tower::Service;
use upstream::Connector;

use crate::api::Caller;

/// Timeout of a client's TLS handshake.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum number of concurrent handshakes. Further clients wait in the listener's queue.
const HANDSHAKES_MAX: usize = 256;
/// Pause after an accept that failed because there are no free descriptors or memory.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// A server connection, with or without TLS.
pub(super) enum Connection {
    Plain(TcpStream),
    Tls(Box<TlsStream<TcpStream>>),
}

/// Accepts connections until `tasks` stop.
pub(super) fn incoming(
    listener: TcpListener,
    tls: Option<Arc<ServerConfig>>,
    tasks: &TaskSet,
) -> impl Stream<Item = io::Result<Connection>> + use<> {
    let (accepted, connections) = mpsc::channel(HANDSHAKES_MAX);
    let (stop, handshakes) = (tasks.stop_token(), tasks.clone());
    tasks.spawn("gRPC accept", async move {
        let permits = Arc::new(Semaphore::new(HANDSHAKES_MAX));
        let accepting = async {
            while let Ok(permit) = Arc::clone(&permits).acquire_owned().await {
                let Ok((stream, _)) = listener.accept().await else {
                    sleep(ACCEPT_PAUSE).await;
                    continue;
                };
                let (tls, accepted) = (tls.clone(), accepted.clone());
                handshakes.spawn_request(async move {
                    let _permit = permit;
                    if let Some(connection) = secure(stream, tls).await {
                        accepted.send(Ok(connection)).await.ok();
                    }
                });
            }
        };
        stop.run_until_cancelled(accepting).await;
    });
    ReceiverStream::new(connections)
}

async fn secure(stream: TcpStream, tls: Option<Arc<ServerConfig>>) -> Option<Connection> {
    // Fails only on a closed socket, which the first read reports.
    stream.set_nodelay(true).ok();
    let Some(tls) = tls else {
        return Some(Connection::Plain(stream));
    };
    match timeout(HANDSHAKE_TIMEOUT, TlsAcceptor::from(tls).accept(stream)).await {
        Ok(Ok(stream)) => Some(Connection::Tls(Box::new(stream))),
        Ok(Err(error)) => {
            tracing::debug!(%error, "TLS handshake of a gRPC client failed");
            None
        }
        Err(_) => {
            tracing::debug!("TLS handshake of a gRPC client timed out");
            None
        }
    }
}

/// Returns a TLS channel that connects at the first request, and reconnects after a failure. The endpoint's scheme is
/// `http`, so that tonic does not add its own TLS to the connector's.
pub(super) fn tls_channel(endpoint: &Endpoint, connector: &Connector) -> Channel {
    let connector = connector.clone();
    endpoint.connect_with_connector_lazy(tower::service_fn(move |address: Uri| {
        let mut parts = address.into_parts();
        parts.scheme = Some(Scheme::HTTPS);
        let address = Uri::from_parts(parts).expect("another scheme makes no URI invalid");
        connector.clone().call(address)
    }))
}

impl Connected for Connection {
    type ConnectInfo = Caller;

    fn connect_info(&self) -> Caller {
        let certificate = match self {
            Self::Plain(_) => None,
            Self::Tls(stream) => stream.get_ref().1.peer_certificates().and_then(<[_]>::first),
        };
        Caller {
            certificate: certificate.map(|certificate| Arc::new(certificate.clone())),
        }
    }
}

impl AsyncRead for Connection {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Plain(stream) => Pin::new(stream).poll_read(cx, buffer),
            Self::Tls(stream) => Pin::new(stream.as_mut()).poll_read(cx, buffer),
        }
    }
}

impl AsyncWrite for Connection {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        match self.get_mut() {
            Self::Plain(stream) => Pin::new(stream).poll_write(cx, bytes),
            Self::Tls(stream) => Pin::new(stream.as_mut()).poll_write(cx, bytes),
        }
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Plain(stream) => Pin::new(stream).poll_flush(cx),
            Self::Tls(stream) => Pin::new(stream.as_mut()).poll_flush(cx),
        }
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Plain(stream) => Pin::new(stream).poll_shutdown(cx),
            Self::Tls(stream) => Pin::new(stream.as_mut()).poll_shutdown(cx),
        }
    }
}
