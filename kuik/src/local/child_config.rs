//! The configuration files that `kuik up` writes for its children: one struct per file, with the same keys.
//!
//! The children refuse unknown keys, so a wrong name fails at the first start.

use std::net::SocketAddr;
use std::path::PathBuf;

use proto::freshness::FreshnessPolicies;
use proto::object_store::ObjectStoreSettings;
use proto::settings::{FillSettings, StorageSettings};
use proto::share::ShareSettings;
use serde::{Deserialize, Serialize};
use upstream::RawUpstreamConfig;

use crate::local::cluster::NodeListen;
use crate::local::cluster::{Cluster, NodeAddresses};
use crate::local::data_dir::DataDir;
use crate::local::settings::Settings;

/// Configuration of one `kuik-cache-node`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct CacheNodeConfig {
    pub(crate) node_name: String,
    pub(crate) ordinal: u32,
    pub(crate) data_dir: PathBuf,
    pub(crate) copies: u8,
    /// Whether the node may bootstrap a cluster with its peers when all of them are empty.
    pub(crate) allow_genesis: bool,
    /// Timeout for decommissioning the node when it stops. Only set for nodes that are to be removed, since it would
    /// slow down the shutdown of the remaining nodes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) leave_seconds: Option<u32>,
    pub(crate) listen: NodeListen,
    /// All nodes, this one included.
    pub(crate) peers: Vec<Peer>,
    pub(crate) tls: TlsSection,
    #[serde(default, skip_serializing_if = "is_default")]
    pub(crate) upstream: RawUpstreamConfig,
    #[serde(default, skip_serializing_if = "is_default")]
    pub(crate) freshness: FreshnessPolicies,
    #[serde(default, skip_serializing_if = "is_default")]
    pub(crate) fill: FillSettings,
    #[serde(default, skip_serializing_if = "is_default")]
    pub(crate) storage: StorageSettings,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) object_store: Option<ObjectStoreSettings>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) share: Option<ShareSettings>,
}

/// The URLs at which a node reaches another one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Peer {
    pub(crate) ordinal: u32,
    pub(crate) grpc: String,
    pub(crate) registry: String,
    pub(crate) admin: String,
}

/// Paths of PEM files.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct TlsSection {
    pub(crate) ca: PathBuf,
    pub(crate) cert: PathBuf,
    pub(crate) key: PathBuf,
}

/// Configuration of the `kuik-proxy`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct ProxyConfig {
    pub(crate) listen: Vec<SocketAddr>,
    pub(crate) admin: SocketAddr,
    /// Always `false`: two clusters on one port would each get half of the requests.
    pub(crate) reuse_port: bool,
    pub(crate) nodes: Vec<ProxyNode>,
    pub(crate) tls: TlsSection,
    #[serde(default, skip_serializing_if = "is_default")]
    pub(crate) upstream: RawUpstreamConfig,
    pub(crate) limits: ProxyLimits,
}

/// Limits of the proxy.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct ProxyLimits {
    /// How long the proxy finishes responses when it stops. Short, because the user waits for `kuik up` to end.
    pub(crate) drain_seconds: u64,
}

/// A cache node in the proxy's configuration.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct ProxyNode {
    pub(crate) ordinal: u32,
    pub(crate) registry: String,
}

/// Returns the configuration of one node of `cluster`.
pub(crate) fn cache_node_config(
    cluster: &Cluster,
    node: &NodeAddresses,
    data: &DataDir,
    options: &NodeOptions<'_>,
    tls: TlsSection,
) -> CacheNodeConfig {
    let settings = options.settings.clone();
    CacheNodeConfig {
        node_name: node.name(),
        ordinal: node.ordinal,
        data_dir: data.node_data(&node.name()),
        copies: options.replicas,
        allow_genesis: cluster.cluster_id.is_none(),
        leave_seconds: (node.ordinal >= options.n_staying).then_some(LEAVE_SECONDS),
        listen: node.listen,
        peers: cluster.nodes.iter().map(peer).collect(),
        tls,
        upstream: settings.upstream,
        freshness: settings.freshness,
        fill: settings.fill,
        share: settings.share,
        storage: settings.storage,
        object_store: settings
            .object_store
            .and_then(|section| section.url.clone().map(|url| section.with_url(url))),
    }
}

/// Settings that all nodes of a cluster share.
pub(crate) struct NodeOptions<'settings> {
    pub(crate) replicas: u8,
    /// Nodes from this ordinal on are to be removed.
    pub(crate) n_staying: u32,
    pub(crate) settings: &'settings Settings,
}

/// Returns the configuration of the proxy of `cluster`.
pub(crate) fn proxy_config(cluster: &Cluster, settings: &Settings, tls: TlsSection) -> ProxyConfig {
    let node = |node: &NodeAddresses| ProxyNode {
        ordinal: node.ordinal,
        registry: format!("https://{}", node.listen.registry),
    };
    ProxyConfig {
        listen: cluster.proxy.listen.clone(),
        admin: cluster.proxy.admin,
        reuse_port: false,
        nodes: cluster.nodes.iter().map(node).collect(),
        tls,
        upstream: settings.upstream.before_fills(settings.fill_no_progress()),
        limits: ProxyLimits { drain_seconds: 15 },
    }
}

/// Whether a section is unset. It is left out then, so that the children's own defaults apply.
fn is_default<T: Default + PartialEq>(section: &T) -> bool {
    *section == T::default()
}

fn peer(node: &NodeAddresses) -> Peer {
    Peer {
        ordinal: node.ordinal,
        grpc: format!("https://{}", node.listen.grpc),
        registry: format!("https://{}", node.listen.registry),
        admin: format!("http://{}", node.listen.admin),
    }
}

/// How long a node may take to be decommissioned: longer than `kuik up` waits for it, so that `kuik up` decides.
const LEAVE_SECONDS: u32 = 2 * 3600;

#[cfg(test)]
mod tests {
    use serde::de::DeserializeOwned;

    use super::*;
    use crate::local::cluster::tests::cluster_of;

    fn read_back<T: Serialize + DeserializeOwned>(config: &T) -> T {
        let text = toml::to_string(config).unwrap();
        toml::from_str(&text).unwrap()
    }

    fn tls() -> TlsSection {
        TlsSection {
            ca: "/d/tls/ca.pem".into(),
            cert: "/d/tls/part.pem".into(),
            key: "/d/tls/part-key.pem".into(),
        }
    }

    fn settings() -> Settings {
        let rule = "demo.example=http://127.0.0.1:5000".parse().unwrap();
        let mut settings = Settings::load(None, &[rule]).unwrap();
        settings.freshness = toml::from_str("default = \"after: 60s\"").unwrap();
        settings
    }

    fn node_config(cluster: &Cluster) -> CacheNodeConfig {
        config_of(cluster, 1)
    }

    fn config_of(cluster: &Cluster, node: usize) -> CacheNodeConfig {
        let data = DataDir::find(Some("/d".into())).unwrap();
        let settings = settings();
        let options = NodeOptions {
            replicas: 2,
            n_staying: 2,
            settings: &settings,
        };
        cache_node_config(cluster, &cluster.nodes[node], &data, &options, tls())
    }

    #[test]
    fn node_configuration_reads_back() {
        let config = node_config(&cluster_of(3));
        assert_eq!(read_back(&config), config);
        assert_eq!(config.node_name, "node-1");
        assert_eq!(config.data_dir, PathBuf::from("/d/node-1"));
        assert_eq!(config.peers.len(), 3);
        assert_eq!(config.peers[1].grpc, format!("https://{}", config.listen.grpc));
        let url = config.upstream.hosts["demo.example"].url.as_deref();
        assert_eq!(url, Some("http://127.0.0.1:5000"));
    }

    #[test]
    fn proxy_configuration_reads_back() {
        let cluster = cluster_of(3);
        let config = proxy_config(&cluster, &settings(), tls());
        assert_eq!(read_back(&config), config);
        assert_eq!(
            config.nodes[2].registry,
            format!("https://{}", cluster.nodes[2].listen.registry)
        );
    }

    #[test]
    fn existing_cluster_is_not_formed_again() {
        let mut cluster = cluster_of(3);
        assert!(node_config(&cluster).allow_genesis);
        cluster.cluster_id = Some("c1".to_owned());
        assert!(!node_config(&cluster).allow_genesis);
    }

    #[test]
    fn only_nodes_to_be_removed_wait_when_they_stop() {
        let cluster = cluster_of(3);
        assert_eq!(config_of(&cluster, 1).leave_seconds, None);
        let removed = config_of(&cluster, 2);
        assert_eq!(removed.leave_seconds, Some(LEAVE_SECONDS));
        assert_eq!(read_back(&removed), removed);
    }

    #[test]
    fn unset_sections_are_left_out() {
        let config = proxy_config(&cluster_of(1), &Settings::default(), tls());
        let text = toml::to_string(&config).unwrap();
        assert!(!text.contains("upstream"), "{text}");
    }
}
