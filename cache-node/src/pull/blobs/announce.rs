//! Tells the other replica nodes of a blob that this node is fetching it, so that they copy it while it downloads.

use std::num::NonZeroUsize;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use daemon::runtime::one_line;
use daemon::task::TaskSet;
use lru::LruCache;
use oci::{Digest, Repository};
use tokio::time::Instant;

use crate::peers::Peers;

/// An announcement of the same blob within this time is a repeat.
const REPEAT_WITHIN: Duration = Duration::from_mins(10);
const REMEMBERED_MAX: NonZeroUsize = NonZeroUsize::new(256).unwrap();

/// Announces fetches to the other replica nodes.
#[derive(Clone)]
pub(super) struct Announcer {
    peers: Peers,
    tasks: TaskSet,
    announced_at: Arc<Mutex<LruCache<Digest, Instant>>>,
    may_repeat: bool,
}

impl Announcer {
    pub(super) fn new(peers: Peers, tasks: TaskSet) -> Self {
        Self {
            peers,
            tasks,
            announced_at: Arc::new(Mutex::new(LruCache::new(REMEMBERED_MAX))),
            may_repeat: true,
        }
    }

    /// Returns an announcer that skips the blobs that this node has recently announced.
    pub(super) fn without_repeats(&self) -> Self {
        Self {
            may_repeat: false,
            ..self.clone()
        }
    }

    /// Sends an announcement to each other replica node that is up. Does not wait for the responses.
    pub(super) fn announce_fetch(&self, repository: &Repository, digest: &Digest, size_bytes: Option<u64>) {
        let mut announced_at = self.announced_at.lock().unwrap_or_else(PoisonError::into_inner);
        let earlier = announced_at.put(digest.clone(), Instant::now());
        drop(announced_at);
        if !self.may_repeat && earlier.is_some_and(|at| at.elapsed() < REPEAT_WITHIN) {
            return;
        }
        let replica_nodes = self.peers.view().current_replicas(digest).into_iter();
        for holder in
            replica_nodes.filter(|holder| *holder != self.peers.view().own() && self.peers.view().is_up(*holder))
        {
            let (peers, repository) = (self.peers.clone(), repository.clone());
            let blob = (digest.clone(), size_bytes);
            self.tasks.spawn_request(async move {
                if let Err(error) = peers.keep(holder, &repository, &[blob]).await {
                    tracing::debug!(peer = holder, error = one_line(&error), "fetch announcement failed");
                }
            });
        }
    }
}
