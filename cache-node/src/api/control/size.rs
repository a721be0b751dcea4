//! Records the wanted number of cache nodes.

use std::time::Duration;

use daemon::runtime::one_line;
use meta::{ClusterSize, Command, FeatureLevel, LayoutRecord, NodeId, ReadError, SetSize, view};
use proto::v1 as pb;
use raft::MetaHandle;
use tonic::Status;

use super::wire::write;
use crate::membership::feature_level;
use crate::peers::Peers;

/// A node beyond the wanted number counts as removed if it has not responded for this long.
const REMOVED_AFTER: Duration = Duration::from_secs(10);
/// The same timeout for a node of an earlier version. It equals the rollback window.
const UPGRADED_WITHIN: Duration = Duration::from_secs(15 * 60);

pub(super) async fn set(metadata: &MetaHandle, peers: &Peers, request: &pb::SetSizeRequest) -> Result<(), Status> {
    let size = ClusterSize {
        nodes: request.replicas,
        created_at: request.created_at,
        generation: request.generation,
    };
    if size.nodes == 0 {
        return Err(Status::invalid_argument("replicas must be at least 1"));
    }
    let unreadable = |error| Status::internal(one_line(&error));
    let (level, layout) = {
        let state = metadata.local();
        let cluster = view::cluster(&state).map_err(unreadable)?;
        let level = cluster.map_or(FeatureLevel::FIRST, |cluster| cluster.feature_level);
        (level, view::layout(&state).map_err(unreadable)?)
    };
    if layout.size == Some(size) {
        return Ok(());
    }
    if level < FeatureLevel::REMOVAL {
        let surplus = surplus(metadata, &layout, size).map_err(unreadable)?;
        let is_gone = |node: &Surplus| peers.view().has_been_down_for(node.slot, node.gone_after());
        if !surplus.iter().any(|node| node.can_leave || is_gone(node)) {
            return Err(Status::failed_precondition(
                "an upgrade can still be rolled back: the number of nodes is recorded later",
            ));
        }
        // Removed nodes would stop without being decommissioned, and their votes would be missing. So this ends the
        // rollback window.
        let is_removed = |id| surplus.iter().any(|node| node.id == id && is_gone(node));
        let raised = feature_level::raise_without(metadata, FeatureLevel::REMOVAL, is_removed).await;
        raised.map_err(|error| Status::failed_precondition(one_line(&error)))?;
    }
    write(metadata, Command::SetSize(SetSize { size })).await?;
    Ok(())
}

/// A node beyond the wanted number.
struct Surplus {
    id: NodeId,
    slot: u32,
    /// Whether its version supports decommissioning. A node of an earlier version stopped long ago, or is still being
    /// upgraded.
    can_leave: bool,
}

impl Surplus {
    /// Returns the time without a response after which the node counts as removed.
    fn gone_after(&self) -> Duration {
        if self.can_leave { REMOVED_AFTER } else { UPGRADED_WITHIN }
    }
}

fn surplus(metadata: &MetaHandle, layout: &LayoutRecord, size: ClusterSize) -> Result<Vec<Surplus>, ReadError> {
    let state = metadata.local();
    let beyond = layout.slots.iter().filter(|(slot, _)| **slot >= size.nodes);
    let node = |(slot, id): (&u32, &NodeId)| {
        let record = view::node(&state, *id)?;
        Ok(Surplus {
            id: *id,
            slot: *slot,
            can_leave: record.is_some_and(|record| record.feature_level >= FeatureLevel::REMOVAL),
        })
    };
    beyond.map(node).collect()
}
