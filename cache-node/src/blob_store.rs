//! The port [`BlobStore`]: what a cache node needs from the storage of its blobs.
//!
//! A stored replica is named by digest and generation ([`BlobKey`]), so a late delete never hits bytes that were stored
//! again. Adapters: [`local`] files and memory for tests; one test suite (`suite.rs`) runs against both.
//! The blob store does not know whether a blob is present, condemned or lost for the cluster: the replicated log does.

mod changed_replicas;
mod checksum;
pub(crate) mod disk;
mod error;
mod extents;
pub(crate) mod generations;
pub(crate) mod local;
#[cfg(test)]
pub(crate) mod memory;
pub(crate) mod provenance;
pub(crate) mod read_times;
#[cfg(test)]
pub(crate) mod suite;

use std::collections::BTreeSet;
use std::fmt;
use std::ops::Range;
use std::str::FromStr;
use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;
use futures::stream::BoxStream;
use meta::Gen;
use oci::{Digest, DigestMismatch, Verifier};
use proto::report::BlobCount;
use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

pub(crate) use error::{ReadError, StoreError, WriteError};

/// Bytes of a blob in order. The stream ends after an error; all bytes before it were checked.
pub(crate) type ByteStream = BoxStream<'static, Result<Bytes, ReadError>>;

/// Bytes per checksum. With larger chunks a short range reads more than it sends; smaller ones cost more calls.
pub(crate) const CHUNK_BYTES: u64 = 1 << 20;

/// Name of one stored replica. Generations are never reused.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct BlobKey {
    pub digest: Digest,
    /// Differs each time the same bytes are stored.
    pub generation: Gen,
}

impl fmt::Display for BlobKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.digest, self.generation)
    }
}

/// A text that is not a [`BlobKey`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("not the name of a replica")]
pub struct InvalidBlobKey;

impl FromStr for BlobKey {
    type Err = InvalidBlobKey;

    fn from_str(text: &str) -> Result<Self, InvalidBlobKey> {
        let (digest, generation) = text.rsplit_once('.').ok_or(InvalidBlobKey)?;
        Ok(Self {
            digest: digest.parse().map_err(|_| InvalidBlobKey)?,
            generation: generation.parse().map_err(|_| InvalidBlobKey)?,
        })
    }
}

impl Serialize for BlobKey {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for BlobKey {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        String::deserialize(deserializer)?.parse().map_err(D::Error::custom)
    }
}

/// A committed blob.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct BlobStat {
    pub key: BlobKey,
    pub size_bytes: u64,
}

/// Space on the volume, or under the quota if that is less.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Space {
    /// Bytes that may still be written.
    pub free_bytes: u64,
    /// Size of the volume, or the quota.
    pub total_bytes: u64,
    /// The largest write refused within the last hour that still does not fit.
    pub refused_bytes: Option<u64>,
    /// Bytes that are taken by blobs that are still being written.
    pub unfinished_bytes: u64,
    /// Bytes that must be deleted before any may be written.
    pub overdrawn_bytes: u64,
    /// Bytes that the other programs on the file system need back.
    pub owed_bytes: u64,
}

/// Stores blobs.
///
/// An implementation must guarantee:
/// - A blob is visible completely or not at all. Once [`VerifiedBlob::commit`] returns, the blob survives a crash.
/// - Blobs never change. Each read checks the checksum of a chunk before it returns any byte of it.
/// - A replica that fails its check is quarantined as by [`BlobStore::quarantine`] before the error is returned.
/// - An open reader keeps working when its blob is deleted or quarantined.
/// - No call blocks the async workers, and memory and open files are bounded. If the device does not respond, a call
///   fails within seconds (a commit: within minutes), and immediately while the device is known to hang.
#[async_trait]
pub(crate) trait BlobStore: Send + Sync + 'static {
    /// Returns the replica if it is committed here.
    async fn stat(&self, key: &BlobKey) -> Result<Option<BlobStat>, StoreError>;

    /// Returns the committed replica of `digest` with the newest generation.
    async fn find(&self, digest: &Digest) -> Result<Option<BlobStat>, StoreError>;

    /// Opens a committed replica for reading.
    ///
    /// # Errors
    /// [`ReadError::NotFound`]; [`ReadError::Corrupt`] if its checksum file is invalid (the replica is then in
    /// quarantine); [`ReadError::Busy`] at the limit of open files; [`ReadError::Io`].
    async fn open(&self, key: &BlobKey) -> Result<Box<dyn BlobReader>, ReadError>;

    /// Opens a committed replica to check it on the disk. Bypasses the page cache and files that other readers have
    /// open, so that a deleted file is noticed.
    ///
    /// # Errors
    /// As [`BlobStore::open`].
    async fn open_to_check(&self, key: &BlobKey) -> Result<Box<dyn BlobReader>, ReadError> {
        self.open(key).await
    }

    /// Starts writing a replica. With `expected_bytes` a full volume is reported before the first byte.
    ///
    /// # Errors
    /// [`WriteError::NoSpace`], [`WriteError::Unsupported`] for a digest that cannot be verified,
    /// [`WriteError::Busy`] at the limit of open files, [`WriteError::Io`].
    async fn begin_write(&self, key: &BlobKey, expected_bytes: Option<u64>) -> Result<Box<dyn BlobWriter>, WriteError>;

    /// Removes a replica; returns `false` if there was none. The replica is no longer found once this is called, even
    /// if the caller does not wait for completion. If the disk fails, the replica may reappear after a restart.
    async fn delete(&self, key: &BlobKey) -> Result<bool, StoreError>;

    /// Lists at most `limit` replicas in key order, starting after `after`.
    async fn list(&self, after: Option<&BlobKey>, limit: usize) -> Result<Vec<BlobStat>, StoreError>;

    /// Returns the number and the total size of all replicas, without reading the disk.
    fn total(&self) -> BlobCount;

    /// Moves a corrupt replica to quarantine, where it is no longer found. The last few are kept for investigation.
    async fn quarantine(&self, key: &BlobKey, reason: &str) -> Result<(), StoreError>;

    /// Returns how many replicas were found corrupt or missing since the blob store was opened, by any read.
    fn n_quarantined(&self) -> u64;

    /// Returns a token that changes whenever a replica may be gone: when one is no longer found, and on each start.
    /// `None` while the disk does not respond.
    fn copies_token(&self) -> Option<u64>;

    /// Returns the blobs for which a replica was added or removed since the last call, for any reason. `None` if there
    /// were too many to track, so any blob may have changed. There is only one caller, which checks these blobs.
    fn take_changed_replicas(&self) -> Option<BTreeSet<Digest>>;

    async fn space(&self) -> Result<Space, StoreError>;

    /// Returns whether `bytes` could be written now. If not, a blob store may report them as [`Space::refused_bytes`].
    ///
    /// # Errors
    /// As [`BlobStore::space`].
    async fn has_space(&self, bytes: u64) -> Result<bool, StoreError> {
        Ok(self.space().await?.free_bytes >= bytes)
    }
}

/// Reads a committed blob, or the part of an unfinished one that is already written.
pub(crate) trait BlobReader: Send + Sync {
    /// Bytes that can be read now: all of a committed blob, or the written bytes of an unfinished one.
    fn readable_bytes(&self) -> u64;

    /// Streams `range`, which must be within [`readable_bytes`](Self::readable_bytes), in checked slices of at most
    /// [`CHUNK_BYTES`]. No slice spans two chunks.
    ///
    /// The stream's errors are [`ReadError::Corrupt`] (the replica is in quarantine: read the blob elsewhere),
    /// [`ReadError::OutOfRange`] and [`ReadError::Io`].
    fn read(&self, range: Range<u64>) -> ByteStream;
}

/// A replica being written. Dropping it removes what was written.
#[async_trait]
pub(crate) trait BlobWriter: Send {
    /// Writes and hashes the next bytes.
    ///
    /// # Errors
    /// [`WriteError::NoSpace`] or [`WriteError::Io`], also if the disk hangs. Nothing more can be stored then; only
    /// [`into_verifier`](Self::into_verifier) and existing readers can still be used.
    async fn append(&mut self, batch: Vec<Bytes>) -> Result<(), WriteError>;

    /// As [`append`](Self::append), for bytes that were just read from the [`SparseBlob`] and need no second write.
    async fn append_written(&mut self, batch: Vec<Bytes>) -> Result<(), WriteError> {
        self.append(batch).await
    }

    /// Returns the part of the blob after the appended bytes. The written bytes keep their space until it is dropped too.
    fn sparse(&self) -> Arc<dyn SparseBlob>;

    /// Returns a reader of the bytes appended so far. It still works after the writer is dropped.
    fn partial(&self) -> Arc<dyn BlobReader>;

    /// Compares the hash with the digest. Only a verified blob can be committed.
    ///
    /// # Errors
    /// [`DigestMismatch`]; the replica is removed.
    fn verify(self: Box<Self>) -> Result<Box<dyn VerifiedBlob>, DigestMismatch>;

    /// Stops storing and returns the hash of every byte passed to `append`, including a call that failed.
    fn into_verifier(self: Box<Self>) -> Verifier;
}

/// The part of an unfinished blob after its appended bytes, which may be written in any order. These bytes become part
/// of the blob only when they are read again and appended, so the digest covers them.
#[async_trait]
pub(crate) trait SparseBlob: Send + Sync {
    /// Writes `bytes` at `offset`, but stops before the first byte that is written or appended already. Returns the number
    /// of bytes written.
    ///
    /// # Errors
    /// [`WriteError`]. The blob can still be appended.
    async fn write(&self, offset: u64, bytes: Bytes) -> Result<usize, WriteError>;

    /// Returns the written parts in ascending order. No two of them touch.
    fn extents(&self) -> Vec<Range<u64>>;

    /// Returns the checked bytes of `range` up to the first gap; `None` if its first byte is missing or cannot be read.
    async fn read(&self, range: Range<u64>) -> Option<Bytes>;
}

/// Bytes that match their digest, not committed yet. Dropping it removes them.
#[async_trait]
pub(crate) trait VerifiedBlob: Send {
    /// Makes the complete blob readable under its key.
    ///
    /// Returns after bytes, checksums and directory entries are on disk. Committing an existing replica again succeeds.
    /// If the future is dropped, a running commit still finishes: the blob exists completely or not at all.
    ///
    /// # Errors
    /// [`WriteError::NoSpace`] or [`WriteError::Io`]; the replica is removed.
    async fn commit(self: Box<Self>) -> Result<BlobStat, WriteError>;
}
