//! Queues missing replicas by urgency: asks the other nodes how many replicas of each blob are left.

use std::sync::Arc;

use futures::future::join_all;
use oci::Digest;

use super::copier::CopyQueue;
use super::missing::MissingBlob;
use crate::peers::Peers;

/// Blobs per request. The other node checks each blob's file, which may be slow on a busy disk.
const QUESTION_MAX: usize = 500;

/// Whether every other node responds, and each of these blobs has a number of replicas there that `is_enough`.
pub(super) async fn have_other_nodes(peers: &Peers, digests: &[Digest], is_enough: impl Fn(usize) -> bool) -> bool {
    let others: Vec<_> = peers.view().others().map(|peer| peer.ordinal).collect();
    for digests in digests.chunks(QUESTION_MAX) {
        let answers = join_all(others.iter().map(|peer| peers.have_blobs(*peer, digests))).await;
        let Ok(answers) = answers.into_iter().collect::<Result<Vec<_>, _>>() else {
            return false;
        };
        let n_replicas = |at: usize| answers.iter().filter(|has| has.get(at) == Some(&true)).count();
        if !(0..digests.len()).map(n_replicas).all(&is_enough) {
            return false;
        }
    }
    true
}

/// Queues blobs for the copier. Clones share the queue.
#[derive(Clone)]
pub(super) struct Enqueuer {
    pub(super) queue: Arc<CopyQueue>,
    pub(super) peers: Peers,
}

impl Enqueuer {
    /// Queues blobs, given with their sizes.
    pub(super) async fn enqueue(&self, missing: &[(Digest, u64)]) {
        for blobs in missing.chunks(QUESTION_MAX) {
            let digests: Vec<Digest> = blobs.iter().map(|(digest, _)| digest.clone()).collect();
            let counts = self.count_replicas(&digests).await;
            let blobs = blobs.iter().zip(counts);
            self.queue
                .add(blobs.map(|((digest, size_bytes), n_replicas)| MissingBlob {
                    digest: digest.clone(),
                    size_bytes: *size_bytes,
                    n_replicas: Some(n_replicas),
                }));
        }
    }

    /// Returns how many other nodes have each blob. A node that does not respond counts as having no blobs.
    async fn count_replicas(&self, digests: &[Digest]) -> Vec<u32> {
        let peers = self.peers.view();
        let up = peers.others().filter(|peer| peers.is_up(peer.ordinal));
        let answers = up.map(|peer| self.peers.have_blobs(peer.ordinal, digests));
        let answers: Vec<Vec<bool>> = join_all(answers).await.into_iter().flatten().collect();
        let count = |index| {
            answers
                .iter()
                .filter(|has_blob| has_blob.get(index) == Some(&true))
                .count()
        };
        (0..digests.len())
            .map(|index| u32::try_from(count(index)).unwrap_or(u32::MAX))
            .collect()
    }
}
