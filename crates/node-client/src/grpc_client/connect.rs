//! Opens gRPC connections to a cache node.
//!
//! The TLS handshake is done here, not by tonic, which cannot use a rustls configuration that follows reloads.

use std::sync::Arc;

use http::Uri;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::rt::TokioIo;
use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use tokio_rustls::TlsConnector;
use tonic::transport::{Channel, Endpoint};
use tower::{BoxError, ServiceExt, service_fn};

use super::Timeouts;

/// Creates a channel that connects at its first use. Returns `None` for an `https` URL without `tls`.
pub(super) fn channel(url: &Uri, tls: Option<&Arc<ClientConfig>>, timeouts: Timeouts) -> Option<Channel> {
    let mut tcp = HttpConnector::new();
    tcp.enforce_http(false);
    tcp.set_nodelay(true);
    tcp.set_connect_timeout(Some(timeouts.tcp));
    // The connectors ignore this URL. With an `https` URL, tonic would add TLS of its own.
    let endpoint = Endpoint::from_static("http://cache-node")
        .origin(url.clone())
        .connect_timeout(timeouts.connect)
        .http2_keep_alive_interval(timeouts.keep_alive)
        .keep_alive_timeout(timeouts.keep_alive)
        .keep_alive_while_idle(true);
    let url = url.clone();
    if url.scheme_str() != Some("https") {
        return Some(endpoint.connect_with_connector_lazy(tcp.map_request(move |_: Uri| url.clone())));
    }
    let tls = TlsConnector::from(Arc::clone(tls?));
    Some(endpoint.connect_with_connector_lazy(service_fn(move |_: Uri| {
        let (tcp, tls, url) = (tcp.clone(), tls.clone(), url.clone());
        async move {
            let host = url.host().unwrap_or_default().trim_matches(['[', ']']);
            let name = ServerName::try_from(host.to_owned())?;
            let stream = tcp.oneshot(url).await?.into_inner();
            Ok::<_, BoxError>(TokioIo::new(tls.connect(name, stream).await?))
        }
    })))
}
