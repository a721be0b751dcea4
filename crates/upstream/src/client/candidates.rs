//! Tries the credentials for a repository in turn, until the registry accepts one.
//!
//! Configured credentials come first, in the order of the kubelet: the most specific entry, then the other entries for
//! the repository. Granted credentials follow. Rejected credentials are remembered, see [`CredentialStates`], and come
//! last. Like the kubelet, the client also tries the next credential after a "not found": some registries return that
//! to clients that must not know that a repository exists.

use std::sync::Arc;

use http::{Method, StatusCode};
use oci::Endpoint;
use tokio::time::Instant;

use super::exchange::RegistryRequest;
use super::{GrantedCredentials, Identity, RegistryClient, Remote};
use crate::auth::{Authorization, Scheme};
use crate::config::Credential;
use crate::config::credential_state::{Access, CredentialStates, Rejection, Turn};
use crate::error::{Shown, Target, UpstreamError};
use crate::transport::Answer;
use crate::transport::body;
use crate::transport::secrets::Secrets;

/// Maximum number of configured credentials tried for one request. Rejected credentials come last in the next request,
/// so every credential is tried eventually.
const CONFIGURED_MAX: usize = 8;

/// A response with any status, and the authorization that was sent last.
pub(super) type Exchanged = Result<(Answer, Option<Authorization>), UpstreamError>;

/// A credential, or none, to try for a request.
pub(super) struct Candidate {
    pub(super) access: Access,
    credential: CredentialSource,
}

/// The source of a credential, which learns whether the registry accepted it.
enum CredentialSource {
    Configured(Arc<CredentialStates>),
    Granted(Arc<dyn GrantedCredentials>),
    /// There is no credential, or the caller passed it: no other is tried.
    Fixed,
}

impl RegistryClient {
    /// Sends the request with each credential in turn. The response may have any status.
    pub(super) async fn exchange_with_all(
        &self,
        mut remote: Remote,
        request: &RegistryRequest<'_>,
        target: &Target,
    ) -> Exchanged {
        if let Some(cause) = &remote.unusable {
            return Err(UpstreamError::protocol(target, cause.as_str()));
        }
        if let Some(granted) = &self.granted {
            granted.prepare(request.repository).await;
        }
        // The result to return if no later credential succeeds: "not found", else the last denial.
        let mut fallback: Option<Exchanged> = None;
        let mut not_found: Vec<Candidate> = Vec::new();
        for candidate in self.candidates(&remote) {
            if fallback.is_some() && matches!(candidate.credential, CredentialSource::Fixed) {
                break;
            }
            let turn = candidate.turn().await;
            if matches!(turn, Turn::Over) {
                continue;
            }
            if fallback.as_ref().is_some_and(is_rejection) {
                discard(fallback.take()).await;
            }
            remote.access = candidate.access.clone();
            let result = self.exchange_with_one(request, &remote, target).await;
            self.report_outcome(request, &candidate, &result);
            if is_not_found(&result) {
                not_found.push(candidate);
            } else if is_success(&result) || (fallback.is_none() && !is_rejection(&result)) {
                not_found.iter().for_each(Candidate::try_last);
                discard(fallback).await;
                return result;
            } else if !is_rejection(&result) {
                // A failure now does not contradict the earlier "not found".
                discard(Some(result)).await;
                break;
            }
            match fallback {
                None => fallback = Some(result),
                Some(_) => discard(Some(result)).await,
            }
        }
        fallback.unwrap_or_else(|| Err(UpstreamError::protocol(target, "no usable credential")))
    }

    /// Sends the request with the credential in `remote`, and adds to the response which credential was sent.
    async fn exchange_with_one(&self, request: &RegistryRequest<'_>, remote: &Remote, target: &Target) -> Exchanged {
        let access = &remote.access;
        // Boxed, since callers store this future within their own: unboxed it would take up much of a thread's stack.
        match Box::pin(self.exchange_as(request, remote, target)).await {
            Ok((answer, authorization)) => {
                let answer = Answer {
                    shown: access.shown_by(authorization.as_ref()),
                    secrets: Secrets::of(
                        access.credential.as_deref(),
                        authorization.as_ref().map(|sent| &sent.header),
                    ),
                    ..answer
                };
                Ok((answer, authorization))
            }
            Err(error) => {
                // This is the token server's rate limit; `send` records the registry's own.
                if let UpstreamError::RateLimited { after, .. } = &error {
                    self.note_rate_limit(access, *after);
                }
                Err(error.denied_by(target, &access.shown(), access.is_held_back()))
            }
        }
    }

    /// Returns the credentials to try for `remote`, in order. Never empty.
    pub(super) fn candidates(&self, remote: &Remote) -> Vec<Candidate> {
        let with = |credential: &Arc<Credential>| Access {
            credential: Some(Arc::clone(credential)),
            ..remote.access.clone()
        };
        let only = |access| Candidate {
            access,
            credential: CredentialSource::Fixed,
        };
        match &self.identity {
            Identity::Anonymous => vec![only(remote.access.clone())],
            Identity::As(credential) => vec![only(with(credential))],
            Identity::Known => {
                let (rejected, mut candidates) = self.configured_for(remote, with);
                candidates.extend(self.granted_to(remote, with));
                candidates.extend(rejected);
                // The last attempt is anonymous. It keeps the configured entry, so that error messages can name the
                // entry while all credentials are held back.
                candidates.push(only(Access {
                    entry: remote.configured.first().map(|entry| entry.scope.clone()),
                    ..remote.access.clone()
                }));
                candidates
            }
        }
    }

    /// Returns the configured credentials in two lists: previously rejected, and not rejected.
    fn configured_for(
        &self,
        remote: &Remote,
        with: impl Fn(&Arc<Credential>) -> Access,
    ) -> (Vec<Candidate>, Vec<Candidate>) {
        let states = self.shared.config().credentials.credential_states();
        let usable = states.usable(&remote.access, &remote.configured, Instant::now());
        let candidate = |entry: docker_config::Entry| Candidate {
            access: Access {
                entry: Some(entry.scope),
                ..with(&entry.credential)
            },
            credential: CredentialSource::Configured(Arc::clone(&states)),
        };
        let (rejected, others): (Vec<_>, Vec<_>) = usable.into_iter().partition(|(was_rejected, _)| *was_rejected);
        let n_left = CONFIGURED_MAX.saturating_sub(others.len());
        let candidates = |entries: Vec<(bool, docker_config::Entry)>, most| {
            let entries = entries.into_iter().take(most);
            entries.map(|(_, entry)| candidate(entry)).collect()
        };
        (candidates(rejected, n_left), candidates(others, CONFIGURED_MAX))
    }

    fn granted_to(&self, remote: &Remote, with: impl Fn(&Arc<Credential>) -> Access) -> Vec<Candidate> {
        let Some(granted) = &self.granted else {
            return Vec::new();
        };
        let candidate = |credential| Candidate {
            access: Access {
                is_for_registry_only: granted.are_for_registry_only(&remote.access.repository),
                ..with(&credential)
            },
            credential: CredentialSource::Granted(Arc::clone(granted)),
        };
        let credentials = granted.of(&remote.access.repository);
        credentials.into_iter().map(candidate).collect()
    }

    /// Reports to the source of the credential whether the registry accepted it.
    fn report_outcome(&self, request: &RegistryRequest<'_>, candidate: &Candidate, result: &Exchanged) {
        match &candidate.credential {
            CredentialSource::Configured(states) => match outcome(result) {
                Some(Outcome::Rejected(rejection)) => states.refused(&candidate.access, rejection, Instant::now()),
                Some(Outcome::Accepted { is_proof }) => states.worked(&candidate.access, is_proof),
                None => {}
            },
            CredentialSource::Granted(granted) if is_rejection(result) => {
                if !is_followed_by_get(request, result)
                    && let Some(credential) = candidate.access.credential.as_deref()
                {
                    granted.refused(request.repository, credential);
                }
                return;
            }
            CredentialSource::Granted(_) | CredentialSource::Fixed => {}
        }
        let is_content = matches!(request.endpoint, Endpoint::Manifest { .. } | Endpoint::Blob { .. });
        if let (Some(granted), Ok((answer, authorization))) = (&self.granted, result)
            && is_content
            && answer.response.status().is_success()
            && authorization.as_ref().is_none_or(Authorization::is_anonymous)
        {
            granted.public(request.repository);
        }
    }
}

impl Candidate {
    async fn turn(&self) -> Turn {
        match &self.credential {
            CredentialSource::Configured(states) => states.turn(&self.access).await,
            CredentialSource::Granted(_) | CredentialSource::Fixed => Turn::Free,
        }
    }

    /// Tries this credential last from now on: it got a "not found" where another credential succeeded.
    fn try_last(&self) {
        if let CredentialSource::Configured(states) = &self.credential {
            states.refused(&self.access, Rejection::Repository, Instant::now());
        }
    }
}

async fn discard(result: Option<Exchanged>) {
    if let Some(Ok((answer, _))) = result {
        body::discard(answer.response.into_body()).await;
    }
}

fn is_success(result: &Exchanged) -> bool {
    matches!(result, Ok((answer, _)) if answer.response.status().is_success())
}

fn is_not_found(result: &Exchanged) -> bool {
    matches!(result, Ok((answer, _)) if answer.from_requested_host && answer.response.status() == StatusCode::NOT_FOUND)
}

/// Returns true if a `HEAD` for a manifest was forbidden. The following `GET` shows whether the credential is valid.
fn is_followed_by_get(request: &RegistryRequest<'_>, result: &Exchanged) -> bool {
    let is_forbidden =
        matches!(result, Ok((answer, _authorization)) if answer.response.status() == StatusCode::FORBIDDEN);
    is_forbidden && request.method == Method::HEAD && matches!(request.endpoint, Endpoint::Manifest { .. })
}

/// Returns true if the registry or its token server rejected the credential.
fn is_rejection(result: &Exchanged) -> bool {
    match result {
        Ok((answer, _)) => answer.from_requested_host && matches!(answer.response.status().as_u16(), 401 | 403),
        Err(UpstreamError::Denied { .. }) => true,
        Err(_) => false,
    }
}

/// Whether a registry accepted the credential of a request.
enum Outcome {
    Rejected(Rejection),
    /// Accepted. `is_proof` if this request sent the credential and did not reuse an earlier token.
    Accepted {
        is_proof: bool,
    },
}

fn outcome(result: &Exchanged) -> Option<Outcome> {
    let (answer, sent) = match result {
        Ok((answer, authorization)) => (answer, authorization.as_ref()),
        Err(UpstreamError::Denied {
            status: 401,
            shown: Shown::Credentials(_),
            ..
        }) => return Some(Outcome::Rejected(Rejection::Password)),
        Err(UpstreamError::Denied { .. }) => return Some(Outcome::Rejected(Rejection::Repository)),
        Err(_) => return None,
    };
    if let Some(sent) = sent.filter(|sent| sent.is_rejected) {
        return Some(Outcome::Rejected(if sent.is_new {
            Rejection::Password
        } else {
            Rejection::Earlier
        }));
    }
    let is_login = sent.is_some_and(|sent| matches!(sent.scheme, Scheme::Basic | Scheme::RegistryToken));
    match answer.response.status() {
        StatusCode::UNAUTHORIZED if answer.from_requested_host && is_login => Some(Outcome::Rejected(Rejection::Login)),
        StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN if answer.from_requested_host => {
            Some(Outcome::Rejected(Rejection::Repository))
        }
        status if status.is_success() || status == StatusCode::NOT_FOUND => Some(Outcome::Accepted {
            is_proof: sent.is_some_and(|sent| sent.is_new && !sent.is_anonymous()),
        }),
        _ => None,
    }
}
