//! A write that is committed right before a power cut, and read right after it.
//!
//! An image is less exact: its record is older, so a snapshot may have saved it, and the cache completes what it still
//! knows of an image.

use std::time::Duration;

use anyhow::{Result, ensure};
use e2e::wait;
use proto::v1::{RepositoryRules, TagRule};

use crate::configuration::SOURCE_HOST;
use crate::control;
use crate::site::Site;

/// Timeout for a write or a read in a healthy cluster, on a busy machine.
const DEADLINE: Duration = Duration::from_secs(30);

/// An acknowledged rule for the tags of a repository that nobody pulls.
pub(crate) struct LastWrite(RepositoryRules);

impl LastWrite {
    /// Commits a rule that names the round.
    pub(crate) fn commit(site: &Site, round: usize) -> Result<Self> {
        let rules = RepositoryRules {
            repository: format!("{SOURCE_HOST}/library/last-write"),
            rules: vec![TagRule {
                pattern: format!("round-{round}"),
                cool_down: "1d".to_owned(),
                ..TagRule::default()
            }],
        };
        let set = || control::set_tag_rules(&site.nodes[0].host, &site.controller, vec![rules.clone()]).map(Some);
        wait::until(DEADLINE, "a write", set)?;
        Ok(Self(rules))
    }

    /// Fails if the cluster has lost the write.
    pub(crate) fn check(self, site: &Site) -> Result<()> {
        let get = || control::get_tag_rules(&site.nodes[0].host, &site.controller, &self.0.repository).map(Some);
        let found = wait::until(DEADLINE, "a read", get)?;
        let pattern = |rules: &RepositoryRules| rules.rules.first().map(|rule| rule.pattern.clone());
        ensure!(
            pattern(&found) == pattern(&self.0),
            "the last write before the power cut is lost"
        );
        Ok(())
    }
}
