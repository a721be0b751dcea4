//! Connects to cache nodes with mutual TLS, always with the current certificate.

use std::io;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use daemon::runtime::one_line;
use daemon::task::TaskSet;
use daemon::tls::{Protocol, Tls, TlsFiles};
use hyper_util::rt::TokioIo;
use rustls::pki_types::ServerName;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tonic::transport::{Channel, Endpoint, Uri};
use tower::service_fn;

/// Timeout for connecting. A healthy node accepts immediately; a longer wait would only leave less time for the next
/// node.
const CONNECT_DEADLINE: Duration = Duration::from_millis(500);
/// Interval and timeout of HTTP/2 keep-alive pings.
const KEEP_ALIVE: Duration = Duration::from_secs(2);
/// Interval between checks for the first certificate: a pod may start before the controller has created it.
const FIRST_INTERVAL: Duration = Duration::from_secs(1);

/// The client certificate for the cache nodes; empty until the files exist. Clones share it.
#[derive(Clone, Default)]
pub(crate) struct ClientIdentity(Arc<OnceLock<Tls>>);

impl ClientIdentity {
    /// Waits for the files in the background, and then reloads them regularly, until `tasks` stop.
    pub(crate) fn start(files: TlsFiles, tasks: &TaskSet) -> Self {
        let identity = Self::default();
        let (late, stop, reloads) = (identity.clone(), tasks.stop_token(), tasks.clone());
        tasks.spawn("tier-identity", async move {
            let waiting = late.wait_for(files);
            if let Some(tls) = stop.run_until_cancelled_owned(waiting).await {
                tls.start_reload(&reloads);
            }
        });
        identity
    }

    async fn wait_for(&self, files: TlsFiles) -> Tls {
        let mut last_error = String::new();
        loop {
            match Tls::load(files.clone()) {
                Ok(tls) => return self.0.get_or_init(|| tls).clone(),
                Err(error) => {
                    let error = one_line(&error);
                    if error != last_error {
                        tracing::warn!(error, "no client certificate for the cache nodes yet");
                    }
                    last_error = error;
                }
            }
            tokio::time::sleep(FIRST_INTERVAL).await;
        }
    }

    async fn connect(&self, node: &Uri) -> io::Result<TokioIo<TlsStream<TcpStream>>> {
        let missing = || io::Error::other("no client certificate for the cache nodes yet");
        let config = self.0.get().ok_or_else(missing)?.client_config(Protocol::Http2);
        let (host, port) = (node.host().unwrap_or_default(), node.port_u16().unwrap_or_default());
        let bare = host.trim_start_matches('[').trim_end_matches(']');
        let name = ServerName::try_from(bare.to_owned()).map_err(io::Error::other)?;
        let stream = TcpStream::connect((bare, port)).await?;
        stream.set_nodelay(true)?;
        TlsConnector::from(config).connect(name, stream).await.map(TokioIo::new)
    }
}

/// Creates a channel that connects at its first use, and again after a connection broke.
pub(super) fn channel(node: &Uri, identity: &ClientIdentity) -> Channel {
    // Tonic must not add TLS of its own.
    let authority = node.authority().map_or("", |authority| authority.as_str());
    let endpoint = Endpoint::from_shared(format!("http://{authority}"))
        .expect("the parts of an URI make an URI")
        .connect_timeout(CONNECT_DEADLINE)
        .http2_keep_alive_interval(KEEP_ALIVE)
        .keep_alive_timeout(KEEP_ALIVE)
        .keep_alive_while_idle(true)
        .tcp_nodelay(true);
    if node.scheme_str() == Some("http") {
        return endpoint.connect_lazy();
    }
    let (identity, node) = (identity.clone(), node.clone());
    endpoint.connect_with_connector_lazy(service_fn(move |_authority: Uri| {
        let (identity, node) = (identity.clone(), node.clone());
        async move { identity.connect(&node).await }
    }))
}
