//! Decides when a node deletes extra copies, and how many bytes of them. Pure.

use crate::blob_store::Space;
use crate::blob_store::disk::Thresholds;

/// Blobs keep this part of their volume. If it is full all the same, files of other programs fill it.
const KEPT_SHARE: u64 = 10;

/// Whether a node is short of room.
///
/// New blobs are refused when only the reserve is free, which [`Space`] does not count. The node makes room before
/// that: from half a reserve until a whole one is free, so at 15 % and until 20 % of a small volume. It also makes room
/// for a blob that was refused, if deleting extra copies is enough.
#[derive(Debug, Default)]
pub(crate) struct Room {
    is_short: bool,
}

impl Room {
    /// Returns how many bytes to delete now; 0 if there is enough room. `extra_bytes` is the size of the extra copies.
    pub(crate) fn missing_bytes(&mut self, space: Space, extra_bytes: u64) -> u64 {
        let reserve = Thresholds::of(space.total_bytes).low_bytes;
        let wanted = if self.is_short { reserve } else { reserve / 2 };
        self.is_short = space.free_bytes < wanted;
        let until_enough = match self.is_short {
            true => reserve - space.free_bytes,
            false => 0,
        };
        let for_refused = space
            .refused_bytes
            .map_or(0, |bytes| bytes.saturating_sub(space.free_bytes));
        match for_refused <= extra_bytes {
            true => until_enough.max(for_refused),
            false => until_enough,
        }
    }
}

/// Returns the space that is missing for a refused blob. 0 if it is so large that no images are removed for it.
pub(super) fn bytes_for_waiting_blob(space: Space) -> u64 {
    let bytes_max = Thresholds::of(space.total_bytes).evicting_blob_bytes_max;
    let waiting = space.refused_bytes.filter(|bytes| *bytes <= bytes_max);
    waiting.map_or(0, |bytes| bytes.saturating_sub(space.free_bytes))
}

/// Returns how many of the stored `blob_bytes` may go to make room.
pub(crate) fn spare_bytes(space: Space, blob_bytes: u64) -> u64 {
    blob_bytes.saturating_sub(space.total_bytes / KEPT_SHARE)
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
        }
    }

    #[test]
    fn room_is_made_before_blobs_are_refused_and_until_there_is_enough() {
        let mut room = Room::default();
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
    fn images_make_room_for_a_refused_blob_that_takes_up_to_half_of_the_disk() {
        let table = [
            (None, 0),
            (Some(200), 0),
            (Some(201), 1),
            (Some(450), 250),
            (Some(451), 0),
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
    fn room_is_made_for_a_refused_blob_only_if_it_will_fit() {
        let missing = |extra_mib: u64| Room::default().missing_bytes(space(200, Some(300)), extra_mib * MIB);
        assert_eq!((missing(99), missing(100)), (0, 100 * MIB));
    }
}
