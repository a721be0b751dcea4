//! Shows that the scenarios of an operator find the defects that the second release is known to have, and that a wrong clock does no harm.

#![allow(clippy::unwrap_used, reason = "a test ends where it fails")]

use std::collections::BTreeSet;
use std::process::{Command, ExitStatus};

use clap::ValueEnum;
use e2e::{SECOND_RELEASE, released};
use suite::operator::{Action, Item, Part, Report, Rule, Shape, Violation};

const N_FOUND_MIN: usize = 7;

/// Runs scenarios side by side, and prints their log.
fn run(chaos: &mut Command, n_scenarios: &str, arguments: &[&str]) -> (ExitStatus, Report) {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("report.json");
    let output = chaos
        .args([
            "--operator",
            "--seed",
            "1",
            "--scenarios",
            n_scenarios,
            "--parallel",
            n_scenarios,
        ])
        .args(arguments)
        .args(["--report".as_ref(), file.as_os_str()])
        .args(["--logs".as_ref(), directory.path().join("logs").as_os_str()])
        .output()
        .unwrap();
    let text = String::from_utf8_lossy(&output.stdout) + String::from_utf8_lossy(&output.stderr);
    println!("{text}");
    let report = serde_json::from_slice(&std::fs::read(file).unwrap()).unwrap();
    (output.status, report)
}

#[test]
#[ignore = "long: 600 s, needs namespaces"]
fn wrong_clock_freezes_no_tag_and_blocks_no_resizing() {
    let mut chaos = Command::new(env!("CARGO_BIN_EXE_chaos"));
    let (status, report) = run(&mut chaos, "3", &["--actions", "clock-jump,resize"]);
    assert!(status.success() && report.scenarios.len() == 3);
}

#[test]
#[ignore = "long: 500 s, needs namespaces"]
fn neither_a_source_that_loses_images_nor_an_oversized_image_costs_an_image() {
    let mut chaos = Command::new(env!("CARGO_BIN_EXE_chaos"));
    let (status, report) = run(&mut chaos, "3", &["--actions", "source-loses,oversized"]);
    assert!(status.success() && report.scenarios.len() == 3);
}

#[test]
#[ignore = "long: 300 s, needs namespaces"]
fn loaded_images_survive_one_disk_and_their_archives_heal_the_loss_of_all() {
    let mut chaos = Command::new(env!("CARGO_BIN_EXE_chaos"));
    let (status, report) = run(&mut chaos, "2", &["--actions", "load"]);
    assert!(status.success() && report.scenarios.iter().all(|scenario| scenario.n_refused == 0));
}

#[test]
#[ignore = "long: 400 s, needs namespaces"]
fn scenario_finds_a_deletion_without_a_check() {
    let mut chaos = Command::new(env!("CARGO_BIN_EXE_chaos"));
    chaos.env(daemon::defect::VARIABLE, "unchecked-deletion");
    let (_, report) = run(&mut chaos, "1", &["--actions", "source-loses"]);
    let violations = &report.scenarios[0].violations;
    assert!(violations.iter().any(|violation| violation.rule == Rule::NotServed));
}

#[test]
#[ignore = "long: 1200 s, needs namespaces and earlier releases"]
fn scenarios_find_the_known_defects_of_the_second_release() {
    let mut chaos = Command::new(env!("CARGO_BIN_EXE_chaos"));
    // These actions are about a rule that the second release did not have yet.
    let is_known = |action: &&Action| !matches!(action, Action::SourceLoses | Action::Oversized | Action::Load);
    let actions: Vec<String> = Action::value_variants()
        .iter()
        .filter(is_known)
        .map(Action::to_string)
        .collect();
    let chaos = chaos.env("KUIK_BIN_DIR", released(SECOND_RELEASE).unwrap());
    let (status, report) = run(chaos, "7", &["--actions", &actions.join(",")]);
    assert!(!status.success());
    let violations = report.scenarios.iter().flat_map(|scenario| &scenario.violations);
    let found: BTreeSet<&str> = violations.filter_map(known_defect).collect();
    println!("found: {found:#?}");
    assert!(found.len() >= N_FOUND_MIN);
}

/// Returns the defect of which a violation is the symptom. An action only counts as the cause if a plain tag is lost,
/// since the other kinds of items have defects of their own.
fn known_defect(violation: &Violation) -> Option<&'static str> {
    let is_plain = |item: &Item| item.part == Part::Tag && matches!(item.image.shape, Shape::Small | Shape::Large);
    let items = &violation.items;
    match (violation.rule, violation.action?) {
        (Rule::Stale, _) => Some("a clock that was ahead freezes tags"),
        (Rule::FalseClaim, Action::ForgetStore) => Some("without the store, missing images are called cached"),
        (Rule::NotServed, action) if items.iter().any(is_plain) => defect_of_action(action),
        (Rule::NotServed, action) => items.iter().find_map(|item| defect_of_item(*item, action)),
        _ => None,
    }
}

fn defect_of_action(action: Action) -> Option<&'static str> {
    Some(match action {
        Action::MoveBlobs => "a move of the blobs deletes images",
        Action::RestoreVolumes => "restored volumes supersede the bucket",
        Action::LoseMajority => "a stale survivor supersedes the bucket",
        Action::Overlap => "the advice to take over discards the bucket",
        Action::RemoveMost => "the day of grace ends early",
        Action::Expiry => "an image that is pulled all the time expires",
        Action::Fill => "a full cache misses the newest images",
        _ => return None,
    })
}

fn defect_of_item(item: Item, action: Action) -> Option<&'static str> {
    Some(match (item.image.shape, item.part, action) {
        (Shape::Index, Part::Tag | Part::ArmTag, Action::MoveTag | Action::ClockJump) => {
            "a tag that moves loses a platform"
        }
        (Shape::Index, Part::Digest | Part::Copy, Action::Remove) => "a digest in use goes with a tag",
        (Shape::ManyLayers, _, Action::ManyLayers) => "a manifest with many layers is not cached",
        (_, Part::Signature, Action::Expiry) => "the signature of a pinned image expires",
        (_, Part::Layer, _) => "a blob without its manifest is deleted",
        _ => return None,
    })
}
