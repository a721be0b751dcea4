//! The blobs whose replicas were added to or removed from a blob store. [`crate::replicas::repair`] checks them.

use std::collections::BTreeSet;
use std::sync::{Mutex, MutexGuard, PoisonError};

use oci::Digest;

/// Maximum number of waiting blobs, a few megabytes. They are taken every second. On overflow, all blobs are checked.
const WAITING_MAX: usize = 50_000;

/// Takes note of changed replicas.
#[derive(Debug, Default)]
pub(super) struct ChangedReplicas {
    waiting: Mutex<Waiting>,
}

#[derive(Debug, Default)]
struct Waiting {
    digests: BTreeSet<Digest>,
    has_overflowed: bool,
}

impl ChangedReplicas {
    /// Must be called after the change is visible.
    pub(super) fn note(&self, digest: &Digest) {
        let mut waiting = self.lock();
        if waiting.digests.len() < WAITING_MAX {
            waiting.digests.insert(digest.clone());
        } else {
            waiting.has_overflowed = true;
        }
    }

    /// Returns the blobs noted since the last call. `None` if there were too many to track, so any blob may have
    /// changed.
    pub(super) fn take(&self) -> Option<BTreeSet<Digest>> {
        let waiting = std::mem::take(&mut *self.lock());
        (!waiting.has_overflowed).then_some(waiting.digests)
    }

    fn lock(&self) -> MutexGuard<'_, Waiting> {
        self.waiting.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_blob_is_taken_once_and_too_many_count_as_all() {
        let copies = ChangedReplicas::default();
        let digest = |number: usize| Digest::sha256(&number.to_le_bytes());
        for number in [1, 2, 1] {
            copies.note(&digest(number));
        }
        assert_eq!(copies.take(), Some([digest(1), digest(2)].into()));
        assert_eq!(copies.take(), Some(BTreeSet::new()));
        (0..=WAITING_MAX).for_each(|number| copies.note(&digest(number)));
        assert_eq!(copies.take(), None);
        assert_eq!(copies.take(), Some(BTreeSet::new()));
    }
}
