//! Runs the first fifty faults of one seed.

#![allow(clippy::unwrap_used, reason = "a test ends where it fails")]

use std::process::Command;

/// One fault takes about six seconds.
const DURATION: &str = "5m";

#[test]
#[ignore = "long: 330 s, needs namespaces"]
fn cluster_keeps_its_promises_under_random_faults() {
    let directory = tempfile::tempdir().unwrap();
    let output = Command::new(env!("CARGO_BIN_EXE_chaos"))
        .args(["--seed", "1", "--duration", DURATION, "--report"])
        .arg(directory.path().join("report.json"))
        .arg("--logs")
        .arg(directory.path().join("logs"))
        .output()
        .unwrap();
    let text = String::from_utf8_lossy(&output.stdout) + String::from_utf8_lossy(&output.stderr);
    println!("{text}");
    assert!(
        output.status.success(),
        "the logs are in {}",
        directory.keep().display()
    );
}
