//! The endpoints for proxies beside the distribution protocol: the facts that every proxy needs, a delegated token
//! with which a proxy can pull from the source registry itself, the list of recalls, and the reports of peer exchange.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use daemon::runtime::one_line;
use distribution::{Body, Client, RequestContext, Routes};
use http::request::Parts;
use http::{HeaderValue, Method, Response, StatusCode, header};
use http_body_util::{BodyExt, Limited};
use hyper::body::Incoming;
use meta::{FeatureLevel, Read, ReadError, view};
use oci::{Digest, Repository, SourceHost};
use proto::access::{AUTHORIZATION_PATH, AUTHORIZATION_SECONDS_MAX, FACTS_PATH, SourceAuthorization, TierFacts};
use proto::recall::{ProxySync, SYNC_PATH};
use proto::swarm::{Assignment, REPORT_INTERVAL, REPORT_PATH, Report};
use raft::MetaHandle;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::time::timeout;
use upstream::RegistryClient;

use super::registry::Registry;
use crate::access::hosts;
use crate::access::read_access::{ReadAccess, Reader};
use crate::peers::node_list;
use crate::pull_log::PullLog;
use crate::recalls::Recalls;
use crate::zones::NodeZones;

/// Timeout of the source's token server.
const TOKEN_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(5);

/// Maximum size of a report, which has a few short names and numbers.
const REPORT_BYTES_MAX: usize = 4096;
/// Maximum size of a request for the recalls, which has the pulls that the proxy has served itself.
const SYNC_BYTES_MAX: usize = 1 << 20;

/// Serves the endpoints for proxies.
pub(crate) struct ProxyRoutes {
    pub metadata: MetaHandle,
    pub read_access: ReadAccess,
    /// Has the credentials from which delegated tokens come.
    pub client: RegistryClient,
    pub registry: Arc<Registry>,
    pub zones: Arc<NodeZones>,
    pub recalls: Arc<Recalls>,
    pub pulls: Arc<PullLog>,
}

/// Why a request fails.
enum Refusal {
    /// The client has no certificate of a proxy, or did not name its node.
    NotAProxy,
    /// No admitted pod on the proxy's node uses the repository.
    NoNodeAccess,
    BadRequest(String),
    Unavailable(String),
}

impl ProxyRoutes {
    fn facts(&self, context: &RequestContext) -> Result<TierFacts, Refusal> {
        let unreadable = |error| Refusal::Unavailable(one_line(&error));
        let state = self.metadata.local();
        let configured = self.client.configured_hosts();
        let known = view::known_hosts(&state).map_err(unreadable)?;
        let hosts_like_port = hosts::hosts_like_port(&state, &configured).map_err(unreadable)?;
        let configured = configured.into_iter().filter(|host| host.port().is_some());
        let with_port: BTreeSet<SourceHost> = known.into_iter().chain(configured).collect();
        let texts = |hosts: BTreeSet<SourceHost>| hosts.iter().map(ToString::to_string).collect();
        let private_repositories = match Reader::of(context) {
            Reader::Proxy(Some(node)) => Some(self.read_access.private_repositories(&node).map_err(unreadable)?),
            _ => None,
        };
        Ok(TierFacts {
            private_repositories,
            hosts_with_port: texts(with_port),
            hosts_like_port: Some(texts(hosts_like_port)),
            cache_nodes: Some(node_list(&self.metadata).map_err(unreadable)?),
            logins: all_know_logins(&state).map_err(unreadable)?,
            zone: context.node.as_ref().and_then(|node| self.zones.of(node)),
        })
    }

    async fn report(&self, context: &RequestContext, body: Incoming) -> Result<Assignment, Refusal> {
        if context.client != Client::TlsVerified {
            return Err(Refusal::NotAProxy);
        }
        let report: Report = read_json(body, REPORT_BYTES_MAX).await?;
        let assignment = self.registry.report(context, &report).await;
        assignment.map_err(|error| Refusal::Unavailable(one_line(&error)))
    }

    async fn sync(&self, context: &RequestContext, body: Incoming) -> Result<Option<Bytes>, Refusal> {
        // The port has no TLS only if the cluster has no certificates.
        if context.client == Client::TlsAnonymous {
            return Err(Refusal::NotAProxy);
        }
        let (
            ProxySync {
                version, pulls, state, ..
            },
            node,
        ) = (read_json(body, SYNC_BYTES_MAX).await?, context.node.as_deref());
        self.pulls.add_from_proxy(node, pulls);
        let record = |blob: &Digest| view::blob(&self.metadata.local(), blob).ok().flatten();
        let is_cached = |blob: &Digest| record(blob).is_some_and(|record| record.present().is_some());
        let list = self.recalls.newer_than(version.as_ref());
        self.recalls
            .proxies
            .record(node.unwrap_or_default(), version, state, is_cached);
        Ok(list)
    }

    async fn authorization(&self, reader: &Reader, query: Option<&str>) -> Result<SourceAuthorization, Refusal> {
        let Reader::Proxy(Some(node)) = reader else {
            return Err(Refusal::NotAProxy);
        };
        let repository = repository_of(query)?;
        let has_access = self.read_access.has_node_access(node, &repository);
        if !has_access.map_err(|error| Refusal::Unavailable(error.to_string()))? {
            return Err(Refusal::NoNodeAccess);
        }
        let authorization = timeout(TOKEN_TIMEOUT, self.client.authorization(&repository)).await;
        let timed_out = |_| Refusal::Unavailable(format!("request to {} timed out", repository.host));
        let authorization = authorization.map_err(timed_out)?;
        let authorization = authorization.map_err(|error| Refusal::Unavailable(one_line(&error)))?;
        let valid_for = authorization.as_ref().and_then(|authorization| authorization.valid_for);
        let seconds = valid_for.map_or(AUTHORIZATION_SECONDS_MAX, |valid| valid.as_secs());
        let server = authorization.as_ref().map(|authorization| authorization.server.clone());
        let header = authorization.and_then(|authorization| authorization.header.to_str().map(str::to_owned).ok());
        Ok(SourceAuthorization {
            authorization: header,
            seconds: seconds.min(AUTHORIZATION_SECONDS_MAX),
            server,
        })
    }
}

async fn read_json<T: DeserializeOwned>(body: Incoming, bytes_max: usize) -> Result<T, Refusal> {
    let body = timeout(REPORT_INTERVAL, Limited::new(body, bytes_max).collect()).await;
    let body = body.ok().and_then(Result::ok).map(|body| body.to_bytes());
    let document = body.and_then(|body| serde_json::from_slice(&body).ok());
    document.ok_or_else(|| Refusal::BadRequest("invalid report".to_owned()))
}

/// Whether no cache node runs a version that would serve a mirror request by the access of its node.
fn all_know_logins(state: &impl Read) -> Result<bool, ReadError> {
    let nodes = view::layout(state)?.nodes().into_iter().map(|id| view::node(state, id));
    let nodes: Vec<_> = nodes.collect::<Result<_, _>>()?;
    Ok(nodes
        .iter()
        .flatten()
        .all(|node| node.feature_level >= FeatureLevel::ZONES))
}

fn repository_of(query: Option<&str>) -> Result<Repository, Refusal> {
    let missing = || Refusal::BadRequest("query parameter missing: repository=host/name".to_owned());
    let value = query
        .unwrap_or_default()
        .split('&')
        .find_map(|pair| pair.strip_prefix("repository="))
        .ok_or_else(missing)?;
    let text = percent_encoding::percent_decode_str(value)
        .decode_utf8()
        .map_err(|_| missing())?;
    text.parse()
        .map_err(|error: oci::NameError| Refusal::BadRequest(error.to_string()))
}

impl Routes for ProxyRoutes {
    fn claims(&self, head: &Parts) -> bool {
        matches!(
            head.uri.path(),
            FACTS_PATH | AUTHORIZATION_PATH | REPORT_PATH | SYNC_PATH
        )
    }

    async fn handle(&self, head: Parts, body: Incoming, client: Client) -> Response<Body> {
        let context = RequestContext::of(&head, None, client);
        match (&head.method, head.uri.path()) {
            (&Method::GET, FACTS_PATH) => json(self.facts(&context)),
            (&Method::GET, AUTHORIZATION_PATH) => {
                json(self.authorization(&Reader::of(&context), head.uri.query()).await)
            }
            (&Method::POST, REPORT_PATH) => json(self.report(&context, body).await),
            (&Method::POST, SYNC_PATH) => match self.sync(&context, body).await {
                Ok(Some(list)) => json_response(list),
                other => json(other.map(drop)),
            },
            _ => response(StatusCode::METHOD_NOT_ALLOWED, Body::empty()),
        }
    }
}

fn json<T: Serialize>(result: Result<T, Refusal>) -> Response<Body> {
    let (status, reason) = match result {
        Ok(document) => {
            let bytes = serde_json::to_vec(&document).expect("documents of text and numbers serialise");
            return json_response(bytes.into());
        }
        Err(Refusal::NotAProxy) => (
            StatusCode::FORBIDDEN,
            "only the proxy of a node may request this".to_owned(),
        ),
        Err(Refusal::NoNodeAccess) => (
            StatusCode::FORBIDDEN,
            "no admitted pod on this node uses the repository".to_owned(),
        ),
        Err(Refusal::BadRequest(reason)) => (StatusCode::BAD_REQUEST, reason),
        Err(Refusal::Unavailable(reason)) => (StatusCode::SERVICE_UNAVAILABLE, reason),
    };
    response(status, Body::full(format!("{reason}\n")))
}

fn json_response(document: Bytes) -> Response<Body> {
    let mut response = response(StatusCode::OK, Body::full(document));
    let is_json = HeaderValue::from_static("application/json");
    response.headers_mut().insert(header::CONTENT_TYPE, is_json);
    response
}

fn response(status: StatusCode, body: Body) -> Response<Body> {
    let mut response = Response::new(body);
    *response.status_mut() = status;
    response
        .headers_mut()
        .insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
    response
}
