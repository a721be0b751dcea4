//! The database of a generation, with a column family for each family of records.
//!
//! RocksDB does not open a database that has a column family its caller does not name. A family created when a new
//! version starts would therefore lock out older versions: on other nodes that receive its snapshot, and the version
//! that a rollback returns to. So a family is created with its first record, which is only written once no older
//! version is left in the cluster. Until then it reads as empty.

use std::collections::BTreeSet;
use std::io;
use std::ops::Deref;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use meta::Family;
use rocksdb::checkpoint::Checkpoint;
use rocksdb::{
    BoundColumnFamily, Cache, ColumnFamilyDescriptor, DBRecoveryMode, DBWithThreadMode, IteratorMode, MultiThreaded,
    Options, ReadOptions, SnapshotWithThreadMode,
};

use crate::disk::rocks::{common, family_options, to_io};

/// Memory for writes, shared by all families.
const WRITE_BUFFERS_BYTES: usize = 16 << 20;
/// Memory per family before it is flushed.
const WRITE_BUFFER_BYTES: usize = 4 << 20;
/// Cache of uncompressed blocks. The state is 2-4 GB at the largest planned size; its hot part is small. A tag that
/// is pulled needs about four blocks, so this holds some thousands. A small state never fills it.
const CACHE_BYTES: usize = 64 << 20;

/// Column family of the applied record.
const APPLIED: &str = "applied";
const APPLIED_KEY: &[u8] = b"applied";
/// Families up to this one exist from the start: the first releases cannot check a state that lacks one.
const LAST_INITIAL: Family = Family::KnownHosts;

/// Families can be created while others are read.
type Inner = DBWithThreadMode<MultiThreaded>;
pub(super) type Column<'db> = Arc<BoundColumnFamily<'db>>;
pub(super) type Snapshot<'db> = SnapshotWithThreadMode<'db, Inner>;

/// An open database.
pub(super) struct Database {
    inner: Inner,
    /// Includes the cache that all families share.
    pub(super) family_options: Options,
}

impl Database {
    /// Opens the database in `path`, or creates it.
    pub(super) fn open(path: &Path) -> io::Result<Self> {
        let mut names = if path.join("CURRENT").exists() {
            names_in(path)?
        } else {
            initial_names()
        };
        // It is missing if the process died while it created the database.
        names.insert(APPLIED.to_owned());
        let mut options = options();
        options.set_db_write_buffer_size(WRITE_BUFFERS_BYTES);
        Self::with(names, |families| Inner::open_cf_descriptors(&options, path, families))
    }

    /// Opens a database as it is at this moment, and writes nothing.
    pub(super) fn open_read_only(path: &Path) -> io::Result<Self> {
        Self::open_families_read_only(path, names_in(path)?)
    }

    fn open_families_read_only(path: &Path, names: BTreeSet<String>) -> io::Result<Self> {
        // The latest records may be in the write-ahead log only; they are read from there.
        const FAIL_IF_LOG_EXISTS: bool = false;
        let mut options = options();
        // All tables stay open, since a running node may delete them.
        options.set_max_open_files(-1);
        Self::with(names, |families| {
            Inner::open_cf_descriptors_read_only(&options, path, families, FAIL_IF_LOG_EXISTS)
        })
    }

    fn with(
        names: BTreeSet<String>,
        open: impl FnOnce(Vec<ColumnFamilyDescriptor>) -> Result<Inner, rocksdb::Error>,
    ) -> io::Result<Self> {
        let family_options = family_options(WRITE_BUFFER_BYTES, Some(&Cache::new_lru_cache(CACHE_BYTES)));
        let families = names
            .into_iter()
            .map(|name| ColumnFamilyDescriptor::new(name, family_options.clone()));
        Ok(Database {
            inner: open(families.collect()).map_err(to_io)?,
            family_options,
        })
    }

    /// Creates a database in `path` with the state after some commit, while commits go on. Returns its applied record.
    pub(super) fn checkpoint(&self, path: &Path) -> io::Result<Option<Bytes>> {
        let n_families = || Family::ALL.into_iter().filter_map(|family| self.column(family)).count();
        loop {
            let n_before = n_families();
            let checkpoint = Checkpoint::new(&self.inner).map_err(to_io)?;
            checkpoint.create_checkpoint(path).map_err(to_io)?;
            // The checkpoint would silently lack the records of a family that was created in the meantime.
            if n_families() == n_before {
                break;
            }
            std::fs::remove_dir_all(path)?;
        }
        // The Raft log may be purged up to the checkpoint, so a crash must not leave this database behind it.
        self.inner.flush_wal(true).map_err(to_io)?;
        Self::open_families_read_only(path, [APPLIED.to_owned()].into())?.applied_record()
    }

    /// Reads all records, which verifies their checksums.
    pub(super) fn verify(&self) -> io::Result<()> {
        let columns = Family::ALL.into_iter().filter_map(|family| self.column(family));
        for column in columns.chain([self.applied()?.0]) {
            let mut options = ReadOptions::default();
            options.fill_cache(false);
            let mut records = self.inner.iterator_cf_opt(&column, options, IteratorMode::Start);
            records.try_for_each(|record| record.map(drop)).map_err(to_io)?;
        }
        Ok(())
    }

    pub(super) fn applied_record(&self) -> io::Result<Option<Bytes>> {
        let (column, key) = self.applied()?;
        Ok(self.inner.get_cf(&column, key).map_err(to_io)?.map(Bytes::from))
    }

    /// Returns the column family with the records of `family`; `None` if there has never been one.
    pub(super) fn column(&self, family: Family) -> Option<Column<'_>> {
        self.inner.cf_handle(family.name())
    }

    /// Returns the column family to write records of `family` to, and creates it for the first one.
    pub(super) fn column_to_write(&self, family: Family) -> io::Result<Column<'_>> {
        if let Some(column) = self.column(family) {
            return Ok(column);
        }
        self.inner
            .create_cf(family.name(), &self.family_options)
            .map_err(to_io)?;
        self.column(family)
            .ok_or_else(|| io::Error::other(format!("column family {family} is missing")))
    }

    /// Returns the column family of the applied record, and its key.
    pub(super) fn applied(&self) -> io::Result<(Column<'_>, &'static [u8])> {
        let column = self.inner.cf_handle(APPLIED);
        let column = column.ok_or_else(|| io::Error::other(format!("column family {APPLIED} is missing")))?;
        Ok((column, APPLIED_KEY))
    }
}

impl Deref for Database {
    type Target = Inner;

    fn deref(&self) -> &Inner {
        &self.inner
    }
}

/// The write-ahead log of the state is not synced, so a power cut may lose one of its pages and keep a later one. The
/// state then ends before that page, and the snapshot and the Raft log supply the rest.
fn options() -> Options {
    let mut options = common();
    options.set_wal_recovery_mode(DBRecoveryMode::PointInTime);
    options
}

fn initial_names() -> BTreeSet<String> {
    let families = Family::ALL.into_iter().filter(|family| *family <= LAST_INITIAL);
    families.map(|family| family.name().to_owned()).collect()
}

fn names_in(path: &Path) -> io::Result<BTreeSet<String>> {
    Ok(Inner::list_cf(&common(), path).map_err(to_io)?.into_iter().collect())
}
