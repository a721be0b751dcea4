//! Writes growing blobs to the disk in small steps, in the background.
//!
//! The kernel would collect gigabytes and write them at once, and the Raft log and the reads of cached blobs would wait for
//! seconds behind them. No fill waits for these steps, so a slow disk does not slow a pull.

use std::fs::File;
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;

use tokio::sync::Semaphore;
use tokio::task::spawn_blocking;

const STEP_BYTES: u64 = 1 << 20;
/// Limit of concurrent steps. A file that misses a step writes more at its next step.
const STEPS_MAX: usize = 2;

/// With fewer growing files, a step would only take CPU time from a lone pull.
const FILES_MIN: usize = 8;

/// The steps of one blob store. Each growing file has a clone.
#[derive(Clone, Debug)]
pub(super) struct Writeback {
    steps: Arc<Semaphore>,
    clones: Arc<()>,
}

impl Default for Writeback {
    fn default() -> Self {
        Self {
            steps: Arc::new(Semaphore::new(STEPS_MAX)),
            clones: Arc::default(),
        }
    }
}

impl Writeback {
    pub(super) fn has_many_files(&self) -> bool {
        Arc::strong_count(&self.clones) > FILES_MIN
    }

    /// Notes that these bytes were appended to a file, and starts a step if one is due.
    pub(super) fn appended(&self, path: &Path, bytes: Range<u64>) {
        if bytes.start / STEP_BYTES < bytes.end / STEP_BYTES
            && self.has_many_files()
            && let Ok(permit) = Arc::clone(&self.steps).try_acquire_owned()
        {
            let path = path.to_owned();
            drop(spawn_blocking(move || {
                // Linux reports a failed write once to each open file. The commit must still get it, so this opens another.
                let _ = File::open(path).and_then(|file| file.sync_data());
                drop(permit);
            }));
        }
    }
}
