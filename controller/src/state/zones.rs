//! Finds the zones of the Kubernetes nodes and of the cache nodes. Pure.

use proto::v1::SetZonesRequest;

use super::State;
use crate::config::Install;
use crate::kubernetes::pod::PodKey;

/// More cache nodes than any cluster has.
const ORDINALS_MAX: u32 = 256;

impl State {
    /// Returns all zones; `None` until all nodes and pods are known. A cache node whose pod has no node at the moment
    /// is left out, so that it keeps its zone and no copies move during its restart.
    pub(crate) fn zones(&self, install: &Install) -> Option<SetZonesRequest> {
        if !self.node_zones.is_synced() || !self.pods.is_synced() {
            return None;
        }
        let stateful_set = install.name("registry");
        let cache_nodes = (0..ORDINALS_MAX).filter_map(|ordinal| {
            let key = PodKey::new(&install.namespace, &format!("{stateful_set}-{ordinal}"));
            Some((ordinal, self.node_zones.get(&*self.pods.get(&key)?.node)?.clone()))
        });
        let nodes = self.node_zones.iter().filter(|(_, zone)| !zone.is_empty());
        Some(SetZonesRequest {
            nodes: nodes.map(|(node, zone)| (node.clone(), zone.clone())).collect(),
            cache_nodes: cache_nodes.collect(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kubernetes::pod::PodFacts;
    use crate::state::{Change, WatchEvent};

    #[test]
    fn cache_nodes_have_the_zones_of_their_nodes() {
        let (mut state, install) = (State::new(7439), Install::of_tests());
        for (node, zone) in [("n1", "a"), ("n2", "")] {
            state.apply(Change::NodeZone(WatchEvent::Changed(node.to_owned(), zone.to_owned())));
        }
        for (namespace, name, node) in [
            ("kuik", "f-registry-0", "n1"),
            ("kuik", "f-registry-1", "n2"),
            ("kuik", "f-registry-2", ""),
            ("other", "f-registry-3", "n1"),
        ] {
            let pod = PodFacts {
                node: node.into(),
                ..PodFacts::default()
            };
            state.apply(Change::Pod(WatchEvent::Changed(PodKey::new(namespace, name), pod)));
        }
        state.apply(Change::Pod(WatchEvent::ListEnds));
        assert_eq!(state.zones(&install), None);
        state.apply(Change::NodeZone(WatchEvent::ListEnds));
        let zones = state.zones(&install).unwrap();
        assert_eq!(zones.nodes, [("n1".to_owned(), "a".to_owned())].into());
        assert_eq!(zones.cache_nodes, [(0, "a".to_owned()), (1, String::new())].into());
    }
}
