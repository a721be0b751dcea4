//! Runs named steps and prints the time of each. After a failure the next steps still run.

use std::process::{Command, ExitCode, Stdio};
use std::time::Instant;

use anyhow::{Context, Result, bail};

/// A check, or another step of a command.
pub(crate) struct Step {
    pub(crate) name: &'static str,
    pub(crate) run: fn() -> Result<()>,
}

/// The results of the steps, which decide the exit code.
#[derive(Default)]
pub(crate) struct Report {
    failed: Vec<&'static str>,
}

/// Runs all steps, also after a failure.
pub(crate) fn run_all(steps: &[Step]) -> Report {
    let mut report = Report::default();
    for step in steps {
        if !timed(step) {
            report.failed.push(step.name);
        }
    }
    report
}

impl Report {
    /// Prints the failed steps. Returns the exit code.
    pub(crate) fn finish(self) -> ExitCode {
        if self.failed.is_empty() {
            return ExitCode::SUCCESS;
        }
        eprintln!("\nfailed: {}", self.failed.join(", "));
        ExitCode::FAILURE
    }
}

/// Runs a step and prints its result and time. Returns whether it succeeded.
fn timed(Step { name, run }: &Step) -> bool {
    eprintln!("==> {name}");
    #[expect(clippy::disallowed_methods, reason = "steps are measured in real time")]
    let started = Instant::now();
    let result = run();
    let seconds = started.elapsed().as_secs_f64();
    match &result {
        Ok(()) => eprintln!("    {name}: ok, {seconds:.1} s"),
        Err(error) => eprintln!("    {name}: FAILED, {seconds:.1} s: {error:#}"),
    }
    result.is_ok()
}

/// Returns a cargo command with the build's environment (`tools/with-env`), in the workspace's root.
pub(crate) fn cargo(arguments: &[&str]) -> Command {
    let root = crate::workspace::workspace_root();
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

/// Runs a command until it exits, and returns its standard output.
///
/// # Errors
/// If it cannot be started, or fails.
pub(crate) fn output(mut command: Command) -> Result<String> {
    let output = command.stderr(Stdio::inherit()).output();
    let output = output.with_context(|| format!("start {:?}", command.get_program()))?;
    if !output.status.success() {
        bail!("{}", output.status);
    }
    Ok(String::from_utf8(output.stdout)?)
}
