//! How full a volume is, and what a node stops doing then. Only [`Volume::measure`] does I/O.
//!
//! Every threshold is a fraction of the volume, so that small volumes work. It is capped at a number of bytes, so that
//! little of a large volume is wasted.

use std::io;
use std::path::Path;

use raft::LogRoom;
use rustix::fs::statvfs;

/// Space on a volume, as reported by the operating system.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Volume {
    pub free_bytes: u64,
    pub total_bytes: u64,
}

/// The share of a file system that blobs leave to other programs, such as the pods of a Kubernetes node. The log and the
/// state may still use it, so that a crowded machine does not cost the quorum.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Margin {
    /// Free space beyond that share.
    pub beyond_bytes: u64,
    /// Space that is missing for that share.
    pub short_bytes: u64,
    /// Space that the cache gives back, so that four fifths of the share are free.
    pub owed_bytes: u64,
}

impl Margin {
    pub(crate) fn of(volume: Volume, percent: u8) -> Self {
        let share_bytes = volume.total_bytes / 100 * u64::from(percent);
        Self {
            beyond_bytes: volume.free_bytes.saturating_sub(share_bytes),
            short_bytes: share_bytes.saturating_sub(volume.free_bytes),
            owed_bytes: (share_bytes / 5 * 4).saturating_sub(volume.free_bytes),
        }
    }
}

/// Free bytes below which a node stops doing something.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Thresholds {
    /// Below this no blob is stored: a tenth, at most 2 GiB. It is reserved for the log, the state and snapshots.
    pub low_bytes: u64,
    /// Below this a leader proposes nothing: half of `low_bytes`.
    pub critical_bytes: u64,
    /// Below this no log entry is accepted: an eighth of `low_bytes`, as much as the databases may write at once.
    pub exhausted_bytes: u64,
    /// Size of the ballast file: equal to `exhausted_bytes`, so that removing it frees space for those writes once
    /// more.
    pub ballast_bytes: u64,
    /// Size of the largest blob for which images are evicted: all the space for blobs.
    pub evicting_blob_bytes_max: u64,
}

/// Upper limit of `low_bytes`: enough for two rounds of both databases' write-ahead logs and a state of a million tags.
const LOW_BYTES_MAX: u64 = 2 << 30;
const LOW_DIVISOR: u64 = 10;
/// To return to a better state, free space must exceed the threshold by an eighth, so that the state does not flap.
const HYSTERESIS_DIVISOR: u64 = 8;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Fullness {
    #[default]
    Ample,
    /// New blobs are streamed but not stored.
    Low,
    /// In addition, a leader proposes nothing.
    Critical,
    /// Only votes are written.
    Exhausted,
}

impl Volume {
    /// Measures the volume that contains `path`. Blocks.
    ///
    /// # Errors
    /// The error of `statvfs`.
    pub(crate) fn measure(path: &Path) -> io::Result<Self> {
        let stat = statvfs(path)?;
        Ok(Self {
            free_bytes: stat.f_bavail.saturating_mul(stat.f_frsize),
            total_bytes: stat.f_blocks.saturating_mul(stat.f_frsize),
        })
    }

    /// Limits the space to a quota of which `used_bytes` are used.
    pub(crate) fn within(self, quota_bytes: u64, used_bytes: u64) -> Self {
        Self {
            free_bytes: self.free_bytes.min(quota_bytes.saturating_sub(used_bytes)),
            total_bytes: self.total_bytes.min(quota_bytes),
        }
    }
}

impl Thresholds {
    /// The thresholds for a volume of that size.
    pub(crate) fn of(total_bytes: u64) -> Self {
        let low_bytes = (total_bytes / LOW_DIVISOR).min(LOW_BYTES_MAX);
        Self {
            low_bytes,
            critical_bytes: low_bytes / 2,
            exhausted_bytes: low_bytes / 8,
            ballast_bytes: low_bytes / 8,
            evicting_blob_bytes_max: total_bytes - low_bytes,
        }
    }
}

impl Fullness {
    /// Returns the state for `volume`, given that `self` is the previous state.
    pub(crate) fn next(self, volume: Volume) -> Self {
        let thresholds = Thresholds::of(volume.total_bytes);
        let is = |state: Self, threshold: u64| {
            let margin = if self >= state {
                threshold / HYSTERESIS_DIVISOR
            } else {
                0
            };
            volume.free_bytes < threshold + margin
        };
        match () {
            () if is(Self::Exhausted, thresholds.exhausted_bytes) => Self::Exhausted,
            () if is(Self::Critical, thresholds.critical_bytes) => Self::Critical,
            () if is(Self::Low, thresholds.low_bytes) => Self::Low,
            () => Self::Ample,
        }
    }

    /// The space that is left for the log.
    pub(crate) fn log_room(self) -> LogRoom {
        match self {
            Self::Ample | Self::Low => LogRoom::Enough,
            Self::Critical => LogRoom::Scarce,
            Self::Exhausted => LogRoom::Exhausted,
        }
    }

    /// Returns a sentence about what the node no longer does; `None` with ample space.
    pub(crate) fn reason(self) -> Option<&'static str> {
        match self {
            Self::Ample => None,
            Self::Low => Some("disk full: new blobs are streamed but not stored on this node"),
            Self::Critical => Some("disk full: this node stores no new blobs and proposes no changes"),
            Self::Exhausted => Some("disk full: this node stores and records nothing new until it has more space"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const GIB: u64 = 1 << 30;
    const MIB: u64 = 1 << 20;

    fn with(total_bytes: u64, free_bytes: u64) -> Volume {
        Volume {
            free_bytes,
            total_bytes,
        }
    }

    #[test]
    fn thresholds_are_relative_on_small_volumes_and_absolute_on_large_ones() {
        for (total, low, ballast) in [
            (100 * MIB, 10 * MIB, 10 * MIB / 8),
            (10 * GIB, GIB, 128 * MIB),
            (20 * GIB, 2 * GIB, 256 * MIB),
            (4096 * GIB, 2 * GIB, 256 * MIB),
        ] {
            let thresholds = Thresholds::of(total);
            assert_eq!(
                (thresholds.low_bytes, thresholds.ballast_bytes),
                (low, ballast),
                "{total}"
            );
            assert_eq!(thresholds.critical_bytes, low / 2, "{total}");
        }
    }

    #[test]
    fn state_improves_only_beyond_a_margin() {
        use Fullness::{Ample, Critical, Exhausted, Low};
        // Thresholds at 1024, 512 and 128 MiB.
        let total = 10 * GIB;
        for (before, free_mib, after) in [
            (Ample, 1024, Ample),
            (Ample, 1023, Low),
            (Low, 1100, Low),
            (Low, 1152, Ample),
            (Ample, 511, Critical),
            (Low, 512, Low),
            (Critical, 512, Critical),
            (Critical, 575, Critical),
            (Critical, 576, Low),
            (Ample, 127, Exhausted),
            (Critical, 127, Exhausted),
            (Exhausted, 143, Exhausted),
            (Exhausted, 144, Critical),
            (Exhausted, 5000, Ample),
        ] {
            let fullness = before.next(with(total, free_mib * MIB));
            assert_eq!(fullness, after, "{before:?} with {free_mib} MiB");
        }
    }

    #[test]
    fn quota_makes_a_large_volume_a_small_one() {
        use Fullness::{Ample, Exhausted, Low};
        // Thresholds of 10 GiB: 1024, 512 and 128 MiB.
        let quota = 10 * GIB;
        for (free, used, fullness) in [
            (900 * GIB, 8 * GIB, Ample),
            (900 * GIB, quota - 1023 * MIB, Low),
            (900 * GIB, quota + GIB, Exhausted),
            (1023 * MIB, GIB, Low),
        ] {
            let volume = with(1000 * GIB, free).within(quota, used);
            assert_eq!(volume.total_bytes, quota);
            assert_eq!(Ample.next(volume), fullness, "{free} free, {used} used");
        }
        assert_eq!(with(GIB, MIB).within(quota, 0), with(GIB, MIB));
    }

    #[test]
    fn space_is_given_back_before_the_kubelet_evicts_pods_at_15_percent() {
        for (free, expected) in [(30, [10, 0, 0]), (20, [0, 0, 0]), (16, [0, 4, 0]), (15, [0, 5, 1])] {
            let margin = Margin::of(with(100 * GIB, free * GIB), 20);
            let found = [margin.beyond_bytes, margin.short_bytes, margin.owed_bytes];
            assert_eq!(found, expected.map(|gib| gib * GIB), "{free}");
        }
    }

    #[test]
    fn volume_of_unknown_size_is_not_full() {
        assert_eq!(Fullness::Ample.next(with(0, 0)), Fullness::Ample);
    }
}
