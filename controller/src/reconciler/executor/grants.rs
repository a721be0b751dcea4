//! Requests grants from the cache nodes, with the credentials from pull secrets.

use std::collections::BTreeSet;
use std::time::Duration;

use proto::v1::{Admission, Credential, GrantOutcome, GrantReply, GrantRequest};
use tokio::time::Instant;

use super::pull_secrets::{Reader, Skipped};
use super::{ActionError, Executor, Outcome};
use crate::image::Image;
use crate::kubernetes::events::Notice;
use crate::state::{GrantKey, GrantResult, SecretName};

/// No further image is tried after this time. The last attempt and the check for an existing admission have their own
/// timeouts, and still end before the action times out.
const TRYING_MAX: Duration = Duration::from_secs(15);

impl Executor {
    pub(super) async fn grant(
        &self,
        key: GrantKey,
        images: &[String],
        secrets: Vec<SecretName>,
        accounts: &[String],
    ) -> Result<Outcome, ActionError> {
        let mut reader = Reader::new(self.client.clone(), self.logged_problems.clone());
        let mut all_secrets = secrets;
        all_secrets.extend(reader.secrets_of_accounts(&key.namespace, accounts).await?);
        let mut unique = BTreeSet::new();
        all_secrets.retain(|secret| unique.insert(secret.clone()));
        let Some(parsed) = images.first().and_then(|image| Image::parse(image).ok()) else {
            return Ok(Outcome::Done);
        };
        let credentials = reader.credentials(&all_secrets, parsed.repository()).await?;
        let (result, notice) = match (credentials.is_empty(), reader.skipped()) {
            (false, _) => self.try_images(&key, images, &credentials).await?,
            (true, Skipped::Nothing) => (GrantResult::NoSecret, None),
            (true, Skipped::Unreadable) => (GrantResult::SecretUnreadable, None),
            (true, Skipped::Failed(error)) => return Err(error.into()),
        };
        Ok(Outcome::Granted {
            key,
            result,
            tried: unique,
            notice,
        })
    }

    /// Tries one image after the other, until the source accepts one or further attempts make no sense.
    async fn try_images(
        &self,
        key: &GrantKey,
        images: &[String],
        credentials: &[Credential],
    ) -> Result<(GrantResult, Option<Notice>), ActionError> {
        let until = Instant::now() + TRYING_MAX;
        let mut refusal = None;
        for image in images {
            if refusal.is_some() && Instant::now() >= until {
                break;
            }
            let request = GrantRequest {
                namespace: key.namespace.clone(),
                reference: image.clone(),
                credentials: credentials.to_vec(),
            };
            let reply = self.cache_nodes.grant(request).await?;
            if reply.outcome() != GrantOutcome::Refused {
                return Ok(self.grant_result(key, image, &reply, credentials).await);
            }
            // Report the most promising image.
            refusal.get_or_insert((image, reply));
        }
        Ok(match refusal {
            Some((image, reply)) => self.grant_result(key, image, &reply, credentials).await,
            None => (GrantResult::NoSecret, None),
        })
    }

    async fn grant_result(
        &self,
        key: &GrantKey,
        image: &str,
        reply: &GrantReply,
        credentials: &[Credential],
    ) -> (GrantResult, Option<Notice>) {
        let namespace = &key.namespace;
        let refused = |what: &str| {
            let tried: Vec<&str> = credentials
                .iter()
                .map(|credential| credential.origin.as_str())
                .collect();
            let text = format!("{image} for namespace {namespace}: {what}; tried {}", tried.join(", "));
            Some(Notice::warning("CredentialsRefused", text))
        };
        match reply.outcome() {
            GrantOutcome::Granted => {
                let text = format!(
                    "namespace {namespace} may use {} with secret {}",
                    key.repository, reply.origin
                );
                (GrantResult::Granted, Some(Notice::normal("CredentialsAccepted", text)))
            }
            GrantOutcome::Public => (GrantResult::Public, None),
            GrantOutcome::Refused => {
                let is_admitted = self.is_admitted(namespace, image).await;
                let result = if is_admitted {
                    GrantResult::GracePeriod
                } else {
                    GrantResult::Refused
                };
                (result, refused("the source refuses all pull secrets"))
            }
            GrantOutcome::NoKey => (
                GrantResult::Refused,
                refused("the cache nodes have no key to encrypt credentials with"),
            ),
            GrantOutcome::Unreachable | GrantOutcome::Unspecified => {
                // While a source is unavailable, its earlier grants stay valid.
                let is_admitted = self.is_admitted(namespace, image).await;
                let result = if is_admitted {
                    GrantResult::Granted
                } else {
                    GrantResult::Unreachable
                };
                (result, None)
            }
        }
    }

    async fn is_admitted(&self, namespace: &str, image: &str) -> bool {
        matches!(self.cache_nodes.admit(namespace, image).await, Ok(Admission::Admitted))
    }
}
