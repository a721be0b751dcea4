//! The one place that deletes copies of blobs from this disk. Objects are deleted in `object_store/delete.rs`.
//!
//! A copy goes only if [`reason`] finds one. That takes the blob's status in the replicated state, and evidence that no
//! record relies on the copy. Three tasks gather such evidence, each under its own lock.

use meta::{Read, ReadError, view};
use metrics::counter;
use oci::Digest;

use crate::blob_store::{BlobKey, BlobStore, StoreError};

/// The status of a blob in the replicated state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum BlobStatus {
    /// It has no record, and no manifest names it.
    Unknown,
    /// An image needs it, but no copy is recorded. This one may be the last.
    Missing,
    /// It is recorded, and nodes have to keep copies of it.
    OnNodes,
    /// It has an object, and needs no copies.
    InStore,
}

/// The result of a task's inquiry about a copy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Evidence {
    /// It was marked before the last collection, and not claimed since. So no record of it can arrive (ADR 27).
    Unclaimed,
    /// The layout assigns it to other nodes, and each has confirmed its own (ADR 25).
    HoldersConfirmed,
    /// The store has just confirmed the blob's object (ADR 28).
    ObjectConfirmed,
}

/// Why a copy is deleted.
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
        (BlobStatus::OnNodes, Evidence::HoldersConfirmed) => Some(Reason::Extra),
        (BlobStatus::InStore, Evidence::ObjectConfirmed) => Some(Reason::Evicted),
        _ => None,
    }
}

/// Deletes a copy if there is a reason, and logs and counts that. Returns whether it did.
///
/// # Errors
/// [`StoreError`]. The copy may be gone all the same.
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
    tracing::debug!(blob = %copy, size_bytes, ?reason, "copy deleted");
    let deleted_bytes = match reason {
        Reason::Unneeded => counter!("kube_image_keeper_node_unneeded_copies_deleted_bytes_total"),
        Reason::Extra => counter!("kube_image_keeper_node_extra_copies_deleted_bytes_total"),
        Reason::Evicted => counter!("kube_image_keeper_node_evicted_bytes_total"),
    };
    deleted_bytes.increment(size_bytes);
    Ok(true)
}
