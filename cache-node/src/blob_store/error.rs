//! Errors of a blob store, one variant for each reaction of the caller.

use std::io;
use std::path::{Path, PathBuf};

use oci::UnsupportedAlgorithm;

use super::BlobKey;
use crate::worker::WorkerError;

/// Finding, listing or removing blobs failed.
#[derive(Debug, thiserror::Error)]
#[error("{action} {}", path.display())]
pub struct StoreError {
    action: &'static str,
    path: PathBuf,
    source: io::Error,
}

impl StoreError {
    pub(super) fn new(action: &'static str, path: &Path, source: io::Error) -> Self {
        Self {
            action,
            path: path.to_owned(),
            source,
        }
    }

    pub fn kind(&self) -> io::ErrorKind {
        self.source.kind()
    }
}

/// A blob cannot be read here. With every variant, the caller continues elsewhere after the last byte it received.
#[derive(Debug, thiserror::Error)]
pub enum ReadError {
    /// This blob store has no such replica.
    #[error("blob {0} not found")]
    NotFound(BlobKey),
    /// The stored bytes have changed. The replica is in quarantine; fetch the blob again.
    #[error("blob {key} is corrupt: {reason}")]
    Corrupt {
        key: BlobKey,
        /// The check that failed.
        reason: String,
    },
    /// The range ends after the last readable byte.
    #[error("range exceeds the {readable_bytes} readable bytes of blob {key}")]
    OutOfRange { key: BlobKey, readable_bytes: u64 },
    /// The limit of open blobs is reached.
    #[error("too many open blobs")]
    Busy,
    /// An I/O error that says nothing about the replica, which may be good.
    #[error("read blob {key}")]
    Io { key: BlobKey, source: io::Error },
}

impl From<ReadError> for io::Error {
    fn from(error: ReadError) -> Self {
        let kind = match &error {
            ReadError::NotFound(_) => io::ErrorKind::NotFound,
            ReadError::Corrupt { .. } => io::ErrorKind::InvalidData,
            ReadError::OutOfRange { .. } => io::ErrorKind::InvalidInput,
            ReadError::Busy => io::ErrorKind::ResourceBusy,
            ReadError::Io { source, .. } => source.kind(),
        };
        Self::new(kind, error)
    }
}

/// A blob cannot be stored here. The part that was already written is removed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum WriteError {
    /// The volume or the quota is full.
    #[error("no space for blob in {} ({free_bytes} bytes free)", path.display())]
    NoSpace {
        path: PathBuf,
        /// Free bytes when the write failed, without the reserve for metadata.
        free_bytes: u64,
    },
    /// The digest's algorithm is unknown, so the blob could not be verified.
    #[error("store blob")]
    Unsupported(#[from] UnsupportedAlgorithm),
    /// The limit of open blobs is reached.
    #[error("too many open blobs")]
    Busy,
    #[error("{action} {}", path.display())]
    Io {
        action: &'static str,
        path: PathBuf,
        source: io::Error,
    },
}

impl From<StoreError> for WorkerError {
    fn from(error: StoreError) -> Self {
        Self::Disk(error.into())
    }
}
