//! Runs tests with cargo-nextest, and reads their count from its JUnit report.

use std::collections::BTreeMap;
use std::fmt;
use std::fs::Permissions;
use std::num::NonZero;
use std::ops::AddAssign;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use tempfile::TempDir;

use super::catalogue::Test;
use super::label::Group;
use super::need::Need;
use crate::step::cargo;
use crate::workspace::workspace_root;

/// Always the whole workspace: for some packages only, cargo would enable other features and build everything again.
pub(super) const TARGETS: [&str; 3] = ["--locked", "--workspace", "--tests"];

const THREADS_VARIABLE: &str = "NEXTEST_TEST_THREADS";
/// The quick tests wait for most of their time, so it takes several to keep a core busy.
const TESTS_PER_CORE: usize = 4;
/// Each test may reserve several of the 96 ranges of ports in `testkit`.
const TESTS_AT_ONCE_MAX: usize = 16;

/// Where the clusters of the end-to-end tests keep their blobs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Blobs {
    AsConfigured,
    InAStore,
}

impl Blobs {
    pub(super) fn need(self) -> Option<Need> {
        (self == Self::InAStore).then_some(Need::ObjectStore)
    }
}

/// The number of tests by result.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Counts {
    pub(super) passed: usize,
    pub(super) failed: usize,
    pub(super) skipped: usize,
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

/// Runs tests with a profile of `.config/nextest.toml`. A test without a result counts as failed.
///
/// # Errors
/// If cargo-nextest does not start the tests.
pub(super) fn run(profile: &str, tests: &[&Test], blobs: Blobs) -> Result<Counts> {
    let report = report_of(profile);
    // There is none before the first run.
    let _absent = std::fs::remove_file(&report);
    let mut command = cargo(&["nextest", "run", "--cargo-quiet", "--profile", profile]);
    command.args(TARGETS);
    if profile != Group::Quick.profile() {
        command.arg("--run-ignored=all");
        command.args(filters(tests).flat_map(|filter| ["--filterset".to_owned(), filter]));
    }
    if blobs == Blobs::InAStore {
        command.env("KUIK_E2E_BLOBS", "store");
    }
    if std::env::var_os(THREADS_VARIABLE).is_none() && profile == Group::Quick.profile() {
        command.env(THREADS_VARIABLE, n_quick_tests_at_once().to_string());
    }
    // Otherwise cargo-nextest starts a copy of itself for each test, which costs more than most tests do.
    command.env("NEXTEST_DOUBLE_SPAWN", "0");
    let temporary = temporary_directory()?;
    command.env("TMPDIR", temporary.path());
    command.env("KUIK_CPU_TIMES", empty_file_for_cpu_times(&report)?);
    let status = command.status().context("start cargo-nextest")?;
    // The messages of failed tests may name their logs. An empty directory can be removed in any case.
    if !status.success() && std::fs::remove_dir(temporary.path()).is_err() {
        eprintln!("The files of the failed tests are in {}", temporary.keep().display());
    }
    let xml = std::fs::read_to_string(&report).with_context(|| format!("cargo-nextest ended with {status}"))?;
    let passed = n_passed(&xml).with_context(|| format!("read {}", report.display()))?;
    let failed = tests.len().saturating_sub(passed);
    ensure!(status.success() || failed > 0, "cargo-nextest ended with {status}");
    Ok(Counts {
        passed,
        failed,
        skipped: 0,
    })
}

fn n_quick_tests_at_once() -> usize {
    let n_cores = std::thread::available_parallelism().map_or(1, NonZero::get);
    (n_cores * TESTS_PER_CORE).min(TESTS_AT_ONCE_MAX)
}

/// Creates the directory for the temporary files of all tests. It is removed with everything that a killed process has left.
/// Its name is short, because the paths of sockets have at most 107 bytes, and it is open to the other users that tests
/// switch to.
fn temporary_directory() -> Result<TempDir> {
    let directory = tempfile::Builder::new().prefix("kuik").rand_bytes(4).tempdir();
    let directory = directory.context("create a temporary directory")?;
    std::fs::set_permissions(&directory, Permissions::from_mode(0o1777)).context("share the temporary directory")?;
    Ok(directory)
}

/// Returns the file beside the `report` in which `tools/run-test` records the CPU time of each test.
fn empty_file_for_cpu_times(report: &Path) -> Result<PathBuf> {
    let file = report.with_file_name("cpu-seconds.txt");
    let create = || std::fs::create_dir_all(report.with_file_name("")).and_then(|()| std::fs::write(&file, ""));
    create().with_context(|| format!("create {}", file.display()))?;
    Ok(file)
}

/// Renames the report of a share, so that the next share does not replace it.
pub(super) fn keep_report(profile: &str, share: usize) {
    let report = report_of(profile);
    // There is none if all tests of the share were skipped.
    let _absent = std::fs::rename(&report, report.with_file_name(format!("share-{share}.xml")));
}

fn report_of(profile: &str) -> PathBuf {
    workspace_root().join("target/nextest").join(profile).join("junit.xml")
}

/// Returns a filter for each test program, because the length of one argument is limited.
fn filters(tests: &[&Test]) -> impl Iterator<Item = String> {
    let mut names: BTreeMap<&str, Vec<String>> = BTreeMap::new();
    for test in tests {
        names
            .entry(&test.program)
            .or_default()
            .push(format!("test(={})", test.name));
    }
    let filter = |(program, names): (&str, Vec<String>)| format!("binary_id(={program}) & ({})", names.join(" | "));
    names.into_iter().map(filter)
}

/// Reads the attributes of the report's root, which are the first ones with these names.
fn n_passed(xml: &str) -> Option<usize> {
    let number = |name: &str| -> Option<usize> {
        let (_, rest) = xml.split_once(&format!(" {name}=\""))?;
        rest.split_once('"')?.0.parse().ok()
    };
    number("tests")?.checked_sub(number("failures")? + number("errors")?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failures_and_errors_have_not_passed() {
        let xml =
            r#"<testsuites name="run" tests="9" failures="2" errors="1"><testsuite tests="4" failures="0" errors="0">"#;
        assert_eq!(n_passed(xml), Some(6));
        assert_eq!(n_passed("<testsuites"), None);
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
