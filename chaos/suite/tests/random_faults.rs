//! Runs the first faults of a seed.

#![allow(clippy::unwrap_used, reason = "a test ends where it fails")]

use std::process::Command;

/// One fault takes about six seconds.
const DURATION: &str = "5m";

#[test]
#[ignore = "long: 330 s, needs namespaces"]
fn cluster_keeps_its_promises_under_random_faults() {
    run(&["--seed", "2", "--duration", DURATION]);
}

#[test]
#[ignore = "long: 380 s, needs namespaces"]
fn full_cache_keeps_its_promises_under_random_faults() {
    run(&["--seed", "1", "--duration", DURATION]);
}

/// The end of a delay removes its NAT, and so loses connections without telling their clients.
#[test]
#[ignore = "long: 80 s, needs namespaces"]
fn lost_connection_to_a_live_node_does_not_stall_a_pull() {
    run(&["--seed", "2", "--duration", "1m", "--faults", "delay"]);
}

fn run(arguments: &[&str]) {
    let directory = tempfile::tempdir().unwrap();
    let output = Command::new(env!("CARGO_BIN_EXE_chaos"))
        .args(arguments)
        .arg("--report")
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
