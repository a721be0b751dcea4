//! What the replicated state says about a blob. A request reads it once, so that all its decisions agree.

use std::sync::Arc;

use meta::{ObjectName, ReadError, view};
use oci::{Digest, Repository};

use super::Blobs;
use super::object_source::ObjectSource;
use crate::error::PullError;
use crate::peers::Owner;

/// The record of a blob at one moment.
#[derive(Default)]
pub(super) struct RecordedBlob {
    /// The size in bytes, if a cache node or the object store has the blob.
    pub(super) cached_size: Option<u64>,
    /// The blob's object, if it has one and this node has an object store.
    pub(super) object: Option<ObjectSource>,
}

impl RecordedBlob {
    /// Whether a cache node or the object store has the blob.
    pub(super) fn is_cached(&self) -> bool {
        self.cached_size.is_some()
    }
}

impl Blobs {
    /// Whether the replica nodes of a blob should have it on their disks.
    pub(crate) fn is_replicated(&self, digest: &Digest) -> bool {
        self.recorded(digest)
            .is_ok_and(|blob| blob.is_cached() && blob.object.is_none_or(|object| object.has_replicas))
    }

    /// Whether other nodes can copy a blob that this node is sending, without a second download and without leaving
    /// their zone. That holds if this node stores the blob, and either the blob is cached or this node is its owner:
    /// nodes copy a running download only from the owner, and cannot join a fill that does not store.
    pub(crate) fn can_supply(&self, repository: &Repository, digest: &Digest) -> bool {
        let is_owner = self.parts.peers.view().owner(digest.as_str()) == Owner::ThisNode;
        self.is_storing(repository, digest) && (is_owner || self.recorded(digest).is_ok_and(|blob| blob.is_cached()))
    }

    pub(super) fn recorded(&self, digest: &Digest) -> Result<RecordedBlob, PullError> {
        let state = self.parts.metadata.local();
        let unreadable = |error: ReadError| PullError::unreadable_state(&error);
        let Some(blob) = view::blob(&state, digest).map_err(unreadable)? else {
            return Ok(RecordedBlob::default());
        };
        let cached_size = blob.present().map(|_| blob.size);
        let object = match (&self.parts.bucket, blob.object) {
            (Some((bucket, _)), Some(generation)) => Some(ObjectSource {
                bucket: Arc::clone(bucket),
                has_replicas: view::record_needs_copies(&state, digest, &blob).map_err(unreadable)?,
                object: ObjectName {
                    digest: digest.clone(),
                    generation,
                },
                size_bytes: blob.size,
                sums: blob.object_sums.map(Into::into),
                last_resort_after: None,
                limit: None,
            }),
            _ => None,
        };
        Ok(RecordedBlob { cached_size, object })
    }
}
