//! The blobs that wait for their upload, by the time of their next attempt. Pure.

use std::collections::{BTreeSet, HashMap};
use std::time::Duration;

use daemon::backoff::Backoff;
use oci::Digest;
use tokio::time::Instant;

/// Maximum number of blobs in memory. A later scan finds the omitted blobs again.
const BLOBS_MAX: usize = 20_000;
/// The backoff for a blob that the object store rejects. Each attempt may send gigabytes, but the cause may also be a
/// mistake that the operator fixes.
const REJECTED_BACKOFF: Backoff = Backoff::new(Duration::from_secs(60), Duration::from_secs(1800));

/// Holds each blob only once, including while it is being uploaded.
#[derive(Default)]
pub(super) struct UploadQueue {
    /// The pause after the last rejection of each blob; zero if there was none.
    blobs: HashMap<Digest, Duration>,
    waiting: BTreeSet<(Instant, Digest)>,
}

impl UploadQueue {
    pub(super) fn len(&self) -> usize {
        self.blobs.len()
    }

    pub(super) fn contains(&self, digest: &Digest) -> bool {
        self.blobs.contains_key(digest)
    }

    /// Whether `n_blobs` more blobs fit.
    pub(super) fn has_space(&self, n_blobs: usize) -> bool {
        self.len() + n_blobs <= BLOBS_MAX
    }

    /// Adds a blob, unless it is queued. Returns `false` if it does not fit.
    pub(super) fn add(&mut self, digest: &Digest, due_at: Instant) -> bool {
        if self.has_space(1) && !self.contains(digest) {
            self.blobs.insert(digest.clone(), Duration::ZERO);
            self.waiting.insert((due_at, digest.clone()));
        }
        self.blobs.contains_key(digest)
    }

    /// Takes a blob that is due. Call [`UploadQueue::end`] after the attempt.
    pub(super) fn take(&mut self, now: Instant) -> Option<Digest> {
        self.waiting.first().filter(|(due_at, _)| *due_at <= now)?;
        self.waiting.pop_first().map(|(_, digest)| digest)
    }

    /// Ends an attempt. Without `retry_at`, the blob is removed from the queue.
    pub(super) fn end(&mut self, digest: Digest, retry_at: Option<Instant>) {
        match retry_at {
            Some(retry_at) => drop(self.waiting.insert((retry_at, digest))),
            None => drop(self.blobs.remove(&digest)),
        }
    }

    /// Notes that the object store has rejected a blob again. Returns the pause before the next attempt.
    pub(super) fn note_rejection(&mut self, digest: &Digest) -> Duration {
        self.blobs.get_mut(digest).map_or(REJECTED_BACKOFF.first, |pause| {
            *pause = REJECTED_BACKOFF.next(*pause);
            *pause
        })
    }

    /// Removes the waiting blobs that `is_needed` returns `false` for.
    pub(super) fn retain(&mut self, is_needed: impl Fn(&Digest) -> bool) {
        let blobs = &mut self.blobs;
        self.waiting
            .retain(|(_, digest)| is_needed(digest) || blobs.remove(digest).is_none());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn blob_is_taken_once_and_not_before_it_is_due() {
        let (mut queue, now, digest) = (UploadQueue::default(), Instant::now(), Digest::sha256(b"blob"));
        let later = now + Duration::from_secs(1);
        queue.add(&digest, later);
        assert_eq!((queue.take(now), queue.take(later)), (None, Some(digest.clone())));
        queue.add(&digest, now);
        queue.retain(|_| false);
        assert_eq!((queue.take(later), queue.len()), (None, 1), "it is being uploaded");
        queue.end(digest, Some(later));
        queue.retain(|_| false);
        assert_eq!((queue.take(later), queue.len()), (None, 0));
    }

    #[test]
    fn pause_of_a_rejected_blob_doubles_up_to_the_longest() {
        let (mut queue, digest) = (UploadQueue::default(), Digest::sha256(b"blob"));
        let pauses = [(); 7].map(|()| {
            queue.add(&digest, Instant::now());
            queue.note_rejection(&digest).as_secs() / 60
        });
        assert_eq!(pauses, [1, 2, 4, 8, 16, 30, 30]);
    }
}
