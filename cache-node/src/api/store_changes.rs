//! Changes how the cluster uses its object store, for administrators.

use meta::{Command, FeatureLevel, SetObjectStore, StoreClaim, view};
use proto::object_store::Home;
use proto::v1::ChangeObjectStoreRequest;
use tonic::Status;

use super::ControlParts;
use super::control::wire::write;
use crate::background::objects::recorded_home;

/// Makes the changes of a request, on the leader.
///
/// # Errors
/// A status for the caller.
pub(super) async fn change(parts: &ControlParts, request: &ChangeObjectStoreRequest) -> Result<(), Status> {
    let metadata = &parts.metadata;
    if !metadata.status().borrow().is_leader() {
        return Err(Status::unavailable("not the leader"));
    }
    let home = Some(&request.home).filter(|home| !home.is_empty());
    let home = home.map(|home| home.parse::<Home>()).transpose();
    let home = home.map_err(Status::invalid_argument)?;
    let has_store = parts.reports.object_store().is_some_and(|store| store.url.is_some());
    if !has_store && home != Some(Home::Nodes) {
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
    let command = Command::SetObjectStore(SetObjectStore {
        home: home.map(recorded_home),
        claim: request.take_over.then_some(StoreClaim::TakeOver),
    });
    write(metadata, command).await.map(drop)
}
