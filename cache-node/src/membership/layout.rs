//! Updates the layout of the cluster. The leader assigns each registered node the ordinal that it has among the
//! configured peers. It also removes surplus nodes that have stopped without being decommissioned.

use std::collections::BTreeMap;
use std::time::Duration;

use meta::{Command, LayoutRecord, NodeId, ReadError, RemoveNodes, SetLayout, view};
use raft::MetaHandle;

use crate::peers::{PeerAddress, Peers};
use crate::worker::{Next, Worker, WorkerError};

/// A node beyond the wanted number that has not responded for this long counts as stopped, not as restarting.
const STOPPED_AFTER: Duration = Duration::from_secs(60);

/// The worker that updates the layout while this node is the leader.
pub(crate) struct LayoutUpdates {
    pub(crate) metadata: MetaHandle,
    /// The nodes of the configuration.
    pub(crate) configured: Vec<PeerAddress>,
    pub(crate) peers: Peers,
}

impl Worker for LayoutUpdates {
    const NAME: &'static str = "layout";
    const INTERVAL: Duration = Duration::from_secs(2);
    const IS_CRITICAL: bool = false;

    async fn step(&mut self) -> Result<Next, WorkerError> {
        if !self.metadata.status().borrow().is_leader() {
            return Ok(Next::Standby);
        }
        let has_stopped = |ordinal| self.peers.view().has_been_down_for(ordinal, STOPPED_AFTER);
        if let Some(change) = next_change(&self.metadata, &self.configured, has_stopped)? {
            self.metadata.write(change).await?;
        }
        Ok(Next::Interval)
    }
}

fn next_change(
    metadata: &MetaHandle,
    configured: &[PeerAddress],
    has_stopped: impl Fn(u32) -> bool,
) -> Result<Option<Command>, ReadError> {
    let state = metadata.local();
    let members = metadata.status().borrow().members.clone();
    let nodes: Vec<_> = view::nodes(&state)?
        .into_iter()
        .filter(|(id, _)| members.contains_key(id))
        .collect();
    let nodes: Vec<_> = nodes
        .iter()
        .map(|(id, node)| (*id, node.addresses.grpc.as_str()))
        .collect();
    let layout = view::layout(&state)?;
    if let Some(removal) = plan_removal(&layout, has_stopped) {
        tracing::info!(nodes = ?removal.nodes, "surplus cache nodes have stopped, removing them");
        return Ok(Some(Command::RemoveNodes(removal)));
    }
    Ok(plan_layout(&layout, configured, &nodes).map(Command::SetLayout))
}

/// Removes nodes beyond the wanted number that have stopped. If such a node returns, it claims its ordinal again.
fn plan_removal(layout: &LayoutRecord, has_stopped: impl Fn(u32) -> bool) -> Option<RemoveNodes> {
    let surplus = layout
        .slots
        .iter()
        .filter(|(slot, _)| layout.is_surplus(**slot) && has_stopped(**slot));
    let nodes: BTreeMap<NodeId, u32> = surplus.map(|(slot, id)| (*id, *slot)).collect();
    (!nodes.is_empty() && nodes.len() < layout.slots.len()).then_some(RemoveNodes { nodes })
}

/// Assigns each registered node its ordinal. An ordinal without a registered node keeps its previous node. Returns
/// `None` if nothing changes.
fn plan_layout(current: &LayoutRecord, peers: &[PeerAddress], nodes: &[(NodeId, &str)]) -> Option<SetLayout> {
    let mut slots: BTreeMap<u32, NodeId> = current.slots.clone();
    for peer in peers {
        let newest = nodes
            .iter()
            .filter(|(id, address)| *address == peer.grpc_address() && !current.left.contains_key(id))
            .map(|(id, _)| *id)
            .max();
        if let Some(id) = newest {
            slots.insert(peer.ordinal, id);
        }
    }
    (slots != current.slots).then_some(SetLayout {
        expected_version: current.version,
        slots,
    })
}

#[cfg(test)]
mod tests {
    use meta::ClusterSize;

    use super::*;

    fn peers() -> Vec<PeerAddress> {
        let peer = |ordinal| PeerAddress {
            ordinal,
            grpc: format!("node-{ordinal}:5001"),
            registry: String::new(),
            admin: None,
        };
        (0..3).map(peer).collect()
    }

    #[test]
    fn nodes_get_the_slot_of_their_ordinal_regardless_of_their_id() {
        let nodes = [(NodeId::new(1), "node-0:5001"), (NodeId::new(2), "node-2:5001")];
        let layout = plan_layout(&LayoutRecord::default(), &peers(), &nodes).unwrap();
        assert_eq!(layout.slots, BTreeMap::from([(0, NodeId::new(1)), (2, NodeId::new(2))]));
    }

    #[test]
    fn node_with_a_new_disk_keeps_its_slot() {
        let current = LayoutRecord {
            version: 3,
            slots: BTreeMap::from([(0, NodeId::new(1))]),
            ..LayoutRecord::default()
        };
        let nodes = [(NodeId::new(1), "node-0:5001"), (NodeId::new(7), "node-0:5001")];
        let layout = plan_layout(&current, &peers(), &nodes).unwrap();
        assert_eq!((layout.expected_version, layout.slots[&0]), (3, NodeId::new(7)));
    }

    #[test]
    fn correct_layout_is_not_changed() {
        let current = LayoutRecord {
            version: 3,
            slots: BTreeMap::from([(0, NodeId::new(1))]),
            ..LayoutRecord::default()
        };
        assert_eq!(
            plan_layout(&current, &peers(), &[(NodeId::new(1), "node-0:5001")]),
            None
        );
    }

    #[test]
    fn only_surplus_nodes_that_have_stopped_are_removed() {
        let size = |nodes| {
            Some(ClusterSize {
                nodes,
                created_at: 1,
                generation: 1,
            })
        };
        let of_three = |size| LayoutRecord {
            version: 3,
            slots: (0..3).map(|slot| (slot, NodeId::new(u64::from(slot) + 5))).collect(),
            size,
            ..LayoutRecord::default()
        };
        let removed = |layout, stopped: &[u32]| {
            let removal = plan_removal(&layout, |slot| stopped.contains(&slot));
            removal.map(|removal| removal.nodes.into_values().collect::<Vec<_>>())
        };
        assert_eq!(removed(of_three(None), &[1, 2]), None);
        assert_eq!(removed(of_three(size(3)), &[1, 2]), None);
        assert_eq!(removed(of_three(size(2)), &[1, 2]), Some(vec![2]));
        assert_eq!(removed(of_three(size(1)), &[1, 2]), Some(vec![1, 2]));
        assert_eq!(removed(of_three(size(1)), &[]), None, "they still run");
    }

    #[test]
    fn node_that_left_gets_no_slot_from_the_leader() {
        let current = LayoutRecord {
            left: [(NodeId::new(2), 1)].into(),
            slots: [(0, NodeId::new(1))].into(),
            ..LayoutRecord::default()
        };
        let nodes = [(NodeId::new(1), "node-0:5001"), (NodeId::new(2), "node-1:5001")];
        assert_eq!(plan_layout(&current, &peers(), &nodes), None);
    }
}
