//! The BLAKE3 hash of each chunk of a swarm's blob. The checksums on the disk would not do, since a peer can forge them.

use std::sync::{Arc, Mutex};

use daemon::runtime::one_line;
use distribution::Source;
use futures::TryStreamExt;
use proto::swarm::{CHUNK_BYTES, HASHES_MAX};
use tokio::sync::Notify;

use super::{BlobName, lock};
use crate::pull::blobs::Blobs;
use crate::request::RequestScope;

/// The hashes that are known so far.
#[derive(Default)]
pub(super) struct Hashes {
    known: Mutex<Known>,
    wanted: Notify,
}

#[derive(Default)]
struct Known {
    hashes: Vec<blake3::Hash>,
    /// Whether the bytes are those of a stored replica, or have matched their digest.
    are_verified: bool,
    have_failed: bool,
}

type AnyError = Box<dyn std::error::Error + Send + Sync>;

impl Hashes {
    /// Returns the hashes from the chunk `first` on, and whether they are verified. The first call starts the hashing.
    pub(super) fn get(&self, first: u64) -> (Vec<String>, bool) {
        self.wanted.notify_one();
        let known = lock(&self.known);
        let hashes = known.hashes.iter().skip(usize::try_from(first).unwrap_or(usize::MAX));
        (
            hashes.take(HASHES_MAX).map(ToString::to_string).collect(),
            known.are_verified,
        )
    }

    /// Whether a fill is under way that has nearly reached the chunk `first`. After the death of another tracker, the fill
    /// may be far behind the members.
    pub(super) fn is_filling_at(&self, first: u64) -> bool {
        let known = lock(&self.known);
        !known.are_verified && first <= known.hashes.len() as u64 + 1
    }

    /// Whether the blob could not be read to its end.
    pub(super) fn have_failed(&self) -> bool {
        lock(&self.known).have_failed
    }

    /// Waits until hashes are wanted, and reads the blob like any client.
    pub(super) async fn compute(&self, blobs: &Arc<Blobs>, blob: &BlobName, size_bytes: u64) {
        self.wanted.notified().await;
        if let Err(error) = self.read(blobs, blob, size_bytes).await {
            tracing::warn!(digest = %blob.1, error = one_line(&*error), "blob unreadable, its swarm ends");
            *lock(&self.known) = Known {
                have_failed: true,
                ..Known::default()
            };
        }
    }

    async fn read(&self, blobs: &Arc<Blobs>, (repository, digest): &BlobName, size_bytes: u64) -> Result<(), AnyError> {
        let answer = blobs.answer(repository, digest, RequestScope::background()).await?;
        lock(&self.known).are_verified = answer.notes.source == Some(Source::Local);
        let (mut stream, mut hasher, mut offset) = (answer.reader.read(None), blake3::Hasher::new(), 0);
        while let Some(mut bytes) = stream.try_next().await? {
            while !bytes.is_empty() {
                let part = bytes.split_to(bytes.len().min((CHUNK_BYTES - offset % CHUNK_BYTES) as usize));
                hasher.update(&part);
                offset += part.len() as u64;
                if offset % CHUNK_BYTES == 0 || offset == size_bytes {
                    lock(&self.known).hashes.push(hasher.finalize());
                    hasher.reset();
                }
            }
            tokio::task::yield_now().await;
        }
        if offset != size_bytes {
            return Err(format!("the blob has {offset} bytes instead of {size_bytes}").into());
        }
        lock(&self.known).are_verified = true;
        Ok(())
    }
}
