//! The log on RocksDB, which is reopened after it ran out of file descriptors.

mod compactor;
mod database;
mod descriptors;
#[cfg(test)]
mod tests;

use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{PoisonError, RwLock};

use bytes::Bytes;
use daemon::defect::Defect;

use crate::disk::check_request::CheckRequest;
use crate::disk::rocks::to_io;
use crate::log::io::{LogIo, LogOp, Recovered};
use database::Database;

/// The log of a node with a disk.
pub(crate) struct RocksLog {
    path: PathBuf,
    /// `None` while it is reopened after it ran out of file descriptors.
    database: RwLock<Option<Database>>,
    /// Last purged index whose file may still be on disk; 0 if there is none.
    purged_upto: AtomicU64,
}

impl RocksLog {
    pub(crate) fn open(path: &Path) -> io::Result<Self> {
        let database = Database::open(path)?;
        CheckRequest::of(path).run("log", || database.verify())?;
        Ok(RocksLog {
            path: path.to_owned(),
            database: RwLock::new(Some(database)),
            purged_upto: AtomicU64::new(0),
        })
    }

    fn with_database<T>(&self, work: impl Fn(&Database) -> io::Result<T>) -> io::Result<T> {
        let database = self.database.read().unwrap_or_else(PoisonError::into_inner);
        let database = database.as_ref();
        work(database.ok_or_else(|| io::Error::other("the log could not be reopened"))?).inspect_err(|error| {
            if error.kind() == io::ErrorKind::InvalidData {
                CheckRequest::of(&self.path).set();
            }
        })
    }

    /// Runs `work`, a write or a sync, which may run twice.
    ///
    /// After RocksDB fails to open a file, it accepts no more writes. Earlier writes are still in its files, and
    /// durable once it has reopened them. `work` was applied completely or not at all, and is repeated. A sync that
    /// fails at the disk is another error, and ends the node. The node's disk guard ends a wait that takes too long.
    fn change<T>(&self, work: impl Fn(&Database) -> io::Result<T>) -> io::Result<T> {
        loop {
            match self.with_database(&work) {
                Err(error) if descriptors::are_exhausted(&error) => self.reopen(&error)?,
                done => return done,
            }
        }
    }

    fn reopen(&self, why: &io::Error) -> io::Result<()> {
        tracing::warn!(error = %why, "log ran out of file descriptors, reopening");
        let mut database = self.database.write().unwrap_or_else(PoisonError::into_inner);
        // Close it first: a database can be open only once at a time.
        drop(database.take());
        let reopened = descriptors::retry_while_exhausted(None, || Database::open(&self.path))?;
        *database = Some(reopened);
        Ok(())
    }
}

impl LogIo for RocksLog {
    const BLOCKING: bool = true;

    fn recover(&self) -> io::Result<Recovered> {
        self.with_database(Database::recover)
    }

    fn write(&self, ops: &[LogOp]) -> io::Result<()> {
        self.change(|log| log.write(ops))?;
        for op in ops {
            if let LogOp::Truncate(range) = op {
                self.with_database(|log| {
                    log.compactor.add(range.clone());
                    Ok(())
                })?;
            }
        }
        let purged = ops.iter().filter_map(|op| match op {
            LogOp::Purge { upto, .. } => Some(*upto),
            _ => None,
        });
        if let Some(upto) = purged.max() {
            self.purged_upto.fetch_max(upto, Ordering::Relaxed);
        }
        Ok(())
    }

    fn sync(&self) -> io::Result<()> {
        // One fsync for everything written so far, in this write-ahead log and those before it.
        self.change(|log| log.db.flush_wal(!Defect::UnsyncedLog.is_on()).map_err(to_io))?;
        match self.purged_upto.swap(0, Ordering::Relaxed) {
            0 => Ok(()),
            upto => self.change(|log| log.drop_files(upto)),
        }
    }

    fn read(&self, range: Range<u64>, bytes_max: usize) -> io::Result<Vec<(u64, Bytes)>> {
        descriptors::retry_while_exhausted(Some(descriptors::READ_DEADLINE), || {
            self.with_database(|log| log.read(&range, bytes_max))
        })
    }
}
