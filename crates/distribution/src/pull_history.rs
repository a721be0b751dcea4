//! Logs each image that is served, and remembers who has pulled it. When the history is full, it forgets the entries whose
//! last pull is the oldest.

use std::hash::BuildHasher;
use std::sync::{Mutex, MutexGuard, PoisonError};

use lru::{DefaultHasher, LruCache};
use oci::{Digest, Repository, Tag};
use proto::pulls::Pull;

/// The requests of a client for one digest within this time are one pull, as a `HEAD` and its `GET` are.
const SAME_PULL_MS: u64 = 10_000;

/// The pulls, by client, repository and digest.
#[derive(Debug)]
pub struct PullHistory {
    entries_max: usize,
    /// The keys are hashes, so that a repeated request copies no names.
    hasher: DefaultHasher,
    inner: Mutex<Inner>,
}

#[derive(Debug)]
struct Inner {
    pulls: LruCache<u64, Pull>,
    /// Earlier pulls may be forgotten.
    since_ms: u64,
}

impl PullHistory {
    /// Creates an empty history that begins at `since_ms`.
    pub fn new(entries_max: usize, since_ms: u64) -> Self {
        let pulls = LruCache::unbounded();
        Self {
            entries_max,
            hasher: DefaultHasher::default(),
            inner: Mutex::new(Inner { pulls, since_ms }),
        }
    }

    /// Logs and records that `client` got a manifest, unless the request belongs to its last pull. [`Pull`] explains the
    /// arguments.
    pub fn note(&self, client: &str, image: (&Repository, Option<&Tag>, &Digest), from: &str, now_ms: u64) {
        let (repository, tag, digest) = (image.0, image.1.map(Tag::as_str), image.2.as_str());
        let key = self.key(client, parts_of(repository), digest);
        let mut inner = self.lock();
        let is_same = |last: &Pull| is_recent(last, now_ms) && (tag.is_none() || tag == last.tag.as_deref());
        if inner.pulls.peek(&key).is_some_and(is_same) {
            return;
        }
        let mut pull = Pull::default();
        (pull.client, pull.repository, pull.tag) = (client.to_owned(), repository.to_string(), tag.map(str::to_owned));
        (pull.digest, pull.from) = (digest.to_owned(), from.to_owned());
        (pull.count, pull.first_ms, pull.last_ms) = (1, now_ms, now_ms);
        let image = pull.name();
        inner.add(key, pull, self.entries_max);
        drop(inner);
        tracing::info!(target: "pulls", client, image, digest, from, "image served");
    }

    /// Whether `client` has just pulled this digest.
    pub fn is_pulling(&self, client: &str, (repository, digest): (&Repository, &Digest), now_ms: u64) -> bool {
        let key = self.key(client, parts_of(repository), digest.as_str());
        self.lock().pulls.peek(&key).is_some_and(|last| is_recent(last, now_ms))
    }

    /// Adds pulls that were logged before, the oldest first.
    pub fn extend(&self, pulls: impl IntoIterator<Item = Pull>) {
        for pull in pulls {
            let key = self.key(
                &pull.client,
                pull.repository.split_once('/').unwrap_or_default(),
                &pull.digest,
            );
            self.lock().add(key, pull, self.entries_max);
        }
    }

    /// Returns the pulls for which `is_wanted` is true, the oldest first, and the time before which pulls may be
    /// forgotten. Pulls wait meanwhile, so `is_wanted` must be quick.
    pub fn read(&self, is_wanted: impl Fn(&Pull) -> bool) -> (Vec<Pull>, u64) {
        let inner = self.lock();
        let pulls = inner.pulls.iter().rev().map(|(_, pull)| pull);
        (pulls.filter(|pull| is_wanted(pull)).cloned().collect(), inner.since_ms)
    }

    /// Removes and returns the pulls that no further request can belong to, the oldest first.
    pub fn take_finished(&self, now_ms: u64) -> Vec<Pull> {
        let (mut inner, mut taken) = (self.lock(), Vec::new());
        while inner.pulls.peek_lru().is_some_and(|(_, pull)| !is_recent(pull, now_ms)) {
            taken.extend(inner.pulls.pop_lru().map(|(_, pull)| pull));
        }
        taken
    }

    fn key(&self, client: &str, repository: (&str, &str), digest: &str) -> u64 {
        self.hasher.hash_one((client, repository, digest))
    }

    fn lock(&self) -> MutexGuard<'_, Inner> {
        self.inner.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Inner {
    fn add(&mut self, key: u64, pull: Pull, entries_max: usize) {
        if let Some(known) = self.pulls.get_mut(&key) {
            return known.add(pull);
        }
        self.pulls.put(key, pull);
        if self.pulls.len() > entries_max
            && let Some((_, oldest)) = self.pulls.pop_lru()
        {
            self.since_ms = self.since_ms.max(oldest.last_ms);
        }
    }
}

fn parts_of(repository: &Repository) -> (&str, &str) {
    (repository.host.as_str(), repository.name.as_str())
}

fn is_recent(pull: &Pull, now_ms: u64) -> bool {
    now_ms.abs_diff(pull.last_ms) < SAME_PULL_MS
}

#[cfg(test)]
mod tests {
    use super::*;

    fn note(history: &PullHistory, client: &str, tag: Option<&str>, at_s: u64) {
        let (repository, tag) = ("a.test/app".parse().unwrap(), tag.map(|tag| tag.parse().unwrap()));
        let image = (&repository, tag.as_ref(), &Digest::sha256(b"app"));
        history.note(client, image, "cache", at_s * 1000);
    }

    fn rows(pulls: Vec<Pull>) -> Vec<String> {
        let row = |pull: Pull| {
            format!(
                "{} {} {}x {}..{}",
                pull.client,
                pull.name(),
                pull.count,
                pull.first_ms / 1000,
                pull.last_ms / 1000
            )
        };
        pulls.into_iter().map(row).collect()
    }

    #[test]
    fn head_and_get_are_one_pull_and_a_later_pull_counts_again() {
        let history = PullHistory::new(10, 0);
        note(&history, "a", Some("1"), 100);
        note(&history, "a", None, 101);
        note(&history, "b", None, 102);
        note(&history, "a", None, 200);
        assert_eq!(
            rows(history.read(|_| true).0),
            ["b a.test/app 1x 102..102", "a a.test/app:1 2x 100..200"]
        );
        assert_eq!(rows(history.take_finished(201_000)), ["b a.test/app 1x 102..102"]);
        assert_eq!(history.read(|_| true).0.len(), 1);
    }

    #[test]
    fn full_history_forgets_the_oldest_pull_and_says_so() {
        let history = PullHistory::new(2, 5);
        for (client, at_s) in [("a", 100), ("b", 200), ("a", 300), ("c", 400)] {
            note(&history, client, None, at_s);
        }
        let (pulls, since_ms) = history.read(|_| true);
        assert_eq!(rows(pulls), ["a a.test/app 2x 100..300", "c a.test/app 1x 400..400"]);
        assert_eq!(since_ms, 200_000);
    }
}
