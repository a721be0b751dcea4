//! The files in `DIR/config`: the configuration of cache nodes and proxy.
//!
//! Running children reload the section `upstream`, so it can be replaced. Everything else stays as it was when `kuik
//! up` started, also for a child that restarts.

use std::time::Duration;

use upstream::RawUpstreamConfig;

use crate::local::certificates::{CertificateAuthority, CertificateError};
use crate::local::child_config::{CacheNodeConfig, NodeOptions, ProxyConfig, cache_node_config, proxy_config};
use crate::local::cluster::{Cluster, NodeAddresses};
use crate::local::data_dir::{DataDir, DataDirError, remove_if_there, write_secret};

/// The proxy's name in logs, output and paths.
pub(crate) const PROXY_NAME: &str = "proxy";

/// The configurations of all children.
#[derive(Clone, Debug)]
pub(crate) struct Configurations {
    nodes: Vec<CacheNodeConfig>,
    proxy: ProxyConfig,
    fill_no_progress: Option<Duration>,
}

/// Why the children cannot be configured.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ConfigurationError {
    #[error(transparent)]
    Certificates(#[from] CertificateError),
    #[error(transparent)]
    DataDir(#[from] DataDirError),
    #[error("cannot write the configuration of {name}")]
    Form { name: String, source: toml::ser::Error },
}

impl Configurations {
    /// Creates the configurations, and a certificate for each child.
    pub(crate) fn new(
        cluster: &Cluster,
        data: &DataDir,
        options: &NodeOptions<'_>,
    ) -> Result<Self, ConfigurationError> {
        let tls_dir = data.tls_dir();
        let ca = CertificateAuthority::open(&tls_dir)?;
        let node = |node: &NodeAddresses| -> Result<CacheNodeConfig, CertificateError> {
            let tls = ca.issue(&node.name())?;
            Ok(cache_node_config(cluster, node, data, options, tls))
        };
        Ok(Self {
            nodes: cluster.nodes.iter().map(node).collect::<Result<_, _>>()?,
            proxy: proxy_config(cluster, options.settings, ca.issue(PROXY_NAME)?),
            fill_no_progress: options.settings.fill_no_progress(),
        })
    }

    /// Replaces the settings for source registries.
    pub(crate) fn set_upstream(&mut self, upstream: &RawUpstreamConfig) {
        for node in &mut self.nodes {
            node.upstream = upstream.clone();
        }
        self.proxy.upstream = upstream.before_fills(self.fill_no_progress);
    }

    /// Forgets the nodes that were removed, and deletes their files, which may contain credentials.
    pub(crate) fn keep_nodes(&mut self, n_nodes: usize, data: &DataDir) -> Result<(), ConfigurationError> {
        for removed in self.nodes.split_off(n_nodes) {
            remove_if_there(&data.config_file(&removed.node_name))?;
        }
        for node in &mut self.nodes {
            node.peers.truncate(n_nodes);
        }
        self.proxy.nodes.truncate(n_nodes);
        self.write(data)
    }

    /// Writes the files, each atomically.
    pub(crate) fn write(&self, data: &DataDir) -> Result<(), ConfigurationError> {
        for node in &self.nodes {
            write(data, &node.node_name, toml::to_string(node))?;
        }
        write(data, PROXY_NAME, toml::to_string(&self.proxy))
    }
}

/// Configurations may contain credentials, so only the owner may read them.
fn write(data: &DataDir, name: &str, text: Result<String, toml::ser::Error>) -> Result<(), ConfigurationError> {
    let text = text.map_err(|source| ConfigurationError::Form {
        name: name.to_owned(),
        source,
    })?;
    Ok(write_secret(&data.config_file(name), &text)?)
}
