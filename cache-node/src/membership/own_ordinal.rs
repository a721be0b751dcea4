//! Claims this node's ordinal in the layout.
//!
//! The leader assigns ordinals to the nodes that its own configuration names (`layout`). A node that joins later may be
//! missing from that configuration, and then only the node itself knows its ordinal. A decommissioned node claims its
//! ordinal when it is wanted again.

use std::time::Duration;

use meta::{Command, LayoutRecord, NodeId, SetLayout, view};
use raft::MetaHandle;

use crate::worker::{Next, Worker, WorkerError};

/// The worker that claims this node's ordinal.
pub(crate) struct OrdinalClaims {
    pub(crate) metadata: MetaHandle,
    pub(crate) ordinal: u32,
}

impl Worker for OrdinalClaims {
    const NAME: &'static str = "ordinal claim";
    const INTERVAL: Duration = Duration::from_secs(5);
    /// While a cluster bootstraps, the leader assigns the ordinals sooner than this.
    const FIRST_STEP_AFTER: Duration = Self::INTERVAL;
    const IS_CRITICAL: bool = false;

    async fn step(&mut self) -> Result<Next, WorkerError> {
        let layout = view::layout(&self.metadata.local())?;
        if let Some(claim) = claim(&layout, self.ordinal, self.metadata.member().node) {
            // The claim is rejected if another node changes the layout at the same time.
            self.metadata.write(Command::SetLayout(claim)).await?.accepted()?;
            tracing::info!(ordinal = self.ordinal, "ordinal claimed");
        }
        Ok(Next::Interval)
    }
}

/// Returns the layout in which `node` has its ordinal. Returns `None` if the node already has the ordinal, or if a
/// newer node has it, which means that this node returned with an old disk. Also returns `None` if the node was
/// decommissioned and is still beyond the wanted number of nodes.
fn claim(current: &LayoutRecord, ordinal: u32, node: NodeId) -> Option<SetLayout> {
    let is_taken = current.slots.get(&ordinal).is_some_and(|holder| *holder >= node);
    if is_taken || current.left.contains_key(&node) && current.is_surplus(ordinal) {
        return None;
    }
    let mut slots = current.slots.clone();
    slots.retain(|_, holder| *holder != node);
    slots.insert(ordinal, node);
    Some(SetLayout {
        expected_version: current.version,
        slots,
    })
}

#[cfg(test)]
mod tests {
    use meta::ClusterSize;

    use super::*;

    #[test]
    fn node_claims_a_free_slot_and_that_of_an_older_node() {
        let layout = |slots: &[(u32, u64)]| LayoutRecord {
            version: 3,
            slots: slots.iter().map(|(slot, node)| (*slot, NodeId::new(*node))).collect(),
            ..LayoutRecord::default()
        };
        let claim = |slots: &[(u32, u64)]| claim(&layout(slots), 3, NodeId::new(4)).map(|claim| claim.slots);
        let claimed = Some(layout(&[(0, 1), (3, 4)]).slots);
        assert_eq!(claim(&[(0, 1)]), claimed);
        assert_eq!(claim(&[(0, 1), (3, 2)]), claimed, "its disk was replaced");
        assert_eq!(claim(&[(0, 1), (5, 4)]), claimed, "its ordinal changed");
        assert_eq!(claim(&[(0, 1), (3, 4)]), None);
        assert_eq!(claim(&[(0, 1), (3, 7)]), None, "an old disk returned");
    }

    #[test]
    fn node_that_left_claims_its_slot_when_it_is_wanted_again() {
        let node = NodeId::new(4);
        let sized = |nodes| LayoutRecord {
            slots: [(0, NodeId::new(1))].into(),
            left: [(node, 3)].into(),
            size: Some(ClusterSize {
                nodes,
                created_at: 1,
                generation: 1,
            }),
            ..LayoutRecord::default()
        };
        assert_eq!(claim(&sized(3), 3, node), None);
        assert!(claim(&sized(4), 3, node).is_some());
        assert!(claim(&sized(3), 3, NodeId::new(5)).is_some(), "a new node runs there");
    }
}
