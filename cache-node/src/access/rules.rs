//! The access rules in use, which follow the configuration file.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use daemon::config_file::{self, ConfigFileError};
use daemon::reload::{Current, Reloader, Source};
use daemon::task::TaskSet;
use meta::Visibility;
use meta::view::{self, RESERVED_HOST};
use oci::Repository;
use proto::access_rules::{AccessRules, WrittenAccessRule};
use raft::MetaHandle;
use serde::Deserialize;
use upstream::RegistryClient;

use super::AccessConfig;

/// The keys of `[access]` that are reloaded.
#[derive(Debug)]
pub(crate) struct RuleSettings {
    pub rules: AccessRules,
    /// Whether tokens may be requested with the identity of the machine.
    pub instance_credentials: bool,
}

/// The current access rules. Clones follow the same file.
#[derive(Clone)]
pub(crate) struct Rules {
    reloaded: Current<RuleSettings>,
    /// Applies if the file has been invalid ever since the node read it at its start.
    at_start: Arc<RuleSettings>,
    metadata: MetaHandle,
    /// Knows for which repositories the cache has credentials of its own.
    client: RegistryClient,
}

struct RulesFile(PathBuf);

#[derive(Deserialize)]
struct AccessSection {
    #[serde(default)]
    access: AccessConfig,
}

impl Rules {
    /// Reloads the rules from `file` until `tasks` stop.
    pub(crate) fn start(
        file: PathBuf,
        access: &AccessConfig,
        metadata: MetaHandle,
        client: RegistryClient,
        tasks: &TaskSet,
    ) -> Self {
        Self {
            metadata,
            client,
            reloaded: Reloader::new(RulesFile(file)).start(None, tasks),
            at_start: Arc::new(RuleSettings {
                rules: AccessRules::new(&access.rules),
                instance_credentials: access.instance_credentials,
            }),
        }
    }

    /// Returns the settings in use.
    pub(crate) fn current(&self) -> Arc<RuleSettings> {
        Arc::clone(self.reloaded.borrow().as_ref().unwrap_or(&self.at_start))
    }

    /// Whether a rule makes `repository` private. An invalid pattern counts as a rule for every private repository, and for
    /// every unknown repository that the cache's own credentials could open.
    pub(crate) fn cover(&self, repository: &Repository) -> bool {
        let rules = &self.current().rules;
        let may_be_private = || match view::visibility(&self.metadata.local(), repository) {
            Ok(Some(Visibility::Public { .. })) => false,
            Ok(None) => self.client.has_configured_credential(repository),
            Ok(Some(Visibility::Private { .. })) | Err(_) => true,
        };
        let may_be_meant = || rules.has_gap() && may_be_private();
        repository.host.as_str() != RESERVED_HOST && (rules.rule_for(repository).is_some() || may_be_meant())
    }

    /// Waits until the settings have changed since this clone last waited. Cancel safe.
    pub(crate) async fn changed(&mut self) {
        if self.reloaded.changed().await.is_err() {
            std::future::pending().await
        }
    }
}

impl Source for RulesFile {
    const NAME: &'static str = "access rules";
    const PERIOD: Duration = Duration::from_secs(2);

    type Content = (Vec<WrittenAccessRule>, bool);
    type Value = RuleSettings;
    type Error = ConfigFileError;

    fn read(&self) -> Result<Self::Content, ConfigFileError> {
        let AccessSection { access } = config_file::read(&self.0)?;
        Ok((access.rules, access.instance_credentials))
    }

    fn parse(&self, content: &Self::Content, _: Option<&RuleSettings>) -> Result<RuleSettings, ConfigFileError> {
        let (rules, instance_credentials) = (AccessRules::new(&content.0), content.1);
        for problem in rules.problems() {
            tracing::warn!(problem, "invalid access rule");
        }
        Ok(RuleSettings {
            rules,
            instance_credentials,
        })
    }
}
