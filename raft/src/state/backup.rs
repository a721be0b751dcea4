//! Writes the state of a node to a backup, also while the node runs.
//!
//! It reads the database directly, as it was at one moment. The state hash, which the node updates with each entry,
//! proves that nothing is missing.

use std::io;
use std::path::{Path, PathBuf};

use meta::StateHash;
use meta::snapshot::{self, SnapshotError};

use crate::disk::data_dir::DataDirError;
use crate::state::machine::AppliedState;
use crate::state::rocks::{LatestReader, RocksState};

/// Why a node's state could not be written to a backup.
#[derive(Debug, thiserror::Error)]
pub enum BackupError {
    /// The path is not the data directory of a node.
    #[error(transparent)]
    DataDir(DataDirError),
    /// The state cannot be opened. A running node may just have replaced its files.
    #[error("open the state in {}: try again", path.display())]
    Open {
        /// Path of the state.
        path: PathBuf,
        /// Why it cannot be opened.
        source: io::Error,
    },
    /// The node has no state yet.
    #[error("the node of {} has not joined a cluster yet", path.display())]
    Empty {
        /// Path of the data directory.
        path: PathBuf,
    },
    /// The state cannot be read, or the backup cannot be written.
    #[error("write the backup")]
    Write(#[from] SnapshotError),
    /// The records are not those that the node applied.
    #[error("the state of this node is corrupt: make the backup on another node, and check this one with fsck")]
    Corrupt,
}

/// Writes the state in the data directory `path` to `out`, and returns the index of the last entry that it includes.
/// Blocks.
///
/// # Errors
/// [`BackupError`]. The backup is then useless.
pub fn backup(path: &Path, out: &mut impl io::Write) -> Result<u64, BackupError> {
    let path = path.to_owned();
    if !path.join("lock").exists() {
        return Err(BackupError::DataDir(DataDirError::NotADataDir { path }));
    }
    // RocksDB reads the list of tables before the write-ahead log, so it misses records that a running node moves from
    // the log to a table in between.
    let read = || open_complete(&path);
    let (reader, applied) = read().or_else(|_| read()).or_else(|_| read())?;
    if snapshot::write(&reader, out)? != applied.hash {
        return Err(BackupError::Corrupt);
    }
    out.flush().map_err(SnapshotError::Io)?;
    Ok(applied.index())
}

/// Opens the state in the data directory `path`, and checks that no record is missing.
fn open_complete(path: &Path) -> Result<(LatestReader, AppliedState), BackupError> {
    let state = path.join("state");
    let failed = |source| BackupError::Open {
        path: state.clone(),
        source,
    };
    let (reader, record) = RocksState::read_only(state.clone()).map_err(failed)?;
    let Some(record) = record else {
        return Err(BackupError::Empty { path: path.to_owned() });
    };
    let applied = AppliedState::decode(record).map_err(|error| failed(error.into()))?;
    if StateHash::of(&reader).map_err(|error| failed(io::Error::other(error)))? == applied.hash {
        Ok((reader, applied))
    } else {
        Err(BackupError::Corrupt)
    }
}
