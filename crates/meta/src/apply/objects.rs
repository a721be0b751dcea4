//! The life cycle of objects: an upload becomes the object of its blob, and ends as garbage. An object never returns to
//! an earlier stage.

use oci::Digest;

use super::Refusal;
use super::transaction::Transaction;
use crate::command::{
    BOOTSTRAP_BLOBS_MAX, BeginUpload, ChangeBootstrapSet, EndUpload, ForgetObjects, OBJECT_SUMS_MAX,
    OBJECTS_AT_ONCE_MAX, ReleaseObjects, SetObjectStore,
};
use crate::family::Family;
use crate::generation::Gen;
use crate::outcome::{Outcome, Rejected};
use crate::read::Read;
use crate::record::{BlobHome, BlobRecord, LooseObjectRecord, ObjectName, ObjectStoreRecord, StoreClaim};
use crate::view;

/// Longest upload, in seconds of uptime: enough for 20 GB at 2 Mb/s.
const UPLOAD_MAX_S: u64 = 24 * 3600;

pub(super) fn set<R: Read>(tx: &mut Transaction<R>, command: &SetObjectStore) -> Result<Outcome, Refusal> {
    let store = tx.cluster_mut()?.object_store.get_or_insert(ObjectStoreRecord {
        home: BlobHome::Nodes,
        claim: StoreClaim::Wanted,
        n_objects: 0,
        object_bytes: 0,
        n_bootstrap: 0,
    });
    store.home = command.home.unwrap_or(store.home);
    store.claim = command.claim.unwrap_or(store.claim);
    Ok(Outcome::ObjectsChanged)
}

pub(super) fn begin_upload<R: Read>(tx: &mut Transaction<R>, command: &BeginUpload) -> Result<Outcome, Refusal> {
    let BeginUpload { object, upload_id } = command;
    let upload = LooseObjectRecord {
        expires_at_s: view::collection(tx)?.uptime_s + UPLOAD_MAX_S,
        upload_id: upload_id.clone(),
    };
    let is_allowed = tx.cluster()?.object_store.is_some() && view::is_uploading(tx, object, &upload)?;
    if !is_allowed || view::is_object_known(tx, object)? {
        return Err(Rejected::GenRefused.into());
    }
    tx.put(&object.key(), &upload);
    Ok(Outcome::ObjectsChanged)
}

pub(super) fn end_upload<R: Read>(tx: &mut Transaction<R>, command: &EndUpload) -> Result<Outcome, Refusal> {
    check_number(command.sums.as_ref().map_or(0, Vec::len), OBJECT_SUMS_MAX, "checksums")?;
    let object = &command.object;
    let mut upload = view::loose_object(tx, object)?.ok_or(Rejected::GenRefused)?;
    if !view::is_uploading(tx, object, &upload)? {
        return Err(Rejected::GenRefused.into());
    }
    let is_needed = |blob: &BlobRecord| blob.present().is_some() && blob.object == command.replaces;
    match view::blob(tx, &object.digest)?.filter(is_needed) {
        Some(blob) if command.is_complete => {
            tx.delete(Family::LooseObjects, object.key());
            let object_sums = command.sums.clone();
            set_object(
                tx,
                &object.digest,
                BlobRecord { object_sums, ..blob },
                Some(object.generation),
            );
        }
        _ => {
            upload.expires_at_s = 0;
            upload.upload_id.take_if(|_| command.is_complete);
            tx.put(&object.key(), &upload);
        }
    }
    Ok(Outcome::ObjectsChanged)
}

pub(super) fn release<R: Read>(tx: &mut Transaction<R>, command: &ReleaseObjects) -> Result<Outcome, Refusal> {
    check_number(command.objects.len(), OBJECTS_AT_ONCE_MAX, "objects")?;
    if view::blob_home(tx)? != BlobHome::Nodes {
        return Ok(Outcome::ObjectsChanged);
    }
    for ObjectName { digest, generation } in &command.objects {
        if let Some(blob) = view::blob(tx, digest)?.filter(|blob| blob.object == Some(*generation)) {
            set_object(tx, digest, blob, None);
        }
    }
    Ok(Outcome::ObjectsChanged)
}

pub(super) fn forget<R: Read>(tx: &mut Transaction<R>, command: &ForgetObjects) -> Result<Outcome, Refusal> {
    check_number(command.objects.len(), OBJECTS_AT_ONCE_MAX, "objects")?;
    for object in &command.objects {
        if let Some(record) = view::loose_object(tx, object)?
            && !view::is_uploading(tx, object, &record)?
        {
            tx.delete(Family::LooseObjects, object.key());
        }
    }
    Ok(Outcome::ObjectsChanged)
}

/// Does nothing in a cluster without an object store.
pub(super) fn change_bootstrap_set<R: Read>(
    tx: &mut Transaction<R>,
    command: &ChangeBootstrapSet,
) -> Result<Outcome, Refusal> {
    check_number(command.add.len() + command.remove.len(), OBJECTS_AT_ONCE_MAX, "blobs")?;
    let Some(mut store) = tx.cluster()?.object_store else {
        return Ok(Outcome::ObjectsChanged);
    };
    for digest in &command.remove {
        if view::is_bootstrap_blob(tx, digest)? {
            tx.delete(Family::BootstrapBlobs, BlobRecord::key(digest).to_vec());
            store.n_bootstrap -= 1;
        }
    }
    for digest in &command.add {
        if !view::is_bootstrap_blob(tx, digest)? {
            tx.put_bytes(Family::BootstrapBlobs, BlobRecord::key(digest).to_vec(), Vec::new());
            store.n_bootstrap += 1;
        }
    }
    let n_blobs = usize::try_from(store.n_bootstrap).unwrap_or(usize::MAX);
    check_number(n_blobs, BOOTSTRAP_BLOBS_MAX, "blobs in the bootstrap set")?;
    tx.cluster_mut()?.object_store = Some(store);
    Ok(Outcome::ObjectsChanged)
}

/// Sets the object of a blob. Its previous object becomes garbage.
pub(super) fn set_object<R: Read>(tx: &mut Transaction<R>, digest: &Digest, blob: BlobRecord, object: Option<Gen>) {
    if let Some(generation) = blob.object {
        let digest = digest.clone();
        tx.put(&ObjectName { digest, generation }.key(), &LooseObjectRecord::default());
    }
    if let Some(store) = tx.cluster_mut().ok().and_then(|cluster| cluster.object_store.as_mut()) {
        let (before, after) = (u64::from(blob.object.is_some()), u64::from(object.is_some()));
        store.n_objects = store.n_objects.wrapping_add(after).wrapping_sub(before);
        let others = store.object_bytes.wrapping_sub(before * blob.size);
        store.object_bytes = others.wrapping_add(after * blob.size);
    }
    let object_sums = blob.object_sums.filter(|_| object.is_some());
    tx.put(
        BlobRecord::key(digest),
        &BlobRecord {
            object,
            object_sums,
            ..blob
        },
    );
}

fn check_number(number: usize, max: usize, what: &str) -> Result<(), Rejected> {
    if number > max {
        Err(Rejected::TooMany { what: what.to_owned() })
    } else {
        Ok(())
    }
}
