//! Sends one request to a registry: authorizes it, records the rate limit, and converts failures to errors.

use std::sync::Arc;
use std::time::SystemTime;

use http::header::AUTHORIZATION;
use http::{HeaderMap, HeaderValue, Method, Response, StatusCode, Uri};
use oci::{Endpoint, ErrorDocument, Repository};
use percent_encoding::{AsciiSet, CONTROLS, utf8_percent_encode};
use proto::node_http::CONTINUES_HEADER;
use tokio::time::Instant;

use super::candidates::Exchanged;
use super::redirected::{anonymous_remote, is_from_cdn, other_registry};
use super::{RegistryClient, Remote, target};
use crate::auth::challenge::{Challenge, challenges};
use crate::auth::{Authorization, Scheme};
use crate::config::credential_state::Access;
use crate::error::{FailureStatus, Target, UpstreamError};
use crate::transport::body;
use crate::transport::redirect::keeps_authorization;
use crate::transport::retry_after::retry_after;
use crate::transport::secrets::Secrets;
use crate::transport::{Answer, Outgoing};

/// Maximum number of attempts: without a token, with an expired or insufficient token, and with a valid token.
const AUTHORIZED_ATTEMPTS_MAX: usize = 3;
/// Maximum number of bytes read from an error response, to quote its message.
const REASON_BYTES_MAX: usize = 4096;
/// The brackets of an IPv6 host, which must be percent-encoded in a query.
const BRACKETS: &AsciiSet = &CONTROLS.add(b'[').add(b']');

/// A request to a registry.
pub(super) struct RegistryRequest<'a> {
    pub(super) repository: &'a Repository,
    pub(super) endpoint: Endpoint,
    pub(super) method: Method,
    pub(super) headers: HeaderMap,
}

impl RegistryRequest<'_> {
    pub(super) fn target(&self) -> Target {
        target(self.repository, &self.endpoint)
    }
}

impl RegistryClient {
    /// Sends a request, and authenticates if the registry requires it. The response may have any status.
    pub(super) async fn exchange(
        &self,
        request: &RegistryRequest<'_>,
        target: &Target,
    ) -> Result<Answer, UpstreamError> {
        let remote = self.remote(request.repository);
        self.exchange_with_all(remote, request, target)
            .await
            .map(|(answer, _)| answer)
    }

    /// Requests a further page at `uri`, a link from the registry. The response may have any status.
    ///
    /// A request to another host is anonymous, since the operator of the first registry chose that host.
    pub(super) async fn exchange_at(
        &self,
        request: &RegistryRequest<'_>,
        uri: &Uri,
        target: &Target,
    ) -> Result<Answer, UpstreamError> {
        let mut remote = self.remote(request.repository);
        let base = remote.base.uri(&Endpoint::Base.path());
        if base.is_ok_and(|base| keeps_authorization(&base, uri)) {
            remote.uri = Some(uri.clone());
            return self
                .exchange_with_all(remote, request, target)
                .await
                .map(|(answer, _)| answer);
        }
        let other = anonymous_remote(uri, request.repository).ok_or_else(|| {
            UpstreamError::protocol(target, "the link to the next page has no valid registry address")
        })?;
        let (answer, _anonymous) = Box::pin(self.authenticate(request, uri, &other, None, target)).await?;
        Ok(answer)
    }

    /// Sends the request to the registry in `remote`, and then to another registry if it redirects there.
    pub(super) async fn exchange_as(
        &self,
        request: &RegistryRequest<'_>,
        remote: &Remote,
        target: &Target,
    ) -> Exchanged {
        let uri = match (&remote.uri, &self.mirror) {
            (Some(uri), _) => Ok(uri.clone()),
            (None, Some(mirror)) => {
                let ns = utf8_percent_encode(mirror.source.as_str(), BRACKETS);
                let access = mirror
                    .parent
                    .map(|access| format!("&{}", access.parameter()))
                    .unwrap_or_default();
                remote.base.uri(&format!("{}?ns={ns}{access}", request.endpoint.path()))
            }
            (None, None) => remote.base.uri(&request.endpoint.path()),
        };
        let uri = uri.map_err(|e| UpstreamError::protocol(target, e.to_string()))?;
        let server = &remote.access.registry;
        let delegated = self.delegated.as_ref();
        let delegated = delegated.and_then(|tokens| tokens.get(request.repository, &server.to_string()));
        let delegated = delegated.map(|header| Authorization {
            header,
            scheme: Scheme::Delegated,
            is_rejected: false,
            is_new: false,
        });
        let (answer, authorization) = self.authenticate(request, &uri, remote, delegated, target).await?;
        let Some(other) = other_registry(request, &answer) else {
            return Ok((answer, authorization));
        };
        let answer = match self.authenticate(request, &answer.uri, &other, None, target).await {
            Ok((other_answer, _anonymous)) => {
                body::discard(answer.response.into_body()).await;
                Answer {
                    from_requested_host: false,
                    ..other_answer
                }
            }
            // The other registry allows no anonymous access. That says nothing about the credential, which the first
            // host accepted.
            Err(UpstreamError::Denied { .. }) => answer,
            Err(error) => return Err(error),
        };
        Ok((answer, authorization))
    }

    /// Sends the request to `uri` with the authorization `known`, or else with the authorization that last worked at
    /// `remote`. On a 401, answers its challenge.
    async fn authenticate(
        &self,
        request: &RegistryRequest<'_>,
        uri: &Uri,
        remote: &Remote,
        known: Option<Authorization>,
        target: &Target,
    ) -> Exchanged {
        let authenticator = &self.shared.authenticator;
        let mut authorization = match known {
            Some(known) => Some(known),
            None => authenticator.remembered(&remote.access, &self.timeouts).await?,
        };
        let mut is_remembered = authorization.is_some();
        let mut tried: Vec<Scheme> = Vec::new();
        for _ in 0..AUTHORIZED_ATTEMPTS_MAX - 1 {
            let answer = self
                .send(request, uri, &remote.access, authorization.as_ref(), target)
                .await?;
            if answer.response.status() != StatusCode::UNAUTHORIZED || !answer.from_requested_host {
                return Ok((answer, authorization));
            }
            if let Some(refused) = &authorization {
                authenticator.reject(&remote.access, refused);
            }
            let challenges = self.challenges(&answer, remote, target).await?;
            let response = authenticator.respond(&remote.access, &challenges, &tried, &self.timeouts);
            match response.await {
                Ok(Some(next)) => {
                    tried.push(next.scheme.clone());
                    authorization = Some(next);
                }
                Ok(None) => return Ok((answer, authorization)),
                // After an expired token, nvcr.io names a token server that serves only its customers. So start again
                // without a token.
                Err(UpstreamError::Denied { .. }) if is_remembered => authorization = None,
                Err(error) => return Err(error),
            }
            is_remembered = false;
            body::discard(answer.response.into_body()).await;
        }
        let answer = self
            .send(request, uri, &remote.access, authorization.as_ref(), target)
            .await?;
        if let (StatusCode::UNAUTHORIZED, Some(refused)) = (answer.response.status(), &authorization) {
            authenticator.reject(&remote.access, refused);
        }
        Ok((answer, authorization))
    }

    async fn send(
        &self,
        request: &RegistryRequest<'_>,
        uri: &Uri,
        access: &Access,
        authorization: Option<&Authorization>,
        target: &Target,
    ) -> Result<Answer, UpstreamError> {
        let mut outgoing = Outgoing::new(request.method.clone(), uri.clone());
        outgoing.headers = request.headers.clone();
        if let Some(authorization) = authorization {
            outgoing.headers.insert(AUTHORIZATION, authorization.header.clone());
        }
        // Mark a request by digest as part of a pull. Otherwise a parent cache would keep each version of a tag as an
        // image of its own.
        if self.is_for_parent()
            && matches!(&request.endpoint, Endpoint::Manifest { reference, .. } if reference.digest().is_some())
        {
            outgoing
                .headers
                .insert(CONTINUES_HEADER, HeaderValue::from_static("true"));
        }
        let answer = self
            .shared
            .transport
            .for_host(&request.repository.host)
            .follow(outgoing, target, self.timeouts.headers)
            .await?;
        let (status, headers) = (answer.response.status(), answer.response.headers());
        if status.is_success() && self.mirror.is_none() {
            self.shared.stale.note(request.repository, &request.endpoint, headers);
        }
        self.note_limits(access, &request.endpoint, &answer);
        Ok(answer)
    }

    /// Returns the challenges of a 401. Some registries send them only on `/v2/`.
    async fn challenges(
        &self,
        answer: &Answer,
        remote: &Remote,
        target: &Target,
    ) -> Result<Vec<Challenge>, UpstreamError> {
        let found = challenges(answer.response.headers());
        if !found.is_empty() {
            return Ok(found);
        }
        Ok(challenges(self.ping(remote, target).await?.headers()))
    }

    /// Checks that a registry serves `repository`'s host. An ingress without a backend answers everything with 404, which
    /// says nothing about an image.
    ///
    /// # Errors
    /// [`UpstreamError`] if `/v2/` neither succeeds nor is denied.
    pub async fn check_api(&self, repository: &Repository) -> Result<(), UpstreamError> {
        let target = target(repository, &Endpoint::Base);
        let remote = self.remote(repository);
        let response = self.ping(&remote, &target).await?;
        let status = response.status();
        match status.as_u16() {
            200..=399 | 401 | 403 | 451 => Ok(()),
            429 => {
                let after = retry_after(response.headers(), SystemTime::now());
                self.note_rate_limit(&remote.access, after);
                Err(UpstreamError::RateLimited { target, after })
            }
            _ => Err(unavailable(target, status, None)),
        }
    }

    /// Requests `/v2/` without credentials.
    async fn ping(&self, remote: &Remote, target: &Target) -> Result<Response<()>, UpstreamError> {
        let uri = remote.base.uri(&Endpoint::Base.path());
        let uri = uri.map_err(|error| UpstreamError::protocol(target, error.to_string()))?;
        let transport = self.shared.transport.for_host(&remote.access.repository.host);
        let response = transport
            .send(&Outgoing::new(Method::GET, uri), target, self.timeouts.headers)
            .await?;
        let (head, content) = response.into_parts();
        body::discard(content).await;
        Ok(Response::from_parts(head, ()))
    }

    /// Converts a failed response to an error that quotes the registry's message.
    pub(super) async fn failure(&self, answer: Answer, request: &RegistryRequest<'_>) -> UpstreamError {
        let status = answer.response.status();
        let after = retry_after(answer.response.headers(), SystemTime::now());
        let is_from_cdn = is_from_cdn(request, &answer);
        let target = request.target().at(&answer.uri);
        let (shown, secrets) = (answer.shown, answer.secrets);
        let document = body::peek(answer.response.into_body(), REASON_BYTES_MAX).await;
        match status.as_u16() {
            400 if requires_tls(&document) => UpstreamError::wants_tls(&target),
            // The CDN rejects a link that the registry has just signed. That is an outage, and says nothing about the
            // blob.
            401 | 403 | 404 | 410 if is_from_cdn => unavailable(target, status, after),
            404 | 410 => UpstreamError::NotFound { target },
            status @ (401 | 403 | 412 | 451) => UpstreamError::Denied {
                target,
                status,
                reason: reason(&document, &secrets),
                shown,
                relayed: None,
            },
            429 => UpstreamError::RateLimited {
                target,
                after: after.or_else(|| self.budget(request.repository).spent_for(Instant::now())),
            },
            408 | 500..=599 => unavailable(target, status, after),
            other => UpstreamError::protocol(&target, format!("unexpected status {other}")),
        }
    }
}

fn unavailable(target: Target, status: StatusCode, after: Option<std::time::Duration>) -> UpstreamError {
    UpstreamError::Unavailable {
        target,
        after,
        source: Arc::new(FailureStatus(status.as_u16())),
    }
}

/// Recognizes the messages with which Go's servers, nginx and Apache answer plain HTTP on a TLS port.
fn requires_tls(document: &[u8]) -> bool {
    let text = String::from_utf8_lossy(document).to_ascii_lowercase();
    [
        "http request to an https server",
        "sent to https port",
        "speaking plain http to an ssl-enabled",
    ]
    .iter()
    .any(|phrase| text.contains(phrase))
}

/// Returns the registry's error code and message, shortened. Omits each part that quotes a secret from the request.
/// Square brackets are replaced with parentheses, so that a registry's message cannot pass for a
/// [`Reason`](proto::reason::Reason).
fn reason(document: &[u8], secrets: &Secrets) -> Option<String> {
    let document: ErrorDocument = serde_json::from_slice(document).ok()?;
    let entry = document.errors.first()?;
    let message: String = entry.message.chars().filter(|c| !c.is_control()).take(200).collect();
    let code = entry.code.to_string();
    let text = match [&code, &message].map(|text| secrets.are_quoted_in(text)) {
        [true, _] => return None,
        [false, true] => code,
        [false, false] => format!("{code}: {message}"),
    };
    Some(text.replace('[', "(").replace(']', ")"))
}
