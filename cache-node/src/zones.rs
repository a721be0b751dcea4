//! The zones of the Kubernetes nodes, which each proxy learns from a cache node. They are only in memory: the controller
//! sends them again and again.

use std::collections::HashMap;
use std::sync::{PoisonError, RwLock};

/// The zones by the name of the node; `None` until the controller has sent them.
#[derive(Default)]
pub(crate) struct NodeZones(RwLock<Option<HashMap<String, String>>>);

impl NodeZones {
    pub(crate) fn replace(&self, zones: HashMap<String, String>) {
        *self.0.write().unwrap_or_else(PoisonError::into_inner) = Some(zones);
    }

    /// Returns the zone of a node, which is empty if it has none. `None` if this cache node does not know.
    pub(crate) fn of(&self, node: &str) -> Option<String> {
        let zones = self.0.read().unwrap_or_else(PoisonError::into_inner);
        Some(zones.as_ref()?.get(node).cloned().unwrap_or_default())
    }
}
