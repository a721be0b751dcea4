//! Downloads one blob into a layout. The file gets its name only when it matches its digest.

use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};

use futures::TryStreamExt;
use oci::{Digest, Repository, Verifier};

use super::{BUFFER_BYTES, create_directories};
use crate::error::{Result, TransferError};
use crate::progress::Progress;
use crate::source::Source;

pub(super) struct BlobFile<'a> {
    pub(super) path: PathBuf,
    pub(super) digest: &'a Digest,
    /// The expected size; 0 if it is unknown.
    pub(super) size_bytes: u64,
}

/// A file, and the hash of its bytes.
struct Hashed {
    file: File,
    verifier: Verifier,
    n_bytes: u64,
}

impl BlobFile<'_> {
    /// Downloads the blob, unless it is already there. Resumes a partial file from an earlier attempt, and verifies the
    /// digest over the old and the new bytes together.
    pub(super) async fn fetch(&self, source: &dyn Source, repository: &Repository, progress: &Progress) -> Result<()> {
        if self.path.exists() && self.open(&self.path).await?.is_complete() {
            return Ok(());
        }
        let unfinished = self.path.with_added_extension("partial");
        let mut hashed = self.open(&unfinished).await?;
        let bytes_max = if self.size_bytes == 0 {
            u64::MAX
        } else {
            self.size_bytes
        };
        if !hashed.is_complete() && hashed.n_bytes < bytes_max {
            progress.skipped(self.digest, hashed.n_bytes);
            let mut pieces = source.blob(repository, self.digest, hashed.n_bytes).await?;
            while hashed.n_bytes <= bytes_max
                && let Some(piece) = pieces.try_next().await?
            {
                progress.copied(self.digest, piece.len());
                hashed = blocking(move || hashed.append(&piece)).await?;
            }
        }
        let (is_complete, n_bytes) = (hashed.is_complete(), hashed.n_bytes);
        drop(hashed);
        if is_complete {
            return Ok(fs::rename(unfinished, &self.path)?);
        }
        if n_bytes < self.size_bytes {
            return Err(TransferError::temporary(format!(
                "it ends after {n_bytes} of {} bytes",
                self.size_bytes
            )));
        }
        fs::remove_file(unfinished)?;
        Err(TransferError::temporary("its bytes do not match its digest"))
    }

    async fn open(&self, path: &Path) -> Result<Hashed> {
        let (path, verifier) = (path.to_owned(), self.digest.verifier().map_err(TransferError::new)?);
        blocking(move || Hashed::open(&path, verifier)).await
    }
}

impl Hashed {
    fn open(path: &Path, mut verifier: Verifier) -> io::Result<Self> {
        path.parent().map_or(Ok(()), create_directories)?;
        let mut file = File::options().read(true).append(true).create(true).open(path)?;
        let n_bytes = file.metadata()?.len();
        let mut buffer = vec![0; n_bytes.min(BUFFER_BYTES as u64) as usize];
        while let length @ 1.. = file.read(&mut buffer)? {
            verifier.update(&buffer[..length]);
        }
        Ok(Self {
            file,
            verifier,
            n_bytes,
        })
    }

    fn append(mut self, bytes: &[u8]) -> io::Result<Self> {
        self.file.write_all(bytes)?;
        self.verifier.update(bytes);
        self.n_bytes += bytes.len() as u64;
        Ok(self)
    }

    fn is_complete(&self) -> bool {
        self.verifier.clone().finish().is_ok()
    }
}

async fn blocking(work: impl FnOnce() -> io::Result<Hashed> + Send + 'static) -> Result<Hashed> {
    Ok(tokio::task::spawn_blocking(work).await.map_err(TransferError::new)??)
}
