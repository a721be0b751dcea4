//! The only place that deletes replicas from this disk. Objects are deleted in `object_store/delete.rs`.
//!
//! A replica is deleted only if [`reason`] finds a reason. That requires the blob's status in the replicated state, and
//! evidence that no record relies on the replica. Three tasks gather such evidence, and each holds a lock while it
//! deletes.

use meta::{Read, ReadError, view};
use metrics::counter;
use oci::Digest;

use crate::blob_store::{BlobKey, BlobStore, StoreError};

/// The status of a blob in the replicated state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum BlobStatus {
    /// The blob has no record, and no manifest names it.
    Unknown,
    /// An image needs the blob, but no replica is recorded. The local replica may be the last.
    Missing,
    /// The blob is recorded, and cache nodes must keep replicas of it.
    OnNodes,
    /// The blob is in the object store and needs no replicas.
    InStore,
}

/// What a task has established about a replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Evidence {
    /// The replica was marked before the last GC run and has not been claimed since, so no record of it can arrive (ADR
    /// 27).
    Unclaimed,
    /// The layout assigns the blob to other nodes, and each of them has confirmed its replica (ADR 25).
    ReplicaNodesConfirmed,
    /// The object store has just confirmed the blob's object (ADR 28).
    ObjectConfirmed,
}

/// Why a replica is deleted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Reason {
    Unneeded,
    Extra,
    Evicted,
}

impl BlobStatus {
    /// Reads the status of a blob.
    ///
    /// # Errors
    /// [`ReadError`].
    pub(crate) fn of(state: &impl Read, digest: &Digest) -> Result<Self, ReadError> {
        Ok(match view::blob(state, digest)? {
            Some(blob) if view::record_needs_copies(state, digest, &blob)? => Self::OnNodes,
            Some(blob) if blob.object.is_some() => Self::InStore,
            None if !view::is_blob_named(state, digest)? => Self::Unknown,
            Some(_) | None => Self::Missing,
        })
    }
}

fn reason(status: BlobStatus, evidence: Evidence) -> Option<Reason> {
    match (status, evidence) {
        (BlobStatus::Unknown, Evidence::Unclaimed) => Some(Reason::Unneeded),
        (BlobStatus::OnNodes, Evidence::ReplicaNodesConfirmed) => Some(Reason::Extra),
        (BlobStatus::InStore, Evidence::ObjectConfirmed) => Some(Reason::Evicted),
        _ => None,
    }
}

/// Deletes a replica if there is a reason, and logs and counts the deletion. Returns whether it was deleted.
///
/// # Errors
/// [`StoreError`]. The replica may have been deleted anyway.
pub(crate) async fn delete(
    store: &dyn BlobStore,
    copy: &BlobKey,
    status: BlobStatus,
    evidence: Evidence,
) -> Result<bool, StoreError> {
    let Some(reason) = reason(status, evidence) else {
        return Ok(false);
    };
    let size_bytes = store.stat(copy).await?.map_or(0, |stat| stat.size_bytes);
    if !store.delete(copy).await? {
        return Ok(false);
    }
    tracing::debug!(blob = %copy, size_bytes, ?reason, "replica deleted");
    let deleted_bytes = match reason {
        Reason::Unneeded => counter!("kube_image_keeper_node_unneeded_copies_deleted_bytes_total"),
        Reason::Extra => counter!("kube_image_keeper_node_extra_copies_deleted_bytes_total"),
        Reason::Evicted => counter!("kube_image_keeper_node_evicted_bytes_total"),
    };
    deleted_bytes.increment(size_bytes);
    Ok(true)
}
