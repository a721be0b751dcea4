//! Runs named steps and prints the time of each. After a failure the next steps still run.

use std::process::{Command, ExitCode};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};

use crate::test_run::Counts;

/// A step of the gate.
pub(crate) struct Step {
    pub(crate) name: &'static str,
    pub(crate) run: fn() -> Result<()>,
}

/// The results of the steps, which decide the exit code.
#[derive(Default)]
pub(crate) struct Report {
    failed: Vec<&'static str>,
    counts: Option<Counts>,
}

/// Runs all steps, also after a failure.
pub(crate) fn run_all(steps: &[Step]) -> Report {
    let mut report = Report::default();
    for step in steps {
        if timed(step.name, step.run, |()| true).is_err() {
            report.failed.push(step.name);
        }
    }
    report
}

impl Report {
    /// Runs the tests after the steps, so that their count is printed last.
    pub(crate) fn and_then_tests(mut self, run: impl FnOnce() -> Result<Counts>) -> Self {
        match timed("test", run, |counts| counts.failed == 0) {
            Ok(counts) => self.counts = Some(counts),
            Err(counts) => {
                self.failed.push("test");
                let no_result = Counts {
                    failed: 1,
                    ..Counts::default()
                };
                self.counts = Some(counts.unwrap_or(no_result));
            }
        }
        self
    }

    /// Prints the failed steps and then the count of tests. Returns the exit code.
    pub(crate) fn finish(self) -> ExitCode {
        if !self.failed.is_empty() {
            eprintln!("\nfailed: {}", self.failed.join(", "));
        }
        if let Some(counts) = self.counts {
            println!("{counts}");
        }
        if self.failed.is_empty() {
            ExitCode::SUCCESS
        } else {
            ExitCode::FAILURE
        }
    }
}

/// Runs a step and prints its result and time. An error contains the value of the step, if it has one.
fn timed<T>(
    name: &str,
    run: impl FnOnce() -> Result<T>,
    is_success: impl FnOnce(&T) -> bool,
) -> std::result::Result<T, Option<T>> {
    eprintln!("==> {name}");
    #[expect(clippy::disallowed_methods, reason = "steps are measured in real time")]
    let started = Instant::now();
    let result = run();
    let seconds = started.elapsed().max(Duration::from_millis(1)).as_secs_f64();
    match result {
        Ok(value) if is_success(&value) => {
            eprintln!("    {name}: ok, {seconds:.1} s");
            Ok(value)
        }
        Ok(value) => {
            eprintln!("    {name}: FAILED, {seconds:.1} s");
            Err(Some(value))
        }
        Err(error) => {
            eprintln!("    {name}: FAILED, {seconds:.1} s: {error:#}");
            Err(None)
        }
    }
}

/// Returns a cargo command with the build's environment (`tools/with-env`), in the workspace's root.
pub(crate) fn cargo(arguments: &[&str]) -> Command {
    let root = crate::metadata::workspace_root();
    let mut command = Command::new(root.join("tools/with-env"));
    command.arg("cargo").args(arguments).current_dir(root);
    // `cargo run` has set these for xtask. ring's build script watches them, so they would rebuild most of the workspace.
    let is_about_xtask = |name: &str| name.starts_with("CARGO_PKG_") || name.starts_with("CARGO_MANIFEST_");
    for (name, _) in std::env::vars_os() {
        if name.to_str().is_some_and(is_about_xtask) {
            command.env_remove(name);
        }
    }
    command
}

/// Runs a command until it exits.
///
/// # Errors
/// If it cannot be started, or fails.
pub(crate) fn run(mut command: Command) -> Result<()> {
    let status = command
        .status()
        .with_context(|| format!("start {:?}", command.get_program()))?;
    if !status.success() {
        bail!("{status}");
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failed_tests_fail_the_report_and_keep_their_count() {
        let counts = Counts {
            passed: 2,
            failed: 1,
            skipped: 0,
        };
        let report = Report::default().and_then_tests(|| Ok(counts));
        assert_eq!((report.failed, report.counts), (vec!["test"], Some(counts)));
    }

    #[test]
    fn test_run_without_a_result_counts_as_one_failed_test() {
        let report = Report::default().and_then_tests(|| bail!("no cargo"));
        assert_eq!(report.counts.map(|counts| counts.failed), Some(1));
    }
}
