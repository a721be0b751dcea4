//! The machines of a run: cache nodes with their disks, the source registry, and the host of the proxy and the object store.
//!
//! Everything here can be shared between threads. The processes of kuik belong to the [`crate::processes::Processes`].

use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result};
use e2e::imitation::Imitation;
use e2e::rollout::write_keys;
use e2e::{CertificateAuthority, Host, SmallDisk, http};
use proto::access::Role;
use proto::report::{ImagesReport, NodeStatus};
use serde::de::DeserializeOwned;
use tonic::transport::ClientTlsConfig;

use crate::configuration::{ADMIN_PORT, Addresses};
use crate::options::Options;
use crate::source::Source;

/// All images of a run, the databases and the ballast file fit, and a copy of it in memory is small.
const DISK_BYTES: u64 = 640 * 1024 * 1024;

/// The quota of a cache that is kept full.
const FULL_QUOTA_BYTES: u64 = 320 << 20;

/// Maximum number of copies of each blob.
const COPIES_MAX: usize = 3;

/// Timeout for a node's reports, which come from its memory. A paused node never answers.
const REPORT_TIMEOUT: Duration = Duration::from_secs(2);
/// Timeout for the list of images, which a node reads from its state. A long run has hundreds of images.
const LIST_TIMEOUT: Duration = Duration::from_secs(10);

const SOURCE_ADDRESS: Ipv4Addr = Ipv4Addr::new(10, 90, 0, 2);
const PROXY_ADDRESS: Ipv4Addr = Ipv4Addr::new(10, 90, 0, 3);
const FIRST_NODE_ADDRESS: Ipv4Addr = Ipv4Addr::new(10, 90, 0, 10);

/// Admin ports of the proxy. The next process uses the other one, because both run during a handover.
pub(crate) const PROXY_ADMIN_PORTS: [u16; 2] = [8080, 8081];

/// The machines of a run.
pub(crate) struct Site {
    pub(crate) directory: PathBuf,
    pub(crate) nodes: Vec<NodeMachine>,
    pub(crate) proxy: Arc<Host>,
    /// The proxy's configurations, one per port in [`PROXY_ADMIN_PORTS`].
    pub(crate) proxy_configs: [PathBuf; 2],
    /// The part of a configuration that all proxies have in common.
    pub(crate) proxy_links: String,
    pub(crate) source: Source,
    pub(crate) store: Option<Imitation>,
    /// The environment of kuik's processes.
    pub(crate) variables: Vec<(&'static str, String)>,
    /// The identity for calls of a controller.
    pub(crate) controller: ClientTlsConfig,
}

/// The machine of a cache node.
#[derive(Debug)]
pub(crate) struct NodeMachine {
    pub(crate) host: Host,
    pub(crate) config: PathBuf,
    pub(crate) data: PathBuf,
    disk: SmallDisk,
}

impl Site {
    /// Creates the machines, without processes of kuik. In a run with the first release, the nodes neither leave the
    /// cluster, nor stop in turn, nor use a mirror, nor have a private image.
    pub(crate) fn create(directory: &Path, options: &Options) -> Result<Self> {
        let (n_nodes, seed, is_current) = (options.nodes, options.seed, !options.upgrade);
        Host::create_bridge()?;
        let source = Source::start(
            Host::create("source", SOURCE_ADDRESS, directory)?,
            seed,
            options.is_full(),
        )?;
        let proxy = Arc::new(Host::create("proxy", PROXY_ADDRESS, directory)?);
        let store = options
            .object_store
            .then(|| proxy.enter(|| Imitation::start_at(PROXY_ADDRESS, |_| None)));
        let (store, keys) = (store.transpose()?, write_keys(directory)?);
        let first = u32::from(FIRST_NODE_ADDRESS);
        let addresses = Addresses {
            nodes: (first..).take(n_nodes).map(Ipv4Addr::from).collect(),
            source: source.url(),
            mirror: is_current.then(|| source.mirror_url()),
            private: is_current.then(|| (source.private_url(), keys)),
            store: store
                .as_ref()
                .map(|store| format!("s3://images/kuik?endpoint={}", store.endpoint)),
            can_leave: is_current,
            quota_bytes: options.is_full().then_some(FULL_QUOTA_BYTES),
        };
        let authority = CertificateAuthority::create(directory)?;
        let node = |ordinal: usize| -> Result<NodeMachine> {
            let (name, address) = (format!("node-{ordinal}"), addresses.nodes[ordinal]);
            let data = directory.join(&name);
            let disk = SmallDisk::create(&data, DISK_BYTES)?;
            let tls = authority.issue(Role::CacheNode, &name, address)?;
            let text = addresses.node_config(ordinal, &data, n_nodes.min(COPIES_MAX), &tls);
            Ok(NodeMachine {
                host: Host::create(&name, address, directory)?,
                config: write_config(directory, &name, &text)?,
                data,
                disk,
            })
        };
        let tls = authority.issue(Role::Proxy, "proxy", PROXY_ADDRESS)?;
        let proxy_config = |port: u16| {
            let text = addresses.proxy_config(&format!("{PROXY_ADDRESS}:{port}"), &tls);
            write_config(directory, &format!("proxy-{port}"), &text)
        };
        Ok(Self {
            directory: directory.to_owned(),
            nodes: (0..n_nodes).map(node).collect::<Result<_>>()?,
            proxy_configs: [proxy_config(PROXY_ADMIN_PORTS[0])?, proxy_config(PROXY_ADMIN_PORTS[1])?],
            proxy_links: addresses.proxy_links(&tls),
            proxy,
            source,
            store,
            variables: variables(options),
            controller: authority.controller()?,
        })
    }

    /// Returns the number of copies of each blob.
    pub(crate) fn n_copies(&self) -> usize {
        self.nodes.len().min(COPIES_MAX)
    }

    /// Returns all hosts.
    pub(crate) fn hosts(&self) -> impl Iterator<Item = &Host> {
        let nodes = self.nodes.iter().map(|node| &node.host);
        nodes.chain([&*self.proxy, &self.source.host])
    }
}

impl NodeMachine {
    pub(crate) fn disk(&self) -> &SmallDisk {
        &self.disk
    }

    /// Replaces the disk by an empty one. No process may use it.
    pub(crate) fn replace_disk(&self) -> Result<()> {
        self.disk.replace(DISK_BYTES)
    }

    pub(crate) fn status(&self) -> Result<NodeStatus> {
        self.report("status", REPORT_TIMEOUT)
    }

    pub(crate) fn images(&self) -> Result<ImagesReport> {
        self.report("images", LIST_TIMEOUT)
    }

    /// Checks that the node says that it is ready, and knows a leader. The error has the node's own reason.
    pub(crate) fn check_ready(&self) -> Result<()> {
        let name = &self.host.name;
        self.ask("readyz", REPORT_TIMEOUT)
            .with_context(|| format!("{name} is not ready"))?;
        self.status()?.leader.with_context(|| format!("{name} has no leader"))?;
        Ok(())
    }

    fn report<T: DeserializeOwned>(&self, document: &str, timeout: Duration) -> Result<T> {
        serde_json::from_slice(&self.ask(document, timeout)?).with_context(|| format!("parse a node's {document}"))
    }

    /// Requests a document on the node's own host, so that partitions have no effect.
    fn ask(&self, document: &str, timeout: Duration) -> Result<Vec<u8>> {
        let url = format!("http://{}:{ADMIN_PORT}/{document}", self.host.address);
        self.host.enter(|| http::get_bytes_within(timeout, &url))?
    }
}

fn variables(options: &Options) -> Vec<(&'static str, String)> {
    let keys = ["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"].map(|name| (name, "unchecked".to_owned()));
    let defect = options.defect.clone().map(|name| (daemon::defect::VARIABLE, name));
    // Otherwise every image would be in use for ten minutes.
    let timers = options.is_full().then(|| ("KUIK_SHORT_TIMERS", "1".to_owned()));
    keys.into_iter().chain(defect).chain(timers).collect()
}

fn write_config(directory: &Path, name: &str, text: &str) -> Result<PathBuf> {
    let path = directory.join(format!("{name}.toml"));
    std::fs::write(&path, text).context("write a configuration")?;
    Ok(path)
}
