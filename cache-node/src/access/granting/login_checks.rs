//! Checks logins at a source, one after the other, and records a grant for the first that works.

use std::sync::Arc;
use std::time::Duration;

use daemon::runtime::one_line;
use meta::{Command, PutGrant, SetVisibility, Visibility, view};
use oci::{ImageReference, Repository};
use raft::MetaHandle;
use tokio::time::timeout;
use upstream::{Identity, Phase, RegistryClient, UpstreamError};

use super::{CREDENTIALS_MAX, GrantError, GrantOutcome, OfferedCredential, write};
use crate::access::keys::KeyRing;
use crate::access::rules::Rules;

/// No further logins are checked after this many requests without a response, because the source would not respond to
/// further requests either.
const NO_ANSWERS_MAX: usize = 3;

/// Checks logins at source registries.
#[derive(Clone)]
pub(super) struct LoginChecks {
    pub(super) metadata: MetaHandle,
    pub(super) keys: Arc<KeyRing>,
    pub(super) rules: Rules,
    pub(super) client: RegistryClient,
    /// Timeout of one request.
    pub(super) timeout: Duration,
}

/// The source's response to one login.
enum LoginResult {
    Accepted,
    Refused(String),
    /// The image does not exist, or the source hides it from this login.
    NotFound(String),
    NoAnswer(NoAnswer),
}

/// A source did not show whether it accepts a login.
pub(super) struct NoAnswer {
    pub(super) reason: String,
    /// The source has not failed, and may respond later.
    pub(super) is_slow: bool,
}

impl LoginChecks {
    /// Requests `image`, first without credentials, then with each credential in order. Returns [`NoAnswer`] if no
    /// login worked, but the source did not respond to a login that might have worked.
    pub(super) async fn grant(
        &self,
        namespace: &str,
        image: &ImageReference,
        credentials: &[OfferedCredential],
    ) -> Result<Result<GrantOutcome, NoAnswer>, GrantError> {
        // A configured credential opens a repository to everyone, unless an access rule covers it.
        let has_rule = self.rules.cover(&image.repository);
        let without_grant = if !has_rule && self.client.has_configured_credential(&image.repository) {
            Identity::Known
        } else {
            Identity::Anonymous
        };
        let mut no_answers = Vec::new();
        let mut last_reason = match self.check(without_grant, image).await {
            // The source would accept any login, so the rule alone decides.
            LoginResult::Accepted if has_rule => return Ok(Ok(GrantOutcome::Public)),
            LoginResult::Accepted => return self.record_public(&image.repository).await.map(Ok),
            // A public repository stays public until its source refuses an anonymous request.
            LoginResult::NoAnswer(no_answer) if self.is_public(&image.repository)? => return Ok(Err(no_answer)),
            LoginResult::NoAnswer(no_answer) => {
                no_answers.push(no_answer);
                String::new()
            }
            LoginResult::Refused(reason) | LoginResult::NotFound(reason) => reason,
        };
        if self.keys.active().is_none() {
            return Ok(Ok(GrantOutcome::NoKey));
        }
        for credential in credentials.iter().take(CREDENTIALS_MAX) {
            if no_answers.len() >= NO_ANSWERS_MAX {
                break;
            }
            let identity = Identity::As(Arc::new(credential.login.credential()));
            match self.check(identity, image).await {
                LoginResult::Accepted => return self.record(namespace, &image.repository, credential).await.map(Ok),
                LoginResult::Refused(reason) => last_reason = reason,
                // Some registries return "not found" instead of a refusal. A deleted image must not end an existing
                // grant.
                LoginResult::NotFound(reason) if self.has_grant(namespace, &image.repository) => {
                    no_answers.push(NoAnswer { reason, is_slow: false });
                }
                LoginResult::NotFound(reason) => last_reason = reason,
                LoginResult::NoAnswer(no_answer) => no_answers.push(no_answer),
            }
        }
        let is_slow = no_answers.iter().any(|no_answer| no_answer.is_slow);
        Ok(match no_answers.pop() {
            Some(NoAnswer { reason, .. }) => Err(NoAnswer { reason, is_slow }),
            None => Ok(GrantOutcome::Refused { reason: last_reason }),
        })
    }

    async fn check(&self, identity: Identity, image: &ImageReference) -> LoginResult {
        let client = self.client.with_identity(identity);
        let reference = image.manifest();
        let request = client.head_manifest(&image.repository, &reference);
        let no_answer = |reason, is_slow| LoginResult::NoAnswer(NoAnswer { reason, is_slow });
        match timeout(self.timeout, request).await {
            Ok(Ok(_)) => LoginResult::Accepted,
            Ok(Err(error @ UpstreamError::Denied { .. })) => LoginResult::Refused(one_line(&error)),
            Ok(Err(error @ UpstreamError::NotFound { .. })) => LoginResult::NotFound(one_line(&error)),
            Ok(Err(error)) => no_answer(one_line(&error), may_respond_later(&error)),
            Err(_) => {
                let host = &image.repository.host;
                no_answer(format!("request to {host} timed out after {:?}", self.timeout), true)
            }
        }
    }

    async fn record_public(&self, repository: &Repository) -> Result<GrantOutcome, GrantError> {
        let repository = repository.clone();
        let public = true;
        write(
            &self.metadata,
            Command::SetVisibility(SetVisibility { repository, public }),
        )
        .await?;
        Ok(GrantOutcome::Public)
    }

    async fn record(
        &self,
        namespace: &str,
        repository: &Repository,
        credential: &OfferedCredential,
    ) -> Result<GrantOutcome, GrantError> {
        let Some(encrypted) = self.keys.encrypt(&credential.login) else {
            return Ok(GrantOutcome::NoKey);
        };
        let grant = PutGrant {
            namespace: namespace.to_owned(),
            repository: repository.clone(),
            credential: encrypted.id,
            sealed: encrypted.bytes,
            key_id: encrypted.key_id,
            origin: credential.origin.clone(),
        };
        write(&self.metadata, Command::PutGrant(grant)).await?;
        tracing::info!(namespace, %repository, origin = credential.origin, "grant recorded");
        Ok(GrantOutcome::Granted {
            origin: credential.origin.clone(),
        })
    }

    fn is_public(&self, repository: &Repository) -> Result<bool, meta::ReadError> {
        let visibility = view::visibility(&self.metadata.local(), repository)?;
        Ok(matches!(visibility, Some(Visibility::Public { .. })))
    }

    fn has_grant(&self, namespace: &str, repository: &Repository) -> bool {
        view::grant(&self.metadata.local(), repository, namespace).is_ok_and(|grant| grant.is_some())
    }
}

/// Whether the source may still respond. After a rate limit, a longer timeout does not help.
fn may_respond_later(error: &UpstreamError) -> bool {
    matches!(error, UpstreamError::Timeout { phase, .. } if *phase != Phase::RateLimit)
}
