//! The replicas that this node lacks, in the order in which they are made: blobs with the fewest replicas left come
//! first.
//!
//! Pure: the time is an argument.

use std::collections::{BTreeSet, HashMap};
use std::time::Duration;

use daemon::backoff::Backoff;
use oci::Digest;
use proto::report::BlobCount;
use tokio::time::Instant;

/// Maximum number of missing replicas in memory, at about 500 bytes each. A later scan finds the omitted replicas
/// again.
const BLOBS_MAX: usize = 20_000;
/// Pause before a failed transfer is retried. It doubles up to the maximum, because a full disk or a blob without an
/// available replica usually stays that way for a while.
const BACKOFF: Backoff = Backoff::new(Duration::from_secs(5), Duration::from_secs(300));
/// The replica count that is assumed until the other nodes are asked: one of them has just recorded the blob.
const REPLICAS_IF_UNKNOWN: u32 = 1;

/// A blob that this node should have and does not.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct MissingBlob {
    pub(super) digest: Digest,
    pub(super) size_bytes: u64,
    /// The number of other nodes that have the blob. `None` if they were not asked.
    pub(super) n_replicas: Option<u32>,
}

/// When the next transfer can start.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Next {
    Now,
    /// Only failed transfers are left. The first is retried at this time.
    RetryAt(Instant),
    Nothing,
}

/// The missing replicas, including transfers in progress.
#[derive(Debug, Default)]
pub(super) struct MissingCopies {
    blobs: HashMap<Digest, Entry>,
    listed_bytes: u64,
    /// The blobs that can be copied now, the most urgent first.
    ready: BTreeSet<(Urgency, Digest)>,
    /// The blobs that failed to copy, ordered by the time of the next attempt.
    failed: BTreeSet<(Instant, Digest)>,
    /// The blobs that were forgotten at the limit, until the scan under way has found them again.
    unlisted: BlobCount,
    /// The blobs that were forgotten at the limit since the last scan began.
    forgotten: BlobCount,
}

#[derive(Debug)]
struct Entry {
    size_bytes: u64,
    n_replicas: Option<u32>,
    /// Whether the set of nodes that share the blobs has changed since `n_replicas` was counted.
    is_outdated: bool,
    /// The pause after the last failure.
    pause: Duration,
    state: State,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum State {
    Ready,
    RetryAt(Instant),
    InProgress,
}

/// The number of replicas left. A blob that no available node has comes last: copying it will probably fail.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Urgency(u32);

impl Entry {
    fn urgency(&self) -> Urgency {
        let n_replicas = self.n_replicas.unwrap_or(REPLICAS_IF_UNKNOWN);
        Urgency(n_replicas.checked_sub(1).unwrap_or(u32::MAX))
    }
}

impl MissingCopies {
    /// Returns the number and the total size of all missing replicas. Beyond the limit it is an estimate until the next
    /// complete scan.
    pub(super) fn total(&self) -> BlobCount {
        BlobCount {
            count: self.blobs.len() as u64 + self.unlisted.count + self.forgotten.count,
            bytes: self.listed_bytes + self.unlisted.bytes + self.forgotten.bytes,
        }
    }

    /// Returns all missing blobs if every one of them has failed to copy; `None` while any is untried or unlisted.
    pub(super) fn all_failed(&self) -> Option<Vec<Digest>> {
        let has_failed = |entry: &Entry| entry.pause > Duration::ZERO;
        let is_all = self.total().count == self.blobs.len() as u64 && self.blobs.values().all(has_failed);
        is_all.then(|| self.blobs.keys().cloned().collect())
    }

    /// Whether a blob is listed with its current number of replicas.
    pub(super) fn is_counted(&self, digest: &Digest) -> bool {
        let entry = self.blobs.get(digest);
        entry.is_some_and(|entry| entry.n_replicas.is_some() && !entry.is_outdated)
    }

    /// Adds a blob, or notes its new number of replicas. At the limit, the least urgent blob is forgotten.
    pub(super) fn add(&mut self, blob: MissingBlob) {
        let MissingBlob {
            digest,
            size_bytes,
            n_replicas,
        } = blob;
        if self.blobs.contains_key(&digest) {
            if n_replicas.is_some() {
                self.recount(&digest, n_replicas);
            }
            return;
        }
        let entry = Entry {
            size_bytes,
            n_replicas,
            is_outdated: false,
            pause: Duration::ZERO,
            state: State::Ready,
        };
        self.ready.insert((entry.urgency(), digest.clone()));
        self.blobs.insert(digest, entry);
        self.listed_bytes += size_bytes;
        self.unlisted = BlobCount {
            count: self.unlisted.count.saturating_sub(1),
            bytes: self.unlisted.bytes.saturating_sub(size_bytes),
        };
        if self.blobs.len() > BLOBS_MAX {
            self.forget_least_urgent();
        }
    }

    fn recount(&mut self, digest: &Digest, n_replicas: Option<u32>) {
        let Some(entry) = self.blobs.get_mut(digest) else {
            return;
        };
        let before = entry.urgency();
        (entry.n_replicas, entry.is_outdated) = (n_replicas, false);
        if entry.state == State::Ready {
            self.ready.remove(&(before, digest.clone()));
            self.ready.insert((entry.urgency(), digest.clone()));
        }
    }

    fn forget_least_urgent(&mut self) {
        let failed = self.failed.last().map(|(_, digest)| digest);
        let least = failed.or_else(|| self.ready.last().map(|(_, digest)| digest));
        if let Some(size_bytes) = least.cloned().and_then(|digest| self.remove(&digest)) {
            self.forgotten.count += 1;
            self.forgotten.bytes += size_bytes;
        }
    }

    /// Removes a blob that is not missing any more. Returns its size; `None` if it is not listed.
    pub(super) fn remove(&mut self, digest: &Digest) -> Option<u64> {
        let entry = self.blobs.remove(digest)?;
        match entry.state {
            State::Ready => self.ready.remove(&(entry.urgency(), digest.clone())),
            State::RetryAt(retry_at) => self.failed.remove(&(retry_at, digest.clone())),
            State::InProgress => true,
        };
        self.listed_bytes -= entry.size_bytes;
        Some(entry.size_bytes)
    }

    /// Notes that a scan begins, which finds all missing replicas again.
    pub(super) fn begin_scan(&mut self) {
        let forgotten = std::mem::take(&mut self.forgotten);
        self.unlisted.count += forgotten.count;
        self.unlisted.bytes += forgotten.bytes;
    }

    pub(super) fn end_scan(&mut self) {
        self.unlisted = BlobCount::default();
    }

    /// Whether a scan is due, because the list has capacity for the forgotten blobs again.
    pub(super) fn needs_scan(&self) -> bool {
        self.forgotten.count > 0 && self.blobs.len() < BLOBS_MAX / 2
    }

    /// Notes that the set of nodes that share the blobs has changed, so every replica count may be out of date.
    pub(super) fn outdate_counts(&mut self) {
        self.blobs.values_mut().for_each(|entry| entry.is_outdated = true);
    }

    /// Makes all failed transfers due for a retry immediately.
    pub(super) fn retry_now(&mut self) {
        for (_, digest) in std::mem::take(&mut self.failed) {
            if let Some(entry) = self.blobs.get_mut(&digest) {
                (entry.pause, entry.state) = (Duration::ZERO, State::Ready);
                self.ready.insert((entry.urgency(), digest));
            }
        }
    }

    /// Returns when the next transfer can start.
    pub(super) fn next(&mut self, now: Instant) -> Next {
        while let Some((retry_at, _)) = self.failed.first()
            && *retry_at <= now
        {
            let Some((_, digest)) = self.failed.pop_first() else {
                break;
            };
            if let Some(entry) = self.blobs.get_mut(&digest) {
                entry.state = State::Ready;
                self.ready.insert((entry.urgency(), digest));
            }
        }
        match self.failed.first() {
            _ if !self.ready.is_empty() => Next::Now,
            Some((retry_at, _)) => Next::RetryAt(*retry_at),
            None => Next::Nothing,
        }
    }

    /// Takes the most urgent blob that can be copied now. Call [`MissingCopies::end`] after the attempt.
    pub(super) fn take(&mut self) -> Option<MissingBlob> {
        let (_, digest) = self.ready.pop_first()?;
        let entry = self.blobs.get_mut(&digest)?;
        entry.state = State::InProgress;
        Some(MissingBlob {
            digest,
            size_bytes: entry.size_bytes,
            n_replicas: entry.n_replicas,
        })
    }

    /// Ends an attempt. A blob that is still missing is retried later.
    pub(super) fn end(&mut self, digest: &Digest, is_missing: bool, now: Instant) {
        if !is_missing {
            self.remove(digest);
        } else if let Some(entry) = self.blobs.get_mut(digest)
            && entry.state == State::InProgress
        {
            entry.pause = BACKOFF.next(entry.pause);
            let retry_at = now + entry.pause;
            entry.state = State::RetryAt(retry_at);
            self.failed.insert((retry_at, digest.clone()));
        }
    }
}

#[cfg(test)]
mod tests;
