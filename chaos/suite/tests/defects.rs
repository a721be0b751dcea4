//! Shows that the checks fire: the suite must find each deliberate defect of real processes, by the right check.

#![allow(clippy::unwrap_used, reason = "a test ends where it fails")]

use std::process::Command;

use daemon::defect::Defect;
use serde_json::Value;

/// Each defect must be found within this many seconds after the start of its run.
const FOUND_WITHIN_SECONDS: f64 = 120.0;

/// Returns the arguments of a run that meets a defect, and the text of the violation that it must find. `|` separates
/// alternatives.
fn trial(defect: Defect) -> (&'static str, &'static str) {
    let lost = "was acknowledged and is lost";
    match defect {
        // Nodes that have lost parts of their logs may also crash, and then the last write cannot be read at all.
        Defect::UnsyncedLog => (
            "--duration 25s --faults power-cut-all",
            "the last write before the power cut is lost|waiting for a read",
        ),
        Defect::UnsyncedBlob => ("--duration 20s --faults power-cut-all", lost),
        Defect::SkippedDigest => ("--duration 60s --faults source-lies", "has wrong bytes"),
        Defect::SkippedChecksum => ("--duration 60s --faults flipped-blobs", "has wrong bytes"),
        Defect::EarlyTagMove => ("--duration 100s --faults source-stopped", "was never complete"),
        Defect::UncheckedTag => ("--duration 60s --faults pause", "after it had moved, without a mark"),
        // The tag goes backwards if a client has seen its next version before the source stops, and is outdated otherwise.
        Defect::UnmarkedStaleTag => (
            "--duration 100s --faults source-stopped",
            "went backwards|after it had moved, without a mark",
        ),
        Defect::IgnoredCoolDown => ("--duration 60s --faults pause", "that a rule holds back"),
        Defect::EagerEviction => ("--duration 45s --faults source-stopped", lost),
        Defect::UncheckedDeletion => unreachable!("the scenarios of an operator find it"),
        Defect::EarlyObjectDeletion => ("--duration 45s --faults source-stopped --object-store", lost),
        Defect::SkippedAccessCheck => ("--duration 60s --faults pause", "without access got a private image"),
        Defect::EagerBootstrap => ("--duration 100s --faults wiped-disk", "a second cluster formed"),
        Defect::NoFallback => ("--duration 60s --faults kill-all", "failed, but a direct one works"),
    }
}

/// Returns after how many seconds the run has found the defect, or else its output.
fn find(defect: Defect, name: &str) -> Result<f64, String> {
    let ((arguments, expected), directory) = (trial(defect), tempfile::tempdir().unwrap());
    let mut chaos = Command::new(env!("CARGO_BIN_EXE_chaos"));
    chaos.args(["--seed", "1", "--defect", name]).args(arguments.split(' '));
    let output = chaos.current_dir(directory.path()).output().unwrap();
    let report = std::fs::read(directory.path().join("chaos.json")).unwrap_or_default();
    let report: Value = serde_json::from_slice(&report).unwrap_or_default();
    let mut violations = report["violations"].as_array().into_iter().flatten();
    let is_expected = |text: &str| expected.split('|').any(|expected| text.contains(expected));
    let found = violations.find(|violation| is_expected(violation["text"].as_str().unwrap()));
    let seconds = found.and_then(|violation| violation["at_seconds"].as_f64());
    let text = || {
        format!(
            "{}{}",
            String::from_utf8_lossy(&output.stdout),
            String::from_utf8_lossy(&output.stderr)
        )
    };
    seconds
        .filter(|seconds| *seconds <= FOUND_WITHIN_SECONDS && !output.status.success())
        .ok_or_else(text)
}

#[test]
#[ignore = "long: 450 s, needs namespaces"]
fn suite_finds_each_defect() {
    let mut missed = Vec::new();
    for (defect, name) in Defect::ALL
        .into_iter()
        .filter(|(defect, _)| *defect != Defect::UncheckedDeletion)
    {
        match find(defect, name) {
            Ok(seconds) => println!("{name}: found after {seconds:.0} s"),
            Err(output) => {
                println!("{name}: NOT FOUND\n{output}");
                missed.push(name);
            }
        }
    }
    assert_eq!(missed, [""; 0]);
}
