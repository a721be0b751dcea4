//! What the users of a cache do in a day.

use fastrand::Rng;

use super::registries::Name;
use super::{DAY, HOUR, MINUTE};

const N_SERVICES: u64 = 5;
const N_PUBLIC: u64 = 48;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Action {
    Pull(Name),
    /// A pod uses an image until this time.
    StartPod(Name, u64),
    /// An image is pinned until this time.
    Pin(Name, u64),
    Rollback(Name),
    /// An image is loaded from an archive, which may be damaged.
    Load(Name, bool),
    Remove(Name),
    /// The build that a service has now is recalled.
    Recall(u64),
    /// A recall is lifted, or else its evidence is removed.
    EndRecall {
        is_lifted: bool,
    },
    Gc,
    /// The quota becomes this percentage of the first one.
    Quota(u64),
    /// The checker looks at the cache.
    Observe,
}

pub(super) struct Workload(Rng);

impl Workload {
    pub(super) fn new(seed: u64) -> Self {
        Self(Rng::with_seed(!seed))
    }

    /// Returns the actions of a day, in the order of their times.
    pub(super) fn day(&mut self, day: u64, is_cluster: bool) -> Vec<(u64, Action)> {
        let mut actions: Vec<_> = (0..4)
            .map(|quarter| (day * DAY + quarter * 6 * HOUR, Action::Observe))
            .collect();
        for _ in 0..self.0.usize(4..14) {
            let at = day * DAY + self.0.u64(..20 * HOUR);
            self.job(at, is_cluster, &mut actions);
        }
        self.operate(day, &mut actions);
        actions.sort_by_key(|(at, _)| *at);
        actions
    }

    /// Adds a rollout or a CI job, which pulls a few images together. Only few jobs repeat their pulls soon afterwards,
    /// so that the hit rate depends on what the cache keeps.
    fn job(&mut self, at: u64, is_cluster: bool, actions: &mut Vec<(u64, Action)>) {
        let names: Vec<Name> = (0..self.0.usize(1..4)).map(|_| self.name(at)).collect();
        let pause = self.0.u64(MINUTE..15 * MINUTE);
        let n_rounds = match self.0.u8(..40) {
            0 => 10,
            1..6 => 2,
            _ => 1,
        };
        for (position, name) in (0..).zip(names) {
            let at = at + position * 40;
            if is_cluster && self.0.bool() {
                actions.push((at, Action::StartPod(name, at + self.0.u64(MINUTE..DAY / 2))));
            } else {
                actions.push((at, Action::Pull(name)));
            }
            actions.extend((1..n_rounds).map(|round| (at + round * pause, Action::Pull(name))));
        }
    }

    fn name(&mut self, at: u64) -> Name {
        match self.0.u8(..100) {
            0..30 => Name::Service(self.0.u64(..N_SERVICES)),
            30..32 => Name::Digest(self.0.u64(..N_SERVICES), at / HOUR),
            32..42 => Name::Build((at / HOUR).saturating_sub(self.0.u64(..2))),
            42..45 => Name::Moved(self.0.u64(..3)),
            _ => self.public(),
        }
    }

    /// A few public images get most of the pulls.
    fn public(&mut self) -> Name {
        Name::Public((self.0.f64().powi(3) * N_PUBLIC as f64) as u64)
    }

    fn operate(&mut self, day: u64, actions: &mut Vec<(u64, Action)>) {
        let at = day * DAY + self.0.u64(..DAY);
        let action = match self.0.u8(..60) {
            0..10 => Action::Rollback(Name::Service(self.0.u64(..N_SERVICES))),
            10..13 => Action::Pin(self.public(), at + self.0.u64(DAY..20 * DAY)),
            13..16 => Action::Load(Name::Loaded(self.0.u64(..3)), self.0.bool()),
            16..19 => Action::Remove(Name::Loaded(self.0.u64(..3))),
            19..22 => Action::Remove(self.public()),
            22 => Action::Gc,
            23 => Action::Quota(self.0.u64(70..150)),
            24..26 => Action::Recall(self.0.u64(..N_SERVICES)),
            26..28 => Action::EndRecall {
                is_lifted: self.0.bool(),
            },
            _ => return,
        };
        actions.push((at, action));
    }
}
