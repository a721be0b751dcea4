//! Decides when a node deletes extra replicas, and how many bytes of them. Pure.

use crate::blob_store::Space;
use crate::blob_store::disk::Thresholds;

/// Blobs always keep one part in this many of their volume. If the volume is still full, other files fill it.
const KEPT_SHARE: u64 = 10;

/// Whether a node is low on free space.
///
/// New blobs are refused when only the reserve is free, which [`Space`] does not count. The node reclaims space
/// earlier: it starts when less than half a reserve is free beyond that, and stops at a whole reserve. On a small
/// volume, that is at 15 % and 20 % free. It also reclaims space for a refused blob, if deleting extra replicas is
/// enough.
#[derive(Debug, Default)]
pub(crate) struct FreeSpace {
    is_short: bool,
}

impl FreeSpace {
    /// Returns how many bytes to delete now; 0 if enough space is free. `extra_bytes` is the size of the extra
    /// replicas.
    pub(crate) fn missing_bytes(&mut self, space: Space, extra_bytes: u64) -> u64 {
        let reserve = Thresholds::of(space.total_bytes).low_bytes;
        let wanted = if self.is_short { reserve } else { reserve / 2 };
        self.is_short = space.free_bytes < wanted;
        let until_enough = if self.is_short { reserve - space.free_bytes } else { 0 };
        let for_refused = space
            .refused_bytes
            .map_or(0, |bytes| bytes.saturating_sub(space.free_bytes));
        if for_refused <= extra_bytes {
            until_enough.max(for_refused)
        } else {
            until_enough
        }
    }
}

/// Returns how many bytes new extra replicas may take. They stop half a reserve before the node would reclaim space.
pub(super) fn bytes_for_extra_replicas(space: Space) -> u64 {
    space
        .free_bytes
        .saturating_sub(Thresholds::of(space.total_bytes).low_bytes)
}

/// Whether the node would have to reclaim space even without its extra replicas.
pub(super) fn is_short_without(space: Space, extra_bytes: u64) -> bool {
    space.free_bytes.saturating_add(extra_bytes) < Thresholds::of(space.total_bytes).low_bytes / 2
}

/// Returns the bytes missing for a refused blob; 0 if the blob is so large that no images are evicted for it.
pub(super) fn bytes_for_waiting_blob(space: Space) -> u64 {
    let bytes_max = Thresholds::of(space.total_bytes).evicting_blob_bytes_max;
    let waiting = space.refused_bytes.filter(|bytes| *bytes <= bytes_max);
    waiting.map_or(0, |bytes| bytes.saturating_sub(space.free_bytes))
}

/// Returns how many of the stored `blob_bytes` may be deleted to reclaim space.
pub(crate) fn spare_bytes(space: Space, blob_bytes: u64) -> u64 {
    blob_bytes.saturating_sub(space.total_bytes / KEPT_SHARE)
}

/// Whether images will soon be evicted: the stored `blob_bytes` take three quarters of the space for blobs.
pub(super) fn is_filling(space: Space, blob_bytes: u64) -> bool {
    space.free_bytes < blob_bytes / 3
}

/// Whether the node may have images evicted although the other nodes have space. That is so if its own blobs take half of
/// its volume, as when it is alone in its zone, and if it can relieve its machine.
pub(super) fn counts_alone(space: Space, blob_bytes: u64) -> bool {
    can_relieve(space, blob_bytes) || blob_bytes >= space.total_bytes / 2
}

/// Whether the other programs on the node's machine need space back, and its blobs are enough for that.
pub(super) fn can_relieve(space: Space, blob_bytes: u64) -> bool {
    (1..=spare_bytes(space, blob_bytes)).contains(&space.owed_bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    /// A volume of 1000 MiB, of which 100 are reserved.
    fn space(free_mib: u64, refused_mib: Option<u64>) -> Space {
        Space {
            free_bytes: free_mib * MIB,
            total_bytes: 1000 * MIB,
            refused_bytes: refused_mib.map(|mib| mib * MIB),
            ..Space::default()
        }
    }

    #[test]
    fn space_is_made_before_blobs_are_refused_and_until_there_is_enough() {
        let mut room = FreeSpace::default();
        for (free_mib, missing_mib) in [
            (500, 0),
            (50, 0),
            (49, 51),
            (60, 40),
            (99, 1),
            (100, 0),
            (60, 0),
            (0, 100),
        ] {
            let missing = room.missing_bytes(space(free_mib, None), 0);
            assert_eq!(missing, missing_mib * MIB, "{free_mib} MiB free");
        }
    }

    #[test]
    fn images_make_space_for_a_refused_blob_that_fits_on_the_disk() {
        let table = [
            (None, 0),
            (Some(200), 0),
            (Some(201), 1),
            (Some(900), 700),
            (Some(901), 0),
        ];
        for (refused_mib, expected) in table {
            assert_eq!(
                bytes_for_waiting_blob(space(200, refused_mib)),
                expected * MIB,
                "{refused_mib:?}"
            );
        }
    }

    #[test]
    fn space_is_made_for_a_refused_blob_only_if_it_will_fit() {
        let missing = |extra_mib: u64| FreeSpace::default().missing_bytes(space(200, Some(300)), extra_mib * MIB);
        assert_eq!((missing(99), missing(100)), (0, 100 * MIB));
    }

    #[test]
    fn crowded_machine_has_images_evicted_only_if_that_is_enough() {
        let blob_bytes = space(0, None).total_bytes / 5;
        for (owed_bytes, expected) in [(0, false), (blob_bytes / 3, true), (blob_bytes, false)] {
            assert_eq!(
                counts_alone(
                    Space {
                        owed_bytes,
                        ..space(0, None)
                    },
                    blob_bytes
                ),
                expected
            );
        }
    }
}
