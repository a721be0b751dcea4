//! The HTTP client of the cache nodes, used by proxies and by other cache nodes.
//!
//! It speaks the same protocol as towards registries, without tokens, redirects, proxies and address rules, and with
//! the headers that only kuik's own components exchange. Every request names the registry in `?ns=<host>`, since a path
//! cannot contain a host with a port. The hop header tells the server which way the request has come. The client
//! keeps waiting for a node that is up, unless stored content stalls. A node that is [down](liveness) is
//! [`UpstreamError::Unavailable`] within 1.5 s, and no other node is.

mod documents;
mod errors;
mod liveness;
mod node_url;
mod notes;
mod offer;
mod swarm;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::TryStreamExt;
use http::header::CONTENT_TYPE;
use http::{HeaderMap, HeaderValue, Method, Response};
use hyper::body::Incoming;
use oci::{Digest, Endpoint, MANIFEST_SIZE_BYTES_MAX, ManifestReference, MediaType, Repository};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use proto::access::{LOGIN_HEADER, NO_LOGIN};
use proto::node_http::{CAUSE_HEADER, CONTINUES_HEADER, Notes, Source, URGENCY_HEADER, Urgency};
use rustls::ClientConfig;
use tokio::time::Instant;
use upstream::liveness::{CONNECTION_LOST_AFTER, DOWN_AFTER, Silence, SilencePolicy, answer, guard};
use upstream::low_level::body::BodyError;
use upstream::low_level::{
    Arrivals, Outgoing, RegistryFailures, Transport, USER_AGENT_DEFAULT, body, content_length, found, range_headers,
};
use upstream::{BlobPart, BlobStream, BodyStream, Connector, KnownAddresses, Target, Timeouts, UpstreamError};

use errors::{failure, is_attempt_dropped, of_live_node};
use liveness::Liveness;
use notes::text;

pub use errors::is_node_down;
pub use node_url::{NodeUrl, NodeUrlError};
pub use notes::{NodeCall, node_failure, node_notes};
pub use offer::{Offer, OfferReply};
pub use swarm::{JoinedBlob, SwarmClient};

/// The time within which a cache node accepts a connection, unless it is busy.
pub const CONNECT_TIMEOUT: Duration = Duration::from_millis(300);
/// Maximum number of idle connections per node: as many as clients are likely to use at once, so that requests can
/// reuse them.
const IDLE_CONNECTIONS_MAX: usize = 32;

/// The connection settings for cache nodes.
#[derive(Clone, Debug)]
pub struct NodeTransport {
    /// The trusted CAs and the client certificate for `https` nodes. `None` for `http` nodes.
    pub tls: Option<Arc<ClientConfig>>,
    /// Timeout for DNS, TCP and TLS together, with a node that is up.
    pub connect_timeout: Duration,
    /// When to ping a node that sends no data.
    pub silence: SilencePolicy,
    /// Timeout for a manifest from a live node, which sends nothing before the manifest is complete.
    pub manifest_deadline: Duration,
    /// Additional headers for every request except pings.
    pub headers: HeaderMap,
}

/// A blob from a cache node, with the node's notes.
#[derive(Debug)]
pub struct NodeBlob {
    /// The requested bytes.
    pub blob: BlobStream,
    /// The notes from the response's headers.
    pub notes: Notes,
}

/// A manifest from a cache node, which verified it; this client does not.
#[derive(Clone, Debug)]
pub struct NodeManifest {
    /// The manifest's digest.
    pub digest: Digest,
    /// The media type from the response's headers.
    pub media_type: MediaType,
    /// The manifest's length, if the node reports it.
    pub size_bytes: Option<u64>,
    /// The manifest's bytes; empty for a `HEAD`.
    pub bytes: Bytes,
    /// The notes from the response's headers.
    pub notes: Notes,
}

/// A client for cache nodes. Cheap to clone; clones share connections.
#[derive(Clone, Debug)]
pub struct NodeClient {
    transport: Transport,
    liveness: Arc<Liveness>,
    silence: SilencePolicy,
    manifest_deadline: Duration,
    headers: HeaderMap,
    failures: Arc<RegistryFailures>,
}

impl NodeTransport {
    /// Returns the settings for cache nodes without TLS that use these timeouts for sources, with `n_nodes` on the way
    /// to a source.
    pub fn behind(timeouts: &Timeouts, n_nodes: u32) -> Self {
        Self {
            tls: None,
            // Hundreds of handshakes may be waiting for a busy node.
            connect_timeout: DOWN_AFTER * 4,
            silence: SilencePolicy::until(timeouts.blob_behind(n_nodes)),
            manifest_deadline: timeouts.manifest_behind(n_nodes),
            headers: HeaderMap::new(),
        }
    }
}

impl Default for NodeTransport {
    fn default() -> Self {
        Self::behind(&Timeouts::default(), 1)
    }
}

impl NodeClient {
    /// Creates a client, without opening a connection.
    pub fn new(transport: NodeTransport) -> Self {
        let arrivals = Arrivals::default();
        let connector = Connector::between_components(transport.tls, transport.connect_timeout).reporting_to(&arrivals);
        Self {
            liveness: Arc::new(Liveness::new(&connector, arrivals, transport.silence.ping_deadline)),
            transport: Transport::new(connector, IDLE_CONNECTIONS_MAX, USER_AGENT_DEFAULT),
            silence: transport.silence,
            manifest_deadline: transport.manifest_deadline,
            headers: transport.headers,
            failures: Arc::default(),
        }
    }

    /// Returns the last known addresses of the nodes whose names were resolved.
    pub fn known_addresses(&self) -> KnownAddresses {
        self.transport.connector().known_addresses()
    }

    /// Remembers the addresses that an earlier process knew, so that nodes with a valid certificate are reachable while
    /// DNS fails.
    pub fn remember_addresses(&self, known: KnownAddresses) {
        self.transport.connector().remember_addresses(known);
    }

    /// Returns the client for requests with a lower priority at sources. Older nodes ignore the priority. Failures
    /// of these requests do not affect pulls, so [`NodeClient::failure_cause`] does not report them.
    pub fn with_urgency(&self, urgency: Urgency) -> Self {
        let mut client = self.clone();
        client.failures = Arc::default();
        let urgency = HeaderValue::from_static(urgency.as_str());
        client.headers.insert(URGENCY_HEADER, urgency);
        client
    }

    /// Returns the client for a request by digest that continues the pull of a tag or an index.
    pub fn continuing_pull(&self) -> Self {
        let mut client = self.clone();
        client
            .headers
            .insert(CONTINUES_HEADER, HeaderValue::from_static("true"));
        client
    }

    /// Returns the client for a mirror request, with the `Authorization` header of the container runtime if it sent one.
    pub fn with_login(&self, authorization: Option<&HeaderValue>) -> Self {
        let mut client = self.clone();
        let login = authorization.cloned().unwrap_or(HeaderValue::from_static(NO_LOGIN));
        client.headers.insert(LOGIN_HEADER, login);
        client
    }

    /// Returns the nodes' reason why `repository` is unavailable, if their last response had one.
    pub fn failure_cause(&self, repository: &Repository) -> Option<Arc<str>> {
        self.failures.of(repository)
    }

    /// Fetches a part of a blob. The bytes are not verified here.
    ///
    /// # Errors
    /// [`UpstreamError`]: [`UpstreamError::NotFound`] if neither the cache nor the source has the blob,
    /// [`UpstreamError::Unavailable`] or [`UpstreamError::Timeout`] if the caller should continue at the next node,
    /// from the last received byte.
    pub async fn get_blob(
        &self,
        node: &NodeUrl,
        repository: &Repository,
        digest: &Digest,
        part: impl Into<BlobPart>,
        call: &NodeCall,
    ) -> Result<NodeBlob, UpstreamError> {
        let endpoint = Endpoint::Blob {
            name: repository.name.clone(),
            digest: digest.clone(),
        };
        let target = node.target(format!("blob {digest} of {repository}"));
        let wanted = part.into();
        let headers = range_headers(wanted);
        let response = self
            .request(node, Method::GET, (repository, &endpoint), headers, call, &target)
            .await?;
        self.blob_in(response, wanted, node, target).await
    }

    async fn blob_in(
        &self,
        response: Response<Incoming>,
        wanted: BlobPart,
        node: &NodeUrl,
        target: Target,
    ) -> Result<NodeBlob, UpstreamError> {
        let notes = node_notes(response.headers());
        match found(&response, wanted, &target)? {
            Some(found) => {
                let body = self.body_with_pings(node.clone(), notes.source, response.into_body(), target);
                Ok(NodeBlob {
                    blob: found.stream(body),
                    notes,
                })
            }
            None => Err(failure(response, &target).await),
        }
    }

    /// Returns a blob's length without its bytes.
    ///
    /// # Errors
    /// The same as [`NodeClient::get_blob`].
    pub async fn head_blob(
        &self,
        node: &NodeUrl,
        repository: &Repository,
        digest: &Digest,
        call: &NodeCall,
    ) -> Result<(Option<u64>, Notes), UpstreamError> {
        let endpoint = Endpoint::Blob {
            name: repository.name.clone(),
            digest: digest.clone(),
        };
        let target = node.target(format!("blob {digest} of {repository}"));
        let response = self
            .request(
                node,
                Method::HEAD,
                (repository, &endpoint),
                HeaderMap::new(),
                call,
                &target,
            )
            .await?;
        if !response.status().is_success() {
            return Err(failure(response, &target).await);
        }
        Ok((content_length(response.headers()), node_notes(response.headers())))
    }

    /// Fetches a manifest (`GET`), or only its digest, type and length (`HEAD`).
    ///
    /// # Errors
    /// The same as [`NodeClient::get_blob`].
    pub async fn manifest(
        &self,
        node: &NodeUrl,
        method: Method,
        repository: &Repository,
        reference: &ManifestReference,
        call: &NodeCall,
    ) -> Result<NodeManifest, UpstreamError> {
        let endpoint = Endpoint::Manifest {
            name: repository.name.clone(),
            reference: reference.clone(),
        };
        let target = node.target(format!("manifest {reference} of {repository}"));
        let response = self
            .request(node, method, (repository, &endpoint), HeaderMap::new(), call, &target)
            .await?;
        if !response.status().is_success() {
            return Err(failure(response, &target).await);
        }
        let headers = response.headers().clone();
        let bytes = self.read_whole(node, response, &target).await?;
        let digest = text(&headers, "docker-content-digest").and_then(|digest| digest.parse().ok());
        let media_type = text(&headers, CONTENT_TYPE.as_str()).and_then(|kind| kind.parse().ok());
        match (digest.or_else(|| reference.digest().cloned()), media_type) {
            (Some(digest), Some(media_type)) => {
                let (size_bytes, notes) = (content_length(&headers), node_notes(&headers));
                Ok(NodeManifest {
                    digest,
                    media_type,
                    size_bytes,
                    bytes,
                    notes,
                })
            }
            _ => Err(UpstreamError::protocol(
                &target,
                "manifest without a digest or media type",
            )),
        }
    }

    /// Forwards any other read request (tags, referrers), and returns headers and body unchanged.
    ///
    /// # Errors
    /// The same as [`NodeClient::get_blob`], but a response with any status is a success.
    pub async fn forward(
        &self,
        node: &NodeUrl,
        method: Method,
        repository: &Repository,
        endpoint: &Endpoint,
        call: &NodeCall,
    ) -> Result<Response<BodyStream>, UpstreamError> {
        let target = node.target(format!("{} of {repository}", endpoint.path()));
        let response = self
            .request(node, method, (repository, endpoint), HeaderMap::new(), call, &target)
            .await?;
        let (parts, incoming) = response.into_parts();
        let source = node_notes(&parts.headers).source;
        Ok(Response::from_parts(
            parts,
            self.body_with_pings(node.clone(), source, incoming, target),
        ))
    }

    /// Returns true if a node is up: if it sends a byte on any connection before the timeout of a ping.
    pub async fn ping(&self, node: &NodeUrl) -> bool {
        self.liveness.is_up(node).await
    }

    async fn request(
        &self,
        node: &NodeUrl,
        method: Method,
        (repository, endpoint): (&Repository, &Endpoint),
        headers: HeaderMap,
        call: &NodeCall,
        target: &Target,
    ) -> Result<Response<Incoming>, UpstreamError> {
        let uri = node.uri(&with_ns(endpoint.path(), repository));
        let mut outgoing = Outgoing::new(method, uri.map_err(|e| UpstreamError::protocol(target, e.to_string()))?);
        outgoing.headers = headers;
        outgoing.headers.extend(self.headers.clone());
        call.write(&mut outgoing.headers);
        let silence = self.header_timeouts(endpoint);
        let sending = self.send(node, &outgoing, target, silence.progress_deadline);
        let waited = answer(sending, silence, || self.ping(node)).await;
        let result = waited.unwrap_or_else(|silence| Err(body::silent(silence, target)));
        if let Ok(response) = &result {
            match text(response.headers(), CAUSE_HEADER) {
                Some(cause) => self.failures.heard(repository, cause),
                None => self.failures.answered(repository),
            }
        }
        result
    }

    /// Sends a request. It connects again to a node that is up, because a congested link drops some attempts.
    async fn send(
        &self,
        node: &NodeUrl,
        outgoing: &Outgoing,
        target: &Target,
        headers_within: Duration,
    ) -> Result<Response<Incoming>, UpstreamError> {
        let began = Instant::now();
        loop {
            let error = match self.transport.send(outgoing, target, headers_within).await {
                Err(error) if is_node_down(&error) && self.ping(node).await => error,
                result => return result,
            };
            if !is_attempt_dropped(&error) || began.elapsed() >= DOWN_AFTER {
                return Err(of_live_node(&error));
            }
        }
    }

    /// Returns the timeouts until the response headers arrive.
    fn header_timeouts(&self, endpoint: &Endpoint) -> SilencePolicy {
        match endpoint {
            Endpoint::Manifest { .. } => SilencePolicy {
                progress_deadline: self.manifest_deadline,
                ..self.silence
            },
            _ => self.silence,
        }
    }

    /// Content from the node's own disk waits for no source, so its silence is the connection's fault. After congestion, the
    /// node's kernel may send nothing on one connection for half a minute, and still answer its keepalive probes.
    fn body_with_pings(&self, node: NodeUrl, source: Option<Source>, incoming: Incoming, target: Target) -> BodyStream {
        let is_stored = source == Some(Source::Local);
        let mut silence = self.silence;
        if is_stored {
            silence.progress_deadline = CONNECTION_LOST_AFTER;
        }
        let client = self.clone();
        let ping = move || {
            let (client, node) = (client.clone(), node.clone());
            async move { client.ping(&node).await }
        };
        let body = guard(body::frames(incoming), silence, ping.clone());
        BodyStream::new(body.or_else(move |error| {
            let is_broken = matches!(error, BodyError::Connection(_));
            let is_lost = is_stored && matches!(error, BodyError::Silent(Silence::Stalled { .. }));
            let error = error.named(&target);
            let is_up = ping();
            async move {
                Err(if is_lost || (is_broken && is_up.await) {
                    of_live_node(&error)
                } else {
                    error
                })
            }
        }))
    }

    async fn read_whole(
        &self,
        node: &NodeUrl,
        response: Response<Incoming>,
        target: &Target,
    ) -> Result<Bytes, UpstreamError> {
        let source = node_notes(response.headers()).source;
        let body = self.body_with_pings(node.clone(), source, response.into_body(), target.clone());
        body::collect(body, MANIFEST_SIZE_BYTES_MAX, target).await
    }
}

fn with_ns(path: String, repository: &Repository) -> String {
    let separator = if path.contains('?') { '&' } else { '?' };
    format!(
        "{path}{separator}ns={}",
        utf8_percent_encode(repository.host.as_str(), NON_ALPHANUMERIC)
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hosts_with_ports_travel_in_the_query() {
        let repository = Repository::new("[::1]:5000".parse().unwrap(), "a/b".parse().unwrap());
        let path = with_ns("/v2/a/b/tags/list?n=1".to_owned(), &repository);
        let (path, query) = path.split_once('?').unwrap();
        let (_, ns) = Endpoint::parse(path, Some(query)).unwrap();
        assert_eq!(ns.unwrap().as_str(), "[::1]:5000");
    }
}
