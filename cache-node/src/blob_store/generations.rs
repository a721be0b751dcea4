//! Generations for stored replicas. Epoch, node, boot and counter make them unique without coordination.

use std::sync::atomic::{AtomicU64, Ordering};

use meta::{Gen, NodeId};

/// The epoch in the generations of a node that has just joined the cluster, and did not know the cluster's state when
/// it started. The node's id and boot count still make these generations unique.
pub(crate) const EPOCH_UNKNOWN: u64 = 1;

/// Creates generations during one boot of one node.
pub(crate) struct Generations {
    epoch: u64,
    node: NodeId,
    boot_count: u64,
    counter: AtomicU64,
}

impl Generations {
    /// The boot count must be on disk already, so that no later boot uses the same one.
    pub(crate) fn new(epoch: u64, node: NodeId, boot_count: u64) -> Self {
        Self {
            epoch,
            node,
            boot_count,
            counter: AtomicU64::new(0),
        }
    }

    /// Returns a generation that no other stored replica has or will ever have.
    pub(crate) fn next(&self) -> Gen {
        let counter = self.counter.fetch_add(1, Ordering::Relaxed);
        Gen {
            epoch: self.epoch,
            node: self.node,
            boot_count: self.boot_count,
            counter,
        }
    }
}
