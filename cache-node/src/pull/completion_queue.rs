//! Images that are to become complete. The worker that fetches their blobs is [`crate::images::completion`].

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use oci::{Digest, Repository, Tag};
use tokio::sync::mpsc;

/// Items waiting. One pull adds a few. If further ones do not fit, the worker reads all tags later.
const WAITING_MAX: usize = 4096;

/// Takes note of images that are to become complete. Clones feed one worker.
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

    /// Adds a tag that is to serve `candidate` once that is complete.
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
    /// Whether an item did not fit since the last call.
    pub(crate) fn has_overflowed(&self) -> bool {
        self.has_overflowed.swap(false, Ordering::Relaxed)
    }
}
