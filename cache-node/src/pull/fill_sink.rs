//! Handles blobs that have just been stored: notes their source, and records blobs from source registries in the
//! replicated state.

use std::sync::Arc;

use async_trait::async_trait;
use meta::{Command, CommitBlob, Link};
use oci::{Digest, Repository};
use upstream::RegistryClient;

use crate::blob_store::provenance::Provenance;
use crate::fill::{CommittedSink, Filled, SourceName};
use crate::proposals::Proposals;

/// Receives each blob that this node has stored.
pub(crate) struct StoredBlobs {
    proposals: Proposals,
    provenance: Arc<Provenance>,
    client: RegistryClient,
}

impl StoredBlobs {
    pub(crate) fn new(proposals: Proposals, provenance: Arc<Provenance>, client: RegistryClient) -> Self {
        Self {
            proposals,
            provenance,
            client,
        }
    }
}

#[async_trait]
impl CommittedSink for StoredBlobs {
    async fn committed(&self, filled: Filled) {
        let digest = &filled.blob.key.digest;
        let source = match &filled.source {
            Some(SourceName::Registry) if self.client.take_parent_delivery(digest) => "parent".to_owned(),
            other => other.as_ref().map(SourceName::to_string).unwrap_or_default(),
        };
        self.provenance.note(digest, &source, &filled.repository);
        tracing::debug!(%digest, source, size_bytes = filled.blob.size_bytes, "blob stored");
        if filled.source != Some(SourceName::Registry) {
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
