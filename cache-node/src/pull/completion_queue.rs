//! The queue of images to complete. The worker that fetches their blobs is [`crate::images::completion`].

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use oci::{Digest, Repository, Tag};
use tokio::sync::mpsc;

/// Capacity of the queue. One pull adds a few items. If the queue overflows, the worker scans all tags later.
const WAITING_MAX: usize = 4096;

/// Queues images to complete. All clones feed the same worker.
#[derive(Clone)]
pub(crate) struct CompletionQueue {
    sender: mpsc::Sender<ToComplete>,
    has_overflowed: Arc<AtomicBool>,
}

/// The worker's end of the queue.
pub(crate) struct CompletionItems {
    pub(crate) receiver: mpsc::Receiver<ToComplete>,
    has_overflowed: Arc<AtomicBool>,
}

/// An item of the queue.
#[derive(Debug, Clone)]
pub(crate) enum ToComplete {
    /// A client was given this manifest.
    Manifest { repository: Repository, digest: Digest },
    /// The tag serves `candidate` as soon as that is complete.
    Tag {
        repository: Repository,
        tag: Tag,
        candidate: Digest,
    },
}

impl CompletionQueue {
    /// Returns the queue and the worker's end of it.
    pub(crate) fn new() -> (Self, CompletionItems) {
        let (sender, receiver) = mpsc::channel(WAITING_MAX);
        let has_overflowed = Arc::<AtomicBool>::default();
        let items = CompletionItems {
            receiver,
            has_overflowed: Arc::clone(&has_overflowed),
        };
        (Self { sender, has_overflowed }, items)
    }

    /// Adds a manifest that a client was given.
    pub(crate) fn complete(&self, repository: &Repository, digest: &Digest) {
        self.push(ToComplete::Manifest {
            repository: repository.clone(),
            digest: digest.clone(),
        });
    }

    /// Adds a tag that will serve `candidate` once the candidate is complete.
    pub(crate) fn promote_when_complete(&self, repository: &Repository, tag: &Tag, candidate: &Digest) {
        self.push(ToComplete::Tag {
            repository: repository.clone(),
            tag: tag.clone(),
            candidate: candidate.clone(),
        });
    }

    fn push(&self, item: ToComplete) {
        if self.sender.try_send(item).is_err() {
            self.has_overflowed.store(true, Ordering::Relaxed);
        }
    }
}

impl CompletionItems {
    /// Whether the queue has overflowed since the last call.
    pub(crate) fn has_overflowed(&self) -> bool {
        self.has_overflowed.swap(false, Ordering::Relaxed)
    }
}
