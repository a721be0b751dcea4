//! The configuration files of cache nodes and the proxy. They only use keys that the first release knows too, if it
//! takes part in the run.

use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};

pub(crate) use e2e::rollout::SOURCE_HOST;

/// Plain HTTP, for health checks and reports.
pub(crate) const ADMIN_PORT: u16 = 8080;
/// The proxy's port on its host's loopback address.
pub(crate) const PROXY_PORT: u16 = 7439;

/// The host of the private image.
pub(crate) const PRIVATE_HOST: &str = "private.test";
/// A second name of the source registry. Its parent cache is the cluster's own first node, so it forms a loop, and has the
/// faults of that node.
pub(crate) const LOOPED_HOST: &str = "looped.test";
/// The nodes take a snapshot about every ten seconds, so that faults meet snapshots, and a new disk needs one.
const SNAPSHOT_ENTRIES: u32 = 100;

/// A leader deletes objects only after a third of this time, which must be shorter than the time between most elections.
const OWNER_TIMEOUT_SECONDS: u32 = 30;

pub(crate) const REGISTRY_PORT: u16 = 5000;
pub(crate) const GRPC_PORT: u16 = 5001;
pub(crate) const SHARED_PORT: u16 = 5003;

/// Longest time that a node may take to leave the cluster, or to wait for others that stop at the same time: they return one
/// after the other, and copy all images, on a busy machine.
pub(crate) const LEAVE_SECONDS: u64 = 150;

/// The parts that all configurations have in common.
#[derive(Clone, Debug)]
pub(crate) struct Addresses {
    /// The cache nodes by ordinal.
    pub(crate) nodes: Vec<Ipv4Addr>,
    /// The base URL of the source registry.
    pub(crate) source: String,
    /// The base URL of its mirror, if it has one.
    pub(crate) mirror: Option<String>,
    /// The base URL of the registry with the private image, and the directory with the key for its login.
    pub(crate) private: Option<(String, PathBuf)>,
    /// The URL of the object store.
    pub(crate) store: Option<String>,
    /// Whether nodes leave the cluster when they are removed, and stop in turn, as if their disks were lost with them. Those
    /// of the first release can do neither.
    pub(crate) can_leave: bool,
    pub(crate) quota_bytes: Option<u64>,
}

impl Addresses {
    /// Returns the configuration of a cache node. Like the chart's, it always allows a new cluster.
    pub(crate) fn node_config(&self, ordinal: usize, data: &Path, copies: usize, tls: &str) -> String {
        let (address, data) = (self.nodes[ordinal], data.display());
        let peers = self.nodes.iter().enumerate().map(|(ordinal, address)| {
            format!(
                "[[peers]]\nordinal = {ordinal}\ngrpc = \"https://{address}:{GRPC_PORT}\"\n\
                 registry = \"https://{address}:{REGISTRY_PORT}\"\nadmin = \"http://{address}:{ADMIN_PORT}\"\n"
            )
        });
        let leave = if self.can_leave {
            format!("leave_seconds = {LEAVE_SECONDS}\nkeeps_disk = false\nsnapshot_entries = {SNAPSHOT_ENTRIES}\n")
        } else {
            String::new()
        };
        let access = self
            .private
            .iter()
            .map(|(_, keys)| format!("access = {{ enforce = true, keys_dir = {keys:?} }}\n"));
        let store = self.store.iter().map(|url| {
            format!("object_store = {{ url = {url:?}, owner_timeout_seconds = {OWNER_TIMEOUT_SECONDS} }}\n")
        });
        let quota = self.quota_bytes.map(|bytes| format!("storage.quota_bytes = {bytes}\n"));
        let optional: String = access.chain(store).chain(quota).collect();
        format!(
            "{leave}{optional}node_name = \"node-{ordinal}\"\nordinal = {ordinal}\ndata_dir = \"{data}\"\ncopies = {copies}\n\
             allow_genesis = true\n[listen]\nregistry = \"{address}:{REGISTRY_PORT}\"\ngrpc = \"{address}:{GRPC_PORT}\"\n\
             admin = \"{address}:{ADMIN_PORT}\"\n{}{tls}{}",
            peers.collect::<String>(),
            self.upstream() + &self.share(address)
        )
    }

    fn share(&self, address: Ipv4Addr) -> String {
        if self.private.is_none() {
            return String::new();
        }
        format!(
            "[share]\nlisten = '{address}:{SHARED_PORT}'\nregistries = ['{LOOPED_HOST}', '{PRIVATE_HOST}']\n\
             anonymous = true\nplain_http = true\n\
             [upstream.parent]\nurl = 'http://{}:{SHARED_PORT}'\nregistries = ['{LOOPED_HOST}']\n",
            self.nodes[0]
        )
    }

    /// Returns the configuration of the proxy. Two proxies may share its port, so that a new one can take over.
    pub(crate) fn proxy_config(&self, admin: &str, tls: &str) -> String {
        format!(
            "listen = [\"127.0.0.1:{PROXY_PORT}\"]\nadmin = \"{admin}\"\nreuse_port = true\n\
             limits = {{ drain_seconds = 15 }}\n{}",
            self.proxy_links(tls)
        )
    }

    /// Returns the sections of a proxy's configuration with the cache nodes, its certificate and the source registry.
    pub(crate) fn proxy_links(&self, tls: &str) -> String {
        let nodes = self.nodes.iter().enumerate().map(|(ordinal, address)| {
            format!("[[nodes]]\nordinal = {ordinal}\nregistry = \"https://{address}:{REGISTRY_PORT}\"\n")
        });
        nodes.collect::<String>() + tls + &self.upstream()
    }

    fn upstream(&self) -> String {
        let of_prefix = format!("{SOURCE_HOST}/moved/*={SOURCE_HOST}/legacy/*");
        let mirrors = self
            .mirror
            .as_ref()
            .map(|url| format!("mirrors = [{url:?}, {of_prefix:?}]\n"));
        let (url, mirrors) = (&self.source, mirrors.unwrap_or_default());
        let private = self
            .private
            .iter()
            .map(|(url, _)| format!("[upstream.hosts.{PRIVATE_HOST:?}]\nurl = {url:?}\n"));
        format!(
            "[upstream.hosts.\"{SOURCE_HOST}\"]\nurl = \"{url}\"\n{mirrors}\
             [upstream.hosts.\"{LOOPED_HOST}\"]\nurl = \"{url}\"\n{}",
            private.collect::<String>()
        )
    }
}
