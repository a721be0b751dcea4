//! The programs and the chart of an earlier release, from the Git history.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result};
use tempfile::TempDir;

use crate::access::checkout;
use crate::names::CHART;
use crate::shell;

/// Timeout for the programs, which are built on first use.
const BUILD_DEADLINE: Duration = Duration::from_secs(3600);

/// An earlier release.
#[derive(Debug)]
pub struct Release {
    programs: PathBuf,
    source: TempDir,
}

impl Release {
    /// Builds the programs of a commit, unless they are cached, and unpacks its chart.
    ///
    /// # Errors
    /// If the clone lacks the commit, or its programs do not build.
    pub fn of(commit: &str) -> Result<Self> {
        let mut build = Command::new(checkout().join("tools/build-release"));
        build.arg(commit);
        let programs = shell::output(build, None, BUILD_DEADLINE)?.trim_end().into();
        let source = tempfile::tempdir().context("create a directory for the chart")?;
        let mut unpack = Command::new("bash");
        unpack.args(["-o", "pipefail", "-c", r#"git archive "$0" "$1" | tar -x -C "$2""#]);
        unpack.args([commit, CHART]).arg(source.path()).current_dir(checkout());
        shell::output(unpack, None, BUILD_DEADLINE)?;
        Ok(Self { programs, source })
    }

    /// Returns the directory of its programs.
    pub fn programs(&self) -> &Path {
        &self.programs
    }

    /// Returns the directory of its chart.
    pub fn chart(&self) -> PathBuf {
        self.source.path().join(CHART)
    }
}
