//! Accepts connections on a bound listener, and serves each in its own task until shutdown.

use std::error::Error;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use daemon::backoff::Backoff;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;
use tokio::task::{JoinError, JoinSet};
use tokio::time::{sleep, timeout};
use tokio_rustls::TlsAcceptor;
use tokio_rustls::rustls::ServerConfig;
use tokio_util::sync::CancellationToken;
use tracing::{debug, error, warn};

use crate::connection::{self, LargeWrites, Watched};
use crate::extra_routes::{NoRoutes, Routes};
use crate::incoming::Incoming;
use crate::limits::Limits;
use crate::progress::Progress;
use crate::query::{Client, PeerCertificate};
use crate::registry::Registry;
use crate::response;
use crate::service::Service;

/// Backoff after an accept that failed for lack of file descriptors or memory. Connections that end in the meantime
/// free both.
const ACCEPT_BACKOFF: Backoff = Backoff::new(Duration::from_millis(10), Duration::from_secs(1));

/// The response to a client beyond [`Limits::connections_max`].
const FULL: &[u8] = b"HTTP/1.1 503 Service Unavailable\r\n\
    docker-distribution-api-version: registry/2.0\r\n\
    content-type: application/json\r\ncontent-length: 69\r\nconnection: close\r\n\r\n\
    {\"errors\":[{\"code\":\"UNAVAILABLE\",\"message\":\"too many connections\"}]}\n";

/// A server that has not started yet. Call [`start`](Self::start) or [`run`](Self::run).
pub struct Server<R, H = NoRoutes> {
    registry: Arc<R>,
    routes: Arc<H>,
    tls: Option<Arc<ServerConfig>>,
    limits: Limits,
}

impl<R: Registry> Server<R> {
    /// Serves `registry` without TLS, with default limits.
    pub fn new(registry: Arc<R>) -> Self {
        Self {
            registry,
            routes: Arc::new(NoRoutes),
            tls: None,
            limits: Limits::default(),
        }
    }
}

impl<R: Registry, H: Routes> Server<R, H> {
    /// Serves over TLS with this configuration. Its client verifier decides which clients are [`Client::TlsVerified`].
    pub fn tls(mut self, config: Arc<ServerConfig>) -> Self {
        self.tls = Some(config);
        self
    }

    /// Replaces the default limits.
    pub fn limits(mut self, limits: Limits) -> Self {
        self.limits = limits;
        self
    }

    /// Adds handlers for requests outside the protocol.
    pub fn routes<H2: Routes>(self, routes: Arc<H2>) -> Server<R, H2> {
        Server {
            registry: self.registry,
            routes,
            tls: self.tls,
            limits: self.limits,
        }
    }

    /// Starts serving in a task that the handle owns.
    ///
    /// # Errors
    /// If the listener's address is unavailable.
    pub fn start(self, listener: TcpListener) -> io::Result<ServerHandle> {
        let address = listener.local_addr()?;
        let stop = CancellationToken::new();
        let mut task = JoinSet::new();
        task.spawn(self.run(listener, stop.clone()));
        Ok(ServerHandle { address, stop, task })
    }

    /// Serves until `stop` is cancelled. Then accepts the last connections of `incoming` and closes it, gives running
    /// responses [`Limits::grace`] to finish, and closes the remaining connections. An open connection closes after its
    /// current response, and a newly accepted connection after its first response. Dropping the future closes all
    /// connections immediately.
    pub async fn run(self, mut incoming: impl Incoming, stop: CancellationToken) {
        let grace = self.limits.grace;
        let permits = Arc::new(Semaphore::new(self.limits.connections_max));
        let acceptor = Acceptor {
            tls: self.tls.map(TlsAcceptor::from),
            service: Arc::new(Service::new(self.registry, self.routes, self.limits)),
            draining: stop.clone(),
            permits,
        };
        let mut connections = JoinSet::new();
        tokio::select! {
            () = stop.cancelled() => (),
            never = acceptor.accept_all(&mut incoming, &mut connections) => match never {},
        }
        while let Some(stream) = incoming.accept_last().await {
            acceptor.admit(stream, &mut connections);
        }
        // Close the listener, so that new clients are refused instead of waiting in a backlog that nothing accepts
        // from.
        drop(incoming);
        let drained = timeout(grace, async {
            while connections.join_next().await.map(report).is_some() {}
        })
        .await;
        if drained.is_err() {
            warn!(
                n_connections = connections.len(),
                "connections closed after grace period"
            );
        }
    }

    /// Serves one accepted connection, for callers with their own accept loop. Returns when the connection ends or,
    /// after `stop` is cancelled, when the current response is complete.
    pub async fn serve_connection(self, stream: TcpStream, stop: CancellationToken) {
        let service = Arc::new(Service::new(self.registry, self.routes, self.limits));
        serve_stream(stream, service, self.tls.map(TlsAcceptor::from), stop).await;
    }
}

/// A running server. Dropping it closes all connections.
#[derive(Debug)]
pub struct ServerHandle {
    address: SocketAddr,
    stop: CancellationToken,
    task: JoinSet<()>,
}

impl ServerHandle {
    /// Returns the listener's address.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Closes the listener, then waits for running responses, at most for [`Limits::grace`].
    pub async fn shutdown(mut self) {
        self.stop.cancel();
        self.ended().await;
    }

    /// Waits until the server has stopped, which happens only after [`shutdown`](Self::shutdown). Cancel safe.
    pub async fn ended(&mut self) {
        while self.task.join_next().await.map(report).is_some() {}
    }
}

fn report(ended: Result<(), JoinError>) {
    if let Err(err) = ended
        && err.is_panic()
    {
        error!(error = &err as &dyn Error, "connection task panicked");
    }
}

enum Never {}

struct Acceptor<R, H> {
    service: Arc<Service<R, H>>,
    tls: Option<TlsAcceptor>,
    permits: Arc<Semaphore>,
    draining: CancellationToken,
}

impl<R: Registry, H: Routes> Acceptor<R, H> {
    async fn accept_all(&self, incoming: &mut impl Incoming, connections: &mut JoinSet<()>) -> Never {
        let mut pause = ACCEPT_BACKOFF.first;
        loop {
            tokio::select! {
                accepted = incoming.accept() => match accepted {
                    Ok(stream) => {
                        pause = ACCEPT_BACKOFF.first;
                        self.admit(stream, connections);
                    }
                    Err(err) if is_connection_error(&err) => (),
                    Err(err) => {
                        warn!(error = &err as &dyn Error, pause_ms = pause.as_millis() as u64, "accept failed");
                        sleep(pause).await;
                        pause = ACCEPT_BACKOFF.next(pause);
                    }
                },
                Some(ended) = connections.join_next() => report(ended),
            }
        }
    }

    fn admit(&self, stream: TcpStream, connections: &mut JoinSet<()>) {
        let Ok(permit) = Arc::clone(&self.permits).try_acquire_owned() else {
            debug!("connection refused, limit reached");
            if self.tls.is_none() {
                // Best effort: without the response, the client only sees a closed connection.
                let _ = stream.try_write(FULL);
            }
            return;
        };
        let service = Arc::clone(&self.service);
        let (tls, draining) = (self.tls.clone(), self.draining.clone());
        connections.spawn(async move {
            serve_stream(stream, service, tls, draining).await;
            drop(permit);
        });
    }
}

/// Returns true if only one connection failed before it was accepted, and not the listener.
fn is_connection_error(err: &io::Error) -> bool {
    matches!(
        err.kind(),
        io::ErrorKind::ConnectionAborted | io::ErrorKind::ConnectionReset | io::ErrorKind::ConnectionRefused
    )
}

async fn serve_stream<R: Registry, H: Routes>(
    stream: TcpStream,
    service: Arc<Service<R, H>>,
    tls: Option<TlsAcceptor>,
    draining: CancellationToken,
) {
    // Fails only on a closed socket, which the first read reports.
    let _ = stream.set_nodelay(true);
    let address = stream.peer_addr().ok();
    let progress = Arc::<Progress>::default();
    let stream = Watched::new(stream, Arc::clone(&progress));
    let Some(tls) = tls else {
        return serve_http(stream, service, (Client::Plain, None, address), progress, draining).await;
    };
    match timeout(service.limits().tls_handshake, tls.accept(stream)).await {
        Err(_) => debug!("TLS handshake timed out"),
        Ok(Err(err)) => debug!(error = &err as &dyn Error, "TLS handshake failed"),
        Ok(Ok(stream)) => {
            let first = stream.get_ref().1.peer_certificates().and_then(<[_]>::first);
            let certificate = first.map(|first| PeerCertificate(Arc::new(first.clone())));
            let client = match &certificate {
                Some(_) => Client::TlsVerified,
                None => Client::TlsAnonymous,
            };
            progress.set_mark();
            let stream = LargeWrites::new(stream);
            serve_http(stream, service, (client, certificate, address), progress, draining).await;
        }
    }
}

async fn serve_http<IO, R: Registry, H: Routes>(
    io: IO,
    service: Arc<Service<R, H>>,
    (client, certificate, address): (Client, Option<PeerCertificate>, Option<SocketAddr>),
    progress: Arc<Progress>,
    draining: CancellationToken,
) where
    IO: tokio::io::AsyncRead + tokio::io::AsyncWrite + Unpin,
{
    let limits = service.limits().clone();
    let answer = {
        let (progress, draining) = (Arc::clone(&progress), draining.clone());
        move |request| {
            let answer =
                Arc::clone(&service).answer(request, (client, address), certificate.clone(), Arc::clone(&progress));
            let draining = draining.clone();
            async move {
                let mut answer = answer.await;
                if draining.is_cancelled()
                    && let Ok(answer) = &mut answer
                {
                    response::close(answer);
                }
                answer
            }
        }
    };
    connection::serve(io, progress, &limits, draining, answer).await;
}
