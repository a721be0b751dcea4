//! Reads about the object store.

use std::collections::BTreeSet;

use oci::Digest;

use super::{blob, cluster, collection, node};
use crate::command::BOOTSTRAP_BLOBS_MAX;
use crate::family::Family;
use crate::read::{Entry, Read, ReadError};
use crate::record::{self, BlobHome, BlobRecord, LooseObjectRecord, ObjectName, ObjectStoreRecord, Record};

/// Maximum number of unreferenced objects that are read for one blob. Each node uploads one at a time.
const OF_ONE_BLOB_MAX: usize = 100;

/// Returns how the cluster uses an object store; `None` if it has never been told to.
///
/// # Errors
/// [`ReadError`].
pub fn object_store(state: &impl Read) -> Result<Option<ObjectStoreRecord>, ReadError> {
    Ok(cluster(state)?.and_then(|cluster| cluster.object_store))
}

/// Returns where blobs should be.
///
/// # Errors
/// [`ReadError`].
pub fn blob_home(state: &impl Read) -> Result<BlobHome, ReadError> {
    Ok(object_store(state)?.map_or(BlobHome::Nodes, |store| store.home))
}

/// Whether a blob is recorded, and nodes have to keep replicas of it.
///
/// # Errors
/// [`ReadError`].
pub fn needs_copies(state: &impl Read, digest: &Digest) -> Result<bool, ReadError> {
    blob(state, digest)?.map_or(Ok(false), |record| record_needs_copies(state, digest, &record))
}

/// Does the same as [`needs_copies`] for a record that was read already.
///
/// # Errors
/// [`ReadError`].
pub fn record_needs_copies(state: &impl Read, digest: &Digest, record: &BlobRecord) -> Result<bool, ReadError> {
    match record.object {
        None => Ok(record.present().is_some()),
        Some(_) => Ok(blob_home(state)? != BlobHome::Store || is_bootstrap_blob(state, digest)?),
    }
}

pub(crate) fn is_bootstrap_blob(state: &impl Read, digest: &Digest) -> Result<bool, ReadError> {
    Ok(state.get(Family::BootstrapBlobs, BlobRecord::key(digest))?.is_some())
}

/// Returns the blobs that keep their replicas although they are in the object store.
///
/// # Errors
/// [`ReadError`].
pub fn bootstrap_set(state: &impl Read) -> Result<BTreeSet<Digest>, ReadError> {
    let entries = state.scan(Family::BootstrapBlobs, b"", None, BOOTSTRAP_BLOBS_MAX)?;
    let digest = |(key, _): &Entry| record::text_of_key(Family::BootstrapBlobs, key);
    entries.iter().map(digest).collect()
}

/// Returns the record of an object that no blob names.
///
/// # Errors
/// [`ReadError`].
pub fn loose_object(state: &impl Read, object: &ObjectName) -> Result<Option<LooseObjectRecord>, ReadError> {
    record::get(state, &object.key())
}

/// Whether an object is recorded, either as the object of its blob or as unreferenced. If the object store had it
/// before the state was read, and it is not recorded, it never will be.
///
/// # Errors
/// [`ReadError`].
pub fn is_object_known(state: &impl Read, object: &ObjectName) -> Result<bool, ReadError> {
    let recorded = blob(state, &object.digest)?.and_then(|blob| blob.object);
    Ok(recorded == Some(object.generation) || loose_object(state, object)?.is_some())
}

/// Whether an unreferenced object may still become the object of its blob. If not, it is permanently garbage: its
/// upload has failed or expired, or its node has restarted since.
///
/// # Errors
/// [`ReadError`].
pub fn is_uploading(state: &impl Read, object: &ObjectName, record: &LooseObjectRecord) -> Result<bool, ReadError> {
    let generation = object.generation;
    Ok(record.expires_at_s > collection(state)?.uptime_s
        && cluster(state)?.is_some_and(|cluster| cluster.epoch == generation.epoch)
        && node(state, generation.node)?.is_some_and(|node| node.boot_count <= generation.boot_count))
}

/// Returns the uploads of a blob that are under way.
///
/// # Errors
/// [`ReadError`].
pub fn uploads_of(state: &impl Read, digest: &Digest) -> Result<Vec<ObjectName>, ReadError> {
    let prefix = format!("{digest}/");
    let mut uploads = Vec::new();
    for entry in state.scan(Family::LooseObjects, prefix.as_bytes(), None, OF_ONE_BLOB_MAX)? {
        let (object, record) = decode(entry)?;
        if is_uploading(state, &object, &record)? {
            uploads.push(object);
        }
    }
    Ok(uploads)
}

/// Lists at most `limit` unreferenced objects, starting after `after`.
///
/// # Errors
/// [`ReadError`].
pub fn list_loose_objects(
    state: &impl Read,
    after: Option<&ObjectName>,
    limit: usize,
) -> Result<Vec<(ObjectName, LooseObjectRecord)>, ReadError> {
    let after = after.map(ObjectName::key);
    let entries = state.scan(Family::LooseObjects, b"", after.as_deref(), limit)?;
    entries.into_iter().map(decode).collect()
}

fn decode((key, value): Entry) -> Result<(ObjectName, LooseObjectRecord), ReadError> {
    Ok((
        record::text_of_key(Family::LooseObjects, &key)?,
        LooseObjectRecord::from_value(&value)?,
    ))
}
