//! What each proxy is doing right now: the pulls that it serves, and whether the runtime's files name it (ADR 56).

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};

/// Path of the [`RunningPull`]s on a cache node's admin port.
pub const REPORT_PATH: &str = "/running-pulls";
/// Maximum number of pulls that a proxy follows and reports. A kubelet pulls one image at a time by default.
pub const PULLS_MAX: usize = 64;

/// The states of proxies, by the names of their Kubernetes nodes.
pub type ProxyStates = BTreeMap<String, ProxyState>;

/// The state of one proxy.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct ProxyState {
    /// Whether `kuik-proxy mirror` has written the runtime's files.
    pub is_mirror_written: bool,
    pub running: Vec<RunningPull>,
}

/// The pull of one image through one proxy. The page's API has the same fields, which must stay stable.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct RunningPull {
    /// The Kubernetes node, which the cache node fills in. Empty without Kubernetes.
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
    /// The blobs that cache nodes were downloading when they began to send them. These downloads may have ended since.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub downloads: Vec<oci::Digest>,
    /// Whether the client has stopped requesting. It has the image, is unpacking it, or has given up.
    pub is_idle: bool,
    /// Milliseconds from the first request to the proxy's report.
    pub running_ms: u64,
    /// Milliseconds since that report, which the cache node fills in.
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

impl RunningPull {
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
