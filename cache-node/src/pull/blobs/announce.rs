//! Tells the other replica nodes of a blob that this node is fetching it, so that they copy it while it downloads.

use daemon::runtime::one_line;
use daemon::task::TaskSet;
use oci::{Digest, Repository};

use crate::peers::Peers;

/// Announces fetches to the other replica nodes.
#[derive(Clone)]
pub(super) struct Announcer {
    peers: Peers,
    tasks: TaskSet,
}

impl Announcer {
    pub(super) fn new(peers: Peers, tasks: TaskSet) -> Self {
        Self { peers, tasks }
    }

    /// Sends an announcement to each other replica node that is up. Does not wait for the responses.
    pub(super) fn announce_fetch(&self, repository: &Repository, digest: &Digest, size_bytes: Option<u64>) {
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
