//! Executes actions. Nothing else writes objects while the controller runs.

mod credentials;
mod fallback;
mod grants;
mod logged_problems;
mod objects;
mod pods;
mod prefetch;
mod pull_secrets;

use std::collections::BTreeSet;
use std::sync::Arc;

use jiff::Timestamp;
use kube::Client;
use proto::v1::{ChangeDesiredRequest, PlaceRequest};

use crate::cache_nodes::{CacheNodes, CacheNodesError};
use crate::config::Install;
use crate::crd::{CachedImage, Repository};
use crate::kubernetes::events::{Events, Notice};
use crate::metrics;
use crate::plan;
use crate::plan::action::{Action, ObjectKind};
use crate::state::{GrantKey, GrantList, GrantResult, SecretName};

use logged_problems::LoggedProblems;
pub(crate) use pods::restoring_patch;
pub(crate) use prefetch::PrefetchOutcome;

/// The `action` field of events about images and repositories.
const EVENT_ACTION: &str = "Caching";

/// The result of an action.
#[derive(Debug)]
pub(crate) enum Outcome {
    /// Nothing to remember. The watches report any change.
    Done,
    Image(Box<CachedImage>),
    Repository(Box<Repository>),
    /// The cache nodes have acknowledged the change.
    Desired(ChangeDesiredRequest),
    NodeAccessSet(PlaceRequest),
    Granted {
        key: GrantKey,
        result: GrantResult,
        /// All secrets of the pods and their service accounts, also those for other registries.
        tried: BTreeSet<SecretName>,
        /// Event for users, which is only written if the result has changed.
        notice: Option<Notice>,
    },
    /// All grants in the cache at the time of the request or later. `None` if the cache nodes cannot list them.
    GrantsListed {
        grants: Option<GrantList>,
        requested_at: Timestamp,
        n_invalidated: u64,
    },
    Revoked(GrantKey),
    Prefetch(PrefetchOutcome),
}

/// Why an action failed. It is planned again as long as it is due.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ActionError {
    #[error("API server request failed")]
    Api(#[from] kube::Error),
    #[error(transparent)]
    CacheNodes(#[from] CacheNodesError),
    #[error("timed out")]
    Deadline,
    #[error("the webhook does not rewrite the pod")]
    Declined,
}

/// Executes actions. Clones share the connections.
#[derive(Clone)]
pub(crate) struct Executor {
    client: Client,
    cache_nodes: CacheNodes,
    events: Events,
    install: Arc<Install>,
    /// Problems with pull secrets that were logged already.
    logged_problems: LoggedProblems,
}

impl Executor {
    pub(crate) fn new(client: Client, cache_nodes: CacheNodes, install: Install) -> Self {
        let events = Events::new(client.clone());
        Self {
            client,
            cache_nodes,
            events,
            install: Arc::new(install),
            logged_problems: LoggedProblems::default(),
        }
    }

    pub(crate) async fn execute(&self, action: Action) -> Result<Outcome, ActionError> {
        match action {
            Action::CreateRepository { name, repository } => self.create_repository(&name, &repository).await,
            Action::CreateImage {
                name,
                source_image,
                owner,
            } => self.create_image(&name, &source_image, &owner).await,
            Action::AdoptImage { name, owner } => self.adopt_image(&name, &owner).await,
            Action::RemoveFinalizers {
                object: ObjectKind::CachedImage,
                name,
                version,
                kept,
            } => {
                let image = self.set_finalizers(&name, &version, &kept).await?;
                Ok(image.map_or(Outcome::Done, |image| Outcome::Image(Box::new(image))))
            }
            Action::RemoveFinalizers {
                object: ObjectKind::Repository,
                name,
                version,
                kept,
            } => {
                let repository = self.set_finalizers(&name, &version, &kept).await?;
                Ok(repository.map_or(Outcome::Done, |repository| Outcome::Repository(Box::new(repository))))
            }
            Action::ImageStatus {
                name,
                uid,
                status,
                notices,
            } => self.write_image_status(&name, &uid, &status, &notices).await,
            Action::RepositoryStatus { name, status, notices } => {
                self.write_repository_status(&name, &status, &notices).await
            }
            Action::DeleteImage {
                name,
                uid,
                version,
                notice,
            } => self.delete_image(&name, &uid, &version, &notice).await,
            Action::ForceUpdate { name, image } => {
                self.cache_nodes.refresh(&[image], false).await?;
                self.remove_force_update(&name).await
            }
            Action::ChangeDesired(request) => {
                self.cache_nodes.change_desired(plan::parts(request.clone())).await?;
                Ok(Outcome::Desired(request))
            }
            Action::Grant {
                key,
                images,
                secrets,
                accounts,
            } => self.grant(key, &images, secrets, &accounts).await,
            Action::ListGrants { n_invalidated } => {
                let requested_at = Timestamp::now();
                let grants = self.cache_nodes.list_grants().await?;
                Ok(Outcome::GrantsListed {
                    grants,
                    requested_at,
                    n_invalidated,
                })
            }
            Action::Revoke { key } => {
                self.cache_nodes.revoke(&key.namespace, &key.repository).await?;
                Ok(Outcome::Revoked(key))
            }
            Action::SetNodeAccess(request) => {
                // If no quorum has recorded the node access, the heartbeat triggers a resend of everything later.
                let _is_recorded = self.cache_nodes.set_node_access(request.clone()).await?;
                Ok(Outcome::NodeAccessSet(request))
            }
            Action::Update { name, images } => {
                self.cache_nodes.refresh(&images, false).await?;
                self.write_last_update(&name).await
            }
            Action::WriteEvent { about, notice } => {
                self.events.write(&about, EVENT_ACTION, &notice).await;
                Ok(Outcome::Done)
            }
            Action::Untaint { node, notice } => {
                node.untaint(&self.client).await?;
                metrics::untainted(!notice.warning);
                tracing::info!(node = node.name, outcome = notice.text, "startup taint removed");
                self.events.write(&node.reference(), "Untainting", &notice).await;
                Ok(Outcome::Done)
            }
            Action::Restore(restoration) => self.restore(&restoration).await,
            Action::FallBack(fallback) => self.fall_back(fallback).await,
            Action::PullOwnImage(pull) => self.pull_own_image(&pull).await,
            Action::ReleasePod { pod, version, kept } => self.release_pod(&pod, &version, &kept).await,
            Action::Prefetch(action) => self.prefetch(action).await,
        }
    }
}

impl ActionError {
    /// Whether the failure is expected: a conflict, a deleted object or a missing certificate at the start. The next
    /// plan has newer information.
    pub(crate) fn is_expected(&self) -> bool {
        match self {
            Self::Api(kube::Error::Api(status)) => {
                status.is_conflict() || status.is_already_exists() || status.is_not_found()
            }
            // The first plan may be ready before the client certificate.
            Self::CacheNodes(CacheNodesError::NotConnected) => true,
            // The pod has opted out, or the webhook or the cache may be back soon.
            Self::Declined => true,
            _ => false,
        }
    }

    pub(crate) fn report(&self, action: &str) {
        let error = daemon::runtime::one_line(self);
        if self.is_expected() {
            tracing::debug!(error, action, "action conflicted, planning again");
        } else {
            metrics::action_failed();
            tracing::warn!(error, action, "action failed, retrying");
        }
    }
}
