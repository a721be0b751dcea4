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
    /// The blobs that the node is downloading from their registries.
    pub downloads: BTreeMap<Digest, Download>,
}

/// A cache node's download of a blob.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct Download {
    /// The bytes that a client can get.
    pub ready_bytes: u64,
    /// The bytes that parallel ranges have delivered beyond a gap.
    pub ahead_bytes: u64,
    /// The average rate of both together.
    pub bytes_per_second: u64,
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
    /// The rate and the limit since the proxy's last report. For a download in parallel ranges, the rate is its average.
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
        downloads.extend(report.downloads);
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
    /// Corrects a pull that seems to wait for the registry, by what the cache nodes have downloaded of its open blobs.
    fn add_downloads(&mut self, downloads: &BTreeMap<Digest, Download>) {
        let blobs = std::mem::take(&mut self.open_blobs);
        let known = Vec::from_iter(
            blobs
                .iter()
                .filter_map(|(blob, sent)| Some((*sent, downloads.get(blob)?))),
        );
        let sum = |part: fn(&(u64, &Download)) -> u64| known.iter().map(part).fold(0, u64::saturating_add);
        let (sent, rate) = (sum(|one| one.0), sum(|one| one.1.bytes_per_second));
        let (ready, ahead) = (sum(|one| one.1.ready_bytes), sum(|one| one.1.ahead_bytes));
        let ready_at_report = ready.saturating_sub(rate.saturating_mul(self.age_ms) / 1000);
        if self.limit != Limit::Registry {
            return;
        }
        // A client is always a little behind, and further just after a gap has closed.
        if sent > 0 && ready_at_report / 2 > sent {
            self.limit = Limit::Cache;
        } else if ahead > 0 {
            let bytes = self
                .bytes_done
                .saturating_add(ready.saturating_add(ahead).saturating_sub(sent));
            (self.bytes_done, self.bytes_per_second) = (bytes.min(self.bytes_total.unwrap_or(u64::MAX)), rate);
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

    /// Returns the figures of a pull whose proxy had sent 100 bytes of its layer three seconds ago.
    fn with_download(limit: &str, ready: u64, ahead: u64) -> String {
        let blob = Digest::sha256(b"layer").to_string();
        let pull = json!({"limit": limit, "bytes_done": 150, "bytes_per_second": 1, "running_ms": 9000, "open_blobs": {&blob: 100}});
        let download = json!({"ready_bytes": ready, "ahead_bytes": ahead, "bytes_per_second": 50});
        let states =
            merged(&json!([{"proxies": {"n": {"age_ms": 3000, "running": [pull]}}}, {"downloads": {&blob: download}}]));
        let pull = &states["n"].running[0];
        format!(
            "{} after {} at {}: {}",
            pull.bytes_done,
            pull.running_ms,
            pull.bytes_per_second,
            pull.limit.name()
        )
    }

    #[test]
    fn ranges_that_have_arrived_ahead_count_while_the_registry_is_the_limit() {
        assert_eq!(with_download("registry", 250, 0), "150 after 9000 at 1: registry");
        assert_eq!(with_download("registry", 250, 350), "650 after 12000 at 50: registry");
        assert_eq!(with_download("node", 250, 350), "150 after 9000 at 1: node");
    }

    #[test]
    fn cache_is_the_limit_if_its_download_is_far_ahead_of_the_proxy() {
        assert_eq!(with_download("registry", 600, 350), "150 after 9000 at 1: cache");
    }
}
