//! Options and error conversion that the RocksDB databases of a node share.

use std::io;

use rocksdb::{BlockBasedOptions, Cache, ColumnFamily, DB, DBCompressionType, DBRecoveryMode, Options};

/// Write-ahead logs above this size force a flush of old memory tables, so that opening never replays more. A new log
/// may reserve this much space up front, which must fit into the part of the smallest quota that blobs may not use.
const WAL_BYTES_MAX: u64 = 8 << 20;
/// Space that RocksDB preallocates at a time for its MANIFEST, the list of tables. The default is 4 MiB.
const MANIFEST_RESERVED_BYTES: usize = 256 << 10;
/// Size at which the MANIFEST is rewritten without its history. The default is 1 GiB.
const MANIFEST_BYTES_MAX: usize = 2 << 20;
/// Maximum number of tables that a database keeps open, out of all the tables of a state of up to 4 GB. Each takes a
/// file descriptor. Further tables are opened when they are read.
const OPEN_TABLES_MAX: usize = 512;
/// The tables of one database may use the process's file descriptor limit divided by this number.
const DESCRIPTORS_SHARE: usize = 16;
/// Size and number of the info logs that RocksDB writes, per database.
const INFO_LOG_BYTES_MAX: usize = 1 << 20;
const INFO_LOG_FILES: usize = 2;
/// Tables are synced in steps of this size. Otherwise, the next sync of the log could wait behind up to 64 MiB.
const TABLE_BYTES_PER_SYNC: u64 = 1 << 20;
const BACKGROUND_JOBS: i32 = 2;
const BLOOM_BITS_PER_KEY: f64 = 10.0;

/// Error kind of a read that was limited to memory, when only the disk has the answer.
pub(crate) const NOT_IN_MEMORY: io::ErrorKind = io::ErrorKind::WouldBlock;

pub(crate) fn to_io(error: rocksdb::Error) -> io::Error {
    let kind = match error.kind() {
        rocksdb::ErrorKind::Incomplete => NOT_IN_MEMORY,
        rocksdb::ErrorKind::Corruption => io::ErrorKind::InvalidData,
        rocksdb::ErrorKind::NotFound => io::ErrorKind::NotFound,
        _ => io::ErrorKind::Other,
    };
    io::Error::new(kind, error)
}

pub(crate) fn common() -> Options {
    let mut options = Options::default();
    options.create_if_missing(true);
    options.create_missing_column_families(true);
    options.set_max_background_jobs(BACKGROUND_JOBS);
    options.set_bytes_per_sync(TABLE_BYTES_PER_SYNC);
    options.set_max_total_wal_size(WAL_BYTES_MAX);
    options.set_manifest_preallocation_size(MANIFEST_RESERVED_BYTES);
    options.set_max_manifest_file_size(MANIFEST_BYTES_MAX);
    let open_tables = OPEN_TABLES_MAX.min(daemon::descriptors::limit() / DESCRIPTORS_SHARE);
    options.set_max_open_files(i32::try_from(open_tables).unwrap_or(i32::MAX));
    options.set_max_log_file_size(INFO_LOG_BYTES_MAX);
    options.set_keep_log_file_num(INFO_LOG_FILES);
    // A crash leaves a torn tail. Corruption before the tail has another cause, and opening must fail then: to continue
    // with the readable part would silently drop entries that this node has acknowledged.
    options.set_wal_recovery_mode(DBRecoveryMode::TolerateCorruptedTailRecords);
    // In a recycled file, old records could look like a torn tail.
    options.set_recycle_log_file_num(0);
    options.set_track_and_verify_wals_in_manifest(true);
    options
}

pub(crate) fn family_options(write_buffer_bytes: usize, cache: Option<&Cache>) -> Options {
    let mut options = Options::default();
    options.set_compression_type(DBCompressionType::Lz4);
    options.set_write_buffer_size(write_buffer_bytes);
    let mut table = BlockBasedOptions::default();
    match cache {
        Some(cache) => {
            table.set_block_cache(cache);
            table.set_bloom_filter(BLOOM_BITS_PER_KEY, false);
        }
        None => table.disable_cache(),
    }
    options.set_block_based_table_factory(&table);
    options
}

pub(crate) fn family<'db>(db: &'db DB, name: &str) -> io::Result<&'db ColumnFamily> {
    db.cf_handle(name)
        .ok_or_else(|| io::Error::other(format!("column family {name} is missing")))
}
