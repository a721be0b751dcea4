//! An open log database: entries, vote and log ids as records of RocksDB.

use std::io;
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use rocksdb::{
    ColumnFamily, ColumnFamilyDescriptor, DB, Direction, IteratorMode, ReadOptions, WriteBatch, WriteOptions,
};

use super::compactor::Compactor;
use crate::disk::rocks::{common, family, family_options, to_io};
use crate::log::io::{LogOp, Recovered};

/// Column family of the log entries, by big-endian index.
pub(super) const ENTRIES: &str = "entries";
/// Column family of the vote and of the committed and purged log ids.
const HARD: &str = "hard";

const VOTE: &[u8] = b"vote";
const COMMITTED: &[u8] = b"committed";
const PURGED: &[u8] = b"purged";

/// Memory for writes of the log database. Entries leave it within seconds; more memory would be idle.
const LOG_WRITE_BUFFER_BYTES: usize = 4 << 20;

/// The vote and the entries share one write-ahead log, so their order on disk is that of their writes.
pub(super) struct Database {
    // Declared first, so that its thread ends before the database closes.
    pub(super) compactor: Compactor,
    pub(super) db: Arc<DB>,
}

impl Database {
    pub(super) fn open(path: &Path) -> io::Result<Self> {
        let db = Arc::new(open_log(path)?);
        let compactor = Compactor::start(Arc::clone(&db), ENTRIES)?;
        Ok(Database { compactor, db })
    }

    pub(super) fn entries(&self) -> io::Result<&ColumnFamily> {
        family(&self.db, ENTRIES)
    }

    fn hard_state(&self, key: &[u8]) -> io::Result<Option<Bytes>> {
        let value = self.db.get_cf(family(&self.db, HARD)?, key).map_err(to_io)?;
        Ok(value.map(Bytes::from))
    }

    pub(super) fn recover(&self) -> io::Result<Recovered> {
        let last = self
            .db
            .iterator_cf(self.entries()?, IteratorMode::End)
            .next()
            .transpose()
            .map_err(to_io)?;
        let last = last
            .map(|(key, value)| Ok::<_, io::Error>((index_of(&key)?, value.into_vec().into())))
            .transpose()?;
        Ok(Recovered {
            vote: self.hard_state(VOTE)?,
            committed: self.hard_state(COMMITTED)?,
            purged: self.hard_state(PURGED)?,
            last,
        })
    }

    /// Reads all records, which verifies their checksums. That includes purged entries, because compactions read them.
    pub(super) fn verify(&self) -> io::Result<()> {
        for name in [ENTRIES, HARD] {
            let mut options = ReadOptions::default();
            #[expect(deprecated, reason = "the bindings have no other way to read every block")]
            options.set_ignore_range_deletions(true);
            let mut records = self
                .db
                .iterator_cf_opt(family(&self.db, name)?, options, IteratorMode::Start);
            records.try_for_each(|record| record.map(drop)).map_err(to_io)?;
        }
        Ok(())
    }

    pub(super) fn write(&self, ops: &[LogOp]) -> io::Result<()> {
        let (entries, hard_state) = (self.entries()?, family(&self.db, HARD)?);
        let mut batch = WriteBatch::default();
        for op in ops {
            match op {
                LogOp::Put { index, value } => batch.put_cf(entries, index.to_be_bytes(), value),
                LogOp::Truncate(range) => {
                    batch.delete_range_cf(entries, range.start.to_be_bytes(), range.end.to_be_bytes())
                }
                LogOp::Purge { upto, record } => {
                    batch.put_cf(hard_state, PURGED, record);
                    batch.delete_range_cf(entries, 0u64.to_be_bytes(), (upto + 1).to_be_bytes());
                }
                LogOp::Vote(record) => batch.put_cf(hard_state, VOTE, record),
                LogOp::Committed(record) => batch.put_cf(hard_state, COMMITTED, record),
            }
        }
        self.db.write_opt(batch, &WriteOptions::default()).map_err(to_io)
    }

    /// Deletes the files that contain only purged entries, which the range delete has hidden already. Call it only once
    /// that delete is durable: files are deleted immediately, and a log that lacks entries without a record of their
    /// purge cannot be opened.
    pub(super) fn drop_files(&self, upto: u64) -> io::Result<()> {
        let (first, end) = (0u64.to_be_bytes(), upto.to_be_bytes());
        self.db
            .delete_file_in_range_cf(self.entries()?, first, end)
            .map_err(to_io)
    }

    pub(super) fn read(&self, range: &Range<u64>, bytes_max: usize) -> io::Result<Vec<(u64, Bytes)>> {
        let start = range.start.to_be_bytes();
        let mut options = ReadOptions::default();
        options.set_iterate_upper_bound(range.end.to_be_bytes());
        let mode = IteratorMode::From(&start, Direction::Forward);
        let (mut entries, mut bytes): (Vec<(u64, Bytes)>, _) = (Vec::new(), 0);
        for item in self.db.iterator_cf_opt(self.entries()?, options, mode) {
            let (key, value) = item.map_err(to_io)?;
            bytes += value.len();
            if bytes > bytes_max && !entries.is_empty() {
                break;
            }
            entries.push((index_of(&key)?, value.into_vec().into()));
        }
        Ok(entries)
    }
}

fn index_of(key: &[u8]) -> io::Result<u64> {
    let key = key
        .try_into()
        .map_err(|_| io::Error::new(io::ErrorKind::InvalidData, "log key is not 8 bytes"))?;
    Ok(u64::from_be_bytes(key))
}

fn open_log(path: &Path) -> io::Result<DB> {
    // Entries are read once by each lagging follower, in order: a cache would not help.
    let families =
        [ENTRIES, HARD].map(|name| ColumnFamilyDescriptor::new(name, family_options(LOG_WRITE_BUFFER_BYTES, None)));
    DB::open_cf_descriptors(&common(), path, families).map_err(to_io)
}
