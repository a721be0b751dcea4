//! Tells background tasks which records were changed, so that they need not read all records again and again.

use std::collections::BTreeSet;
use std::mem;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

use meta::{Change, Mutation};
use tokio::sync::Notify;

/// Maximum number of pending changes per subscriber, a few megabytes. A subscriber that falls further behind has to
/// read all records instead.
const WAITING_MAX: usize = 50_000;

/// The changes since a subscriber last checked.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Changes {
    /// Only these records were changed.
    Records(BTreeSet<Change>),
    /// Any record may have changed: after a snapshot, or after too many changes.
    Everything,
}

/// Subscribes to changes of the state on this node. Changes before the subscription are not reported, so read the state
/// after subscribing.
#[derive(Debug)]
pub struct ChangeFollower {
    waiting: Arc<Waiting>,
}

/// All subscribers of one state.
#[derive(Debug, Default)]
pub(crate) struct ChangeFeed {
    followers: Mutex<Vec<Weak<Waiting>>>,
}

/// The pending changes of one subscriber.
#[derive(Debug)]
struct Waiting {
    /// The kinds of changes that it follows.
    is_followed: fn(&Change) -> bool,
    changes: Mutex<Changes>,
    arrived: Notify,
}

impl Default for Changes {
    fn default() -> Self {
        Self::Records(BTreeSet::new())
    }
}

impl Changes {
    /// Whether no record was changed.
    pub fn is_empty(&self) -> bool {
        matches!(self, Self::Records(records) if records.is_empty())
    }
}

impl ChangeFollower {
    /// Waits until there are changes, and returns all of them. Cancel safe.
    pub async fn next(&mut self) -> Changes {
        loop {
            let changes = self.take();
            if !changes.is_empty() {
                return changes;
            }
            self.waiting.arrived.notified().await;
        }
    }

    /// Returns the changes since the last call, without waiting.
    pub fn take(&mut self) -> Changes {
        mem::take(&mut *self.waiting.changes())
    }
}

impl ChangeFeed {
    pub(crate) fn follow(&self, is_followed: fn(&Change) -> bool) -> ChangeFollower {
        let waiting = Arc::new(Waiting {
            is_followed,
            changes: Mutex::default(),
            arrived: Notify::new(),
        });
        self.followers().push(Arc::downgrade(&waiting));
        ChangeFollower { waiting }
    }

    /// Returns the changes to publish once `mutations` are committed.
    pub(crate) fn changes_of(&self, mutations: &[Mutation]) -> Changes {
        if self.followers().is_empty() {
            // The first subscriber may arrive and read the state before this commit, and must not miss the commit.
            return Changes::Everything;
        }
        let changes = mutations.iter().filter_map(|mutation| Change::of(mutation).transpose());
        match changes.collect() {
            Ok(changes) => Changes::Records(changes),
            // The task that reads the record reports the error.
            Err(_) => Changes::Everything,
        }
    }

    pub(crate) fn publish(&self, changes: &Changes) {
        if changes.is_empty() {
            return;
        }
        self.followers().retain(|follower| {
            let follower = follower.upgrade();
            if let Some(follower) = &follower {
                follower.add(changes);
            }
            follower.is_some()
        });
    }

    fn followers(&self) -> MutexGuard<'_, Vec<Weak<Waiting>>> {
        self.followers.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Waiting {
    fn add(&self, changes: &Changes) {
        let mut waiting = self.changes();
        match (&mut *waiting, changes) {
            (Changes::Everything, _) => {}
            (Changes::Records(known), Changes::Records(new)) => {
                known.extend(new.iter().filter(|change| (self.is_followed)(change)).cloned());
                if known.len() > WAITING_MAX {
                    *waiting = Changes::Everything;
                }
            }
            (Changes::Records(_), Changes::Everything) => *waiting = Changes::Everything,
        }
        if !waiting.is_empty() {
            self.arrived.notify_one();
        }
    }

    fn changes(&self) -> MutexGuard<'_, Changes> {
        self.changes.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;
    use meta::Family;
    use oci::Digest;

    use super::*;

    fn blobs(numbers: std::ops::Range<usize>) -> BTreeSet<Change> {
        let digest = |number: usize| Digest::sha256(&number.to_le_bytes());
        numbers.map(|number| Change::Blob(digest(number))).collect()
    }

    fn mutation(family: Family, key: &str) -> Mutation {
        Mutation {
            family,
            key: key.as_bytes().to_vec(),
            value: None,
        }
    }

    #[tokio::test]
    async fn follower_gets_each_change_once_and_only_those_that_it_follows() {
        let feed = ChangeFeed::default();
        let mut follower = feed.follow(|change| matches!(change, Change::Blob(_)));
        assert!(follower.next().now_or_never().is_none());
        feed.publish(&Changes::Records([Change::Wanted].into()));
        assert!(follower.next().now_or_never().is_none());
        feed.publish(&Changes::Records(blobs(0..2)));
        feed.publish(&Changes::Records(blobs(1..3)));
        assert_eq!(follower.next().await, Changes::Records(blobs(0..3)));
        assert!(follower.take().is_empty());
    }

    #[tokio::test]
    async fn follower_with_too_many_changes_reads_everything() {
        let feed = ChangeFeed::default();
        let mut follower = feed.follow(|_| true);
        feed.publish(&Changes::Records(blobs(0..WAITING_MAX)));
        feed.publish(&Changes::Records(blobs(WAITING_MAX..WAITING_MAX + 1)));
        assert_eq!(follower.next().await, Changes::Everything);
        feed.publish(&Changes::Everything);
        assert_eq!(follower.next().await, Changes::Everything);
        feed.publish(&Changes::Records(blobs(0..1)));
        assert_eq!(follower.next().await, Changes::Records(blobs(0..1)));
    }

    #[tokio::test]
    async fn follower_that_comes_during_a_commit_misses_nothing() {
        let feed = ChangeFeed::default();
        let changes = feed.changes_of(&[mutation(Family::Wanted, "")]);
        let mut follower = feed.follow(|_| true);
        feed.publish(&changes);
        assert!(!follower.take().is_empty());
    }

    #[test]
    fn unreadable_keys_count_as_a_change_of_everything() {
        let feed = ChangeFeed::default();
        let corrupt = [mutation(Family::Blobs, "no digest")];
        let _follower = feed.follow(|_| true);
        assert_eq!(feed.changes_of(&corrupt), Changes::Everything);
        assert!(feed.changes_of(&[mutation(Family::Requests, "1")]).is_empty());
        let wanted = feed.changes_of(&[mutation(Family::Wanted, "")]);
        assert_eq!(wanted, Changes::Records([Change::Wanted].into()));
    }
}
