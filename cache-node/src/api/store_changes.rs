//! Changes how the cluster uses its object store, for administrators.

use meta::{BlobHome, Command, FeatureLevel, SetObjectStore, StoreClaim, view};
use proto::object_store::Home;
use proto::v1::{ChangeObjectStoreReply, ChangeObjectStoreRequest};
use tonic::Status;

use super::ControlParts;
use super::control::wire::write;
use crate::background::objects::{Objects, recorded_home};

/// Makes the changes of a request, on the leader.
///
/// # Errors
/// A status for the caller.
pub(super) async fn change(
    parts: &ControlParts,
    request: &ChangeObjectStoreRequest,
) -> Result<ChangeObjectStoreReply, Status> {
    let metadata = &parts.metadata;
    if !metadata.status().borrow().is_leader() {
        return Err(Status::unavailable("not the leader"));
    }
    let home = Some(&request.home).filter(|home| !home.is_empty());
    let home = home.map(|home| home.parse::<Home>()).transpose();
    let home = home.map_err(Status::invalid_argument)?;
    let objects = parts.reports.objects();
    if objects.is_none() && home != Some(Home::Nodes) {
        return Err(Status::failed_precondition(
            "no object store is configured: set one with kuik up --blobs URL, or with registry.persistence.s3, gcs or azure",
        ));
    }
    let level = view::feature_level(&metadata.local()).map_err(|error| Status::internal(error.to_string()))?;
    if level < FeatureLevel::OBJECT_STORE {
        return Err(Status::failed_precondition(
            "the upgrade can still be rolled back, and the object store is used only afterwards: run kuik settle, or try \
             again 15 minutes after it",
        ));
    }
    let store = view::object_store(&metadata.local()).map_err(|error| Status::internal(error.to_string()))?;
    let (before, after) = (
        store.map_or(BlobHome::Nodes, |store| store.home),
        home.map(recorded_home),
    );
    if after == Some(before) && !request.take_over {
        return Ok(ChangeObjectStoreReply { is_unchanged: true });
    }
    if let Some(objects) = objects.filter(|_| !request.force) {
        if request.take_over {
            check_owner_has_ended(objects)?;
        }
        if let Some(store) = store.filter(|store| store.home == BlobHome::Store && after.is_some()) {
            check_room(objects, store.object_bytes).await?;
        }
    }
    let command = Command::SetObjectStore(SetObjectStore {
        home: after,
        claim: request.take_over.then_some(StoreClaim::TakeOver),
    });
    write(metadata, command).await?;
    Ok(ChangeObjectStoreReply::default())
}

fn check_owner_has_ended(objects: &Objects) -> Result<(), Status> {
    let Some((owner, timeout_s)) = objects.running_owner() else {
        return Ok(());
    };
    Err(Status::failed_precondition(format!(
        "cluster {owner} owns the store and may still run. It would keep new blobs on its disks, and lose the objects that \
         this cluster deletes. Stop it, and try again when it has been silent for {timeout_s} s; or add --force"
    )))
}

/// Full disks would make the leader remove images, also from the store.
async fn check_room(objects: &Objects, object_bytes: u64) -> Result<(), Status> {
    let bytes = objects.bytes_per_disk(object_bytes).await;
    let (needed, room) = bytes.map_err(|error| Status::internal(error.to_string()))?;
    if needed <= room {
        return Ok(());
    }
    Err(Status::failed_precondition(format!(
        "the blobs need {} MiB on each disk, and there is room for {} MiB. The least recently used images would be removed, \
         also from the store. Enlarge the disks or remove images first; or add --force",
        needed.div_ceil(1 << 20),
        room >> 20
    )))
}
