//! The facts from git that decide which share of the long tests CI runs.

use std::process::Command;

use anyhow::{Context, Result};

use crate::step::output;
use crate::workspace::workspace_root;

/// Returns the paths that changed since the commit in `KUIK_CI_BASE`, by default in the last commit. Returns none if
/// the clone lacks that commit, as after a forced push.
pub(super) fn paths() -> Vec<String> {
    let base = std::env::var("KUIK_CI_BASE").ok().filter(|base| !base.is_empty());
    let range = format!("{}...HEAD", base.as_deref().unwrap_or("HEAD~"));
    let changed = git(&["diff", "--name-only", "--end-of-options", &range]).unwrap_or_default();
    changed.lines().map(str::to_owned).collect()
}

/// Returns the number of commits in the history.
pub(super) fn n_commits() -> Result<usize> {
    let count = git(&["rev-list", "--count", "HEAD"]).context("count the commits")?;
    Ok(count.trim().parse()?)
}

fn git(arguments: &[&str]) -> Result<String> {
    let mut command = Command::new("git");
    command.args(arguments).current_dir(workspace_root());
    output(command)
}
