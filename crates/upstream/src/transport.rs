//! Sends HTTP requests: pools connections, limits the wait for headers, follows redirects, and classifies failures.
//!
//! HTTP/1.1 only. Every request has `Accept-Encoding: identity`, and this module decompresses nothing.

pub mod body;
pub(crate) mod encoding;
pub(crate) mod frames;
pub(crate) mod json;
pub(crate) mod redirect;
pub(crate) mod retry_after;
pub(crate) mod secrets;

use std::collections::HashMap;
use std::fmt;
use std::sync::{Arc, Mutex, PoisonError, RwLock};
use std::time::Duration;

use bytes::Bytes;
use http::header::{ACCEPT, ACCEPT_ENCODING, AUTHORIZATION, LOCATION, PROXY_AUTHORIZATION, USER_AGENT};
use http::{HeaderMap, HeaderValue, Method, Request, Response, Uri};
use http_body_util::Full;
use hyper::body::Incoming;
use hyper_util::client::legacy::Client;
use hyper_util::rt::{TokioExecutor, TokioTimer};
use oci::SourceHost;
use tokio::time::timeout;

use crate::address::origin::Origin;
use crate::cause::find_cause;
use crate::config::{USER_AGENT_DEFAULT, UpstreamConfig};
use crate::connector::{ConnectError, Connector};
use crate::error::{Phase, Shown, Target, UpstreamError};
use crate::transport::redirect::{REDIRECTS_MAX, keeps_authorization, next_hop};
use crate::transport::secrets::Secrets;

/// The default `Accept` header: every manifest type, since Docker Hub sends an outdated format otherwise, and anything
/// else.
pub const ACCEPT_ANY: &str = "application/vnd.oci.image.index.v1+json, \
     application/vnd.oci.image.manifest.v1+json, \
     application/vnd.docker.distribution.manifest.list.v2+json, \
     application/vnd.docker.distribution.manifest.v2+json, */*";

/// How long idle connections stay open: longer than the pauses between the requests of one pull.
const IDLE_MAX: Duration = Duration::from_secs(30);

type Pool = Client<Connector, Full<Bytes>>;

/// A client with its pool of connections. Cheap to clone.
#[derive(Clone)]
pub struct Transport {
    client: Pool,
    connector: Connector,
    /// The pools of hosts that need separate connections, which is rare.
    separate_pools: Arc<Mutex<HashMap<SourceHost, Pool>>>,
    idle_max: usize,
    user_agent: Arc<RwLock<HeaderValue>>,
}

/// A request that can be sent more than once.
#[derive(Clone, Debug)]
pub struct Outgoing {
    pub(crate) method: Method,
    pub(crate) uri: Uri,
    pub headers: HeaderMap,
    pub(crate) body: Bytes,
}

/// A response, after any redirects.
#[derive(Debug)]
pub(crate) struct Answer {
    pub(crate) response: Response<Incoming>,
    /// The URI after the last redirect.
    pub(crate) uri: Uri,
    /// False if another host sent the response, after a redirect.
    pub(crate) from_requested_host: bool,
    /// The credential that was sent to the requested host.
    pub(crate) shown: Shown,
    /// The secrets in the request. Messages must not quote them from the response.
    pub(crate) secrets: Secrets,
}

impl Outgoing {
    pub fn new(method: Method, uri: Uri) -> Self {
        Self {
            method,
            uri,
            headers: HeaderMap::new(),
            body: Bytes::new(),
        }
    }

    pub fn post(uri: Uri, body: Bytes) -> Self {
        Self {
            body,
            ..Self::new(Method::POST, uri)
        }
    }
}

impl Transport {
    /// Creates a client with up to `idle_max` idle connections per host. Every request has the header `user_agent`:
    /// some registries, token servers and filters in front of them reject requests without one.
    pub fn new(connector: Connector, idle_max: usize, user_agent: &str) -> Self {
        Self {
            client: pool(connector.clone(), idle_max),
            connector,
            separate_pools: Arc::default(),
            idle_max,
            user_agent: Arc::new(RwLock::new(user_agent_header(user_agent))),
        }
    }

    pub fn connector(&self) -> &Connector {
        &self.connector
    }

    /// See [`Connector::follow`].
    pub(crate) fn follow_settings(&self, config: &UpstreamConfig, has_changed: bool) {
        *self.user_agent.write().unwrap_or_else(PoisonError::into_inner) = user_agent_header(&config.user_agent);
        self.connector.follow(config, has_changed);
        if has_changed {
            self.separate_pools
                .lock()
                .unwrap_or_else(PoisonError::into_inner)
                .clear();
        }
    }

    /// Returns the transport for images of `host`. It has separate connections only if its TLS settings differ from
    /// those of other hosts on the same server.
    pub(crate) fn for_host(&self, host: &SourceHost) -> Self {
        let Some(connector) = self.connector.separate_for(host) else {
            return self.clone();
        };
        let mut pools = self.separate_pools.lock().unwrap_or_else(PoisonError::into_inner);
        let client = pools
            .entry(host.clone())
            .or_insert_with(|| pool(connector.clone(), self.idle_max));
        Self {
            client: client.clone(),
            connector,
            ..self.clone()
        }
    }

    /// Sends a request and waits up to `headers_within` for the response's headers. Does not follow redirects.
    pub async fn send(
        &self,
        outgoing: &Outgoing,
        target: &Target,
        headers_within: Duration,
    ) -> Result<Response<Incoming>, UpstreamError> {
        let sending = self.client.request(self.request(outgoing, target)?);
        match timeout(headers_within, sending).await {
            Ok(Ok(response)) => Ok(response),
            Ok(Err(error)) => Err(classify(error, target.at(&outgoing.uri))),
            Err(_) => Err(UpstreamError::Timeout {
                target: target.at(&outgoing.uri),
                phase: Phase::Headers,
                waited: headers_within,
            }),
        }
    }

    /// Sends a `GET` or `HEAD` and follows its redirects, each with its own timeout for headers.
    ///
    /// `Authorization` is sent only to the host it is for; `Range` and other headers stay.
    pub(crate) async fn follow(
        &self,
        mut outgoing: Outgoing,
        target: &Target,
        headers_within: Duration,
    ) -> Result<Answer, UpstreamError> {
        let first_uri = outgoing.uri.clone();
        for n_redirects in 0..=REDIRECTS_MAX {
            let redirected = (n_redirects > 0).then(|| target.redirected());
            let response = self
                .send(&outgoing, redirected.as_ref().unwrap_or(target), headers_within)
                .await?;
            if !matches!(response.status().as_u16(), 301 | 302 | 303 | 307 | 308) {
                return Ok(Answer {
                    response,
                    from_requested_host: keeps_authorization(&first_uri, &outgoing.uri),
                    uri: outgoing.uri,
                    shown: Shown::default(),
                    secrets: Secrets::default(),
                });
            }
            let location = response
                .headers()
                .get(LOCATION)
                .map(|location| String::from_utf8_lossy(location.as_bytes()));
            let next = location.and_then(|location| next_hop(&outgoing.uri, &location));
            let next = next.ok_or_else(|| UpstreamError::protocol(target, "redirect without a valid Location"))?;
            body::discard(response.into_body()).await;
            if !keeps_authorization(&outgoing.uri, &next) {
                outgoing.headers.remove(AUTHORIZATION);
            }
            outgoing.uri = next;
        }
        Err(UpstreamError::protocol(
            target,
            format!("more than {REDIRECTS_MAX} redirects"),
        ))
    }

    fn request(&self, outgoing: &Outgoing, target: &Target) -> Result<Request<Full<Bytes>>, UpstreamError> {
        let origin =
            Origin::of(&outgoing.uri).ok_or_else(|| UpstreamError::protocol(target, "not an http or https URL"))?;
        let mut request = Request::new(Full::new(outgoing.body.clone()));
        *request.method_mut() = outgoing.method.clone();
        *request.uri_mut() = outgoing.uri.clone();
        *request.headers_mut() = outgoing.headers.clone();
        let headers = request.headers_mut();
        headers.insert(ACCEPT_ENCODING, HeaderValue::from_static("identity"));
        let user_agent = self.user_agent.read().unwrap_or_else(PoisonError::into_inner);
        headers.insert(USER_AGENT, user_agent.clone());
        headers.entry(ACCEPT).or_insert(HeaderValue::from_static(ACCEPT_ANY));
        if let Some(authorization) = self.connector.proxy_authorization(&origin) {
            headers.insert(PROXY_AUTHORIZATION, authorization);
        }
        Ok(request)
    }
}

fn pool(connector: Connector, idle_max: usize) -> Pool {
    Client::builder(TokioExecutor::new())
        .pool_timer(TokioTimer::new())
        .pool_idle_timeout(IDLE_MAX)
        .pool_max_idle_per_host(idle_max)
        // Go's HTTP client accepts both kinds of obsolete headers, so direct pulls work with registries behind old
        // gateways.
        .http1_allow_obsolete_multiline_headers_in_responses(true)
        .http1_allow_spaces_after_header_name_in_responses(true)
        .build(connector)
}

fn user_agent_header(user_agent: &str) -> HeaderValue {
    HeaderValue::from_bytes(user_agent.as_bytes()).unwrap_or(HeaderValue::from_static(USER_AGENT_DEFAULT))
}

fn classify(error: hyper_util::client::legacy::Error, target: Target) -> UpstreamError {
    if let Some(connect) = find_cause::<ConnectError>(&error) {
        match connect {
            ConnectError::Forbidden(forbidden) => {
                return UpstreamError::Refused {
                    target,
                    source: forbidden.clone(),
                };
            }
            ConnectError::Timeout(waited) => {
                return UpstreamError::Timeout {
                    target,
                    phase: Phase::Connect,
                    waited: *waited,
                };
            }
            ConnectError::Silent(waited) => {
                return UpstreamError::Timeout {
                    target,
                    phase: Phase::Handshake,
                    waited: *waited,
                };
            }
            ConnectError::Destination => return UpstreamError::protocol(&target, connect.to_string()),
            ConnectError::Name(_)
            | ConnectError::Tcp(_)
            | ConnectError::Tunnel { .. }
            | ConnectError::Settings(_)
            | ConnectError::Handshake(_)
            | ConnectError::HandshakeWithout { .. } => {}
        }
    } else if find_cause::<hyper::Error>(&error).is_some_and(hyper::Error::is_parse) {
        return UpstreamError::malformed(&target, &error);
    }
    UpstreamError::Unavailable {
        target,
        after: None,
        source: Arc::new(error),
    }
}

impl fmt::Debug for Transport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Transport")
            .field("connector", &self.connector)
            .finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use oci::MediaType;

    use super::*;

    #[test]
    fn every_manifest_type_is_accepted() {
        let accepted: Vec<_> = ACCEPT_ANY.split(", ").collect();
        assert!(MediaType::MANIFESTS.iter().all(|kind| accepted.contains(kind)));
        assert_eq!(accepted.last(), Some(&"*/*"));
    }
}
