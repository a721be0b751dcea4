//! Writes the bytes of a fill to the blob store, or only hashes them if the disk is full.

use bytes::Bytes;
use oci::Verifier;
use tokio::task::spawn_blocking;

use crate::blob_store::{BlobWriter, VerifiedBlob, WriteError};
use crate::error::PullError;
use crate::fill::stopped;

/// Receives all bytes of a blob in order, and verifies them at the end.
pub(super) enum FillWriter {
    Storing(Box<dyn BlobWriter>),
    Hashing(Box<Verifier>),
    /// The runtime is shutting down, so the blob cannot be verified any more.
    Ended,
}

pub(super) enum AppendOutcome {
    Stored,
    Hashed,
    /// The blob store failed. From now on bytes are only hashed.
    StoppedStoring(WriteError),
    Ended,
}

impl FillWriter {
    /// Appends the next bytes. If `is_written`, a range has already written them to the blob's file, and they were read
    /// back from there.
    pub(super) async fn append(&mut self, batch: Vec<Bytes>, is_written: bool) -> AppendOutcome {
        match std::mem::replace(self, Self::Ended) {
            Self::Storing(mut blob) => match store(&mut *blob, batch, is_written).await {
                Ok(()) => {
                    *self = Self::Storing(blob);
                    AppendOutcome::Stored
                }
                Err(error) => {
                    *self = Self::Hashing(Box::new(blob.into_verifier()));
                    AppendOutcome::StoppedStoring(error)
                }
            },
            Self::Hashing(verifier) => match spawn_blocking(move || hash(verifier, &batch)).await {
                Ok(verifier) => {
                    *self = Self::Hashing(verifier);
                    AppendOutcome::Hashed
                }
                Err(_) => AppendOutcome::Ended,
            },
            Self::Ended => AppendOutcome::Ended,
        }
    }

    /// Compares the hash with the digest. Returns the blob to commit; `None` if it was only hashed.
    ///
    /// # Errors
    /// [`PullError::Corrupt`], or [`PullError::Unavailable`] if not all bytes could be hashed.
    pub(super) fn verify(self) -> Result<Option<Box<dyn VerifiedBlob>>, PullError> {
        match self {
            Self::Storing(blob) => blob
                .verify()
                .map(Some)
                .map_err(|mismatch| PullError::Corrupt(mismatch.to_string())),
            Self::Hashing(verifier) => verifier
                .finish()
                .map(|()| None)
                .map_err(|mismatch| PullError::Corrupt(mismatch.to_string())),
            Self::Ended => Err(stopped()),
        }
    }
}

async fn store(blob: &mut dyn BlobWriter, batch: Vec<Bytes>, is_written: bool) -> Result<(), WriteError> {
    if is_written {
        blob.append_written(batch).await
    } else {
        blob.append(batch).await
    }
}

fn hash(mut verifier: Box<Verifier>, batch: &[Bytes]) -> Box<Verifier> {
    for bytes in batch {
        verifier.update(bytes);
    }
    verifier
}
