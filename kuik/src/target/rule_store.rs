//! Finds where a cluster has its rules for tags: in the Repositories, or in the cache nodes of `kuik up`.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use oci::Repository;
use proto::tag_rules::{Edit, WrittenRule};
use proto::v1::control_client::ControlClient;
use proto::v1::{GetTagRulesRequest, RepositoryRules, SetTagRulesRequest};
use reports::ReportError;
use reports::repositories::Repositories;
use reports::tags::RuleStore;
use tokio::time::{Instant, sleep};
use tonic::transport::Channel;
use tonic::{Code, Status};

use crate::args::ClusterArguments;
use crate::local::cluster::Cluster;
use crate::local::control::Control;
use crate::local::data_dir::{DataDir, DataDirLock};
use crate::target::kubectl::Kubectl;

/// Timeout of a call to one node. It covers an election.
const CALL_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a change waits for other changes. It covers their calls during an election.
const LOCK_TIMEOUT: Duration = Duration::from_secs(30);
const LOCK_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Returns the rules of the cluster that `arguments` select.
pub(crate) fn of(arguments: &ClusterArguments) -> Result<Arc<dyn RuleStore>, ReportError> {
    Ok(if arguments.is_on_kubernetes() {
        Arc::new(Repositories(Arc::new(Kubectl::new(arguments))))
    } else {
        Arc::new(LocalRules(
            DataDir::find(arguments.data.clone()).map_err(ReportError::new)?,
        ))
    })
}

/// The rules of the cluster in a data directory.
pub(crate) struct LocalRules(pub(crate) DataDir);

impl LocalRules {
    /// Waits for other changes: each replaces all rules of its repository, and would undo a simultaneous one.
    async fn lock(&self) -> Result<DataDirLock, ReportError> {
        let deadline = Instant::now() + LOCK_TIMEOUT;
        while Instant::now() < deadline {
            if let Some(lock) = self.0.try_lock_rules().map_err(ReportError::new)? {
                return Ok(lock);
            }
            sleep(LOCK_POLL_INTERVAL).await;
        }
        Err(ReportError::new(
            "nothing changed, because another command is still changing rules: try again",
        ))
    }

    /// The nodes may have changed since the last call.
    fn control(&self) -> Result<Control, ReportError> {
        let cluster = Cluster::load_existing(&self.0).map_err(ReportError::new)?;
        Control::new(&cluster, &self.0).map_err(ReportError::new)
    }
}

#[async_trait]
impl RuleStore for LocalRules {
    async fn rules(&self, repository: &Repository) -> Result<Vec<WrittenRule>, ReportError> {
        let get = |mut node: ControlClient<Channel>| async move {
            let repository = repository.to_string();
            node.get_tag_rules(GetTagRulesRequest { repository }).await
        };
        let reply = self.control()?.call_any(CALL_TIMEOUT, get).await;
        let rules = reply.map_err(|status| failure(&status))?.into_inner().rules;
        Ok(rules.into_iter().map(Into::into).collect())
    }

    async fn edit(&self, repository: &Repository, edit: &Edit) -> Result<bool, ReportError> {
        let control = self.control()?;
        let _lock = self.lock().await?;
        let before = self.rules(repository).await?;
        let rules = edit.apply(&before).map_err(ReportError::new)?;
        let is_changed = rules != before;
        let request = &SetTagRulesRequest {
            repositories: vec![RepositoryRules {
                repository: repository.to_string(),
                rules: rules.into_iter().map(Into::into).collect(),
            }],
            replace: false,
        };
        let set = |mut node: ControlClient<Channel>| async move { node.set_tag_rules(request.clone()).await };
        let reply = control.call_any(CALL_TIMEOUT, set).await;
        reply.map(|_| is_changed).map_err(|status| failure(&status))
    }
}

fn failure(status: &Status) -> ReportError {
    ReportError::new(match status.code() {
        Code::FailedPrecondition | Code::InvalidArgument => status.message().to_owned(),
        Code::Unimplemented => "the cache nodes are of an earlier release: restart kuik up".to_owned(),
        _ => format!(
            "the cluster must be running and have a quorum, so check kuik status: {}",
            status.message()
        ),
    })
}
