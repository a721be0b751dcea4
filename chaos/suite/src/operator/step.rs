//! The steps of which actions consist, and the settings that they change.

use proto::object_store::Home;

use super::item::{Image, Item};

/// The settings of `kuik up`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Setup {
    pub(super) n_nodes: u8,
    /// Whether the quota is the smallest that kuik accepts. Otherwise all images of a scenario fit.
    pub(super) is_tight: bool,
    pub(super) has_store: bool,
    /// Whether unused images expire within a minute. Otherwise they never do.
    pub(super) has_expiry: bool,
}

/// A change of one field of a [`Setup`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Change {
    Nodes(u8),
    Tight(bool),
    Store(bool),
    Expiry(bool),
}

/// One step of a scenario.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Step {
    /// Pulls items while the source is up.
    Pull(Vec<Item>),
    Warm(Image),
    /// Writes the archive of an image, from the source.
    Save(Image),
    Load(Image),
    /// Publishes the next version of an image.
    MoveTag(Image),
    /// The source deletes an image.
    Lose(Image),
    /// Pulls nothing for so many seconds, while the source is up and images expire.
    Expire(u64),
    Pin(Vec<Image>),
    Unpin(Image),
    Remove(Vec<Image>),
    Gc,
    MoveBlobs(Home),
    Backup,
    Restore,
    Restart(Change),
    /// Waits until the copies are made and the state is saved, as far as that is possible.
    Secure,
    /// Copies all volumes while the cluster is stopped.
    Snapshot,
    Replace(Volumes),
    /// Starts another install with the same settings on another machine.
    StartSecond(Origin),
    PullAtSecond(Item),
    TakeOverAtSecond,
    StopSecond,
    /// Stops the first install for good. The second one takes its place.
    SwitchToSecond,
    Store(Condition),
    /// Sets the clock of all machines so many seconds ahead of the real time.
    Clock(i64),
    /// Stops the source for so many seconds, and pulls an item every few seconds meanwhile.
    Outage(u64, Item),
    /// Does nothing for so many seconds, while the source is down. The cache cannot fetch again what it loses.
    Wait(u64),
    /// Gives the cache so many seconds to complete its images from the source.
    Complete(u64),
    /// Looks whether the status promises to keep the images that were removed last.
    ReadGrace,
    /// Checks that the images which `kuik warm` calls cached are served without the source.
    CheckClaims,
    /// Pulls everything that the model names, without the source.
    Audit,
}

/// The volumes with which a stopped cluster starts again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Volumes {
    AllEmpty,
    AllFromSnapshot,
    /// That of this node is empty, and the others stay.
    OneEmpty(u8),
    /// That of this node is from the snapshot, and the others stay.
    OneFromSnapshot(u8),
    /// That of this node stays, and the others are empty.
    OneLeft(u8),
    /// That of this node is from the snapshot, and the others are empty.
    OneLeftFromSnapshot(u8),
    /// That of the only node is empty, and two nodes that were removed return with their old ones.
    OnlyRemoved,
}

/// The volumes of a second install.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Origin {
    Empty,
    Snapshot,
}

/// The condition of the object store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Condition {
    Healthy,
    Away,
    Full,
}

impl Setup {
    pub(super) fn with(mut self, change: Change) -> Self {
        match change {
            Change::Nodes(n_nodes) => self.n_nodes = n_nodes,
            Change::Tight(is_tight) => self.is_tight = is_tight,
            Change::Store(has_store) => self.has_store = has_store,
            Change::Expiry(has_expiry) => self.has_expiry = has_expiry,
        }
        self
    }
}
