//! The steps of each action.

use proto::object_store::Home;

use super::Planner;
use crate::operator::action::Action;
use crate::operator::item::{Image, Part, Shape};
use crate::operator::step::{Change, Condition, Origin, Step, Volumes};

/// Seconds after which the nodes have evicted, collected and deleted whatever a step made them. An earlier audit would
/// count as a use, and might save the image.
const DELETION_S: u64 = 75;
/// Seconds in which a cluster reads and writes the owner file several times, and its timeout passes.
const OWNER_S: u64 = 20;
/// Seconds after which the short grace of removed images has ended, and the leader has searched for them.
const GRACE_S: u64 = 25;
/// Seconds of an outage of the source: more than twice the short expiry.
const OUTAGE_S: u64 = 100;
/// Large images that do not fit in the smallest quota.
const N_LARGE: usize = 12;
/// Small images that are most of a scenario's, and more than the few that get no longer grace.
const N_MOST: usize = 30;
const HOUR_S: i64 = 3600;
const CLOCK_OFFSETS_S: [i64; 5] = [2 * HOUR_S, 24 * HOUR_S, 40 * 24 * HOUR_S, -2 * HOUR_S, -24 * HOUR_S];

impl Planner {
    pub(super) fn act(&mut self, action: Action) {
        match action {
            Action::MoveBlobs => self.move_blobs(),
            Action::Restore => self.steps.extend([Step::Secure, Step::Restore, Step::Wait(OWNER_S)]),
            Action::RestoreVolumes => self.replace(Volumes::AllFromSnapshot),
            Action::Overlap => self.overlap(),
            Action::LoseMajority => self.lose_majority(),
            Action::ClockJump => self.clock_jump(),
            Action::Remove => self.remove(),
            Action::RemoveMost => self.remove_most(),
            Action::Expiry => self.expiry(),
            Action::MoveTag => self.move_tag_and_wait(),
            Action::Fill => self.fill(),
            Action::ForgetStore => self.forget_store(),
            Action::Resize if self.setup.has_store && self.random.bool() => self.old_volumes(),
            Action::Resize => self.resize(),
            Action::Quota => self.quota(),
            Action::Reinstall => self.replace(Volumes::AllEmpty),
            Action::SecondInstall => self.second(Origin::Empty),
            Action::CloneVolumes => self.second(Origin::Snapshot),
            Action::RestoreOneVolume => {
                let node = self.snapshot_of_three();
                self.replace(Volumes::OneFromSnapshot(node));
            }
            Action::StoreAway => self.store_trouble(Condition::Away),
            Action::StoreFull => self.store_trouble(Condition::Full),
            Action::Outage => self.outage(),
            Action::ManyLayers => drop(self.pull_new(Shape::ManyLayers, &[Part::Tag])),
            Action::SourceLoses => self.source_loses(),
            Action::Load => self.load(),
            Action::Oversized => {
                self.is_filled = true;
                self.pull_new(Shape::Oversized, &[Part::Tag]);
                self.steps.push(Step::Complete(OWNER_S));
            }
            Action::AddStore => {
                self.restart(Change::Store(true));
                self.steps.extend([Step::MoveBlobs(Home::Store), Step::Secure]);
            }
        }
    }

    fn restart(&mut self, change: Change) {
        self.setup = self.setup.with(change);
        self.steps.push(Step::Restart(change));
    }

    fn move_blobs(&mut self) {
        let home = self.one_of(&[Home::Nodes, Home::Both]);
        self.steps.extend([Step::MoveBlobs(home), Step::Wait(DELETION_S)]);
        if self.random.bool() {
            self.steps.extend([Step::MoveBlobs(Home::Store), Step::Secure]);
        }
    }

    fn replace(&mut self, volumes: Volumes) {
        self.steps
            .extend([Step::Secure, Step::Replace(volumes), Step::Wait(OWNER_S)]);
    }

    fn overlap(&mut self) {
        let both_run = Step::Wait(self.random.u64(..OWNER_S));
        self.steps
            .extend([Step::Secure, Step::StartSecond(Origin::Empty), both_run]);
        self.steps.extend([Step::SwitchToSecond, Step::Wait(OWNER_S)]);
    }

    fn second(&mut self, origin: Origin) {
        let own = self.new_image(Shape::Small).item(Part::Tag);
        self.steps
            .extend([Step::Secure, Step::StartSecond(origin), Step::PullAtSecond(own)]);
        self.steps.extend(self.random.bool().then_some(Step::TakeOverAtSecond));
        self.clients();
        self.steps.extend([Step::Wait(2 * OWNER_S), Step::StopSecond]);
    }

    fn lose_majority(&mut self) {
        let node = self.snapshot_of_three();
        let stale = Volumes::OneLeftFromSnapshot(node);
        let volumes = self.one_of(&[Volumes::OneLeft(node), stale, stale]);
        self.replace(volumes);
    }

    /// Takes a snapshot of three nodes, lets it get out of date, and returns one of them.
    fn snapshot_of_three(&mut self) -> u8 {
        // The plan does not know the size after a refusal or a restored snapshot.
        self.restart(Change::Nodes(3));
        self.snapshot();
        self.pull_small();
        self.clients();
        self.random.u8(..3)
    }

    fn clock_jump(&mut self) {
        let offset_s = self.one_of(&CLOCK_OFFSETS_S);
        self.steps.push(Step::Clock(offset_s));
        if self.random.bool() {
            self.restart(Change::Nodes(self.setup.n_nodes));
        }
        self.clients();
        self.steps.extend([Step::Wait(OWNER_S), Step::Clock(0)]);
        self.move_tag_and_wait();
    }

    fn move_tag_and_wait(&mut self) {
        self.move_tag();
        self.steps.push(Step::Complete(OWNER_S));
    }

    fn remove(&mut self) {
        if self.random.u8(..4) > 0 {
            self.pull_shared();
        }
        let mut removed = Vec::from_iter(self.tagged.pop());
        self.random.shuffle(&mut self.tagged);
        removed.extend(self.tagged.pop());
        // An image that was removed while it was pinned stays pinned.
        self.pinned.retain(|image| !removed.contains(image));
        self.steps.push(Step::Remove(removed.clone()));
        self.steps.extend(self.random.bool().then_some(Step::Gc));
        self.steps.push(Step::Wait(GRACE_S + DELETION_S));
        if let Some(again) = removed.last().filter(|_| self.random.bool()) {
            self.steps.push(Step::Pull(vec![again.item(Part::Tag)]));
        }
    }

    fn remove_most(&mut self) {
        let images: Vec<Image> = (0..N_MOST).map(|_| self.new_image(Shape::Small)).collect();
        let pull = Step::Pull(images.iter().map(|image| image.item(Part::Tag)).collect());
        let half = images[..N_MOST / 2].to_vec();
        self.steps
            .extend([pull, Step::Remove(images), Step::Wait(GRACE_S), Step::ReadGrace]);
        self.steps.extend([Step::Pin(half), Step::Wait(DELETION_S)]);
    }

    fn expiry(&mut self) {
        self.restart(Change::Expiry(true));
        // In a new cache, images age only after the first collection.
        self.steps.push(Step::Gc);
        self.pull_signed();
        self.outage();
        self.restart(Change::Expiry(false));
    }

    fn source_loses(&mut self) {
        // Four nodes are in uneven zones, where two of them fill first.
        if self.is_filled && self.setup.n_nodes != 4 {
            self.restart(Change::Nodes(4));
        }
        // They are not among the tags that later steps pull from the source.
        let images = [Shape::Small, Shape::Index].map(|shape| self.new_image(shape));
        self.steps
            .push(Step::Pull(images.iter().map(|image| image.item(Part::Tag)).collect()));
        if self.is_filled {
            self.steps.push(Step::Complete(DELETION_S));
        }
        self.steps.push(Step::Secure);
        self.steps.extend(images.map(Step::Lose));
        if !self.is_filled && self.setup.is_tight && self.random.bool() {
            return self.fill();
        }
        self.restart(Change::Expiry(true));
        self.steps.extend([Step::Gc, Step::Expire(OUTAGE_S)]);
        self.restart(Change::Expiry(false));
    }

    fn load(&mut self) {
        let (image, node) = (self.new_image(Shape::Index), self.random.u8(..3));
        self.restart(Change::Nodes(3));
        self.steps
            .extend([Step::Save(image), Step::Lose(image), Step::Secure, Step::Load(image)]);
        self.steps.extend([Step::Replace(Volumes::OneEmpty(node)), Step::Audit]);
        self.replace(Volumes::AllEmpty);
        self.steps.push(Step::Load(image));
    }

    fn outage(&mut self) {
        let busy = self.pull_small().item(Part::Tag);
        self.steps.push(Step::Outage(OUTAGE_S, busy));
    }

    fn fill(&mut self) {
        self.is_filled = true;
        let is_warmed = self.random.bool();
        for _ in 0..N_LARGE {
            let image = self.new_image(Shape::Large);
            self.steps.push(if is_warmed {
                Step::Warm(image)
            } else {
                Step::Pull(vec![image.item(Part::Tag)])
            });
        }
        self.steps.push(Step::Complete(DELETION_S));
    }

    fn forget_store(&mut self) {
        self.steps.push(Step::Secure);
        self.restart(Change::Store(false));
        self.clients();
        self.steps.extend([Step::Wait(OWNER_S), Step::CheckClaims]);
        self.restart(Change::Store(true));
    }

    fn resize(&mut self) {
        let before = self.setup.n_nodes;
        let others: Vec<u8> = (1..=4).filter(|n_nodes| *n_nodes != before).collect();
        let n_nodes = self.one_of(&others);
        self.restart(Change::Nodes(n_nodes));
        self.clients();
        self.pull_small();
        self.restart(Change::Nodes(before));
        self.steps.push(Step::Wait(OWNER_S));
    }

    /// Shrinks to one node, loses its disk, and grows again.
    fn old_volumes(&mut self) {
        self.restart(Change::Nodes(3));
        self.restart(Change::Nodes(1));
        self.clients();
        self.pull_small();
        self.replace(Volumes::OnlyRemoved);
        self.setup.n_nodes = 3;
    }

    fn quota(&mut self) {
        let was_tight = self.setup.is_tight;
        self.restart(Change::Tight(!was_tight));
        self.steps
            .push(Step::Wait(if was_tight { OWNER_S } else { DELETION_S }));
        // Nodes above their quota record nothing, so the scenario could not go on.
        if self.is_filled && !was_tight {
            self.restart(Change::Tight(false));
        }
    }

    fn store_trouble(&mut self, condition: Condition) {
        self.steps.push(Step::Store(condition));
        self.clients();
        self.pull_small();
        if self.random.bool() {
            self.restart(Change::Nodes(self.setup.n_nodes));
        }
        self.steps
            .extend([Step::Wait(DELETION_S), Step::Store(Condition::Healthy)]);
    }
}
