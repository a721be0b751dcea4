//! Converts each request to a call of [`Registry`], and the answer to a response.

mod blob;
mod multipart;

use std::convert::Infallible;
use std::error::Error;
use std::net::SocketAddr;
use std::sync::Arc;

use http::header::{EXPECT, WWW_AUTHENTICATE};
use http::request::Parts;
use http::{Method, Request, Response, StatusCode};
use http_body_util::BodyExt;
use hyper::body::{Body as _, Incoming};
use oci::{Digest, Endpoint, EndpointError, ErrorCode, ReferenceError, RepositoryName, SourceHost};
use tokio::time::timeout;
use tracing::debug;

use crate::body::Body;
use crate::conditional::EntityTag;
use crate::error::RegistryError;
use crate::extra_routes::Routes;
use crate::limits::Limits;
use crate::progress::{Busy, Progress};
use crate::pulls::Pulls;
use crate::query::{BlobQuery, Client, ManifestQuery, PeerCertificate, ReferrersQuery, RequestContext, TagsQuery};
use crate::registry::Registry;
use crate::response::{self, Reply};
use proto::node_http::Hops;

/// A registry and routes, ready to answer requests of any connection.
pub(crate) struct Service<R, H> {
    protocol: Protocol<R>,
    routes: Arc<H>,
    limits: Limits,
}

impl<R: Registry, H: Routes> Service<R, H> {
    pub(crate) fn new(registry: Arc<R>, routes: Arc<H>, limits: Limits) -> Self {
        Self {
            protocol: Protocol::new(registry),
            routes,
            limits,
        }
    }

    pub(crate) fn limits(&self) -> &Limits {
        &self.limits
    }

    pub(crate) async fn answer(
        self: Arc<Self>,
        request: Request<Incoming>,
        (client, address): (Client, Option<SocketAddr>),
        certificate: Option<PeerCertificate>,
        progress: Arc<Progress>,
    ) -> Result<Response<Body>, Infallible> {
        let busy = Busy::new(&progress);
        let (mut parts, body) = request.into_parts();
        if let Some(certificate) = certificate {
            parts.extensions.insert(certificate);
        }
        let response = if self.routes.claims(&parts) {
            if let Some(address) = address {
                parts.extensions.insert(address);
            }
            self.routes.handle(parts, body, client).await
        } else {
            self.answer_protocol(parts, body, client).await
        };
        Ok(response.map(|body| body.keep_busy(busy)))
    }

    async fn answer_protocol(&self, parts: Parts, body: Incoming, client: Client) -> Response<Body> {
        let read = body.is_end_stream() || self.drain(&parts, body).await;
        let mut response = self.protocol.answer(&parts, client).await;
        if !read {
            response::close(&mut response);
        }
        response
    }

    /// Reads and discards an unneeded body, so that the connection can stay open. Returns true if it was read
    /// completely.
    async fn drain(&self, parts: &Parts, mut body: Incoming) -> bool {
        // Reading the body would send `100 Continue`, which asks the client to upload it.
        if parts.headers.contains_key(EXPECT) {
            return false;
        }
        let read_all = async {
            let mut left = self.limits.drain_bytes_max;
            while let Some(frame) = body.frame().await {
                let n_bytes = frame.ok()?.data_ref().map_or(0, |data| data.len() as u64);
                left = left.checked_sub(n_bytes)?;
            }
            Some(())
        };
        matches!(timeout(self.limits.drain, read_all).await, Ok(Some(())))
    }
}

/// The protocol without a connection: converts a request's head to a response.
#[derive(Debug)]
pub struct Protocol<R> {
    registry: Arc<R>,
    pulls: Pulls,
}

impl<R: Registry> Protocol<R> {
    /// Creates a protocol handler for `registry`.
    pub fn new(registry: Arc<R>) -> Self {
        Self {
            registry,
            pulls: Pulls::new(),
        }
    }

    /// Handles one request, and ignores its body. Waits for the first chunk of a blob.
    pub async fn answer(&self, head: &Parts, client: Client) -> Response<Body> {
        match Endpoint::parse(head.uri.path(), head.uri.query()) {
            Ok((endpoint, ns)) => self.answer_endpoint(endpoint, ns, head, client).await,
            Err(err) => malformed(&err, head),
        }
    }

    /// Answers a request with an error, without asking the registry. A 401 asks for a login.
    pub fn refuse(&self, head: &Parts, error: &RegistryError) -> Response<Body> {
        let mut response = response::failure(error, None, head.method == Method::HEAD);
        if response.status() == StatusCode::UNAUTHORIZED {
            response.headers_mut().insert(WWW_AUTHENTICATE, response::CHALLENGE);
        }
        response
    }

    async fn answer_endpoint(
        &self,
        endpoint: Endpoint,
        ns: Option<SourceHost>,
        parts: &Parts,
        client: Client,
    ) -> Response<Body> {
        let head = parts.method == Method::HEAD;
        let context = RequestContext::of(parts, ns, client);
        let echo = context.clone();
        let answered = if !head && parts.method != Method::GET {
            Ok(response::method_not_allowed(head))
        } else {
            match endpoint {
                Endpoint::Base => Ok(response::base(head)),
                Endpoint::Manifest { name, reference } => {
                    self.manifest(
                        ManifestQuery {
                            context,
                            name,
                            reference,
                            head,
                        },
                        parts,
                    )
                    .await
                }
                Endpoint::Blob { name, digest } => self.blob(context, name, digest, parts).await,
                Endpoint::TagsList { name, n, last } => {
                    let limit = n.map(|n| usize::try_from(n).unwrap_or(usize::MAX));
                    self.tags(
                        TagsQuery {
                            context,
                            name,
                            limit,
                            last,
                        },
                        head,
                    )
                    .await
                }
                Endpoint::Referrers {
                    name,
                    digest,
                    artifact_type,
                    last,
                } => {
                    self.referrers(
                        ReferrersQuery {
                            context,
                            name,
                            digest,
                            artifact_type,
                            last,
                        },
                        head,
                    )
                    .await
                }
                Endpoint::Uploads { .. } | Endpoint::Upload { .. } => Ok(response::method_not_allowed(head)),
            }
        };
        let mut response = answered.unwrap_or_else(|err| {
            debug!(error = &err as &dyn Error, path = parts.uri.path(), "request failed");
            response::failure(&err, Some(parts.uri.path().to_owned()), head)
        });
        response::finish(&mut response, &echo);
        response
    }

    async fn manifest(&self, mut query: ManifestQuery, parts: &Parts) -> Result<Response<Body>, RegistryError> {
        let (head, digest) = (query.head, query.reference.digest());
        // Only direct clients are tracked here: a proxy tracks the pulls of its own clients.
        let name = (query.context.hop == Hops::Client).then(|| query.name.clone());
        if let Some((name, digest)) = name.as_ref().zip(digest).filter(|_| !head) {
            query.context.continues_pull |= self.pulls.continues(name, digest);
        }
        let resolves_tag = head && digest.is_none();
        let answer = self.registry.manifest(query).await?;
        match name {
            Some(name) if resolves_tag => self.pulls.note_answer(name, answer.digest.to_string().into()),
            Some(name) if !head && answer.media_type.is_index() => self.pulls.note_answer(name, answer.bytes.clone()),
            _ => {}
        }
        let tag = EntityTag::new(&answer.digest);
        if tag.none_match_fails(&parts.headers) {
            return Ok(response::not_modified(&tag, &answer.notes));
        }
        Ok(response::manifest(answer, &tag, head))
    }

    async fn blob(
        &self,
        context: RequestContext,
        name: RepositoryName,
        digest: Digest,
        parts: &Parts,
    ) -> Result<Response<Body>, RegistryError> {
        let requested = blob::RequestedPart::new(parts);
        let query = BlobQuery {
            context,
            name,
            digest,
            head: requested.head,
            range: requested.hint(),
        };
        blob::respond(&self.registry, query, &requested, parts).await
    }

    async fn tags(&self, query: TagsQuery, head: bool) -> Result<Response<Body>, RegistryError> {
        let list = self.registry.tags(query.clone()).await?;
        Ok(response::tags(&list, query, head))
    }

    async fn referrers(&self, query: ReferrersQuery, head: bool) -> Result<Response<Body>, RegistryError> {
        let answer = self.registry.referrers(query.clone()).await?;
        Ok(response::referrers(answer, query, head))
    }
}

/// Returns the response for an invalid request target. The status and code depend on which part is invalid.
fn malformed(err: &EndpointError, parts: &Parts) -> Response<Body> {
    let (status, code) = match err {
        EndpointError::Unknown(_) => (StatusCode::NOT_FOUND, ErrorCode::Unsupported),
        EndpointError::Name(_) => (StatusCode::BAD_REQUEST, ErrorCode::NameInvalid),
        EndpointError::Digest(_) => (StatusCode::BAD_REQUEST, ErrorCode::DigestInvalid),
        EndpointError::Reference(ReferenceError::Digest { .. }) => (StatusCode::BAD_REQUEST, ErrorCode::DigestInvalid),
        // An invalid tag does not exist: the conformance suite expects 404 for one.
        EndpointError::Reference(_) => (StatusCode::NOT_FOUND, ErrorCode::ManifestUnknown),
        EndpointError::Query { .. } => (StatusCode::BAD_REQUEST, ErrorCode::Unsupported),
    };
    let message = err
        .source()
        .map_or_else(|| err.to_string(), |cause| format!("{cause} {err}"));
    let detail = Some(parts.uri.path().to_owned());
    response::document(Reply::new(status), code, &message, detail, parts.method == Method::HEAD)
}
