//! Tests that a few seeds pass, and that runs find injected defects.

use std::process::{Command, Output};

fn fuzz(arguments: &[&str]) -> Output {
    Command::new(env!("CARGO_BIN_EXE_fuzz"))
        .args(arguments)
        .output()
        .expect("the program starts")
}

fn text(output: &Output) -> String {
    String::from_utf8_lossy(&output.stdout).into_owned() + &String::from_utf8_lossy(&output.stderr)
}

#[test]
fn acknowledged_writes_survive_crashes_and_partitions() {
    assert_pass(&["1"]);
}

#[test]
#[ignore = "long: 30 s"]
fn acknowledged_writes_survive_with_further_seeds() {
    assert_pass(&["2", "3", "4", "5"]);
}

fn assert_pass(seeds: &[&str]) {
    std::thread::scope(|scope| {
        for seed in seeds {
            scope.spawn(move || {
                let output = fuzz(&["--from", seed, "--count", "1"]);
                assert!(output.status.success(), "{}", text(&output));
            });
        }
    });
}

#[test]
#[ignore = "long: 15 s"]
fn equal_seeds_give_equal_runs() {
    let first = fuzz(&["--seed", "42", "--seconds", "15"]);
    assert!(first.status.success(), "{}", text(&first));
    // Without faults and writes, equal runs would prove nothing.
    assert!(
        text(&first).contains("Crash") && text(&first).contains("commit_blob"),
        "{}",
        text(&first)
    );
    assert_eq!(text(&first), text(&fuzz(&["--seed", "42", "--seconds", "15"])));
    assert_ne!(text(&first), text(&fuzz(&["--seed", "43", "--seconds", "15"])));
}

#[test]
fn injected_defects_violate_the_right_invariant() {
    for (defect, found) in [
        ("unsynced-logs", "durable on"),
        ("altered-entries", "differs from what was committed before"),
        ("lost-changes", "has state"),
    ] {
        let output = fuzz(&["--seed", "1", "--defect", defect]);
        assert!(!output.status.success(), "{defect}");
        assert!(text(&output).contains(found), "{defect}: {}", text(&output));
    }
}
