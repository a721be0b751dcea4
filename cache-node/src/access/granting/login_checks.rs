//! Checks logins at a source, one after the other, and records a grant with those that work.

use std::sync::Arc;
use std::time::Duration;

use daemon::runtime::one_line;
use meta::{
    Command, FURTHER_LOGINS_MAX, FeatureLevel, FurtherLogin, GrantRecord, PutGrant, SetVisibility, Visibility, view,
};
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
        for (at, credential) in credentials.iter().take(CREDENTIALS_MAX).enumerate() {
            if no_answers.len() >= NO_ANSWERS_MAX {
                break;
            }
            match self.check_login(credential, image).await {
                LoginResult::Accepted => {
                    let further = self
                        .further_logins(namespace, credential, &credentials[at + 1..], image)
                        .await?;
                    return self
                        .record(namespace, &image.repository, credential, further)
                        .await
                        .map(Ok);
                }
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

    /// Returns the other logins that the source accepts. A container runtime that uses the cache as a mirror may send any
    /// login of its namespace. A login of the existing grant stays until the source refuses it.
    async fn further_logins(
        &self,
        namespace: &str,
        first: &OfferedCredential,
        others: &[OfferedCredential],
        image: &ImageReference,
    ) -> Result<Vec<FurtherLogin>, GrantError> {
        let mut further = Vec::new();
        if view::feature_level(&self.metadata.local())? < FeatureLevel::VERSIONS {
            return Ok(further);
        }
        let recorded = self.recorded_logins(namespace, &image.repository)?;
        let (mut checked, mut is_answering) = (vec![&first.login], true);
        for credential in others.iter().take(FURTHER_LOGINS_MAX).chain(&recorded) {
            if checked.contains(&&credential.login) || further.len() == FURTHER_LOGINS_MAX {
                continue;
            }
            checked.push(&credential.login);
            let mut stays = recorded.iter().any(|known| known.login == credential.login);
            if is_answering {
                match self.check_login(credential, image).await {
                    LoginResult::Accepted => stays = true,
                    LoginResult::Refused(_) | LoginResult::NotFound(_) => stays = false,
                    LoginResult::NoAnswer(_) => is_answering = false,
                }
            }
            if stays && let Some(encrypted) = self.keys.encrypt(&credential.login) {
                further.push(FurtherLogin {
                    credential: encrypted.id,
                    sealed: encrypted.bytes,
                    key_id: encrypted.key_id,
                    origin: credential.origin.clone(),
                });
            }
        }
        Ok(further)
    }

    fn recorded_logins(&self, namespace: &str, repository: &Repository) -> Result<Vec<OfferedCredential>, GrantError> {
        let (state, mut logins) = (self.metadata.local(), Vec::new());
        let grant = view::grant(&state, repository, namespace)?;
        for id in grant.iter().flat_map(GrantRecord::credentials) {
            if let Some(stored) = view::credential(&state, id)?
                && let Some(login) = self.keys.decrypt(id, &stored.key_id, &stored.sealed)
            {
                let origin = stored.origin;
                logins.push(OfferedCredential { login, origin });
            }
        }
        Ok(logins)
    }

    /// Checks a login with an image. If the source has deleted an image that the cache still has, the list of tags shows
    /// whether the login may read the repository, provided that the list needs a login.
    async fn check_login(&self, credential: &OfferedCredential, image: &ImageReference) -> LoginResult {
        let identity = || Identity::As(Arc::new(credential.login.credential()));
        let result = self.check(identity(), image).await;
        let is_cached = || view::usage(&self.metadata.local(), &image.normalized()).is_ok_and(|usage| usage.is_some());
        if matches!(result, LoginResult::NotFound(_))
            && is_cached()
            && matches!(
                self.check_tags(identity(), &image.repository).await,
                LoginResult::Accepted
            )
            && matches!(
                self.check_tags(Identity::Anonymous, &image.repository).await,
                LoginResult::Refused(_)
            )
        {
            return LoginResult::Accepted;
        }
        result
    }

    async fn check(&self, identity: Identity, image: &ImageReference) -> LoginResult {
        let (client, reference) = (self.client.with_identity(identity), image.manifest());
        self.result_of(&image.repository, client.head_manifest(&image.repository, &reference))
            .await
    }

    async fn check_tags(&self, identity: Identity, repository: &Repository) -> LoginResult {
        let client = self.client.with_identity(identity);
        self.result_of(repository, client.list_tags(repository, Some(1), None))
            .await
    }

    async fn result_of<T>(
        &self,
        repository: &Repository,
        request: impl Future<Output = Result<T, UpstreamError>>,
    ) -> LoginResult {
        let no_answer = |reason, is_slow| LoginResult::NoAnswer(NoAnswer { reason, is_slow });
        match timeout(self.timeout, request).await {
            Ok(Ok(_)) => LoginResult::Accepted,
            Ok(Err(error @ UpstreamError::Denied { .. })) if !error.is_refusal_by_policy() => {
                LoginResult::Refused(one_line(&error))
            }
            Ok(Err(error @ UpstreamError::NotFound { .. })) => LoginResult::NotFound(one_line(&error)),
            Ok(Err(error)) => no_answer(one_line(&error), may_respond_later(&error)),
            Err(_) => {
                let host = &repository.host;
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
        further: Vec<FurtherLogin>,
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
            further,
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
