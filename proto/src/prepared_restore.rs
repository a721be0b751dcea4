//! A restore that waits in a node's data directory for the next start. The node and `kuik status` both look for it.

use std::fs;
use std::path::Path;
use std::time::Duration;

/// The directory with the restored files. It has this name once it is complete.
pub const DIRECTORY: &str = "restored";
/// The file in it that is written last, and that the node takes over first.
pub const MARKER: &str = "identity.json";
/// A restore expires if its node has not started within this time: it would also discard what the cluster recorded
/// since.
const EXPIRES_AFTER: Duration = Duration::from_secs(120);

/// Returns whether the restore in `data_dir` was prepared long ago or in the future. `None` if there is none, or if the node has
/// begun to take it over.
pub fn is_expired(data_dir: &Path) -> Option<bool> {
    let marker = fs::metadata(data_dir.join(DIRECTORY).join(MARKER));
    let prepared_at = marker.and_then(|marker| marker.modified()).ok()?;
    Some(prepared_at.elapsed().unwrap_or_else(|ahead| ahead.duration()) > EXPIRES_AFTER)
}

/// Whether `data_dir` has a restore that has not expired. Blocks.
pub fn is_waiting(data_dir: &Path) -> bool {
    is_expired(data_dir) == Some(false)
}

/// Returns the warning in the status about a restore that waits on the node `ordinal`.
pub fn warning(ordinal: u32) -> String {
    format!(
        "a restore is prepared on node-{ordinal}: if that node starts within two minutes of the command, the cache goes back \
         to the backup; otherwise the restore expires"
    )
}
