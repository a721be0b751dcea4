//! Changes the rules for tags in the Repositories of a Kubernetes cluster.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use proto::object_names::object_name;
use proto::reason::Reason;
use proto::tag_rules::{CONDITION_APPLIED, Edit, WrittenRule};
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use crate::condition::Condition;
use crate::error::{ApiReason, ReportError};
use crate::tags::{Clients, RuleStore};

/// How long the controllers and the cache nodes may take to apply a change. It covers an election of either.
const APPLIED_WITHIN: Duration = Duration::from_secs(20);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Maximum number of attempts to change an object that others change at the same time.
const ATTEMPTS_MAX: usize = 4;

/// The requests for Repositories to the API server. Patches are JSON merge patches.
#[async_trait]
pub trait RepositoryApi: Send + Sync {
    async fn list(&self) -> Result<Vec<Repository>, ReportError>;
    async fn get(&self, name: &str) -> Result<Repository, ReportError>;
    async fn create(&self, object: &Value) -> Result<Repository, ReportError>;
    async fn patch(&self, name: &str, patch: &Value) -> Result<Repository, ReportError>;
}

/// The fields of a Repository that concern its rules.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub struct Repository {
    metadata: Metadata,
    spec: Spec,
    status: Status,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Metadata {
    name: String,
    resource_version: String,
    generation: i64,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
struct Spec {
    name: String,
    tags: Vec<WrittenRule>,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
struct Status {
    conditions: Vec<Condition>,
}

/// The rules in the Repositories.
pub struct Repositories(pub Arc<dyn RepositoryApi>);

#[async_trait]
impl RuleStore for Repositories {
    async fn rules(&self, repository: &oci::Repository) -> Result<Vec<WrittenRule>, ReportError> {
        let objects = self
            .0
            .list()
            .await?
            .into_iter()
            .filter(|object| object.is_of(repository));
        Ok(objects.flat_map(|object| object.spec.tags).collect())
    }

    async fn edit(&self, repository: &oci::Repository, edit: &Edit) -> Result<bool, ReportError> {
        let all = self.0.list().await?;
        let mut objects: Vec<Repository> = all.iter().filter(|object| object.is_of(repository)).cloned().collect();
        if objects.is_empty() {
            if edit.apply(&[]).map_err(ReportError::new)?.is_empty() {
                return Ok(false);
            }
            objects.push(self.create(repository, &all).await?);
        }
        // Users may have created several objects. The rules of the first object come first.
        let (pattern, mut is_changed) = (edit.pattern.to_string(), false);
        for (at, object) in objects.into_iter().enumerate() {
            if at == 0 || object.spec.tags.iter().any(|rule| rule.pattern == pattern) {
                let generation = object.metadata.generation;
                let object = self.change(object, edit).await?;
                is_changed |= object.metadata.generation != generation;
                // An earlier command may have left the rules unapplied.
                if object.metadata.generation != generation
                    || object.condition().is_some()
                    || !object.spec.tags.is_empty()
                {
                    self.wait_until_applied(object).await?;
                }
            }
        }
        Ok(is_changed)
    }

    async fn clients(&self) -> Clients {
        let is_only_for_pulls = |condition: &Condition| Reason::OnlyForPulls.is_in(&condition.message);
        match self.0.list().await {
            Ok(objects) if !objects.iter().filter_map(Repository::condition).any(is_only_for_pulls) => {
                Clients::RewrittenPods
            }
            // An error must not hide that the edit has succeeded, and the advice for mirror mode works in every mode.
            _ => Clients::PodsBehindMirror,
        }
    }
}

impl Repositories {
    /// Creates the object of a repository, under the name that the controllers would choose.
    async fn create(&self, repository: &oci::Repository, all: &[Repository]) -> Result<Repository, ReportError> {
        let repository = repository.to_string();
        let name = object_name(&repository, |name| {
            all.iter().any(|object| object.metadata.name == name)
        });
        let object = json!({
            "apiVersion": "kuik.enix.io/v1alpha1",
            "kind": "Repository",
            "metadata": {"name": name},
            "spec": {"name": repository},
        });
        self.0.create(&object).await
    }

    /// Applies an edit to an object, and returns the object. A patch replaces all rules, so it names the version that
    /// they were read from.
    async fn change(&self, mut object: Repository, edit: &Edit) -> Result<Repository, ReportError> {
        for attempt in 1.. {
            let rules = edit.apply(&object.spec.tags).map_err(ReportError::new)?;
            if rules == object.spec.tags {
                break;
            }
            let Metadata {
                name, resource_version, ..
            } = object.metadata;
            let tags = Some(&rules).filter(|rules| !rules.is_empty());
            let patch = json!({"metadata": {"resourceVersion": resource_version}, "spec": {"tags": tags}});
            match self.0.patch(&name, &patch).await {
                Ok(patched) if patched.spec.tags == rules => return Ok(patched),
                Ok(_) => {
                    return Err(ReportError::new(
                        "the CRD of Repositories is of an earlier release, and has no rules for tags: apply the chart's CRDs",
                    ));
                }
                // An error without a reason was a conflict if the object has changed.
                Err(error) if matches!(error.reason(), None | Some(ApiReason::Conflict)) && attempt < ATTEMPTS_MAX => {
                    object = self.0.get(&name).await?;
                    if object.metadata.resource_version == resource_version {
                        return Err(error);
                    }
                }
                Err(error) => return Err(error),
            }
        }
        Ok(object)
    }

    async fn wait_until_applied(&self, mut object: Repository) -> Result<(), ReportError> {
        let (deadline, generation) = (Instant::now() + APPLIED_WITHIN, object.metadata.generation);
        loop {
            let condition = object
                .condition()
                .filter(|condition| condition.observed_generation >= generation);
            match condition {
                // The mistakes are in settings that somebody else has written.
                Some(condition) if matches!(condition.reason.as_str(), "Applied" | "InvalidSpec") => return Ok(()),
                _ if Instant::now() < deadline => sleep(POLL_INTERVAL).await,
                _ => {
                    let why = condition.map_or("no controller has reported on it", |condition| &condition.message);
                    return Err(ReportError::new(format!(
                        "Repository {} has the change, but it does not apply yet, and the controllers keep trying: {why}",
                        object.metadata.name
                    )));
                }
            }
            object = self.0.get(&object.metadata.name).await?;
        }
    }
}

impl Repository {
    fn is_of(&self, repository: &oci::Repository) -> bool {
        self.spec
            .name
            .parse()
            .is_ok_and(|own: oci::Repository| own == *repository)
    }

    fn condition(&self) -> Option<&Condition> {
        self.status
            .conditions
            .iter()
            .find(|condition| condition.r#type == CONDITION_APPLIED)
    }
}
