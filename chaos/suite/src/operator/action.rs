//! The kinds of an operator's actions.

use std::fmt;

use clap::ValueEnum;
use serde::{Deserialize, Serialize};

/// Something that an operator does, or that happens around the cache.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ValueEnum)]
#[serde(rename_all = "kebab-case")]
pub enum Action {
    /// Moves the blobs to the store, to the nodes or to both.
    MoveBlobs,
    /// Restores a backup from earlier in the scenario.
    Restore,
    /// Restores all volumes from a snapshot from earlier in the scenario.
    RestoreVolumes,
    /// Starts a second install on the same prefix shortly before the first one stops for good.
    Overlap,
    /// Replaces the disks of a majority by empty ones. The remaining disk may be out of date.
    LoseMajority,
    /// Sets the clock ahead or back, and corrects it later.
    ClockJump,
    /// Removes images by name, with or without `kuik gc`.
    Remove,
    /// Removes most images at once, and pins half of them again.
    RemoveMost,
    /// Sets a short expiry, and keeps pulling one image while the source is down for much longer.
    Expiry,
    /// Moves a tag at the source, and pulls it for one of its platforms.
    MoveTag,
    /// Pulls more than fits in the smallest quota.
    Fill,
    /// Starts without the store's setting, and corrects that later.
    ForgetStore,
    /// Changes the number of nodes. Removed nodes keep their volumes, and return with them, also after the last disk is lost.
    Resize,
    /// Lowers or raises the quota, also below the size of the stored blobs.
    Quota,
    /// Installs again with empty volumes on the same prefix.
    Reinstall,
    /// Runs a second install on the same prefix for a while, which may take the store over.
    SecondInstall,
    /// Runs a clone from a snapshot of the volumes for a while.
    CloneVolumes,
    /// Restores one volume of three from a snapshot.
    RestoreOneVolume,
    /// Lets the store respond with errors for a while.
    StoreAway,
    /// Lets the store refuse all writes for a while.
    StoreFull,
    /// Stops the source for minutes.
    Outage,
    /// Pulls an artifact with more than a thousand layers.
    ManyLayers,
    /// Gives a cluster without a store one, and moves the blobs there.
    AddStore,
    /// Lets the source delete images, and then lets images expire or fills the cache.
    SourceLoses,
    /// Pulls an image that is larger than the smallest quota.
    Oversized,
    /// Loads an image that its source has lost, loses one disk at once, and loads it again after the loss of all disks.
    Load,
}

impl Action {
    pub(super) fn needs_store(self) -> bool {
        matches!(
            self,
            Self::MoveBlobs
                | Self::Overlap
                | Self::ForgetStore
                | Self::Reinstall
                | Self::SecondInstall
                | Self::CloneVolumes
                | Self::StoreAway
                | Self::StoreFull
        )
    }

    /// Whether it has more ways to go wrong if the images do not fit on the disks.
    pub(super) fn is_about_room(self) -> bool {
        matches!(self, Self::MoveBlobs | Self::Quota | Self::ForgetStore)
    }

    pub(super) fn needs_snapshot(self) -> bool {
        matches!(self, Self::RestoreVolumes | Self::CloneVolumes)
    }
}

impl fmt::Display for Action {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.to_possible_value().expect("no action is skipped").get_name())
    }
}
