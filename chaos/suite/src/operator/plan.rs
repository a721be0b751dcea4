//! The actions of a scenario and their steps. They depend only on the seed and the options. Pure.
//!
//! Each round begins with clients that pull, continues with one action, and ends with an audit. The cluster keeps
//! everything from round to round, so later actions meet the effects of earlier ones.

mod actions;
mod clients;
#[cfg(test)]
mod tests;

use fastrand::Rng;

use super::action::Action;
use super::item::Image;
use super::step::{Setup, Step};

/// Actions that are drawn for a scenario. Those that prepare them come on top.
const N_ACTIONS: usize = 4;

/// The plan of a scenario.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Plan {
    pub(super) setup: Setup,
    pub(super) rounds: Vec<Round>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Round {
    pub(super) action: Action,
    pub(super) steps: Vec<Step>,
}

/// A plan in the making. It assumes that kuik refuses nothing.
struct Planner {
    random: Rng,
    setup: Setup,
    steps: Vec<Step>,
    n_images: u32,
    /// The small images and indexes whose tags were pulled and not removed.
    tagged: Vec<Image>,
    pinned: Vec<Image>,
    is_filled: bool,
    has_backup: bool,
    has_snapshot: bool,
}

impl Plan {
    /// Draws a scenario from these actions. Consecutive seeds take turns with one of them, so that a run covers all.
    pub(super) fn new(seed: u64, choice: &[Action]) -> Self {
        let mut random = Rng::with_seed(seed);
        let mut actions = vec![choice[(seed % choice.len() as u64) as usize]];
        actions.extend(random.choose_multiple(choice, N_ACTIONS - 1));
        random.shuffle(&mut actions);
        let setup = Setup {
            n_nodes: if random.u8(..3) == 0 { 3 } else { 1 },
            is_tight: random.u8(..4) > 0,
            has_store: random.u8(..4) > 0 && !actions.contains(&Action::AddStore),
            has_expiry: false,
        };
        let mut planner = Planner::new(random, setup);
        let actions = planner.prepared(&actions);
        let rounds = (0..actions.len()).map(|position| planner.round(&actions[position..]));
        Self {
            setup,
            rounds: rounds.collect(),
        }
    }

    pub(super) fn changes_clock(&self) -> bool {
        let mut steps = self.rounds.iter().flat_map(|round| &round.steps);
        steps.any(|step| matches!(step, Step::Clock(_)))
    }
}

impl Planner {
    fn new(random: Rng, setup: Setup) -> Self {
        Self {
            random,
            setup,
            steps: Vec::new(),
            n_images: 0,
            tagged: Vec::new(),
            pinned: Vec::new(),
            is_filled: false,
            has_backup: false,
            has_snapshot: false,
        }
    }

    /// Inserts the actions that others need or gain from, and leaves out those that can happen only once.
    fn prepared(&mut self, drawn: &[Action]) -> Vec<Action> {
        let mut actions = Vec::new();
        for action in drawn {
            let store = (action.needs_store() && !self.setup.has_store).then_some(Action::AddStore);
            let fill = (action.is_about_room() && self.random.u8(..4) > 0).then_some(Action::Fill);
            for next in store.into_iter().chain(fill).chain([*action]) {
                if !(matches!(next, Action::AddStore | Action::Fill) && actions.contains(&next)) {
                    actions.push(next);
                }
            }
        }
        actions
    }

    /// Plans the round of the first of the remaining actions.
    fn round(&mut self, remaining: &[Action]) -> Round {
        let action = remaining[0];
        self.clients();
        self.clients();
        if !self.has_backup && self.is_due(remaining, |action| action == Action::Restore) {
            self.has_backup = true;
            self.steps.push(Step::Backup);
        }
        if !self.has_snapshot && self.is_due(remaining, Action::needs_snapshot) {
            self.snapshot();
        }
        self.pull_small();
        self.act(action);
        self.steps.push(Step::Audit);
        Round {
            action,
            steps: std::mem::take(&mut self.steps),
        }
    }

    /// Whether something is made now that an action needs: at a random round, and at the latest in that action's.
    fn is_due(&mut self, remaining: &[Action], needs_it: impl Fn(Action) -> bool) -> bool {
        needs_it(remaining[0]) || (remaining.iter().copied().any(needs_it) && self.random.bool())
    }

    fn snapshot(&mut self) {
        self.has_snapshot = true;
        self.steps.extend([Step::Secure, Step::Snapshot]);
    }

    fn one_of<T: Copy>(&mut self, values: &[T]) -> T {
        values[self.random.usize(..values.len())]
    }
}
