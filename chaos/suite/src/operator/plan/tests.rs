use std::collections::BTreeSet;

use clap::ValueEnum;

use super::*;
use crate::operator::step::{Condition, Origin, Volumes};

fn plan(seed: u64) -> Plan {
    Plan::new(seed, Action::value_variants())
}

#[test]
fn equal_seeds_give_equal_plans() {
    assert_eq!(plan(7), plan(7));
    assert_ne!(plan(7), plan(8));
}

#[test]
fn consecutive_seeds_cover_all_actions() {
    let all = Action::value_variants();
    let rounds = (100..).take(all.len()).flat_map(|seed| plan(seed).rounds);
    let found: BTreeSet<Action> = rounds.map(|round| round.action).collect();
    assert_eq!(found, all.iter().copied().collect());
}

#[test]
fn chosen_actions_get_only_those_that_prepare_them() {
    let rounds = (0..50).flat_map(|seed| Plan::new(seed, &[Action::Reinstall]).rounds);
    let found: BTreeSet<Action> = rounds.map(|round| round.action).collect();
    assert_eq!(found, [Action::Reinstall, Action::AddStore].into());
}

#[test]
fn backups_and_snapshots_exist_before_they_are_used() {
    for seed in 0..500 {
        let steps: Vec<Step> = plan(seed).rounds.into_iter().flat_map(|round| round.steps).collect();
        for (position, step) in steps.iter().enumerate() {
            let needed = match step {
                Step::Restore => Step::Backup,
                Step::Replace(Volumes::AllEmpty | Volumes::OneEmpty(_) | Volumes::OnlyRemoved) => continue,
                Step::Replace(_) | Step::StartSecond(Origin::Snapshot) => Step::Snapshot,
                _ => continue,
            };
            assert!(steps[..position].contains(&needed), "seed {seed}: {step:?}");
        }
    }
}

#[test]
fn each_round_ends_with_an_audit_in_healthy_surroundings() {
    for seed in 0..500 {
        let Plan { mut setup, rounds } = plan(seed);
        let (mut condition, mut offset_s, mut has_had_store) = (Condition::Healthy, 0, setup.has_store);
        for round in rounds {
            for step in &round.steps {
                match step {
                    Step::Restart(change) => setup = setup.with(*change),
                    Step::Store(next) => condition = *next,
                    Step::Clock(next) => offset_s = *next,
                    _ => {}
                }
                has_had_store |= setup.has_store;
            }
            assert_eq!(round.steps.last(), Some(&Step::Audit));
            assert_eq!((condition, offset_s, setup.has_expiry), (Condition::Healthy, 0, false));
            assert_eq!(setup.has_store, has_had_store, "seed {seed}");
            assert!(setup.has_store || !round.action.needs_store(), "seed {seed}");
        }
    }
}
