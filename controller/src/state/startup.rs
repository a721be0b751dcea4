//! The nodes that have the startup taint, and whether their proxies work (ADR 56).

use std::collections::BTreeMap;

use jiff::Timestamp;
use proto::progress::ProxyStates;

use super::State;
use super::store::{Store, WatchEvent};
use crate::config::StartupTaint;
use crate::kubernetes::pod::PodFacts;
use crate::kubernetes::tainted_node::TaintedNode;

/// The name of the container in a proxy's pod that writes the runtime's files.
const MIRROR_CONTAINER: &str = "mirror";

#[derive(Debug, Default)]
pub(crate) struct Startup {
    pub(crate) settings: StartupTaint,
    nodes: Store<String, TaintedNode>,
    /// When this controller first saw the taint, by the UID of the node.
    seen_at: BTreeMap<String, Timestamp>,
    /// The tainted nodes whose proxies reach a cache node, and whether the runtime's files are written there.
    connected: BTreeMap<String, bool>,
}

impl Startup {
    /// Returns whether the change can lead to another plan.
    pub(super) fn apply_node(&mut self, event: WatchEvent<String, TaintedNode>) -> bool {
        let mut has_changed = false;
        self.nodes.apply(event, |_, _, _| has_changed = true);
        has_changed
    }

    /// Returns whether the states can lead to another plan. That includes the mere passing of time.
    pub(super) fn apply_proxies(&mut self, states: ProxyStates) -> bool {
        let tainted = states.into_iter().filter(|(node, _)| self.nodes.get(node).is_some());
        self.connected = tainted.map(|(node, state)| (node, state.is_mirror_written)).collect();
        self.nodes.len() > 0
    }

    pub(super) fn observe(&mut self, now: Timestamp) {
        let seen_at = self
            .nodes()
            .map(|node| (node.uid.clone(), self.seen_at(node).unwrap_or(now)));
        self.seen_at = seen_at.collect();
    }

    pub(crate) fn nodes(&self) -> impl Iterator<Item = &TaintedNode> {
        self.nodes.iter().map(|(_, node)| node)
    }

    pub(crate) fn seen_at(&self, node: &TaintedNode) -> Option<Timestamp> {
        self.seen_at.get(&node.uid).copied()
    }
}

impl State {
    /// Returns why pulls on a tainted node would fail or bypass the cache. While the cache is down, a ready proxy is all that a
    /// node can get.
    pub(crate) fn proxy_problem(&self, node: &str) -> Option<&'static str> {
        let writes_mirror =
            |pod: &PodFacts| pod.is_ready_proxy && pod.images.iter().any(|image| image.name == MIRROR_CONTAINER);
        match self.startup.connected.get(node) {
            _ if !self.pods.has_ready_proxy(node) => Some("no proxy is ready on the node"),
            _ if self.image_states.is_unreachable => None,
            None => Some("the proxy has not reached a cache node"),
            Some(false) if self.pods.on_node(node).any(|(_, pod)| writes_mirror(pod)) => {
                Some("the proxy is not the runtime's mirror: see the log of its container `mirror`")
            }
            Some(_) => None,
        }
    }

    /// Whether a Prefetch must wait on a node: a tainted node first needs its proxy, and then the Prefetches that hold the taint.
    pub(crate) fn defers_prefetch(&self, node: &str, prefetch: &str) -> bool {
        let holds_taint = || self.startup.settings.prefetches.iter().any(|name| name == prefetch);
        self.startup.nodes.get(node).is_some() && (!holds_taint() || self.proxy_problem(node).is_some())
    }
}
