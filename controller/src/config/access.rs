//! The `[access]` section, which is reloaded: the same rules that the cache nodes have.

use std::path::PathBuf;
use std::time::Duration;

use daemon::config_file::{self, ConfigFileError};
use daemon::reload::Source;
use proto::access_rules::{AccessRules, WrittenAccessRule};
use serde::Deserialize;

#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct RawAccess {
    /// The same access rules as the cache nodes have. They are reloaded. Chart: `access.rules`.
    #[serde(default)]
    pub(super) rules: Vec<WrittenAccessRule>,
}

/// The configuration file, as a source of access rules.
pub(crate) struct RulesFile(pub(crate) PathBuf);

/// The part of the file that is reloaded.
#[derive(Deserialize)]
struct Reloaded {
    #[serde(default)]
    access: RawAccess,
}

impl Source for RulesFile {
    const NAME: &'static str = "access rules";
    const PERIOD: Duration = Duration::from_secs(2);

    type Content = Vec<WrittenAccessRule>;
    type Value = AccessRules;
    type Error = ConfigFileError;

    fn read(&self) -> Result<Self::Content, ConfigFileError> {
        config_file::read(&self.0).map(|file: Reloaded| file.access.rules)
    }

    fn parse(&self, written: &Self::Content, _: Option<&AccessRules>) -> Result<AccessRules, ConfigFileError> {
        let rules = AccessRules::new(written);
        for problem in rules.problems() {
            tracing::warn!(problem, "invalid access rule");
        }
        Ok(rules)
    }
}
