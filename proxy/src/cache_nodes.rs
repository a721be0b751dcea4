//! The cache nodes that the proxy currently knows, from its configuration and from the cluster's node list.
//!
//! The proxy ranks them for a digest or tag in the same order as the cache nodes do when they choose its owner.

pub(crate) mod saved;

use std::collections::BTreeMap;
use std::sync::{PoisonError, RwLock};

use meta::placement;
use node_client::NodeUrl;
use proto::node_list::{KnownNodes, ListedNode, NodeList};

use crate::backend::Ordinal;
use crate::config::NodeAddress;

/// The cache nodes, with the URLs of their registry ports.
#[derive(Debug)]
pub(crate) struct CacheNodes {
    /// URLs of the nodes and seeds of the configuration.
    configured: Vec<String>,
    known: RwLock<KnownNodes<NodeUrl>>,
    /// Whether this proxy has a certificate. If so, it learns only nodes with TLS, and otherwise only nodes without
    /// TLS.
    has_tls: bool,
    /// The zone of this node; empty if it has none, or until it is known.
    zone: RwLock<String>,
    /// Whether blobs are read from the cache nodes of that zone.
    zone_reads: bool,
}

impl CacheNodes {
    /// Starts with the configured nodes, and with the seeds at which further nodes are discovered.
    pub(crate) fn new(configured: &[NodeAddress], seeds: &[NodeUrl], has_tls: bool) -> Self {
        let urls = configured.iter().map(|node| &node.registry).chain(seeds);
        let urls = urls.map(ToString::to_string).collect();
        let configured = configured.iter().map(|node| (node.ordinal, node.registry.clone()));
        Self {
            configured: urls,
            known: RwLock::new(KnownNodes::new(configured, seeds.iter().cloned())),
            has_tls,
            zone: RwLock::default(),
            zone_reads: true,
        }
    }

    /// Sets whether blobs are read from the cache nodes of this node's zone.
    pub(crate) fn with_zone_reads(self, zone_reads: bool) -> Self {
        Self { zone_reads, ..self }
    }

    /// Returns the zone of this node; empty if it has none.
    pub(crate) fn zone(&self) -> String {
        self.zone.read().unwrap_or_else(PoisonError::into_inner).clone()
    }

    pub(crate) fn set_zone(&self, zone: &str) {
        if zone != self.zone() {
            tracing::info!(zone, "zone of this node changed");
        }
        zone.clone_into(&mut self.zone.write().unwrap_or_else(PoisonError::into_inner));
    }

    /// Returns the URLs of the nodes and seeds of the configuration.
    pub(crate) fn configured(&self) -> &[String] {
        &self.configured
    }

    /// Uses the nodes of a newer list from now on. Returns whether they changed.
    pub(crate) fn learn(&self, list: &NodeList) -> bool {
        let url = |node: &ListedNode| node.registry.parse().ok().filter(|_| node.has_tls() == self.has_tls);
        let mut known = self.known.write().unwrap_or_else(PoisonError::into_inner);
        known.learn(list, url)
    }

    /// Uses the seeds of the configuration again, because no node responds. Returns whether the nodes changed.
    pub(crate) fn add_seeds(&self) -> bool {
        self.known.write().unwrap_or_else(PoisonError::into_inner).add_seeds()
    }

    /// Returns the newest node list, which is empty until a list has been received.
    pub(crate) fn newest_list(&self) -> NodeList {
        let known = self.known.read().unwrap_or_else(PoisonError::into_inner);
        known.newest().clone()
    }

    /// Returns whether there are no cache nodes.
    pub(crate) fn is_empty(&self) -> bool {
        self.read(BTreeMap::is_empty)
    }

    /// Returns all nodes.
    pub(crate) fn ordinals(&self) -> Vec<Ordinal> {
        self.read(|nodes| nodes.keys().copied().collect())
    }

    /// Returns all nodes, the most likely owner of `key` first.
    pub(crate) fn ranked(&self, key: &[u8]) -> Vec<Ordinal> {
        placement::rank(self.ordinals(), key)
    }

    /// Returns all nodes for a blob, with those in this proxy's zone first. In each zone, the node that ranks first is
    /// the one that stores the replica.
    pub(crate) fn nearest(&self, key: &[u8]) -> Vec<Ordinal> {
        let (mut ranked, zone) = (self.ranked(key), self.zone());
        if self.zone_reads {
            let known = self.known.read().unwrap_or_else(PoisonError::into_inner);
            ranked.sort_by_key(|node| known.newest().zones.get(node) != Some(&zone));
        }
        ranked
    }

    /// Returns the other nodes that are as near as `node`. If `node` is in this proxy's zone, these are the other nodes
    /// of that zone. Otherwise they are the other nodes outside it.
    pub(crate) fn as_near_as(&self, node: Ordinal) -> Vec<Ordinal> {
        let zone = self.zone();
        let known = self.known.read().unwrap_or_else(PoisonError::into_inner);
        let is_near = |node: Ordinal| self.zone_reads && known.newest().zones.get(&node) == Some(&zone);
        let others = known.nodes().keys().copied().filter(|other| *other != node);
        others.filter(|other| is_near(*other) == is_near(node)).collect()
    }

    /// Returns the URL of a node; `None` if it was decommissioned.
    pub(crate) fn url(&self, node: Ordinal) -> Option<NodeUrl> {
        self.read(|nodes| nodes.get(&node).cloned())
    }

    /// Returns whether the link to a node is authenticated, even if the node has since been decommissioned.
    pub(crate) fn is_authenticated(&self, node: Ordinal) -> bool {
        // A node without a URL was learned from a list, so it used TLS exactly if this proxy does.
        self.url(node)
            .map_or(self.has_tls, |url| url.to_string().starts_with("https://"))
    }

    fn read<T>(&self, read: impl FnOnce(&BTreeMap<Ordinal, NodeUrl>) -> T) -> T {
        read(self.known.read().unwrap_or_else(PoisonError::into_inner).nodes())
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    /// Returns the nodes with these ordinals, without TLS.
    pub(crate) fn nodes(ordinals: impl IntoIterator<Item = Ordinal>) -> CacheNodes {
        let node = |ordinal| NodeAddress {
            ordinal,
            registry: format!("http://127.0.0.1:{}", 5000 + ordinal).parse().unwrap(),
        };
        CacheNodes::new(&ordinals.into_iter().map(node).collect::<Vec<_>>(), &[], false)
    }

    #[test]
    fn alternatives_stay_in_the_zone_if_it_has_a_cache_node() {
        let listed = |ordinal| ListedNode {
            ordinal,
            registry: format!("http://node-{ordinal}.test:5000"),
            grpc: format!("http://node-{ordinal}.test:5001"),
            admin: None,
        };
        let nodes = nodes([]);
        nodes.learn(&NodeList {
            epoch: 1,
            log_index: 1,
            nodes: (0..4).map(listed).collect(),
            zones: (0..).zip(["a", "a", "b", "c"].map(str::to_owned)).collect(),
            ..NodeList::default()
        });
        nodes.set_zone("d");
        assert_eq!(nodes.as_near_as(0), [1, 2, 3]);
        nodes.set_zone("a");
        assert_eq!(nodes.as_near_as(0), [1]);
        assert_eq!(nodes.as_near_as(2), [3], "the nodes of the zone have failed");
        assert_eq!(nodes.with_zone_reads(false).as_near_as(0), [1, 2, 3]);
    }

    #[test]
    fn node_without_tls_is_not_learned_by_a_proxy_with_a_certificate() {
        let listed = |ordinal, scheme: &str| ListedNode {
            ordinal,
            registry: format!("{scheme}://node-{ordinal}:5000"),
            grpc: format!("{scheme}://node-{ordinal}:5001"),
            admin: None,
        };
        let list = NodeList {
            epoch: 1,
            log_index: 1,
            nodes: vec![listed(1, "https"), listed(2, "http")],
            ..NodeList::default()
        };
        for (has_tls, learned) in [(true, 1), (false, 2)] {
            let nodes = CacheNodes::new(&[], &[], has_tls);
            assert!(nodes.learn(&list));
            assert_eq!(nodes.ordinals(), [learned]);
            assert_eq!(nodes.is_authenticated(learned), has_tls);
        }
    }
}
