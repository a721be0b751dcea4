//! The disk of a node: its data directory and identity, its health, and what its RocksDB databases share.

#[cfg(feature = "rocksdb")]
pub(crate) mod check_request;
pub(crate) mod data_dir;
pub(crate) mod health;
pub(crate) mod identity;
pub(crate) mod next_epoch;
pub(crate) mod replacement;
#[cfg(feature = "rocksdb")]
pub(crate) mod restored;
#[cfg(feature = "rocksdb")]
pub(crate) mod rocks;

use std::fs::File;
use std::io;
use std::path::Path;

/// Makes the entries of a directory durable.
pub(crate) fn sync_dir(path: &Path) -> io::Result<()> {
    File::open(path)?.sync_all()
}
