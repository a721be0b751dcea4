//! Tracks the proposals of blobs that are queued or being written.
//!
//! Workers propose a blob again for as long as the state lacks it. If the log is slow, queuing these duplicates would
//! slow it further, and would leave no room for manifests, which no worker proposes again.

use std::collections::HashSet;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use meta::Command;

/// Limit of pending proposals of blobs. A pull adds up to two for each blob.
pub(super) const PENDING_BLOBS_MAX: usize = 4096;

/// The pending proposals, as encoded commands. Clones share them.
#[derive(Clone, Default)]
pub(super) struct PendingBlobs(Arc<Mutex<HashSet<Vec<u8>>>>);

/// A guard: the proposal counts as pending until this value is dropped.
pub(super) struct PendingBlob {
    all: PendingBlobs,
    command: Vec<u8>,
}

/// Why a proposal is not queued.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum NotQueued {
    Duplicate,
    Full,
}

impl PendingBlobs {
    /// Marks the proposal of a blob as pending. Returns `None` for any other command.
    pub(super) fn add(&self, command: &Command) -> Result<Option<PendingBlob>, NotQueued> {
        if !matches!(command, Command::CommitBlob(_) | Command::ProveLink(_)) {
            return Ok(None);
        }
        let (command, mut pending) = (command.encode(), self.lock());
        if pending.contains(&command) {
            return Err(NotQueued::Duplicate);
        }
        if pending.len() >= PENDING_BLOBS_MAX {
            return Err(NotQueued::Full);
        }
        pending.insert(command.clone());
        let all = self.clone();
        Ok(Some(PendingBlob { all, command }))
    }

    fn lock(&self) -> MutexGuard<'_, HashSet<Vec<u8>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for PendingBlob {
    fn drop(&mut self) {
        self.all.lock().remove(&self.command);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use meta::Link;
    use oci::Digest;

    fn link(repository: &str, number: usize) -> Link {
        Link {
            repository: repository.parse().unwrap(),
            digest: Digest::sha256(&number.to_be_bytes()),
        }
    }

    #[test]
    fn proposal_is_queued_again_only_after_it_has_ended() {
        let pending = PendingBlobs::default();
        let add = |repository| pending.add(&Command::ProveLink(link(repository, 0)));
        let first = add("reg.test/app").unwrap();
        assert_eq!(add("reg.test/app").err(), Some(NotQueued::Duplicate));
        assert!(add("reg.test/other").is_ok());
        drop(first);
        assert!(add("reg.test/app").is_ok());
    }

    #[test]
    fn only_proposals_of_blobs_are_limited() {
        let pending = PendingBlobs::default();
        let add = |number| pending.add(&Command::ProveLink(link("reg.test/app", number)));
        let _queued: Vec<_> = (0..PENDING_BLOBS_MAX).map(|number| add(number).unwrap()).collect();
        assert_eq!(add(PENDING_BLOBS_MAX).err(), Some(NotQueued::Full));
        assert!(pending.add(&Command::Link(link("reg.test/app", 0))).is_ok());
    }
}
