//! Runs tests with cargo-nextest, and reads their count from its JUnit report.

use std::collections::BTreeMap;
use std::fmt;
use std::ops::AddAssign;
use std::path::PathBuf;

use anyhow::{Context, Result, ensure};

use super::catalogue::Test;
use super::label::Group;
use super::need::Need;
use crate::step::cargo;
use crate::workspace::workspace_root;

/// Always the whole workspace: for some packages only, cargo would enable other features and build everything again.
pub(super) const TARGETS: [&str; 3] = ["--locked", "--workspace", "--tests"];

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
    let status = command.status().context("start cargo-nextest")?;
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
