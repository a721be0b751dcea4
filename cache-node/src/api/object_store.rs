//! Changes how the cluster uses its object store, for administrators.

use meta::{BlobHome, Command, FeatureLevel, SetObjectStore, StoreClaim, view};
use proto::object_store::Home;
use proto::v1::{ChangeObjectStoreReply, ChangeObjectStoreRequest};
use tonic::Status;

use super::ControlParts;
use super::control::wire::write_for_operator;
use crate::object_store::{Objects, OtherOwner, recorded_home};

/// Applies the changes of a request. Only the leader does this.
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
            "the upgrade can still be rolled back, and the object store is used only afterwards: run kuik finalize-upgrade, or try \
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
    if !request.force {
        if let Some(objects) = objects.filter(|_| request.take_over) {
            check_take_over(objects, store.map(|store| store.home)).await?;
        }
        if let Some(store) = store.filter(|store| store.home == BlobHome::Store && after.is_some()) {
            check_space(objects, store.object_bytes).await?;
        }
    }
    let command = Command::SetObjectStore(SetObjectStore {
        home: after,
        claim: request.take_over.then_some(StoreClaim::TakeOver),
    });
    write_for_operator(parts, command).await?;
    Ok(ChangeObjectStoreReply::default())
}

async fn check_take_over(objects: &Objects, home: Option<BlobHome>) -> Result<(), Status> {
    const MOVE_FIRST: &str = "Run kuik blobs move --to store first";
    let reason = match objects.other_owner().await {
        Err(_) if home.is_none() => format!(
            "this cluster keeps its blobs on its disks, so it would move the store's blobs there too, \
                 and delete their objects after a week. {MOVE_FIRST}"
        ),
        Err(_) => {
            "the store does not say whether its owner still runs. Fix the problem that kuik status names".to_owned()
        }
        Ok(Some(OtherOwner {
            cluster,
            timeout_s,
            has_ended: false,
        })) => format!(
            "cluster {cluster} owns the store and may still run. It would keep new blobs on its disks, and lose the objects \
             that this cluster deletes. Stop it, and try again when it has been silent for {timeout_s} s"
        ),
        Ok(Some(_)) if home != Some(BlobHome::Store) => {
            format!(
                "the blobs of the store would be copied to the disks, and images removed if they do not fit. {MOVE_FIRST}"
            )
        }
        Ok(_) => return Ok(()),
    };
    Err(Status::failed_precondition(format!("{reason}; or add --force")))
}

/// Checks that the blobs fit on the disks. Full disks would make the leader evict images, also from the object store.
async fn check_space(objects: Option<&Objects>, object_bytes: u64) -> Result<(), Status> {
    let Some(objects) = objects else {
        let reason = "only the object store has some blobs, and it is not configured. Configure it again; or add --force, \
                      and lose the images that their sources do not have either";
        return (object_bytes == 0)
            .then_some(())
            .ok_or_else(|| Status::failed_precondition(reason));
    };
    let bytes = objects.bytes_per_disk(object_bytes).await;
    let (needed, room) = bytes.map_err(|error| Status::internal(error.to_string()))?;
    if needed <= room {
        return Ok(());
    }
    if objects.may_lack_uploads() {
        return Err(Status::failed_precondition(
            "blobs wait for their upload, or the object store has a problem, so it is unknown whether all images fit \
             on the disks. Try again when kuik status shows neither; or add --force, and the least recently used \
             images may be removed",
        ));
    }
    Err(Status::failed_precondition(format!(
        "the blobs need {} MiB on each disk, but only {} MiB are available. The least recently used images would be \
         removed, also from the object store. Enlarge the disks or remove images first; or add --force",
        needed.div_ceil(1 << 20),
        room >> 20
    )))
}
