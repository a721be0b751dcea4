//! The blobs that wait for their upload, by the time of their next attempt. Pure.

use std::collections::{BTreeSet, HashSet};

use oci::Digest;
use tokio::time::Instant;

/// Limit of blobs in memory. A later sweep finds the others again.
const BLOBS_MAX: usize = 20_000;

/// Each blob is in it once, also while it is being uploaded.
#[derive(Default)]
pub(super) struct UploadQueue {
    blobs: HashSet<Digest>,
    waiting: BTreeSet<(Instant, Digest)>,
}

impl UploadQueue {
    pub(super) fn len(&self) -> usize {
        self.blobs.len()
    }

    pub(super) fn contains(&self, digest: &Digest) -> bool {
        self.blobs.contains(digest)
    }

    /// Whether so many more blobs fit.
    pub(super) fn has_room(&self, n_blobs: usize) -> bool {
        self.len() + n_blobs <= BLOBS_MAX
    }

    /// Adds a blob, unless it is queued. Returns `false` if it does not fit.
    pub(super) fn add(&mut self, digest: &Digest, due_at: Instant) -> bool {
        if self.has_room(1) && self.blobs.insert(digest.clone()) {
            self.waiting.insert((due_at, digest.clone()));
        }
        self.blobs.contains(digest)
    }

    /// Takes a blob that is due. Call [`UploadQueue::end`] after the attempt.
    pub(super) fn take(&mut self, now: Instant) -> Option<Digest> {
        self.waiting.first().filter(|(due_at, _)| *due_at <= now)?;
        self.waiting.pop_first().map(|(_, digest)| digest)
    }

    /// Ends an attempt. Without a time for the next one, the blob leaves the queue.
    pub(super) fn end(&mut self, digest: Digest, retry_at: Option<Instant>) {
        match retry_at {
            Some(retry_at) => self.waiting.insert((retry_at, digest)),
            None => self.blobs.remove(&digest),
        };
    }

    /// Removes the waiting blobs that `is_needed` returns `false` for.
    pub(super) fn retain(&mut self, is_needed: impl Fn(&Digest) -> bool) {
        let blobs = &mut self.blobs;
        self.waiting
            .retain(|(_, digest)| is_needed(digest) || !blobs.remove(digest));
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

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
}
