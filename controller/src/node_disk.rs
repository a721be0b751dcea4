//! The first container of a prefetch pod: checks that the node has enough disk space for the pod's images, and provides
//! the program that the pod's other containers run.

use std::fs::Permissions;
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use daemon::executable::{Machine, hello};
use proto::units::size;
use serde::{Deserialize, Serialize};

/// The exit code of the container if the images do not fit.
pub const EXIT_NO_ROOM: u8 = 3;
/// Where the pod's containers mount their shared volume.
pub(crate) const DIRECTORY: &str = "/.kuik";
/// A program in that volume which does nothing. No code of a prefetched image runs, and the image needs no shell.
pub(crate) const PROGRAM: &str = "/.kuik/true";
/// The kubelet copies this file into the container's status.
const TERMINATION_LOG: &str = "/dev/termination-log";

/// The file system on which a node stores images.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct NodeDisk {
    /// Includes the space that is reserved for root, as the kubelet's figure does.
    pub(crate) used_bytes: u64,
    pub(crate) total_bytes: u64,
}

impl NodeDisk {
    pub(crate) fn fits(self, bytes: u64, max_percent: u8) -> bool {
        bytes == 0 || self.percent_with(bytes) <= u128::from(max_percent)
    }

    /// Says why `bytes` do not fit.
    pub(crate) fn shortage(self, bytes: u64, max_percent: u8) -> String {
        let (used, then) = (self.percent_with(0), self.percent_with(bytes));
        let more = size(bytes);
        if self.fits(1, max_percent) {
            format!("the disk is {used} % full; {more} more would make {then} %, and maxDiskPercent is {max_percent}")
        } else {
            format!("the disk is already {used} % full, and maxDiskPercent is {max_percent}")
        }
    }

    fn percent_with(self, bytes: u64) -> u128 {
        ((u128::from(self.used_bytes) + u128::from(bytes)) * 100).div_ceil(u128::from(self.total_bytes).max(1))
    }
}

/// Installs the program, and reports the disk in the container's status. Returns whether `bytes` fit.
///
/// # Errors
/// Outside of a prefetch pod.
pub fn prepare_prefetch(bytes: u64, max_percent: u8) -> io::Result<bool> {
    // The root of a container is on the file system of the images, also if it is read-only.
    let statistics = rustix::fs::statvfs("/")?;
    let disk = NodeDisk {
        used_bytes: statistics.f_blocks.saturating_sub(statistics.f_bavail) * statistics.f_frsize,
        total_bytes: statistics.f_blocks * statistics.f_frsize,
    };
    std::fs::write(TERMINATION_LOG, serde_json::to_string(&disk)?)?;
    let program = Path::new(PROGRAM);
    std::fs::write(program, hello(Machine::OWN, ""))?;
    std::fs::set_permissions(program, Permissions::from_mode(0o755))?;
    Ok(disk.fits(bytes, max_percent))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn images_fit_up_to_the_limit_and_nothing_always_fits() {
        let disk = NodeDisk {
            used_bytes: 71 << 30,
            total_bytes: 100 << 30,
        };
        assert!(disk.fits(4 << 30, 75) && !disk.fits((4 << 30) + 1, 75));
        assert!(disk.fits(0, 1) && !disk.fits(u64::MAX, 95));
        assert_eq!(
            disk.shortage(9 << 30, 75),
            "the disk is 71 % full; 9.0 GiB more would make 80 %, and maxDiskPercent is 75"
        );
    }
}
