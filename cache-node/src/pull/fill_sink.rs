//! Handles blobs that have just been stored: notes their source, and records blobs from source registries in the
//! replicated state.

use std::sync::Arc;

use async_trait::async_trait;
use meta::{Command, CommitBlob, Link};
use oci::{Digest, Repository};

use crate::blob_store::provenance::Provenance;
use crate::fill::{CommittedSink, Filled};
use crate::proposals::Proposals;
use crate::pull::blobs::UPSTREAM;

/// Receives each blob that this node has stored.
pub(crate) struct StoredBlobs {
    proposals: Proposals,
    provenance: Arc<Provenance>,
}

impl StoredBlobs {
    pub(crate) fn new(proposals: Proposals, provenance: Arc<Provenance>) -> Self {
        Self { proposals, provenance }
    }
}

#[async_trait]
impl CommittedSink for StoredBlobs {
    async fn committed(&self, filled: Filled) {
        let digest = &filled.blob.key.digest;
        self.provenance.note(digest, &filled.source, &filled.repository);
        tracing::debug!(%digest, source = filled.source, size_bytes = filled.blob.size_bytes, "blob stored");
        if filled.source != UPSTREAM {
            // The node that fetched the blob from the source registry proposes it. If that proposal is lost, the next
            // scan of the disk proposes it again.
            return;
        }
        self.proposals.propose(Command::CommitBlob(CommitBlob {
            digest: digest.clone(),
            size: filled.blob.size_bytes,
            generation: filled.blob.key.generation,
            repository: filled.repository,
            collection: None,
        }));
    }

    fn delivered(&self, repository: &Repository, digest: &Digest) {
        let (repository, digest) = (repository.clone(), digest.clone());
        self.proposals.propose(Command::ProveLink(Link { repository, digest }));
    }
}
