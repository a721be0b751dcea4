//! The list of the cache nodes. Every cache node serves it to the other components.
//!
//! The replicated state decides which nodes belong to the cluster. A component starts with the nodes of its
//! configuration, and learns the remaining nodes from any node that responds.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// The cache nodes as the replicated state had them at one log entry.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeList {
    /// The epoch of the cluster. It increases when the cluster recovers from a lost quorum, or bootstraps again.
    pub epoch: u64,
    /// Index of the last log entry that the state included.
    pub log_index: u64,
    /// The nodes by ordinal. Empty while the cluster forms.
    pub nodes: Vec<ListedNode>,
    /// Ordinals of decommissioned nodes.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub left: Vec<u32>,
    /// The zones of the nodes that have one, by ordinal. Only proxies get them.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub zones: BTreeMap<u32, String>,
}

/// One cache node of a [`NodeList`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListedNode {
    /// Its number, which decides which blobs it stores.
    pub ordinal: u32,
    /// URL of its registry port.
    pub registry: String,
    /// URL of its gRPC port.
    pub grpc: String,
    /// URL of its admin port, if it has advertised one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub admin: Option<String>,
}

impl NodeList {
    /// The newer of two lists has the greater position.
    fn position(&self) -> (u64, u64) {
        (self.epoch, self.log_index)
    }
}

/// The cache nodes that a component uses, with the address `A` of each: the configured nodes and the nodes of the
/// newest list.
#[derive(Clone, Debug)]
pub struct KnownNodes<A> {
    configured: BTreeMap<u32, A>,
    seeds: Vec<A>,
    newest: NodeList,
    nodes: BTreeMap<u32, A>,
}

impl<A: Clone + PartialEq> KnownNodes<A> {
    /// Starts with the configured nodes. They are used at their configured addresses until they are decommissioned: a
    /// cluster that is still forming does not list all of them, and a component may reach them at addresses that differ
    /// from the advertised addresses.
    ///
    /// `seeds` are addresses at which any node responds. They count as nodes only until there is a list.
    pub fn new(configured: impl IntoIterator<Item = (u32, A)>, seeds: impl IntoIterator<Item = A>) -> Self {
        let configured: BTreeMap<u32, A> = configured.into_iter().collect();
        let mut known = Self {
            nodes: configured.clone(),
            configured,
            seeds: seeds.into_iter().collect(),
            newest: NodeList::default(),
        };
        known.add_seeds();
        known
    }

    /// Returns the nodes by ordinal.
    pub fn nodes(&self) -> &BTreeMap<u32, A> {
        &self.nodes
    }

    /// Returns the newest list, which is empty until a list has been received.
    pub fn newest(&self) -> &NodeList {
        &self.newest
    }

    /// Replaces the nodes with the nodes of a newer list. `address` returns `None` for a node that this component
    /// cannot use. Ignores an older list, and a list without a usable node. Returns whether the nodes changed.
    pub fn learn(&mut self, list: &NodeList, address: impl Fn(&ListedNode) -> Option<A>) -> bool {
        let usable = list
            .nodes
            .iter()
            .filter_map(|node| Some((node.ordinal, address(node)?)));
        let mut nodes: BTreeMap<u32, A> = usable.collect();
        if list.position() < self.newest.position() || nodes.is_empty() {
            return false;
        }
        // Seeds that were added again stay until the list changes: the listed addresses may be unreachable from here.
        let has_moved = list.nodes != self.newest.nodes || list.left != self.newest.left;
        self.newest = list.clone();
        if !has_moved {
            return false;
        }
        let configured = self
            .configured
            .iter()
            .filter(|(ordinal, _)| !list.left.contains(ordinal));
        nodes.extend(configured.map(|(ordinal, address)| (*ordinal, address.clone())));
        let has_changed = nodes != self.nodes;
        self.nodes = nodes;
        has_changed
    }

    /// Uses the seeds as nodes again until the list changes. Called when no node responds, since all nodes may have
    /// moved. The seeds get the next free ordinals. Returns whether the nodes changed.
    pub fn add_seeds(&mut self) -> bool {
        let mut has_changed = false;
        for seed in &self.seeds {
            if !self.nodes.values().any(|address| address == seed) {
                let next = self
                    .nodes
                    .last_key_value()
                    .map_or(0, |(last, _)| last.saturating_add(1));
                self.nodes.insert(next, seed.clone());
                has_changed = true;
            }
        }
        has_changed
    }
}

impl ListedNode {
    /// Whether its ports use TLS. A component with a certificate connects only to nodes that use TLS.
    pub fn has_tls(&self) -> bool {
        [&self.registry, &self.grpc]
            .iter()
            .all(|url| url.starts_with("https://"))
    }
}

#[cfg(feature = "grpc")]
mod wire {
    use super::{ListedNode, NodeList};
    use crate::v1 as pb;

    impl From<NodeList> for pb::ListNodesReply {
        fn from(list: NodeList) -> Self {
            let node = |node: ListedNode| pb::ListedNode {
                ordinal: node.ordinal,
                registry: node.registry,
                grpc: node.grpc,
                admin: node.admin.unwrap_or_default(),
            };
            Self {
                epoch: list.epoch,
                log_index: list.log_index,
                nodes: list.nodes.into_iter().map(node).collect(),
                left: list.left,
                ..Self::default()
            }
        }
    }

    impl From<pb::ListNodesReply> for NodeList {
        fn from(reply: pb::ListNodesReply) -> Self {
            let node = |node: pb::ListedNode| ListedNode {
                ordinal: node.ordinal,
                registry: node.registry,
                grpc: node.grpc,
                admin: Some(node.admin).filter(|admin| !admin.is_empty()),
            };
            Self {
                epoch: reply.epoch,
                log_index: reply.log_index,
                nodes: reply.nodes.into_iter().map(node).collect(),
                left: reply.left,
                ..Self::default()
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn list(epoch: u64, log_index: u64, nodes: &[(u32, &str)]) -> NodeList {
        let node = |(ordinal, registry): &(u32, &str)| ListedNode {
            ordinal: *ordinal,
            registry: (*registry).to_owned(),
            ..ListedNode::default()
        };
        NodeList {
            epoch,
            log_index,
            nodes: nodes.iter().map(node).collect(),
            ..NodeList::default()
        }
    }

    fn registry(node: &ListedNode) -> Option<String> {
        Some(node.registry.clone()).filter(|url| !url.is_empty())
    }

    fn known(nodes: &KnownNodes<String>) -> Vec<(u32, &str)> {
        let nodes = nodes.nodes().iter();
        nodes.map(|(ordinal, address)| (*ordinal, address.as_str())).collect()
    }

    #[test]
    fn listed_nodes_join_the_configured_ones_which_keep_their_address() {
        let mut nodes = KnownNodes::new([(0, "a".to_owned()), (5, "f".to_owned())], []);
        assert!(nodes.learn(&list(1, 1, &[(0, "other"), (1, "b")]), registry));
        assert_eq!(known(&nodes), [(0, "a"), (1, "b"), (5, "f")]);
        assert!(nodes.learn(&list(1, 2, &[(0, "other"), (2, "c")]), registry));
        assert_eq!(known(&nodes), [(0, "a"), (2, "c"), (5, "f")]);
        assert!(!nodes.learn(&list(1, 3, &[(2, "c")]), registry), "nothing new");
    }

    #[test]
    fn configured_nodes_count_until_they_leave() {
        let mut nodes = KnownNodes::new([(0, "a".to_owned()), (1, "b".to_owned())], []);
        let without_second = |log_index, left: &[u32]| NodeList {
            left: left.to_vec(),
            ..list(1, log_index, &[(0, "a")])
        };
        assert!(!nodes.learn(&without_second(1, &[]), registry), "it has not joined yet");
        assert!(nodes.learn(&without_second(2, &[1]), registry));
        assert_eq!(known(&nodes), [(0, "a")]);
        assert!(nodes.learn(&list(1, 3, &[(0, "a"), (1, "b")]), registry), "it returned");
        assert_eq!(known(&nodes), [(0, "a"), (1, "b")]);
    }

    #[test]
    fn older_and_empty_lists_are_ignored() {
        let mut nodes = KnownNodes::new([(0, "a".to_owned())], []);
        assert!(nodes.learn(&list(2, 5, &[(1, "b")]), registry));
        for ignored in [
            list(2, 4, &[(2, "c")]),
            list(1, 9, &[(2, "c")]),
            list(2, 6, &[]),
            list(2, 6, &[(2, "")]),
        ] {
            assert!(!nodes.learn(&ignored, registry), "{ignored:?}");
        }
        assert_eq!(known(&nodes), [(0, "a"), (1, "b")]);
        assert!(nodes.learn(&list(3, 1, &[(2, "c")]), registry), "founded anew");
    }

    #[test]
    fn seeds_count_until_there_is_a_list_and_while_no_node_responds() {
        let mut nodes = KnownNodes::new([], ["service".to_owned()]);
        assert_eq!(known(&nodes), [(0, "service")]);
        let listed = list(1, 1, &[(0, "a"), (1, "b")]);
        assert!(nodes.learn(&listed, registry));
        assert_eq!(known(&nodes), [(0, "a"), (1, "b")]);
        assert!(nodes.add_seeds() && !nodes.add_seeds());
        assert_eq!(known(&nodes), [(0, "a"), (1, "b"), (2, "service")]);
        assert!(!nodes.learn(&listed, registry), "it may come from the seed");
        assert_eq!(known(&nodes), [(0, "a"), (1, "b"), (2, "service")]);
        let moved = list(1, 2, &[(0, "c"), (1, "b")]);
        assert!(nodes.learn(&moved, registry));
        assert_eq!(known(&nodes), [(0, "c"), (1, "b")]);
    }
}
