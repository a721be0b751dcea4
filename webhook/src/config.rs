//! Configuration of the webhook: parses TOML into a checked [`Config`].
//!
//! An unknown key is refused with its name and line. Settings that may change while the webhook runs are in the policy
//! file.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::num::NonZeroUsize;
use std::path::{Path, PathBuf};

use daemon::config_file::{self, ConfigFileError};
use daemon::tls::TlsFiles;
use serde::Deserialize;
use tonic::transport::Uri;

use crate::CertificateFiles;

/// Port on which container runtimes find the proxy on their node, as in kube-image-keeper v1.
pub(crate) const PROXY_PORT_DEFAULT: u16 = 7439;
/// Maximum number of cache nodes in a configuration.
const NODES_MAX: usize = 99;

/// A checked configuration.
#[derive(Debug, Clone)]
pub struct Config {
    /// Address for the API server, with TLS.
    pub listen: SocketAddr,
    /// Address for health and metrics, without TLS.
    pub admin: SocketAddr,
    /// The release's namespace. Its pods are skipped.
    pub namespace: String,
    /// The port of the proxies on every node.
    pub proxy_port: u16,
    /// Number of webhook pods. It has no effect.
    pub replicas: NonZeroUsize,
    /// File with the rules about what is not rewritten; reloaded when it changes.
    pub policy_file: PathBuf,
    /// Certificate for the API server; reloaded when it changes.
    pub serving: CertificateFiles,
    /// Client certificate for the cache nodes; reloaded when it changes.
    pub tls: Option<TlsFiles>,
    /// Cache nodes, at most 99. Further nodes are discovered through these nodes.
    pub nodes: Vec<NodeAddress>,
    /// URLs of gRPC ports at which any cache node responds, such as the URL of a Service. Used until a node has
    /// returned the list of all nodes, and while no node responds.
    pub seeds: Vec<Uri>,
    /// The DaemonSet of the proxies.
    pub proxy: ProxyDaemonSet,
    /// Whether Prefetches are executed.
    pub prefetch: bool,
}

/// Address of one cache node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeAddress {
    /// Number of the cache node; unique in the configuration.
    pub ordinal: u32,
    /// URL of its gRPC port.
    pub grpc: Uri,
}

/// The DaemonSet whose pods are the proxies.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ProxyDaemonSet {
    /// The namespace of the proxies. Its pods are never rewritten. Chart: `proxy.namespaceOverride`.
    pub namespace: String,
    /// The name of the DaemonSet of the proxies. Chart: fixed.
    pub daemonset: String,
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
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct RawConfig {
    /// The address at which the API server calls the webhook. Chart: `webhook.port`.
    listen: SocketAddr,
    /// The address that serves `/livez`, `/readyz` and `/metrics`. Chart: `webhook.metricsPort`.
    admin: SocketAddr,
    /// The namespace of the Helm release. Its pods are never rewritten. Chart: fixed.
    namespace: String,
    /// The port of the proxies, as in the rewritten image `localhost:7439/nginx`. Default: `7439`.
    /// Chart: `proxy.hostPort`.
    proxy_port: Option<u16>,
    /// The number of webhook pods. The key is accepted, but has no effect. Default: `1`. Chart: `webhook.replicas`.
    replicas: Option<NonZeroUsize>,
    /// The policy file, which says which pods and images are rewritten. Chart: fixed.
    policy_file: PathBuf,
    serving: CertificateFiles,
    tls: Option<TlsFiles>,
    /// The cache nodes that the webhook knows when it starts. You must set this key or `seeds`.
    /// Chart: `registry.replicas`.
    #[serde(default)]
    nodes: Vec<RawNode>,
    /// URLs that lead to the gRPC port of any cache node, for finding the cache nodes that `nodes` does not list.
    #[serde(default)]
    seeds: Vec<String>,
    proxy: ProxyDaemonSet,
    /// Lets a pod whose direct pull fails use a prefetched image on its node, even while the cache nodes are down.
    /// Chart: `prefetch.enabled`.
    #[serde(default)]
    prefetch: bool,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct RawNode {
    /// The number of that cache node.
    ordinal: u32,
    /// The URL of the gRPC port of that cache node.
    grpc: String,
}

impl Config {
    /// Reads and checks a configuration file.
    ///
    /// # Errors
    /// [`ConfigError`], which names file, line and key.
    pub fn load(path: &Path) -> Result<Self, ConfigError> {
        config_file::read::<RawConfig>(path)?.check()
    }

    /// Returns the namespaces of kuik itself.
    pub fn own_namespaces(&self) -> Vec<String> {
        vec![self.namespace.clone(), self.proxy.namespace.clone()]
    }
}

impl RawConfig {
    fn check(self) -> Result<Config, ConfigError> {
        let nodes = self.nodes.iter().map(RawNode::check).collect::<Result<Vec<_>, _>>()?;
        let seeds = self.seeds.iter().map(|seed| grpc_url("seeds", seed));
        let seeds = seeds.collect::<Result<Vec<_>, _>>()?;
        check_nodes(&nodes, &seeds, self.tls.is_some())?;
        let proxy_port = self.proxy_port.unwrap_or(PROXY_PORT_DEFAULT);
        if proxy_port == 0 {
            return Err(value("proxy_port", "must be at least 1"));
        }
        let names = [
            ("namespace", &self.namespace),
            ("proxy.namespace", &self.proxy.namespace),
            ("proxy.daemonset", &self.proxy.daemonset),
        ];
        if let Some((key, _)) = names.into_iter().find(|(_, name)| name.is_empty()) {
            return Err(value(key, "is empty"));
        }
        Ok(Config {
            listen: self.listen,
            admin: self.admin,
            namespace: self.namespace,
            proxy_port,
            replicas: self.replicas.unwrap_or(NonZeroUsize::MIN),
            policy_file: self.policy_file,
            serving: self.serving,
            tls: self.tls,
            nodes,
            seeds,
            proxy: self.proxy,
            prefetch: self.prefetch,
        })
    }
}

impl RawNode {
    fn check(&self) -> Result<NodeAddress, ConfigError> {
        Ok(NodeAddress {
            ordinal: self.ordinal,
            grpc: grpc_url("nodes.grpc", &self.grpc)?,
        })
    }
}

fn grpc_url(key: &'static str, text: &str) -> Result<Uri, ConfigError> {
    let invalid = || value(key, format!("{text:?} is not http(s)://host:port"));
    let url: Uri = text.parse().map_err(|_no_uri| invalid())?;
    let scheme = matches!(url.scheme_str(), Some("http" | "https"));
    if !scheme || url.port_u16().is_none() {
        return Err(invalid());
    }
    Ok(url)
}

fn check_nodes(nodes: &[NodeAddress], seeds: &[Uri], tls: bool) -> Result<(), ConfigError> {
    if nodes.is_empty() && seeds.is_empty() {
        return Err(value(
            "nodes",
            "is empty, and so is seeds: name at least one cache node",
        ));
    }
    if nodes.len() > NODES_MAX {
        return Err(value(
            "nodes",
            format!("{} listed, expected 1 to {NODES_MAX}", nodes.len()),
        ));
    }
    let ordinals: BTreeSet<_> = nodes.iter().map(|node| node.ordinal).collect();
    if ordinals.len() != nodes.len() {
        return Err(value("nodes", "an ordinal is listed twice"));
    }
    if !tls && seeds.iter().any(|seed| seed.scheme_str() == Some("https")) {
        return Err(value("tls", "is missing, and a seed is reached by https"));
    }
    let https = |node: &&NodeAddress| node.grpc.scheme_str() == Some("https");
    match nodes.iter().find(https).filter(|_node| !tls) {
        Some(node) => Err(value(
            "tls",
            format!("is missing, and node {} is reached by https", node.ordinal),
        )),
        None => Ok(()),
    }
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

    const GOOD: &str = r#"listen = "0.0.0.0:9443"
admin = "0.0.0.0:8080"
namespace = "kuik"
policy_file = "/etc/kuik/config/policy.toml"
serving = { cert = "/etc/kuik/tls/tls.crt", key = "/etc/kuik/tls/tls.key" }
tls = { ca = "/etc/kuik/tls/ca.crt", cert = "/etc/kuik/tls/tls.crt", key = "/etc/kuik/tls/tls.key" }
nodes = [ { ordinal = 0, grpc = "https://kuik-registry-0.kuik-registry-peers.kuik.svc:5001" } ]
proxy = { namespace = "kuik-proxy", daemonset = "kuik-proxy" }
"#;

    fn load(text: &str) -> Result<Config, String> {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(file.path(), text).unwrap();
        Config::load(file.path()).map_err(|error| error.to_string())
    }

    #[test]
    fn missing_keys_get_their_defaults() {
        let config = load(GOOD).unwrap();
        assert_eq!(config.proxy_port, PROXY_PORT_DEFAULT);
        assert_eq!(config.replicas.get(), 1);
        assert_eq!(config.own_namespaces(), ["kuik", "kuik-proxy"]);
        assert_eq!(config.nodes[0].grpc.port_u16(), Some(5001));
    }

    #[test]
    fn a_seed_is_enough() {
        let line = |text: &str| {
            GOOD.replace("nodes = [ { ordinal = 0, grpc = ", text)
                .replace(" } ]\nproxy", "]\nproxy")
        };
        let config = load(&line("seeds = [")).unwrap();
        assert!(config.nodes.is_empty() && config.seeds.len() == 1);
        let error = load(&line("# [")).unwrap_err();
        assert!(error.contains("key nodes"), "{error}");
    }

    #[test]
    fn unknown_key_is_reported_with_its_line() {
        let error = load(&format!("{GOOD}port = 1\n")).unwrap_err();
        assert!(error.contains("port") && error.contains("line 9"), "{error}");
    }

    #[test]
    fn invalid_values_are_refused_with_their_key() {
        let table = [
            (GOOD.replace("tls = {", "#"), "key tls"),
            (GOOD.replace(":5001", ""), "nodes.grpc"),
            (GOOD.replace("https://", "ftp://"), "nodes.grpc"),
            (GOOD.replace("ordinal = 0, grpc", "ordinal = 0, grcp"), "grcp"),
            (format!("proxy_port = 0\n{GOOD}"), "proxy_port"),
            (
                format!("replicas = 0\n{GOOD}"),
                "line 1: replicas takes a number of at least 1",
            ),
            (
                GOOD.replace("0.0.0.0:9443", "9443"),
                "listen takes an address with a port",
            ),
            (
                GOOD.replace("0.0.0.0:8080", ":8080"),
                "admin takes an address with a port",
            ),
            (GOOD.replace("\"kuik\"", "\"\""), "key namespace"),
            (
                GOOD.replace("daemonset = \"kuik-proxy\"", "daemonset = \"\""),
                "proxy.daemonset",
            ),
            (GOOD.replace("cert = ", "certificate = "), "certificate"),
            (GOOD.replace("policy_file", "policy"), "policy"),
        ];
        for (text, named) in table {
            let error = load(&text).unwrap_err();
            assert!(error.contains(named), "{text}: {error}");
        }
    }
}
