//! Grants a namespace access to a private repository: checks credentials at the source, and stores those that
//! work, encrypted.
//!
//! The controller gets its answer within seconds. A slower source is queried again in the background, with the timeouts
//! of a pull. If it accepts a credential then, the grant is recorded as well, and the controller finds it at its next
//! request.

mod background_checks;
mod login_checks;

use std::sync::Arc;
use std::time::Duration;

use daemon::runtime::one_line;
use daemon::task::TaskSet;
use meta::{ACCESS_AT_ONCE_MAX, Command, Outcome, RepositoryItem, RevokeGrants, view};
use oci::{ImageReference, Repository};
use raft::MetaHandle;
use upstream::{RetryPolicy, Timeouts};

pub(crate) use super::encryption::Login;
use super::keys::KeyRing;
use super::rules::Rules;
use crate::sources::Sources;
use background_checks::{BackgroundCheck, BackgroundChecks};
use login_checks::LoginChecks;

/// Timeout of one check while the controller waits. A source that does not respond must not delay the other images.
const CHECK_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum number of credentials that are checked for one image. A pod names a few pull secrets.
pub(crate) const CREDENTIALS_MAX: usize = 64;
/// Grants read at a time when all grants of a namespace are revoked.
const PAGE: usize = 1000;

/// A login from a pull secret, offered for a grant.
#[derive(Clone)]
pub(crate) struct OfferedCredential {
    pub login: Login,
    /// The Secret that holds the login: `namespace/secret`.
    pub origin: String,
}

/// The result of a request for a grant.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum GrantOutcome {
    /// The source needs no credentials, so none can earn a grant.
    Public,
    /// The namespace has a grant, with the credential from `origin`.
    Granted { origin: String },
    /// The source accepts none of the credentials. `reason` is its last refusal.
    Refused { reason: String },
    /// The source does not respond.
    Unreachable { reason: String },
    /// The cache nodes have no key to encrypt credentials with.
    NoKey,
}

/// Why grants cannot be read or recorded.
#[derive(Debug, thiserror::Error)]
pub(crate) enum GrantError {
    /// The cluster could not commit the grant.
    #[error("record a grant")]
    Write(#[from] raft::WriteError),
    /// The state is not up to date.
    #[error("read grants")]
    Behind(#[from] raft::ReadError),
    /// The state is unreadable.
    #[error("read grants")]
    Read(#[from] meta::ReadError),
    /// The replicated state machine rejected the grant.
    #[error("record a grant")]
    Rejected(#[from] meta::Rejected),
}

/// Grants and revokes access to private repositories.
pub(crate) struct Granting {
    metadata: MetaHandle,
    /// Checks with a short timeout, while the controller waits.
    quick: LoginChecks,
    /// Checks with the timeouts of a pull, in the background.
    patient: LoginChecks,
    background_checks: BackgroundChecks,
}

impl Granting {
    /// Creates the service. It checks credentials at `sources`, encrypts them with `keys` and records them in
    /// `metadata`. Checks at slow sources continue in `tasks`.
    pub(crate) fn new(
        metadata: MetaHandle,
        keys: Arc<KeyRing>,
        rules: &Rules,
        sources: &Sources,
        tasks: &TaskSet,
    ) -> Self {
        // With the stored credentials, the grant of one namespace would make a repository look public.
        let client = sources.client().without_granted();
        let configured = client.timeouts();
        let login_checks = |timeouts: Timeouts, timeout| LoginChecks {
            metadata: metadata.clone(),
            keys: Arc::clone(&keys),
            rules: rules.clone(),
            client: client.with_timeouts(timeouts),
            timeout,
        };
        let quick = Timeouts {
            headers: CHECK_TIMEOUT,
            no_progress: CHECK_TIMEOUT,
            retry: RetryPolicy::NEVER,
        };
        let patient = Timeouts {
            retry: RetryPolicy::NEVER,
            ..configured.clone()
        };
        Self {
            quick: login_checks(quick, CHECK_TIMEOUT),
            patient: login_checks(patient, configured.document()),
            background_checks: BackgroundChecks::new(tasks.clone()),
            metadata,
        }
    }

    /// Requests `image` from its source, first without credentials, then with each credential in order. Records a grant
    /// with the credentials that work. If the source is slow, the check continues after this has returned.
    ///
    /// # Errors
    /// [`GrantError`] if the grant cannot be recorded.
    pub(crate) async fn grant(
        &self,
        namespace: &str,
        image: &ImageReference,
        credentials: &[OfferedCredential],
    ) -> Result<GrantOutcome, GrantError> {
        let outcome = self.quick.grant(namespace, image, credentials).await?;
        Ok(outcome.unwrap_or_else(|no_answer| {
            if no_answer.is_slow {
                self.check_in_background(namespace, image, credentials.to_vec());
            }
            GrantOutcome::Unreachable {
                reason: no_answer.reason,
            }
        }))
    }

    fn check_in_background(&self, namespace: &str, image: &ImageReference, credentials: Vec<OfferedCredential>) {
        let check = BackgroundCheck {
            namespace: namespace.to_owned(),
            image: image.clone(),
            logins: credentials.iter().map(|credential| credential.login.clone()).collect(),
        };
        let (login_checks, namespace, image) = (self.patient.clone(), namespace.to_owned(), image.clone());
        self.background_checks.run(check, async move {
            match login_checks.grant(&namespace, &image, &credentials).await {
                Ok(Ok(outcome)) => tracing::debug!(namespace, %image, ?outcome, "slow source responded"),
                Ok(Err(no_answer)) => {
                    tracing::debug!(namespace, %image, reason = no_answer.reason, "slow source did not respond")
                }
                // The controller sends the request again.
                Err(error) => tracing::warn!(namespace, %image, error = one_line(&error), "grant not recorded"),
            }
        });
    }

    /// Revokes the grant of a namespace for one repository, or all its grants.
    ///
    /// # Errors
    /// [`GrantError`].
    pub(crate) async fn revoke(&self, namespace: &str, repository: Option<&Repository>) -> Result<(), GrantError> {
        self.background_checks.cancel(namespace, repository);
        let repositories = match repository {
            Some(repository) => vec![repository.clone()],
            None => {
                self.metadata.linearizable().await?;
                self.repositories_of(namespace)?
            }
        };
        for chunk in repositories.chunks(ACCESS_AT_ONCE_MAX) {
            let revoked = Command::RevokeGrants(RevokeGrants {
                namespace: namespace.to_owned(),
                repositories: chunk.iter().cloned().map(RepositoryItem).collect(),
            });
            write(&self.metadata, revoked).await?;
        }
        Ok(())
    }

    fn repositories_of(&self, namespace: &str) -> Result<Vec<Repository>, meta::ReadError> {
        let state = self.metadata.local();
        let mut repositories = Vec::new();
        let mut page = view::list_grants(&state, None, PAGE)?;
        while let Some(last) = page.last().cloned() {
            let own = page.into_iter().filter(|grant| grant.namespace == namespace);
            repositories.extend(own.map(|grant| grant.repository));
            page = view::list_grants(&state, Some((&last.repository, &last.namespace)), PAGE)?;
        }
        Ok(repositories)
    }
}

async fn write(metadata: &MetaHandle, command: Command) -> Result<Outcome, GrantError> {
    Ok(metadata.write(command).await?.accepted()?)
}
