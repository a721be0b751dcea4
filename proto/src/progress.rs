//! What each proxy is doing right now: the pulls that it serves, and whether the runtime's files name it (ADR 56).

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;

use oci::Digest;
use serde::{Deserialize, Serialize};

/// Path of the [`Progress`] on a cache node's admin port.
pub const REPORT_PATH: &str = "/running-pulls";
/// Maximum number of pulls that a proxy follows and reports. A kubelet pulls one image at a time by default.
pub const PULLS_MAX: usize = 64;

/// The states of proxies, by the names of their Kubernetes nodes.
pub type ProxyStates = BTreeMap<String, ProxyState>;

/// What one cache node knows about the running pulls.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct Progress {
    pub proxies: ProxyStates,
    /// The blobs that the node downloads in parallel ranges, each with the bytes that have arrived and their average rate.
    /// A client gets these bytes only once the gaps between them are closed.
    pub ranged_downloads: BTreeMap<Digest, (u64, u64)>,
}

/// The state of one proxy.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct ProxyState {
    /// Whether `kuik-proxy mirror` has written the runtime's files.
    pub is_mirror_written: bool,
    pub running: Vec<RunningPull>,
    /// Milliseconds since the proxy's report, which the cache node fills in.
    pub age_ms: u64,
}

/// The pull of one image through one proxy. The page's API has the same fields, which must stay stable.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct RunningPull {
    /// The Kubernetes node, which [`merge`] fills in. Empty without Kubernetes.
    pub node: String,
    /// The repository with its host, and the tag or digest with which the pull began.
    pub image: String,
    pub bytes_done: u64,
    /// The size of the image, which is an upper bound: the client may already have some layers. `None` if the client has
    /// not requested the manifest.
    pub bytes_total: Option<u64>,
    /// The rate and the limit since the proxy's last report.
    pub bytes_per_second: u64,
    pub limit: Limit,
    /// The blobs of the open requests with the bytes that were sent of each, unless the proxy fetches one from its registry
    /// itself.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub open_blobs: BTreeMap<Digest, u64>,
    /// Whether the client has stopped requesting. It has the image, is unpacking it, or has given up.
    pub is_idle: bool,
    /// Milliseconds from the first request to the measurement.
    pub running_ms: u64,
    /// Milliseconds since the measurement, which [`merge`] fills in.
    pub age_ms: u64,
}

/// What a pull has mostly waited for.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum Limit {
    /// The source registry, or the network to it.
    Registry,
    /// The cache nodes, other proxies, or the network to them.
    Cache,
    /// The client, which reads slowly or requests nothing.
    #[default]
    Node,
}

/// Returns the latest state of each proxy, from the reports of all cache nodes.
pub fn merge(reports: impl IntoIterator<Item = Progress>) -> ProxyStates {
    let (mut states, mut downloads) = (Vec::new(), BTreeMap::new());
    for report in reports {
        states.extend(report.proxies);
        downloads.extend(report.ranged_downloads);
    }
    // A later entry replaces an earlier one.
    states.sort_by_key(|(_, state)| Reverse(state.age_ms));
    let mut states = ProxyStates::from_iter(states);
    for (node, state) in &mut states {
        for pull in &mut state.running {
            (pull.node, pull.age_ms) = (node.clone(), state.age_ms);
            pull.add_downloads(&downloads);
        }
    }
    states
}

impl RunningPull {
    /// Counts what the registry has sent ahead, if the pull waits for the registry.
    fn add_downloads(&mut self, downloads: &BTreeMap<Digest, (u64, u64)>) {
        let blobs = std::mem::take(&mut self.open_blobs).into_iter();
        let ahead = blobs.filter_map(|(blob, sent)| {
            downloads
                .get(&blob)
                .map(|(bytes, rate)| (bytes.saturating_sub(sent), *rate))
        });
        let sum = ahead.reduce(|one, other| (one.0.saturating_add(other.0), one.1.saturating_add(other.1)));
        if let (Some((bytes, rate)), Limit::Registry) = (sum, self.limit) {
            self.bytes_done = self
                .bytes_done
                .saturating_add(bytes)
                .min(self.bytes_total.unwrap_or(u64::MAX));
            self.bytes_per_second = rate;
            self.running_ms = self.running_ms.saturating_add(std::mem::take(&mut self.age_ms));
        }
    }

    pub fn running_for(&self) -> Duration {
        Duration::from_millis(self.running_ms)
    }
}

impl Limit {
    pub fn name(self) -> &'static str {
        match self {
            Self::Registry => "registry",
            Self::Cache => "cache",
            Self::Node => "node",
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn merged(reports: &Value) -> ProxyStates {
        merge(serde_json::from_value::<Vec<Progress>>(reports.clone()).unwrap())
    }

    #[test]
    fn later_report_of_a_proxy_replaces_the_one_at_another_cache_node() {
        let later = json!({"proxies": {"n": {"age_ms": 1000, "is_mirror_written": true}}});
        let earlier = json!({"proxies": {"n": {"age_ms": 5000, "running": [{}]}}});
        for reports in [json!([later, earlier]), json!([earlier, later])] {
            let state = &merged(&reports)["n"];
            assert!(state.is_mirror_written && state.running.is_empty());
        }
    }

    #[test]
    fn ranges_that_have_arrived_ahead_count_while_the_registry_is_the_limit() {
        let blob = Digest::sha256(b"layer").to_string();
        let pull = |limit| json!({"limit": limit, "bytes_done": 150, "bytes_per_second": 1, "running_ms": 9000, "open_blobs": {&blob: 100}});
        let proxies = json!({"n": {"age_ms": 3000, "running": [pull("registry"), pull("node")]}});
        let states = merged(&json!([{"proxies": proxies}, {"ranged_downloads": {&blob: [600, 50]}}]));
        let figures = |pull: &RunningPull| (pull.bytes_done, pull.bytes_per_second, pull.running_ms, pull.age_ms);
        let figures = Vec::from_iter(states["n"].running.iter().map(figures));
        assert_eq!(figures, [(650, 50, 12_000, 0), (150, 1, 9000, 3000)]);
    }
}
