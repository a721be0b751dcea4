//! A complete cluster of `kuik up`: cache nodes and a proxy, each a process.

mod builder;
mod faults;
mod logs;
mod stops;

use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use rustix::process::Signal;
use serde::Deserialize;
use serde_json::Value;
use tempfile::TempDir;

use crate::process::{Process, is_alive, program, signal};
use crate::small_disk::SmallDisk;
use crate::{http, wait};

pub use builder::{ClusterBuilder, is_store_mode};

/// Timeout of the start, which is an election and opening RocksDB; long enough for debug builds on a busy machine.
const READY_DEADLINE: Duration = Duration::from_secs(120);

/// Timeout for a killed process to end.
const KILLED_DEADLINE: Duration = Duration::from_secs(10);

/// Timeout for a node to stop: it transfers its leadership and finishes its responses, which takes 25 s at most.
const END_DEADLINE: Duration = Duration::from_secs(40);

const READY_FILE: &str = "ready.json";

/// The smaller sample image of `kuik up --demo`.
pub const DEMO_IMAGE: &str = "demo.kuik.local/demo/hello:1";

/// A cache node in the ready file.
#[derive(Clone, Debug, Deserialize)]
pub struct NodeStatus {
    /// Raft node id.
    pub id: Option<u64>,
    /// Process id; `None` if the node has not started yet.
    pub pid: Option<u32>,
    /// URL of the client listener, plain HTTP.
    pub url: String,
    /// URL of the admin port, with `/livez`, `/readyz` and `/metrics`.
    pub admin: String,
    pub data: PathBuf,
}

/// The proxy in the ready file.
#[derive(Clone, Debug, Deserialize)]
pub struct ProxyStatus {
    /// Process id; `None` if the proxy has not started yet.
    pub pid: Option<u32>,
    pub url: String,
    pub admin: String,
}

#[derive(Clone, Debug, Deserialize)]
struct ReadyFile {
    cluster_id: String,
    proxy: ProxyStatus,
    nodes: Vec<NodeStatus>,
    /// Empty for earlier releases.
    #[serde(default)]
    page: String,
}

/// A running cluster. Its data stays after a [`Cluster::restart`] and is deleted when this is dropped.
#[derive(Debug)]
pub struct Cluster {
    builder: ClusterBuilder,
    listen: String,
    kuik: Process,
    ready: ReadyFile,
    /// The lock of clusters with the data or the programs of an earlier release, which run one after another.
    _default_ports: Option<TcpListener>,
    // Declared before `directory`, so that the disks are unmounted before it is deleted.
    small_disks: Vec<SmallDisk>,
    directory: TempDir,
}

impl Cluster {
    /// Returns a builder with the default configuration.
    pub fn builder() -> ClusterBuilder {
        ClusterBuilder::default()
    }

    /// Returns the proxy's base URL.
    pub fn proxy_url(&self) -> &str {
        &self.ready.proxy.url
    }

    /// Returns the URL of the web page.
    pub fn page_url(&self) -> &str {
        &self.ready.page
    }

    /// Returns the prefix of `HOST/IMAGE` for pulls through the proxy: `127.0.0.1:PORT`.
    pub fn authority(&self) -> &str {
        &self.listen
    }

    /// Returns the same prefix with a host name, as in the images of pods: `localhost:PORT`.
    pub fn localhost(&self) -> String {
        let port = self.listen.rsplit_once(':').map_or("", |(_, port)| port);
        format!("localhost:{port}")
    }

    /// Returns the cluster id, which stays the same after restarts.
    pub fn id(&self) -> &str {
        &self.ready.cluster_id
    }

    /// Returns the proxy.
    pub fn proxy(&self) -> &ProxyStatus {
        &self.ready.proxy
    }

    /// Returns the cache nodes, in a fixed order.
    pub fn nodes(&self) -> &[NodeStatus] {
        &self.ready.nodes
    }

    /// Kills a node with SIGKILL and waits until it has ended.
    ///
    /// # Errors
    /// If it cannot be killed.
    pub fn kill(&self, node: usize) -> Result<()> {
        kill(self.pid(node)?)
    }

    /// Stops a node with SIGTERM, as an upgrade does, and waits until it has ended.
    ///
    /// # Errors
    /// If it does not stop.
    pub fn end(&self, node: usize) -> Result<()> {
        let pid = self.pid(node)?;
        signal(pid, Signal::TERM)?;
        wait::until(END_DEADLINE, "a node to end", || Ok((!is_alive(pid)).then_some(())))
    }

    /// Returns the program file of a running node.
    ///
    /// # Errors
    /// If the node does not run.
    pub fn program_of(&self, node: usize) -> Result<PathBuf> {
        std::fs::read_link(format!("/proc/{}/exe", self.pid(node)?)).context("read the path of a node's program")
    }

    /// Returns the data directory of the cluster.
    pub fn data(&self) -> PathBuf {
        self.directory.path().join("data")
    }

    /// Checks the data of every node with the `fsck` of the programs in a directory. For stopped clusters.
    ///
    /// # Errors
    /// If a node's data is corrupt, with the problem.
    pub fn check_states(&self, programs: &Path) -> Result<()> {
        for node in self.nodes() {
            let mut fsck = Command::new(programs.join("kuik-cache-node"));
            let output = fsck.arg("fsck").arg("--data").arg(&node.data).output();
            let output = output.context("start fsck")?;
            if !output.status.success() {
                bail!("{}: {}", node.data.display(), String::from_utf8_lossy(&output.stdout));
            }
        }
        Ok(())
    }

    /// Kills the proxy with SIGKILL and waits until it has ended.
    ///
    /// # Errors
    /// If it cannot be killed.
    pub fn kill_proxy(&self) -> Result<()> {
        kill(self.ready.proxy.pid.context("the proxy runs")?)
    }

    /// Kills the sample registry of `kuik up --demo`, whose process id is in the banner.
    ///
    /// # Errors
    /// If there is none.
    pub fn kill_demo_source(&self) -> Result<()> {
        let pid = wait::until(READY_DEADLINE, "the banner", || {
            let banner = self.kuik.log_tail();
            Ok(banner
                .lines()
                .find_map(|line| line.trim().strip_prefix("kill ")?.parse().ok()))
        })?;
        kill(pid)
    }

    /// Waits until a killed node has restarted and is ready. For clusters that restart nodes.
    ///
    /// # Errors
    /// If it is not ready in time.
    pub fn wait_restarted(&mut self, node: usize) -> Result<()> {
        self.wait_all_restarted(&[node], READY_DEADLINE)
    }

    fn wait_all_restarted(&mut self, nodes: &[usize], deadline: Duration) -> Result<()> {
        self.wait_new_processes(nodes)?;
        nodes
            .iter()
            .try_for_each(|node| self.wait_ready_within(*node, deadline))
    }

    fn wait_new_processes(&mut self, nodes: &[usize]) -> Result<()> {
        let path = self.directory.path().join(READY_FILE);
        let is_new = |ready: &ReadyFile, node: usize| {
            let pid = ready.nodes[node].pid;
            pid.is_some_and(|pid| Some(pid) != self.ready.nodes[node].pid && is_alive(pid))
        };
        self.ready = wait::until(READY_DEADLINE, "a node to restart", || {
            let ready = read_ready_file(&path)?;
            Ok(ready.filter(|ready| nodes.iter().all(|node| is_new(ready, *node))))
        })?;
        Ok(())
    }

    fn pid(&self, node: usize) -> Result<u32> {
        self.ready.nodes[node].pid.with_context(|| format!("node {node} runs"))
    }

    /// Stops the cluster. Its data stays, and it can be restarted.
    ///
    /// # Errors
    /// If it does not stop.
    pub fn stop(&mut self) -> Result<()> {
        self.kuik.stop()?;
        self.kill_all()
    }

    /// Stops the cluster and starts it again with the same data; ends a simulated power failure.
    ///
    /// # Errors
    /// If it is not ready in time.
    pub fn restart(&mut self) -> Result<()> {
        self.stop()?;
        self.small_disks.iter().try_for_each(SmallDisk::return_power)?;
        (self.kuik, self.ready) = self.builder.up(self.directory.path(), &self.listen)?;
        Ok(())
    }

    /// Restarts the cluster with another number of cache nodes.
    ///
    /// # Errors
    /// If it is not ready in time, or if `kuik up` refuses the number.
    pub fn restart_with(&mut self, nodes: u8) -> Result<()> {
        self.builder = self.builder.clone().nodes(nodes);
        self.restart()
    }

    /// Starts the stopped cluster with another number of cache nodes, and kills `kuik up` with SIGKILL this long after
    /// it has printed `text`.
    ///
    /// # Errors
    /// If it ends or does not print the text.
    pub fn start_and_kill(&self, nodes: u8, text: &str, after: Duration) -> Result<()> {
        let builder = self.builder.clone().nodes(nodes);
        let mut kuik = builder.start_kuik(self.directory.path(), &self.listen)?;
        wait::until(READY_DEADLINE, text, || {
            kuik.check()?;
            Ok(kuik.log_tail().contains(text).then_some(()))
        })?;
        std::thread::sleep(after);
        kuik.kill()
    }

    /// Kills a node with SIGKILL, without waiting until it has ended.
    ///
    /// # Errors
    /// If it does not run.
    pub fn kill_without_waiting(&self, node: usize) -> Result<()> {
        signal(self.pid(node)?, Signal::KILL)
    }

    /// Runs a `kuik` command, for example `status`, and returns its JSON output.
    ///
    /// # Errors
    /// If it fails, with its error.
    pub fn kuik(&self, arguments: &[&str]) -> Result<Value> {
        let output = self.kuik_text(&[arguments, &["--output", "json"]].concat())?;
        serde_json::from_slice(&output).context("parse kuik's output")
    }

    /// Stops the cluster, and starts it with another number of copies of each blob.
    ///
    /// # Errors
    /// If it does not stop or start.
    pub fn restart_with_copies(&mut self, copies: u8) -> Result<()> {
        self.builder = self.builder.clone().copies(copies);
        self.restart()
    }

    /// Stops the cluster, and starts it with another file of `kuik up --config`.
    ///
    /// # Errors
    /// If it does not stop or start.
    pub fn restart_with_settings(&mut self, toml: &str) -> Result<()> {
        self.builder = self.builder.clone().settings(toml);
        self.restart()
    }

    /// Runs a `kuik` command and returns its output.
    ///
    /// # Errors
    /// If it fails, with its error.
    pub fn kuik_text(&self, arguments: &[&str]) -> Result<Vec<u8>> {
        let output = self.kuik_output(arguments)?;
        if !output.status.success() {
            bail!("kuik {arguments:?}: {}", String::from_utf8_lossy(&output.stderr));
        }
        Ok(output.stdout)
    }

    /// Runs `kuik remove`, and returns its output.
    ///
    /// # Errors
    /// Unless its exit code says that an image stays.
    pub fn refused_removal(&self, images: &[&str]) -> Result<String> {
        let output = self.kuik_output(&[&["remove"], images].concat())?;
        if output.status.code() != Some(3) {
            bail!("kuik remove {images:?}: {output:?}");
        }
        Ok(String::from_utf8(output.stdout)?)
    }

    /// Runs a `kuik` command that may fail.
    ///
    /// # Errors
    /// If it does not start.
    pub fn kuik_output(&self, arguments: &[&str]) -> Result<std::process::Output> {
        // No line break may split the words that a test looks for.
        self.kuik_within(1000, arguments)
    }

    /// Runs a `kuik` command that may fail, as on a screen of this width.
    ///
    /// # Errors
    /// If it cannot be started.
    pub fn kuik_within(&self, columns: u16, arguments: &[&str]) -> Result<std::process::Output> {
        let mut kuik = Command::new(program("kuik")?);
        kuik.args(arguments).arg("--data").arg(self.data());
        kuik.env("COLUMNS", columns.to_string()).output().context("start kuik")
    }

    /// Waits until a node is ready.
    ///
    /// # Errors
    /// If it is not ready in time.
    pub fn wait_ready(&self, node: usize) -> Result<()> {
        self.wait_ready_within(node, READY_DEADLINE)
    }

    fn wait_ready_within(&self, node: usize, deadline: Duration) -> Result<()> {
        let url = format!("{}/readyz", self.ready.nodes[node].admin);
        wait::until(deadline, "a node to be ready", || {
            Ok(http::get(&url).ok().filter(|answer| answer.status == 200).map(|_| ()))
        })
    }

    fn kill_all(&self) -> Result<()> {
        for pid in self.pids() {
            if is_alive(pid) {
                signal(pid, Signal::KILL)?;
            }
            wait::until(KILLED_DEADLINE, "a process of the cluster to end", || {
                Ok((!is_alive(pid)).then_some(()))
            })?;
        }
        Ok(())
    }

    fn pids(&self) -> impl Iterator<Item = u32> {
        let nodes = self.ready.nodes.iter().map(|node| node.pid);
        nodes.chain([self.ready.proxy.pid]).flatten()
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        // A node that is paused or whose disk hangs could not stop.
        for disk in &self.small_disks {
            disk.freeze(false).ok();
        }
        for pid in self.pids().filter(|pid| is_alive(*pid)) {
            let _ = signal(pid, Signal::CONT);
        }
        if std::thread::panicking() {
            eprintln!("--- kuik up:\n{}", self.log_tail());
        }
        let _ = self.kuik.stop();
        let _ = self.kill_all();
    }
}

fn kill(pid: u32) -> Result<()> {
    signal(pid, Signal::KILL)?;
    wait::until(KILLED_DEADLINE, "a killed process to end", || {
        Ok((!is_alive(pid)).then_some(()))
    })
}

fn read_ready_file(path: &Path) -> Result<Option<ReadyFile>> {
    match std::fs::read(path) {
        Ok(bytes) => serde_json::from_slice(&bytes).map(Some).context("parse the ready file"),
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error).context("read the ready file"),
    }
}
