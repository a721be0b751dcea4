//! Configuration of the proxy: parses TOML into a checked [`Config`].
//!
//! Every default is defined here only. An unknown key is refused with its name and line.

mod peers;

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use daemon::config_file::{self, ConfigFileError};
use daemon::descriptors;
use daemon::tls::TlsFiles;
use http::HeaderValue;
use node_client::NodeUrl;
use oci::SourceHost;
use serde::Deserialize;
use upstream::{RawUpstreamConfig, UpstreamConfig};

pub use peers::PeersConfig;
use peers::RawPeers;

/// Environment variable with the name of this Kubernetes node.
pub const NODE_NAME_ENV: &str = "KUIK_NODE_NAME";
/// Addresses on which container runtimes find the proxy, as in kube-image-keeper v1.
pub(crate) const LISTEN_DEFAULT: [&str; 2] = ["127.0.0.1:7439", "[::1]:7439"];
/// Timeout of a request that names its source host in `ns`: after it, the client gets an error and tries its next host.
pub(crate) const NEXT_HOST_AFTER: Duration = Duration::from_secs(3);
/// Maximum number of connections. A runtime uses a handful per image it pulls, and the limit fits into the memory of a
/// small pod.
pub(crate) const CONNECTIONS_MAX: usize = 1024;
/// File descriptors per connection: its own, and those of the requests to a cache node and to a source registry.
const DESCRIPTORS_PER_CONNECTION: usize = 3;
/// File descriptors for everything else: listeners, health and metrics, background requests to the cache nodes.
const OTHER_DESCRIPTORS: usize = 128;
/// Time for answers in flight after a shutdown begins: a large layer over a slow link takes minutes. The process that
/// started the proxy may kill it earlier.
pub(crate) const DRAIN: Duration = Duration::from_secs(300);
/// Maximum number of cache nodes in a configuration.
const NODES_MAX: usize = 99;

/// A checked configuration.
#[derive(Debug, Clone)]
pub struct Config {
    /// Path of the configuration file. Changes to its source registry settings are applied while the proxy runs.
    pub file: PathBuf,
    /// Addresses for container runtimes, without TLS; loopback addresses only.
    pub listen: Vec<SocketAddr>,
    /// Address for health and metrics, without TLS.
    pub admin: Option<SocketAddr>,
    /// Whether another proxy may listen on the same ports, so that it takes over without a refused connection.
    pub reuse_port: bool,
    /// Path of the Unix socket that answers [`crate::check`].
    pub check_socket: Option<PathBuf>,
    /// The configured cache nodes; may be empty. The proxy learns the remaining nodes from them.
    pub nodes: Vec<NodeAddress>,
    /// URLs at which any cache node responds, such as that of a Service. Used until the proxy has received the list of
    /// nodes, and while no node responds.
    pub seeds: Vec<NodeUrl>,
    /// Name of this Kubernetes node, which the cache nodes get with every request. It comes from [`NODE_NAME_ENV`], not
    /// from the file.
    pub node_name: Option<HeaderValue>,
    /// The client certificate for the cache nodes, and their CA.
    pub tls: Option<TlsFiles>,
    /// Settings of the source registries.
    pub upstream: UpstreamConfig,
    /// Timeout of a request whose client has a next host.
    pub next_host_after: Duration,
    /// Maximum number of connections per listener.
    pub connections_max: usize,
    /// Time for answers in flight after a shutdown begins.
    pub drain: Duration,
    /// Whether blobs are read from the cache nodes of this node's zone.
    pub zone_reads: bool,
    /// The settings of mirror mode; `None` if it is off. Mirror requests are served either way.
    pub mirror: Option<MirrorConfig>,
    /// The settings of peer exchange; `None` if it is off.
    pub peers: Option<PeersConfig>,
}

/// The section `[mirror]`.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct MirrorConfig {
    /// The registries that bypass the mirror. The proxy answers mirror requests for them with an immediate 404, so that
    /// the container runtime asks the registry itself. Chart: `mirror.skip`.
    #[serde(default)]
    pub skip: BTreeSet<SourceHost>,
}

/// Address of one cache node.
#[derive(Debug, Clone)]
pub struct NodeAddress {
    /// Number of the cache node. It never changes, since it decides which blobs the node stores.
    pub ordinal: u32,
    /// URL of its registry port. Over `http`, the proxy verifies the bytes itself.
    pub registry: NodeUrl,
}

/// Reasons why a configuration cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    /// The file cannot be read or parsed.
    #[error(transparent)]
    File(#[from] ConfigFileError),
    /// A value is not allowed.
    #[error("configuration key {key}: {reason}")]
    Value {
        /// The key, with dots between its parts.
        key: &'static str,
        /// The reason why the value is invalid.
        reason: String,
    },
    /// The `[upstream]` section is invalid.
    #[error("configuration key upstream")]
    Upstream(#[source] upstream::ConfigError),
}

impl ConfigError {
    /// Adds the file to the error, and the line if the error has one.
    fn in_file(self, path: &Path) -> Self {
        match &self {
            Self::Value { key, reason } if *key != NODE_NAME_ENV => {
                let keys: Vec<&str> = key.split('.').collect();
                Self::File(ConfigFileError::at(path, &keys, format!("{key}: {reason}")))
            }
            Self::Upstream(upstream::ConfigError::Value { key, reason }) => Self::File(ConfigFileError::at(
                path,
                &["upstream", key],
                format!("upstream.{key} {reason}"),
            )),
            _ => self,
        }
    }
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct RawConfig {
    /// The addresses that the container runtime pulls from. They must be loopback addresses. Only the first address
    /// must exist on the machine. Default: `["127.0.0.1:7439", "[::1]:7439"]`. Chart: `proxy.hostPort`.
    listen: Option<Vec<SocketAddr>>,
    /// The address that serves `/livez`, `/readyz` and `/metrics`. Chart: `proxy.metricsPort`.
    admin: Option<SocketAddr>,
    /// Lets a new proxy that runs as the same user take over the ports, as in an upgrade. Default: `true`.
    /// Chart: fixed (true).
    reuse_port: Option<bool>,
    /// The socket through which the readiness check, `kuik-proxy check`, reaches the proxy. Chart: fixed.
    check_socket: Option<PathBuf>,
    /// The cache nodes that the proxy knows when it starts. If this list and `seeds` are both empty, the proxy pulls
    /// directly from the source registries. Chart: `registry.replicas`.
    #[serde(default)]
    nodes: Vec<RawNode>,
    /// URLs that lead to the registry port of any cache node, for finding the cache nodes that `nodes` does not list.
    #[serde(default)]
    seeds: Vec<String>,
    tls: Option<TlsFiles>,
    #[serde(default)]
    upstream: RawUpstreamConfig,
    #[serde(default)]
    limits: RawLimits,
    /// Reads blobs from the cache nodes that are in the same zone as this proxy. Default: `true`.
    /// Chart: `zones.localReads`.
    zone_reads: Option<bool>,
    /// Turns mirror mode on: `kuik-proxy mirror` may configure the container runtime to use this proxy as its mirror.
    /// Chart: `mode`.
    mirror: Option<MirrorConfig>,
    /// Turns peer exchange on, in which proxies send large layers to each other. It needs the section `tls`.
    /// Chart: `peers.enabled`.
    peers: Option<RawPeers>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct RawNode {
    /// The number of that cache node.
    ordinal: u32,
    /// The URL of the registry port of that cache node.
    registry: String,
}

#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields)]
struct RawLimits {
    /// How long a container runtime that uses the proxy as a mirror (`?ns=`) waits for the cache. After that time, the
    /// proxy sends the runtime on to its next host, which is usually the source registry. Default: `3000`.
    next_host_after_ms: Option<u64>,
    /// The highest number of connections on each address that the proxy listens on. Default: `1024`.
    connections_max: Option<usize>,
    /// How long the proxy may take at shutdown to finish the responses that it is sending. Default: `300`.
    /// Chart: `proxy.terminationGracePeriodSeconds`.
    drain_seconds: Option<u64>,
}

impl Config {
    /// Reads and checks a configuration file.
    ///
    /// # Errors
    /// [`ConfigError`], which names file, line and key.
    pub fn load(path: &Path) -> Result<Self, ConfigError> {
        let mut raw: RawConfig = config_file::read(path)?;
        raw.upstream.relative_to(path);
        let file = path.to_owned();
        let checked = raw.check().map_err(|error| error.in_file(path));
        checked.map(|config| Config { file, ..config })
    }

    /// Reads only the path of the check socket from a configuration file, and no other file.
    ///
    /// # Errors
    /// [`ConfigError`], also if the file has no such path.
    pub fn load_check_socket(path: &Path) -> Result<PathBuf, ConfigError> {
        let socket = config_file::read::<RawConfig>(path)?.check_socket;
        socket.ok_or_else(|| value("check_socket", "is missing, so the proxy cannot be checked"))
    }
}

impl RawConfig {
    fn check(self) -> Result<Config, ConfigError> {
        let listen = self.listen.unwrap_or_else(listen_default);
        check_listen(&listen)?;
        let nodes = self.nodes.iter().map(RawNode::check).collect::<Result<Vec<_>, _>>()?;
        check_nodes(&nodes, self.tls.is_some())?;
        let seeds = check_seeds(&self.seeds, self.tls.is_some())?;
        let next_host_after = self
            .limits
            .next_host_after_ms
            .map_or(NEXT_HOST_AFTER, Duration::from_millis);
        if next_host_after.is_zero() {
            return Err(value("limits.next_host_after_ms", "must be at least 1"));
        }
        let connections_max = self.limits.connections_max.unwrap_or(CONNECTIONS_MAX);
        if connections_max == 0 {
            return Err(value("limits.connections_max", "must be at least 1"));
        }
        let connections_max = affordable(connections_max, listen.len(), descriptors::limit());
        Ok(Config {
            file: PathBuf::new(),
            node_name: node_name()?,
            listen,
            admin: self.admin,
            reuse_port: self.reuse_port.unwrap_or(true),
            check_socket: self.check_socket,
            nodes,
            seeds,
            zone_reads: self.zone_reads.unwrap_or(true),
            mirror: self.mirror,
            peers: self.peers.map(|peers| peers.check(self.tls.is_some())).transpose()?,
            tls: self.tls,
            upstream: self.upstream.load_tolerantly().map_err(ConfigError::Upstream)?,
            next_host_after,
            connections_max,
            drain: self.limits.drain_seconds.map_or(DRAIN, Duration::from_secs),
        })
    }
}

impl RawNode {
    fn check(&self) -> Result<NodeAddress, ConfigError> {
        let registry = self.registry.parse::<NodeUrl>();
        let registry = registry.map_err(|error| value("nodes.registry", error.to_string()))?;
        Ok(NodeAddress {
            ordinal: self.ordinal,
            registry,
        })
    }
}

fn check_listen(listen: &[SocketAddr]) -> Result<(), ConfigError> {
    if listen.is_empty() {
        return Err(value("listen", "must have at least one address"));
    }
    // Any client that can connect pulls with the credentials of this node.
    match listen.iter().find(|address| !address.ip().is_loopback()) {
        Some(address) => Err(value("listen", format!("{address} is not a loopback address"))),
        None => Ok(()),
    }
}

fn check_nodes(nodes: &[NodeAddress], tls: bool) -> Result<(), ConfigError> {
    if nodes.len() > NODES_MAX {
        return Err(value(
            "nodes",
            format!("{} listed, the limit is {NODES_MAX}", nodes.len()),
        ));
    }
    let ordinals: BTreeSet<_> = nodes.iter().map(|node| node.ordinal).collect();
    if ordinals.len() != nodes.len() {
        return Err(value("nodes", "an ordinal is listed twice"));
    }
    match nodes
        .iter()
        .find(|node| node.registry.to_string().starts_with("https://") && !tls)
    {
        Some(node) => Err(value(
            "tls",
            format!("is missing, and node {} is reached by https", node.ordinal),
        )),
        None => Ok(()),
    }
}

fn check_seeds(seeds: &[String], tls: bool) -> Result<Vec<NodeUrl>, ConfigError> {
    if !tls && seeds.iter().any(|seed| seed.starts_with("https://")) {
        return Err(value("tls", "is missing, and a seed is reached by https"));
    }
    let seeds = seeds.iter().map(|seed| seed.parse::<NodeUrl>());
    seeds
        .collect::<Result<_, _>>()
        .map_err(|error| value("seeds", error.to_string()))
}

/// Returns the number of connections per listener that the limit of open files allows. A connection beyond that number
/// is refused immediately; if descriptors ran out instead, it would hang.
fn affordable(connections_max: usize, n_listeners: usize, limit: usize) -> usize {
    let each = DESCRIPTORS_PER_CONNECTION * n_listeners;
    let affordable = descriptors::fitting(connections_max, each, OTHER_DESCRIPTORS, limit);
    if affordable < connections_max {
        tracing::warn!(
            limit,
            connections_max,
            affordable,
            "limit of open files too low, allowing fewer connections"
        );
    }
    affordable
}

fn listen_default() -> Vec<SocketAddr> {
    LISTEN_DEFAULT
        .iter()
        .filter_map(|address| address.parse().ok())
        .collect()
}

fn node_name() -> Result<Option<HeaderValue>, ConfigError> {
    let Some(name) = std::env::var_os(NODE_NAME_ENV).filter(|name| !name.is_empty()) else {
        return Ok(None);
    };
    let header = HeaderValue::from_bytes(name.as_encoded_bytes());
    header
        .map(Some)
        .map_err(|_| value(NODE_NAME_ENV, format!("{} is not a valid node name", name.display())))
}

fn value(key: &'static str, reason: impl Into<String>) -> ConfigError {
    ConfigError::Value {
        key,
        reason: reason.into(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NODES: &str = "[[nodes]]\nordinal = 0\nregistry = \"http://127.0.0.1:5000\"\n";

    fn load(text: &str) -> Result<Config, String> {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(file.path(), text).unwrap();
        Config::load(file.path()).map_err(|error| error.to_string())
    }

    #[test]
    fn empty_file_means_no_cache_nodes() {
        let config = load("").unwrap();
        assert_eq!(config.listen.len(), 2);
        assert!(config.nodes.is_empty() && config.admin.is_none());
        assert_eq!(config.next_host_after, NEXT_HOST_AFTER);
    }

    #[test]
    fn unknown_key_is_reported_with_its_line() {
        let error = load(&format!("{NODES}port = 1\n")).unwrap_err();
        assert!(error.contains("port") && error.contains("line 4"), "{error}");
        let error = load("[limits]\nwait = 1\n").unwrap_err();
        assert!(error.contains("wait") && error.contains("line 2"), "{error}");
        assert_eq!(error.lines().count(), 1);
    }

    #[test]
    fn invalid_rule_for_a_source_host_does_not_stop_the_proxy() {
        let wrong = "[upstream.hosts.\"docker.io\"]\nurl = \"https://mirror.test:50OO\"\n";
        let upstream = load(wrong).unwrap().upstream;
        assert!(upstream.warnings.iter().any(|warning| warning.contains("docker.io")));
        assert!(load(&format!("{wrong}insecur = true\n")).is_err());
    }

    #[test]
    fn invalid_values_are_refused_with_their_line() {
        let https = NODES.replace("http:", "https:");
        let table = [
            ("listen = []".to_owned(), "listen"),
            ("listen = [\"0.0.0.0:7439\"]".to_owned(), "0.0.0.0:7439"),
            (format!("{NODES}{NODES}"), "twice"),
            (https, "tls"),
            (NODES.replace("http:", "ftp:"), "nodes.registry"),
            ("seeds = [\"registry:5000\"]".to_owned(), "line 1: seeds"),
            ("seeds = [\"https://registry:5000\"]".to_owned(), "tls"),
            (
                "[limits]\nnext_host_after_ms = 0".to_owned(),
                "limits.next_host_after_ms",
            ),
            (
                "[limits]\nconnections_max = 0".to_owned(),
                "line 2: limits.connections_max",
            ),
            (
                "[upstream]\nconnect_timeout_ms = 0".to_owned(),
                "line 2: upstream.connect_timeout_ms",
            ),
        ];
        for (text, named) in table {
            let error = load(&text).unwrap_err();
            assert!(error.contains(named), "{text}: {error}");
        }
    }
}
