//! The options of a run with random faults.

use std::path::PathBuf;
use std::time::Duration;

use crate::fault::Kind;

/// The options of a run.
#[derive(Clone, Debug)]
pub struct Options {
    /// Determines the faults, the images and the order of pulls.
    pub seed: u64,
    /// Duration of the faults.
    pub duration: Duration,
    /// Number of cache nodes.
    pub nodes: usize,
    /// Whether the disks of a majority are replaced too. Each time takes more than five minutes.
    pub lose_quorum: bool,
    /// Whether rolling restarts alternate between this version and the first release. Disks are not replaced then,
    /// because the first release gives a replaced one no vote.
    pub upgrade: bool,
    /// Whether the blobs are kept in an object store.
    pub object_store: bool,
    /// The name of a defect of the programs. The faults then end with the first violation.
    pub defect: Option<String>,
    /// The only kinds of faults; empty for all.
    pub faults: Vec<Kind>,
    /// The directory for the logs of a failed run.
    pub logs: PathBuf,
}

impl Options {
    /// Whether the cache is full, and evicts images throughout the run. The first release evicts nothing, a defect
    /// must be found quickly, and optimised programs keep every image for ten minutes.
    pub(crate) fn is_full(&self) -> bool {
        let is_optimised = !cfg!(debug_assertions) || std::env::var("KUIK_PROFILE").is_ok_and(|name| name == "release");
        self.seed % 2 == 1 && !self.upgrade && self.defect.is_none() && !is_optimised
    }
}
