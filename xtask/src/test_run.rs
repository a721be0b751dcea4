//! Runs the tests with `cargo test` and adds up the counts of all test programs.

use std::fmt;
use std::io::{BufRead, BufReader};
use std::ops::AddAssign;
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};

use crate::metadata::workspace_root;
use crate::step::{cargo, run};

/// The number of tests by result.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Counts {
    pub(crate) passed: u64,
    pub(crate) failed: u64,
    pub(crate) skipped: u64,
}

impl Counts {
    /// Parses the last line of a test program, `test result: ok. 3 passed; 0 failed; 1 ignored; ...`.
    fn parse(line: &str) -> Option<Self> {
        let (_, numbers) = line.strip_prefix("test result: ")?.split_once(". ")?;
        let mut counts = Self::default();
        for part in numbers.split(';') {
            match part.trim().split_once(' ') {
                Some((number, "passed")) => counts.passed = number.parse().ok()?,
                Some((number, "failed")) => counts.failed = number.parse().ok()?,
                Some((number, "ignored")) => counts.skipped = number.parse().ok()?,
                _ => {}
            }
        }
        Some(counts)
    }
}

impl AddAssign for Counts {
    fn add_assign(&mut self, other: Self) {
        self.passed += other.passed;
        self.failed += other.failed;
        self.skipped += other.skipped;
    }
}

impl fmt::Display for Counts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} passed, {} failed", self.passed, self.failed)?;
        if self.skipped > 0 {
            write!(f, ", {} skipped", self.skipped)?;
        }
        Ok(())
    }
}

/// Runs all tests; `arguments` are passed to `cargo test`.
///
/// # Errors
/// If the programs do not build, or cargo cannot be started. Failed tests are no error. A test program that ends
/// without a count is one failed test.
pub(crate) fn run_all(arguments: &[&str]) -> Result<Counts> {
    build_programs()?;
    let mut counts = count(cargo(&[&TEST[..], arguments].concat()))?;
    if arguments.is_empty() {
        counts += run_with_a_store(&WITH_A_STORE_IN_THE_GATE, &[])?;
    }
    Ok(counts)
}

const TEST: [&str; 4] = ["test", "--locked", "--workspace", "--no-fail-fast"];
/// The programs of the sandbox that the gate runs a second time, with blobs in an object store.
const WITH_A_STORE_IN_THE_GATE: [&str; 2] = ["pull", "crash"];
/// Those that `make e2e` does not run a second time: their clusters have a store of their own, or cannot have one.
const NEVER_WITH_A_STORE: [&str; 2] = ["object_store", "releases"];

fn run_with_a_store(programs: &[&str], arguments: &[&str]) -> Result<Counts> {
    let mut command = cargo(&TEST);
    command.args(programs.iter().flat_map(|name| ["--test", name]));
    command.arg("--").args(arguments).env("KUIK_E2E_BLOBS", "store");
    count(command)
}

/// Runs only the end-to-end tests, also those that are too long for the gate; `arguments` select tests by name.
///
/// # Errors
/// As [`run_all`].
pub(crate) fn run_end_to_end(arguments: &[&str]) -> Result<Counts> {
    build_programs()?;
    let mut command = cargo(&TEST);
    command.args(end_to_end_files(&END_TO_END)?.iter().flat_map(|name| ["--test", name]));
    command.args(["--", "--include-ignored"]).args(arguments);
    let mut counts = count(command)?;
    if arguments.is_empty() {
        let files = end_to_end_files(&END_TO_END[..1])?;
        let files = files
            .iter()
            .map(String::as_str)
            .filter(|name| !NEVER_WITH_A_STORE.contains(name));
        counts += run_with_a_store(&files.collect::<Vec<_>>(), &["--include-ignored"])?;
    }
    ensure!(
        counts.passed + counts.failed > 0,
        "no end-to-end test matches {arguments:?}"
    );
    Ok(counts)
}

/// The directories of the end-to-end tests, the sandbox's first.
const END_TO_END: [&str; 3] = ["chaos/sandbox/tests", "chaos/cluster/tests", "chaos/suite/tests"];

/// Returns the names of the end-to-end test programs. They are selected by name and not by package, because cargo would
/// enable other features for a selection of packages, and rebuild everything.
fn end_to_end_files(directories: &[&str]) -> Result<Vec<String>> {
    let mut names = Vec::new();
    for directory in directories {
        for entry in std::fs::read_dir(workspace_root().join(directory)).context("list the end-to-end tests")? {
            let path = entry.context("list the end-to-end tests")?.path();
            let is_program =
                path.extension().is_some_and(|extension| extension == "rs") || path.join("main.rs").exists();
            if is_program {
                names.extend(path.file_stem().map(|name| name.to_string_lossy().into_owned()));
            }
        }
    }
    Ok(names)
}

/// Builds the programs that the end-to-end tests start. They are built together with the tests to share dependencies.
fn build_programs() -> Result<()> {
    run(cargo(&["build", "--locked", "--workspace", "--bins", "--tests"])).context("build the programs")
}

fn count(mut command: Command) -> Result<Counts> {
    let mut child = command.stdout(Stdio::piped()).spawn().context("start cargo test")?;
    let stdout = child.stdout.take().context("cargo test has no output")?;
    let mut total = Counts::default();
    for line in BufReader::new(stdout).split(b'\n') {
        let line = String::from_utf8_lossy(&line.context("read cargo test's output")?).into_owned();
        println!("{line}");
        if let Some(counts) = Counts::parse(&line) {
            total += counts;
        }
    }
    let status = child.wait().context("wait for cargo test")?;
    if !status.success() && total.failed == 0 {
        eprintln!("    a test program did not build or ended without a count: {status}");
        total.failed = 1;
    }
    Ok(total)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_result_lines_are_parsed() {
        let line = "test result: FAILED. 3 passed; 2 failed; 1 ignored; 0 measured; 9 filtered out; finished in 0.10s";
        assert_eq!(
            Counts::parse(line),
            Some(Counts {
                passed: 3,
                failed: 2,
                skipped: 1
            })
        );
        assert_eq!(Counts::parse("running 3 tests"), None);
    }

    #[test]
    fn end_to_end_tests_in_directories_are_found() {
        let files = end_to_end_files(&END_TO_END).unwrap();
        for name in ["short", "full", "faults"] {
            assert!(files.iter().any(|file| file == name), "{name} in {files:?}");
        }
        assert!(!files.iter().any(|file| file == "data"));
    }

    #[test]
    fn skipped_tests_are_only_printed_if_there_are_some() {
        let mut counts = Counts {
            passed: 3,
            failed: 0,
            skipped: 0,
        };
        assert_eq!(counts.to_string(), "3 passed, 0 failed");
        counts += Counts {
            passed: 1,
            failed: 2,
            skipped: 4,
        };
        assert_eq!(counts.to_string(), "4 passed, 2 failed, 4 skipped");
    }
}
