//! Records the zones of the cache nodes.

use std::collections::BTreeMap;

use daemon::runtime::one_line;
use meta::{Command, FeatureLevel, SetZones, view};
use raft::MetaHandle;
use tonic::Status;

use super::wire::write;

/// Records changed zones, if this node is the leader: all nodes get the same call. Does nothing while an upgrade can
/// still be rolled back.
pub(super) async fn record(metadata: &MetaHandle, zones: BTreeMap<u32, String>) -> Result<(), Status> {
    let unreadable = |error| Status::internal(one_line(&error));
    let is_due = {
        let state = metadata.local();
        let (cluster, layout) = (
            view::cluster(&state).map_err(unreadable)?,
            view::layout(&state).map_err(unreadable)?,
        );
        cluster.is_some_and(|cluster| cluster.feature_level >= FeatureLevel::ZONES)
            && layout.zones_after(&zones) != layout.zones
    };
    if is_due && metadata.status().borrow().is_leader() {
        tracing::info!(?zones, "zones of the cache nodes changed");
        write(metadata, Command::SetZones(SetZones { zones })).await?;
    }
    Ok(())
}
