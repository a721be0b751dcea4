//! Copies blobs from other cache nodes to this node, or from the source registry if the last replica was on this disk.

use std::num::NonZeroU64;
use std::sync::Arc;

use async_trait::async_trait;
use meta::view;
use oci::Repository;
use raft::MetaHandle;

use super::RepairParts;
use super::copier::{Attempt, Copying};
use super::missing::MissingBlob;
use crate::blob_store::BlobStore;
use crate::blob_store::provenance::Provenance;
use crate::peers::Peers;
use crate::pull::blobs::Blobs;

/// Copies blobs to this node.
pub(super) struct NodeCopying {
    metadata: MetaHandle,
    peers: Peers,
    blobs: Arc<Blobs>,
    store: Arc<dyn BlobStore>,
    provenance: Arc<Provenance>,
    repository: Repository,
}

impl NodeCopying {
    pub(super) fn new(parts: &RepairParts) -> Self {
        Self {
            metadata: parts.metadata.clone(),
            peers: parts.peers.clone(),
            blobs: Arc::clone(&parts.blobs),
            store: Arc::clone(&parts.store),
            provenance: Arc::clone(&parts.provenance),
            repository: view::reserved_repository(),
        }
    }
}

#[async_trait]
impl Copying for NodeCopying {
    fn has_waiting_clients(&self) -> bool {
        self.blobs.has_waiting_clients()
    }

    fn bytes_per_second(&self) -> NonZeroU64 {
        self.blobs.copy_bytes_per_second()
    }

    async fn copy(&self, blob: &MissingBlob) -> Attempt {
        let digest = &blob.digest;
        // The scan reports that the state is unreadable.
        let Ok(needs_copies) = view::needs_copies(&self.metadata.local(), digest) else {
            return Attempt::Failed;
        };
        // Either may have changed since the blob was queued.
        if !needs_copies || !self.peers.view().is_replica_node(digest) {
            return Attempt::Done;
        }
        let copy = self.blobs.copy_if_missing(&self.repository, digest, blob.size_bytes);
        if copy.await {
            return Attempt::Done;
        }
        // The origin is still known if the file here was corrupt or has vanished.
        let origin = self
            .provenance
            .of(digest)
            .and_then(|origin| origin.repository.parse::<Repository>().ok());
        if let Some(repository) = origin.filter(|repository| *repository != self.repository) {
            self.blobs
                .fetch_if_missing(&repository, digest, Some(blob.size_bytes))
                .await;
        } else if blob.n_replicas == Some(0) {
            return Attempt::Blocked;
        }
        match self.store.space().await {
            Ok(space) if space.free_bytes == 0 => Attempt::Blocked,
            _ => Attempt::Failed,
        }
    }
}
