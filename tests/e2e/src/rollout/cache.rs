//! Cache nodes with mutual TLS and access control, as on Kubernetes, and the calls of their controller.

use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use proto::access::Role;
use proto::report::NodeStatus;
use proto::v1::control_client::ControlClient;
use testkit::free_port;
use tonic::Status;
use tonic::transport::{Channel, Endpoint};

use super::{SOURCE_HOST, WorkerSettings};
use crate::process::{PATIENT_TIMEOUTS, SHORT_TIMERS};
use crate::{CertificateAuthority, Host, Process, current_programs, http, wait};

const START_DEADLINE: Duration = Duration::from_secs(90);
const IDLE_DEADLINE: Duration = Duration::from_secs(120);
const CALL_TIMEOUT: Duration = Duration::from_secs(20);
/// A key for credentials, in base64.
const KEY: &str = "BwcHBwcHBwcHBwcHBwcHBwcHBwcHBwcHBwcHBwcHBwc=";

/// Running cache nodes.
pub struct Cache {
    directory: PathBuf,
    authority: CertificateAuthority,
    /// The section of a configuration with the source registry.
    upstream: String,
    options: CacheOptions,
    /// Whether the nodes have patient timeouts (`daemon::patience`). Earlier releases have none, and all nodes need the same.
    is_patient: bool,
    nodes: Vec<Node>,
    /// The processes, by ordinal.
    pub processes: Vec<Process>,
}

/// What a test changes about its cache nodes.
#[derive(Clone, Debug, Default)]
pub struct CacheOptions {
    /// Further lines for the top of each configuration.
    pub settings: String,
    /// Whether the nodes reclaim space sooner (`daemon::policy_timer`).
    pub has_short_timers: bool,
}

struct Node {
    host: Arc<Host>,
    registry: SocketAddr,
    grpc: SocketAddr,
    admin: SocketAddr,
}

impl Cache {
    /// Starts a cache node from `programs` on each host, and waits until all are ready.
    ///
    /// # Errors
    /// If a node does not start.
    pub fn start(directory: &Path, hosts: &[Arc<Host>], source_url: &str, programs: &Path) -> Result<Self> {
        Self::start_with(directory, hosts, source_url, programs, CacheOptions::default())
    }

    /// Does the same as [`Cache::start`], with `options`.
    ///
    /// # Errors
    /// If a node does not start.
    pub fn start_with(
        directory: &Path,
        hosts: &[Arc<Host>],
        source_url: &str,
        programs: &Path,
        options: CacheOptions,
    ) -> Result<Self> {
        write_keys(directory)?;
        let node = |host: &Arc<Host>| {
            let [registry, grpc, admin] = [(); 3].map(|()| SocketAddr::from((host.address, free_port())));
            let host = Arc::clone(host);
            Node {
                host,
                registry,
                grpc,
                admin,
            }
        };
        let mut cache = Self {
            directory: directory.to_owned(),
            authority: CertificateAuthority::create(directory)?,
            upstream: format!("[upstream.hosts.{SOURCE_HOST:?}]\nurl = {source_url:?}\n"),
            options,
            is_patient: programs == current_programs()?,
            nodes: hosts.iter().map(node).collect(),
            processes: Vec::new(),
        };
        let started = (0..hosts.len()).map(|ordinal| cache.spawn(ordinal, programs));
        cache.processes = started.collect::<Result<_>>()?;
        (0..hosts.len()).try_for_each(|ordinal| cache.wait_ready(ordinal))?;
        Ok(cache)
    }

    /// Kills a node, and starts it again from `programs`.
    ///
    /// # Errors
    /// If it does not start.
    pub fn restart(&mut self, ordinal: usize, programs: &Path) -> Result<()> {
        self.processes[ordinal].kill()?;
        self.processes[ordinal] = self.spawn(ordinal, programs)?;
        self.wait_ready(ordinal)
    }

    /// Waits until the nodes have copied all blobs, so that the replicas of one pull do not slow down the next.
    ///
    /// # Errors
    /// If that takes too long.
    pub fn wait_idle(&self) -> Result<()> {
        wait::until(IDLE_DEADLINE, "the replicas of the last pull", || {
            for ordinal in 0..self.processes.len() {
                let status = self.status(ordinal)?;
                ensure!(
                    status.fills.is_empty() && status.copies.missing == 0,
                    "node {ordinal} is copying"
                );
            }
            Ok(Some(()))
        })
    }

    /// Returns the status of a node.
    ///
    /// # Errors
    /// If the node has none.
    pub fn status(&self, ordinal: usize) -> Result<NodeStatus> {
        Ok(serde_json::from_str(&self.document(ordinal, "status")?)?)
    }

    fn wait_ready(&mut self, ordinal: usize) -> Result<()> {
        wait::until(START_DEADLINE, "a cache node to be ready", || {
            self.processes[ordinal].check()?;
            Ok(self.document(ordinal, "readyz").ok().map(drop))
        })
    }

    fn spawn(&self, ordinal: usize, programs: &Path) -> Result<Process> {
        let peers = self.nodes.iter().enumerate().map(|(ordinal, Node { registry, grpc, admin, .. })| {
            format!("[[peers]]\nordinal = {ordinal}\nregistry = 'https://{registry}'\ngrpc = 'https://{grpc}'\nadmin = 'http://{admin}'\n")
        });
        let (
            Node {
                host,
                registry,
                grpc,
                admin,
            },
            name,
        ) = (&self.nodes[ordinal], format!("cache-{ordinal}"));
        let (data, keys) = (self.directory.join(&name), self.directory.join("keys"));
        let text = format!(
            "ordinal = {ordinal}\ndata_dir = {data:?}\nallow_genesis = true\n\
             listen = {{ registry = '{registry}', grpc = '{grpc}', admin = '{admin}' }}\n\
             access = {{ enforce = true, keys_dir = {keys:?} }}\n{}\n{}{}{}",
            self.options.settings,
            peers.collect::<String>(),
            self.authority.issue(Role::CacheNode, &name, host.address)?,
            self.upstream,
        );
        fs::write(data.with_extension("toml"), text).context("write a configuration")?;
        let mut command = Command::new(programs.join("kuik-cache-node"));
        command.arg("--config").arg(data.with_extension("toml"));
        command.envs(self.is_patient.then_some(PATIENT_TIMEOUTS));
        command.envs(self.options.has_short_timers.then_some(SHORT_TIMERS));
        // Without keys, the client of an object store would look for them at a metadata service.
        command.envs(["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"].map(|name| (name, "unchecked")));
        host.enter(|| Process::start(&mut command, &data.with_extension("log")))?
    }

    /// Returns the settings of a worker of this cache, with the current programs.
    ///
    /// # Errors
    /// If its certificate cannot be written.
    pub fn worker(&self, name: &str, host: &Arc<Host>, fan_out: Option<u8>) -> Result<WorkerSettings> {
        let nodes = self.nodes.iter().enumerate();
        let nodes = nodes.map(|(ordinal, node)| {
            format!(
                "[[nodes]]\nordinal = {ordinal}\nregistry = 'https://{}'\n",
                node.registry
            )
        });
        let tls = self.authority.issue(Role::Proxy, name, host.address)?;
        Ok(WorkerSettings {
            name: name.to_owned(),
            host: Arc::clone(host),
            directory: self.directory.clone(),
            programs: current_programs()?,
            configuration: nodes.collect::<String>() + &tls + &self.upstream,
            fan_out,
            content_store: None,
            is_unreachable: false,
            is_patient: false,
        })
    }

    /// Serves the web page of this cache, and returns its process and its URL.
    ///
    /// # Errors
    /// If it does not start.
    pub fn serve_page(&self) -> Result<(Process, String)> {
        let node = |(
            ordinal,
            Node {
                registry, grpc, admin, ..
            },
        ): (usize, &Node)| {
            let listen = format!("client = '{registry}', registry = '{registry}', grpc = '{grpc}', admin = '{admin}'");
            format!("[[nodes]]\nordinal = {ordinal}\nlisten = {{ {listen} }}\n")
        };
        let (nodes, address) = (
            self.nodes.iter().enumerate().map(node),
            format!("127.0.0.1:{}", free_port()),
        );
        // `kuik page` finds the nodes in the file of `kuik up`, and does not use its proxy for reading.
        let proxy = format!("proxy = {{ listen = ['{address}'], admin = '{address}' }}");
        fs::write(
            self.directory.join("cluster.toml"),
            format!("format = 1\n{proxy}\n{}", nodes.collect::<String>()),
        )?;
        let mut command = Command::new(current_programs()?.join("kuik"));
        command
            .args(["page", "--listen", &address, "--data"])
            .arg(&self.directory);
        let (process, url) = (
            Process::start(&mut command, &self.directory.join("page.log"))?,
            format!("http://{address}"),
        );
        wait::until(START_DEADLINE, "the page", || http::get_bytes(&url).map(Some))
            .with_context(|| process.log_tail())?;
        Ok((process, url))
    }

    /// Returns a document of a node's admin port.
    ///
    /// # Errors
    /// If the node does not have it.
    pub fn document(&self, ordinal: usize, name: &str) -> Result<String> {
        let Node { host, admin, .. } = &self.nodes[ordinal];
        Ok(String::from_utf8(
            host.enter(|| http::get_bytes(&format!("http://{admin}/{name}")))??,
        )?)
    }

    /// Calls a node as the controller does.
    ///
    /// # Errors
    /// If the call fails.
    pub fn call<T: Send>(
        &self,
        ordinal: usize,
        send: impl AsyncFnOnce(ControlClient<Channel>) -> Result<tonic::Response<T>, Status> + Send,
    ) -> Result<T> {
        let node = &self.nodes[ordinal];
        let endpoint = Endpoint::from_shared(format!("https://{}", node.grpc))?.timeout(CALL_TIMEOUT);
        let endpoint = endpoint.tls_config(self.authority.controller()?)?;
        node.host.enter(|| {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
            runtime.block_on(async { Ok(send(ControlClient::new(endpoint.connect().await?)).await?.into_inner()) })
        })?
    }
}

/// Writes a key for credentials into a new directory in `directory`, and returns its path.
///
/// # Errors
/// If a file cannot be written.
pub fn write_keys(directory: &Path) -> Result<PathBuf> {
    let keys = directory.join("keys");
    fs::create_dir_all(&keys)?;
    fs::write(keys.join("k1"), KEY)?;
    fs::write(keys.join("active"), "k1")?;
    Ok(keys)
}

impl Drop for Cache {
    fn drop(&mut self) {
        for process in &mut self.processes {
            // Nodes that are told to stop wait for one another. This only fails if the system refuses.
            let _ = process.kill();
        }
    }
}
