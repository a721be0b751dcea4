//! Builds all tests and lists them with their labels.

use std::collections::BTreeMap;
use std::fmt;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};
use serde::Deserialize;

use super::label::Label;
use super::nextest::TARGETS;
use crate::step::{cargo, output, run};

/// The label of a function that is no test of its own.
const CHILD_PROCESS: &str = "started by other tests";

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Test {
    /// The test program, as cargo-nextest names it: `e2e::it`.
    pub(super) program: String,
    pub(super) name: String,
    pub(super) label: Label,
}

impl fmt::Display for Test {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.program, self.name)
    }
}

#[derive(Deserialize)]
struct Listing {
    #[serde(rename = "rust-suites")]
    programs: BTreeMap<String, Program>,
}

#[derive(Deserialize)]
struct Program {
    #[serde(rename = "binary-path")]
    path: PathBuf,
    testcases: BTreeMap<String, Case>,
}

#[derive(Deserialize)]
struct Case {
    ignored: bool,
}

/// Builds the tests and the programs that they start. Returns the tests, sorted by program and name.
///
/// # Errors
/// If something does not build, or a test has a wrong label.
pub(super) fn build_and_list() -> Result<Vec<Test>> {
    run(cargo(&[&["build", "--bins"], &TARGETS[..]].concat())).context("build the tests")?;
    let list = [
        "nextest",
        "list",
        "--cargo-quiet",
        "--run-ignored=all",
        "--message-format=json",
    ];
    let listing = output(cargo(&[&list[..], &TARGETS].concat())).context("list the tests")?;
    let listing: Listing = serde_json::from_str(&listing).context("parse the list of tests")?;
    let mut tests = Vec::new();
    for (program, Program { path, testcases }) in listing.programs {
        let ignored = testcases.iter().filter(|(_, case)| case.ignored);
        let printed = print_labels(&path, &ignored.map(|(name, _)| name).collect::<Vec<_>>())?;
        for (name, case) in testcases {
            let label = match label_in(&printed, &name) {
                _ if !case.ignored => Label::default(),
                text if text.starts_with(CHILD_PROCESS) => continue,
                text => text
                    .parse()
                    .with_context(|| format!("read the #[ignore] of {program} {name}"))?,
            };
            let program = program.clone();
            tests.push(Test { program, name, label });
        }
    }
    Ok(tests)
}

/// Asks a test program to run ignored tests. It runs none, and prints why; no list has these reasons.
fn print_labels(program: &Path, ignored: &[&String]) -> Result<String> {
    if ignored.is_empty() {
        return Ok(String::new());
    }
    let mut command = Command::new(program);
    command.args(["--color=never", "--exact"]).args(ignored);
    output(command).with_context(|| format!("read the labels of {}", program.display()))
}

fn label_in<'a>(printed: &'a str, name: &str) -> &'a str {
    let start = format!("test {name} ... ignored, ");
    let mut lines = printed.lines();
    lines.find_map(|line| line.strip_prefix(&start)).unwrap_or_default()
}
