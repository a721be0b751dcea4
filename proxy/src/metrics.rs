//! Metrics of the proxy. Every name here starts with `kube_image_keeper_proxy_`.
//!
//! Handles are created once, except those of cache nodes. Labels come from enums and from the numbers of cache nodes, never
//! from digests, tags or repositories.

pub(crate) mod v1;

use std::sync::Arc;
use std::time::Duration;

use distribution::Source;
use metrics::{Counter, Gauge, Histogram, counter, gauge, histogram};

use crate::backend::{Backend, Ordinal};
use crate::refusal::Refusal;

/// How a request for content ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Outcome {
    /// Answered with content from this backend, which got it from this source.
    Found(Backend, Source),
    /// Answered without content.
    Refused(Refusal),
}

/// How a body ended after its first byte.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum BodyEnd {
    /// Complete and correct.
    Whole,
    /// Cut short: no backend was left, or the digest did not match.
    Cut,
    /// The client disconnected.
    Dropped,
}

/// A change of a breaker's state.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum BreakerChange {
    /// The backend is now used only as a last resort.
    Opened,
    /// The backend is used normally again.
    Closed,
}

/// Handles to the metrics; clones share them.
#[derive(Clone)]
pub(crate) struct Metrics(Arc<Handles>);

struct Handles {
    found_at_node: [Counter; 3],
    found_upstream: Counter,
    refused: [Counter; 5],
    bytes_from_nodes: Counter,
    bytes_from_upstream: Counter,
    bytes_from_peers: Counter,
    resumed_at_node: Counter,
    resumed_upstream: Counter,
    ended: [Counter; 3],
    first_byte: Histogram,
    opened_upstream: Counter,
}

impl std::fmt::Debug for Metrics {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Metrics")
    }
}

impl Metrics {
    /// Registers all metrics with the recorder that is installed now.
    pub(crate) fn new() -> Self {
        let request = |outcome| counter!("kube_image_keeper_proxy_requests_total", "outcome" => outcome);
        let bytes = |backend| counter!("kube_image_keeper_proxy_sent_bytes_total", "supplier" => backend);
        let resumed = |backend| counter!("kube_image_keeper_proxy_resumed_bodies_total", "supplier" => backend);
        let ended = |end| counter!("kube_image_keeper_proxy_bodies_total", "end" => end);
        Self(Arc::new(Handles {
            found_at_node: [request("node_local"), request("node_peer"), request("node_upstream")],
            found_upstream: request("direct"),
            refused: [
                request("not_found"),
                request("denied"),
                request("unavailable"),
                request("timed_out"),
                request("login_needed"),
            ],
            bytes_from_nodes: bytes("node"),
            bytes_from_upstream: bytes("upstream"),
            bytes_from_peers: bytes("peer"),
            resumed_at_node: resumed("node"),
            resumed_upstream: resumed("upstream"),
            ended: [ended("whole"), ended("cut"), ended("dropped")],
            first_byte: histogram!("kube_image_keeper_proxy_answer_seconds"),
            opened_upstream: counter!("kube_image_keeper_proxy_upstream_breaker_opened_total"),
        }))
    }

    /// Counts a request; `took` is the time from its arrival to its answer.
    pub(crate) fn answered(&self, outcome: Outcome, took: Duration) {
        let handles = &self.0;
        handles.first_byte.record(took.as_secs_f64());
        let counter = match outcome {
            Outcome::Found(Backend::Upstream, _) => &handles.found_upstream,
            Outcome::Found(Backend::Node(_), Source::Local) => &handles.found_at_node[0],
            Outcome::Found(Backend::Node(_), Source::Peer) => &handles.found_at_node[1],
            Outcome::Found(Backend::Node(_), Source::Upstream) => &handles.found_at_node[2],
            Outcome::Refused(Refusal::NotFound) => &handles.refused[0],
            Outcome::Refused(Refusal::Denied | Refusal::Recalled) => &handles.refused[1],
            Outcome::Refused(Refusal::Unavailable) => &handles.refused[2],
            Outcome::Refused(Refusal::TimedOut) => &handles.refused[3],
            Outcome::Refused(Refusal::LoginNeeded) => &handles.refused[4],
        };
        counter.increment(1);
    }

    /// Counts bytes that were sent to clients.
    pub(crate) fn sent(&self, backend: Backend, n_bytes: u64) {
        match backend {
            Backend::Node(_) => self.0.bytes_from_nodes.increment(n_bytes),
            Backend::Upstream => self.0.bytes_from_upstream.increment(n_bytes),
        }
    }

    /// Counts bytes that came from other proxies, and were sent to clients.
    pub(crate) fn sent_from_peers(&self, n_bytes: u64) {
        self.0.bytes_from_peers.increment(n_bytes);
    }

    /// Counts a body that continues from another backend.
    pub(crate) fn resumed(&self, backend: Backend) {
        match backend {
            Backend::Node(_) => self.0.resumed_at_node.increment(1),
            Backend::Upstream => self.0.resumed_upstream.increment(1),
        }
    }

    /// Counts the end of a body.
    pub(crate) fn ended(&self, end: BodyEnd) {
        let index = match end {
            BodyEnd::Whole => 0,
            BodyEnd::Cut => 1,
            BodyEnd::Dropped => 2,
        };
        self.0.ended[index].increment(1);
    }

    /// Records that a breaker opened or closed.
    pub(crate) fn breaker(&self, backend: Backend, change: BreakerChange) {
        match (backend, change) {
            (Backend::Node(node), BreakerChange::Opened) => breaker_gauge(node).set(1.0),
            (Backend::Node(node), BreakerChange::Closed) => breaker_gauge(node).set(0.0),
            (Backend::Upstream, BreakerChange::Opened) => self.0.opened_upstream.increment(1),
            (Backend::Upstream, BreakerChange::Closed) => {}
        }
    }
}

/// Returns the gauge of a cache node's breaker. It is looked up at each change, because nodes join and leave.
fn breaker_gauge(node: Ordinal) -> Gauge {
    let node = node.to_string();
    // Many scrape configurations add their own label `node` for the Kubernetes node, and rename ours.
    gauge!("kube_image_keeper_proxy_node_breaker_open", "node" => node.clone(), "cache_node" => node)
}
