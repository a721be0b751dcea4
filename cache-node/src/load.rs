//! Takes images from `kuik load`: a [`plan`], then the missing blobs, then the [`records`] (ADR 48).
//!
//! A loaded image is a pinned image whose tag came from a mirror. Unlike a fill, each step returns only when its records are
//! committed, and each step can be repeated.

mod holders;
mod lookups;
mod plan;
mod records;
mod versions;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use daemon::runtime::one_line;
use futures::{Stream, TryStreamExt};
use meta::{BlobHome, Command, CommitBlob, ManifestReferences, Outcome, Platform, ReadError, Rejected, view};
use oci::{Digest, ImageReference, RawManifest, Repository};
use raft::MetaHandle;
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep, timeout};
use upstream::RegistryClient;

use crate::access::hosts::HostsWithPort;
use crate::access::rules::Rules;
use crate::blob_store::generations::Generations;
use crate::blob_store::provenance::Provenance;
use crate::blob_store::{BlobKey, BlobStore, WriteError};
use crate::object_store_client::Bucket;
use crate::peers::Peers;
use crate::proposals::Proposals;
use crate::pull::blobs::Blobs;
use crate::pull::manifests::Manifests;

/// Timeout for the next piece of a blob.
pub(crate) const SILENCE_MAX: Duration = Duration::from_secs(30);
/// How long a disk in front of an object store gets to drop replicas for a blob.
const SPACE_TIMEOUT: Duration = Duration::from_secs(20);
/// Attempts to record a blob while garbage collections run in between.
const COMMIT_ATTEMPTS_MAX: usize = 10;
const RETRY_AFTER: Duration = Duration::from_millis(200);

pub(crate) struct Loads {
    pub metadata: MetaHandle,
    pub proposals: Proposals,
    pub peers: Peers,
    pub blobs: Arc<Blobs>,
    pub manifests: Arc<Manifests>,
    pub store: Arc<dyn BlobStore>,
    pub bucket: Option<Arc<Bucket>>,
    pub generations: Arc<Generations>,
    pub provenance: Arc<Provenance>,
    pub client: RegistryClient,
    pub rules: Rules,
    pub hosts: Arc<HostsWithPort>,
    pub enforces_access: bool,
    pub keeps_disk: bool,
    /// A directory on this node's disk, if all nodes run on this machine and may share that disk.
    pub shared_volume: Option<PathBuf>,
    pub versions_kept: u32,
    /// Has one permit, so that no other load on this node moves a tag between a load's last check and its own move. All
    /// commands use the first node that works.
    pub tag_moves: Semaphore,
}

/// An image to load. `transfer.proto` explains the fields.
pub(crate) struct Load {
    pub name: ImageReference,
    /// Not empty.
    pub manifests: Vec<(RawManifest, ManifestReferences)>,
    pub platforms: Vec<Platform>,
    pub is_public: bool,
    pub may_replace: bool,
    pub is_only_if_missing: bool,
    pub is_pinned: bool,
    pub is_dry_run: bool,
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum LoadError {
    /// The text names the way out.
    #[error("{0}")]
    Refused(String),
    /// A new plan may succeed.
    #[error("{0}")]
    Unavailable(String),
    #[error("its bytes do not match its digest")]
    Damaged,
    #[error("replicated state unreadable")]
    Unreadable(#[from] ReadError),
}

impl Load {
    fn root(&self) -> &Digest {
        self.manifests[0].0.digest()
    }

    /// Returns the size of each blob that a pull needs.
    fn blobs(&self) -> BTreeMap<Digest, u64> {
        let blobs = self.manifests.iter().flat_map(|(_, references)| &references.blobs);
        let required = blobs.filter(|blob| blob.required);
        required.map(|blob| (blob.digest.clone(), blob.size)).collect()
    }

    /// Returns the children of a manifest that are part of this load.
    fn children(&self, references: &ManifestReferences) -> Vec<Digest> {
        let listed = references.children.iter().map(|child| child.digest.clone());
        listed
            .filter(|child| self.manifests.iter().any(|(raw, _)| raw.digest() == child))
            .collect()
    }
}

impl Loads {
    /// Stores a blob on this node, and records that `repository` has delivered it.
    pub(crate) async fn put_blob(
        &self,
        (repository, digest): (&Repository, &Digest),
        size_bytes: Option<u64>,
        mut pieces: impl Stream<Item = Result<Bytes, LoadError>> + Unpin,
    ) -> Result<(), LoadError> {
        let generation = self.generations.next();
        let key = BlobKey {
            digest: digest.clone(),
            generation,
        };
        self.wait_for_space(size_bytes).await?;
        self.check_own_space(digest, size_bytes.unwrap_or(0)).await?;
        let (mut writer, mut size) = (self.store.begin_write(&key, size_bytes).await?, 0);
        let silent = |_| LoadError::Unavailable(format!("no byte has arrived for {SILENCE_MAX:?}"));
        while let Some(piece) = timeout(SILENCE_MAX, pieces.try_next()).await.map_err(silent)?? {
            size += piece.len() as u64;
            if size_bytes.is_some_and(|announced| size > announced) {
                return Err(LoadError::Damaged);
            }
            writer.append(vec![piece]).await?;
        }
        let verified = writer.verify().map_err(|_| LoadError::Damaged)?;
        // If another repository has the blob, these bytes were only the proof.
        if !self.blobs.is_readable(digest).await {
            verified.commit().await?;
            self.provenance.note(digest, "archive", repository);
        }
        let commit = CommitBlob {
            digest: key.digest,
            size,
            generation,
            repository: repository.clone(),
            collection: None,
        };
        self.commit(&Command::CommitBlob(commit)).await?;
        // A node uploads a blob again once it has noticed that the object is missing.
        self.has_object(digest).await?;
        Ok(())
    }

    async fn wait_for_space(&self, size_bytes: Option<u64>) -> Result<(), ReadError> {
        let began_at = Instant::now();
        while self.are_disks_a_cache()? && !self.blobs.has_space(size_bytes).await && began_at.elapsed() < SPACE_TIMEOUT
        {
            sleep(RETRY_AFTER).await;
        }
        Ok(())
    }

    fn are_disks_a_cache(&self) -> Result<bool, ReadError> {
        Ok(view::blob_home(&self.metadata.local())? == BlobHome::Store)
    }

    async fn commit(&self, blob: &Command) -> Result<(), LoadError> {
        for _ in 0..COMMIT_ATTEMPTS_MAX {
            let Some(command) = self.proposals.prepared(blob).await? else {
                break;
            };
            match self.metadata.write(command).await.map_err(unavailable)? {
                Outcome::Rejected(Rejected::CollectedSince { .. }) => sleep(RETRY_AFTER).await,
                outcome => return outcome.accepted().map(drop).map_err(unavailable),
            }
        }
        Err(LoadError::Unavailable("garbage collection has deleted it".to_owned()))
    }

    async fn write(&self, command: Command) -> Result<(), LoadError> {
        let outcome = self.metadata.write(command).await.map_err(unavailable)?;
        outcome.accepted().map(drop).map_err(unavailable)
    }

    /// Waits until this node has all committed records.
    pub(crate) async fn catch_up(&self) -> Result<(), LoadError> {
        let no_quorum = |_| LoadError::Unavailable("the cluster has no quorum: see kuik status".to_owned());
        self.metadata.linearizable().await.map(drop).map_err(no_quorum)
    }
}

impl From<WriteError> for LoadError {
    fn from(error: WriteError) -> Self {
        unavailable(error)
    }
}

fn unavailable(error: impl std::error::Error + 'static) -> LoadError {
    LoadError::Unavailable(one_line(&error))
}
