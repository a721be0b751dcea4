//! Makes the next start read a whole database. RocksDB opens a corrupt table without an error, so the node would
//! otherwise fail on the same block after each restart.

use std::path::{Path, PathBuf};
use std::{fs, io};

/// An empty file, which exists while a check is requested.
pub(crate) struct CheckRequest(PathBuf);

impl CheckRequest {
    pub(crate) fn of(directory: &Path) -> Self {
        Self(directory.join("CHECK"))
    }

    pub(crate) fn set(&self) {
        if let Err(error) = fs::write(&self.0, "") {
            tracing::warn!(%error, path = %self.0.display(), "cannot request a check of a database");
        }
    }

    /// Runs `verify` if a check was requested, and returns whether it did. The request stays until `verify` succeeds.
    pub(crate) fn run(&self, database: &str, verify: impl FnOnce() -> io::Result<()>) -> io::Result<bool> {
        if !self.0.exists() {
            return Ok(false);
        }
        tracing::info!("verifying the {database}, because it has failed before this start");
        verify()?;
        fs::remove_file(&self.0)?;
        Ok(true)
    }
}
