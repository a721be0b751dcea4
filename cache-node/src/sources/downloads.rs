//! Remembers recent downloads from source registries, to decide which client request counts as the cache miss.
//!
//! Most downloads begin before a client asks for them, because a manifest starts the fills of all its blobs. So the
//! origin of an answer does not tell whether the cache saved a download. Instead, each download is *charged* to the
//! first client that requests its content, and that request counts as the miss. The node that made the download decides
//! which client is first.

use std::hash::{BuildHasher, RandomState};
use std::num::NonZeroUsize;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use lru::LruCache;
use oci::Digest;
use tokio::time::Instant;

use crate::peers::Ordinal;

/// Limit of remembered downloads, the blobs of some fifty images. The first request for a forgotten download is a hit.
const DOWNLOADS_MAX: NonZeroUsize = NonZeroUsize::new(512).expect("not zero");
/// A download that no client requests within this time was not made for a pull.
const CHARGED_WITHIN: Duration = Duration::from_mins(30);

/// The part of a manifest or blob that a client requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Portion {
    /// Length of the response's body; `None` for `HEAD`.
    pub body_bytes: Option<u64>,
    /// Length of the whole content; 0 if it is unknown.
    pub size_bytes: u64,
}

/// The node that has downloaded content from its source registry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Downloader {
    ThisNode,
    /// This node got the content from the cluster. The peer knows whether it was a recent download.
    Peer(Ordinal),
}

/// The downloads that are not charged to a client yet.
pub(crate) struct Downloads {
    /// By a hash of the digest, which takes less memory.
    recent: Mutex<LruCache<u64, Download>>,
    hasher: RandomState,
}

struct Download {
    downloader: Downloader,
    began_at: Instant,
    /// The bytes that clients have requested; `None` before the first request, even for `HEAD`.
    charged_bytes: Option<u64>,
}

impl Downloads {
    /// Notes that content has begun to arrive.
    pub(crate) fn note(&self, digest: &Digest, downloader: Downloader) {
        let download = Download {
            downloader,
            began_at: Instant::now(),
            charged_bytes: None,
        };
        self.lock().put(self.hasher.hash_one(digest), download);
    }

    /// Charges a download to a request. Returns `None` if there is no recent download, or if it has been charged in
    /// full to earlier requests.
    ///
    /// Ranges are charged until they add up to the whole content. `HEAD` is charged only as the very first request, and
    /// leaves the bytes to the `GET` that follows.
    pub(crate) fn charge(&self, digest: &Digest, portion: Portion) -> Option<Downloader> {
        let key = self.hasher.hash_one(digest);
        let mut recent = self.lock();
        let download = recent.peek_mut(&key)?;
        let (downloader, is_recent) = (download.downloader, download.began_at.elapsed() < CHARGED_WITHIN);
        let is_first = download.charged_bytes.is_none();
        let charged_bytes = download.charged_bytes.get_or_insert(0);
        let Some(body_bytes) = portion.body_bytes else {
            return (is_recent && is_first).then_some(downloader);
        };
        *charged_bytes = charged_bytes.saturating_add(body_bytes);
        if *charged_bytes >= portion.size_bytes || !is_recent {
            recent.pop(&key);
        }
        is_recent.then_some(downloader)
    }

    /// Whether no client has requested a recent download yet.
    pub(crate) fn is_uncharged(&self, digest: &Digest) -> bool {
        let is_new =
            |download: &Download| download.charged_bytes.is_none() && download.began_at.elapsed() < CHARGED_WITHIN;
        self.lock().peek(&self.hasher.hash_one(digest)).is_some_and(is_new)
    }

    fn lock(&self) -> MutexGuard<'_, LruCache<u64, Download>> {
        self.recent.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Default for Downloads {
    fn default() -> Self {
        Self {
            recent: Mutex::new(LruCache::new(DOWNLOADS_MAX)),
            hasher: RandomState::new(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns which of these requests are charged with a download of 100 bytes, `after` it began.
    async fn charged<const N: usize>(after: Duration, requests: [Option<u64>; N]) -> [bool; N] {
        let (downloads, digest) = (Downloads::default(), Digest::sha256(b"layer"));
        downloads.note(&digest, Downloader::ThisNode);
        tokio::time::advance(after).await;
        requests.map(|body_bytes| {
            let size_bytes = 100;
            downloads.charge(&digest, Portion { body_bytes, size_bytes }).is_some()
        })
    }

    #[tokio::test(start_paused = true)]
    async fn download_is_charged_to_the_first_head_and_the_first_bytes() {
        let now = Duration::ZERO;
        assert_eq!(charged(now, [Some(100), Some(100), None]).await, [true, false, false]);
        assert_eq!(charged(now, [None, None, Some(100)]).await, [true, false, true]);
        assert_eq!(charged(now, [Some(60), Some(40), Some(1)]).await, [true, true, false]);
    }

    #[tokio::test(start_paused = true)]
    async fn old_download_is_not_charged() {
        assert_eq!(charged(CHARGED_WITHIN, [None, Some(100)]).await, [false, false]);
    }
}
