//! Configures and starts a cluster.

use std::ffi::OsString;
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use proto::object_store::Home;
use testkit::{PortRange, free_port};

use super::{Cluster, READY_DEADLINE, READY_FILE, ReadyFile, read_ready_file};
use crate::process::{PATIENT_TIMEOUTS, Process, SHORT_TIMERS, program};
use crate::small_disk::{Kind, SmallDisk};
use crate::{StoreServer, wait};

/// The port that a cluster listens on as a lock while it uses the default ports of `kuik up`. An archive contains such
/// ports, and earlier releases choose no others.
const DEFAULT_PORTS_LOCK: &str = "127.0.0.1:9999";

/// Timeout for that lock, which each of a few tests holds for minutes.
const LOCK_DEADLINE: Duration = Duration::from_secs(1800);

/// Whether `KUIK_E2E_BLOBS` gives every new cluster an object store.
pub fn is_store_mode() -> bool {
    std::env::var_os("KUIK_E2E_BLOBS").is_some_and(|blobs| blobs == "store")
}

/// Where a small disk is mounted.
#[derive(Clone, Copy, Debug)]
enum Volume {
    OfNode(usize),
    Shared,
}

/// The configuration of a cluster.
#[derive(Clone, Debug)]
pub struct ClusterBuilder {
    nodes: u8,
    copies: Option<u8>,
    restart: bool,
    is_about_failover: bool,
    upstreams: Vec<(String, String)>,
    arguments: Vec<String>,
    settings: Option<String>,
    small_disks: Vec<(Volume, u64, Kind)>,
    programs: Option<PathBuf>,
    data: Option<PathBuf>,
    variables: Vec<(&'static str, OsString)>,
    /// Where the blobs are if `KUIK_E2E_BLOBS` is `store`.
    home: Home,
    store: Option<Arc<StoreServer>>,
    ports: Arc<PortRange>,
}

impl Default for ClusterBuilder {
    fn default() -> Self {
        Self {
            nodes: 3,
            copies: None,
            restart: false,
            is_about_failover: false,
            upstreams: Vec::new(),
            arguments: Vec::new(),
            settings: None,
            small_disks: Vec::new(),
            programs: None,
            data: None,
            variables: Vec::new(),
            home: Home::Store,
            store: None,
            ports: Arc::new(PortRange::reserve()),
        }
    }
}

impl ClusterBuilder {
    /// Sets the number of cache nodes (default 3).
    #[must_use]
    pub fn nodes(mut self, nodes: u8) -> Self {
        self.nodes = nodes;
        self
    }

    /// Sets the number of copies of each blob.
    #[must_use]
    pub fn copies(mut self, copies: u8) -> Self {
        self.copies = Some(copies);
        self
    }

    /// Sets whether nodes that end are restarted (default no).
    #[must_use]
    pub fn restart(mut self, restart: bool) -> Self {
        self.restart = restart;
        self
    }

    /// Gives the cluster the real timeouts instead of patient ones (`daemon::patience`), for a test that kills or pauses nodes.
    ///
    /// The options that only such tests use imply this one: `restart`, `programs`, `kill_points`, small disks and existing
    /// data. A patient cluster also gets the real timeouts when it is started again.
    #[must_use]
    pub fn failover(mut self) -> Self {
        self.is_about_failover = true;
        self
    }

    /// Sets the source registry for the images of `host`.
    #[must_use]
    pub fn upstream(mut self, host: &str, url: &str) -> Self {
        self.upstreams.push((host.to_owned(), url.to_owned()));
        self
    }

    /// Adds an argument of `kuik up`.
    #[must_use]
    pub fn argument(mut self, argument: &str) -> Self {
        self.arguments.push(argument.to_owned());
        self
    }

    /// Sets the content of the file of `kuik up --config`.
    #[must_use]
    pub fn settings(mut self, toml: &str) -> Self {
        self.settings = Some(toml.to_owned());
        self
    }

    /// Gives a node its own volume of this size. Needs root.
    #[must_use]
    pub fn small_disk(mut self, node: usize, bytes: u64) -> Self {
        self.small_disks.push((Volume::OfNode(node), bytes, Kind::Memory));
        self
    }

    /// Puts all nodes on one volume of this size. Needs root.
    #[must_use]
    pub fn shared_disk(mut self, bytes: u64) -> Self {
        self.small_disks.push((Volume::Shared, bytes, Kind::Memory));
        self
    }

    /// Puts all nodes on one volume of this size that can simulate a power failure. Needs root.
    #[must_use]
    pub fn shared_power(mut self, bytes: u64) -> Self {
        self.small_disks.push((Volume::Shared, bytes, Kind::OnDisk));
        self
    }

    /// Gives a node, except the first one, its own volume that can hang and fail. Needs root.
    #[must_use]
    pub fn own_disk(mut self, node: usize, bytes: u64) -> Self {
        self.small_disks.push((Volume::OfNode(node), bytes, Kind::OnDisk));
        self
    }

    /// Sets the directory of the programs, also for later restarts. By default these are the current version's.
    #[must_use]
    pub fn programs(mut self, directory: &Path) -> Self {
        self.programs = Some(directory.to_owned());
        self
    }

    /// Starts with the data of an earlier cluster: a `tar.gz` of its data directory.
    #[must_use]
    pub fn data(mut self, archive: &Path) -> Self {
        self.data = Some(archive.to_owned());
        self
    }

    /// Lets the nodes die at the points that have a file in this directory (`daemon::kill_point`).
    #[must_use]
    pub fn kill_points(self, directory: &Path) -> Self {
        self.failover().variable("KUIK_KILL_POINTS", directory)
    }

    /// Lets the nodes reclaim space and report stuck images sooner (`daemon::policy_timer`).
    #[must_use]
    pub fn short_timers(self) -> Self {
        let (name, value) = SHORT_TIMERS;
        self.variable(name, value)
    }

    /// Replaces the system's CAs by those in a file.
    #[must_use]
    pub fn system_cas(self, file: &Path) -> Self {
        self.variable("SSL_CERT_FILE", file)
    }

    /// Sets an environment variable of `kuik up`.
    #[must_use]
    pub fn variable(mut self, name: &'static str, value: impl Into<OsString>) -> Self {
        self.variables.push((name, value.into()));
        self
    }

    /// Keeps the usual copies on the nodes also if `KUIK_E2E_BLOBS` is `store`, for tests that count them.
    #[must_use]
    pub fn with_copies(mut self) -> Self {
        self.home = Home::Both;
        self
    }

    /// Starts the cluster and waits until pulls work. If `KUIK_E2E_BLOBS` is `store`, a new cluster of this version
    /// gets an object store, unless its settings have one.
    ///
    /// # Errors
    /// If it is not ready in time, with the end of its output.
    pub fn start(mut self) -> Result<Cluster> {
        let is_new = self.programs.is_none() && self.data.is_none();
        let has_store = self
            .settings
            .as_ref()
            .is_some_and(|toml| toml.contains("[object_store]"));
        if is_new && !has_store && is_store_mode() {
            self.store = Some(Arc::new(StoreServer::start()?));
        }
        let directory = tempfile::tempdir().context("create a data directory")?;
        if let Some(archive) = &self.data {
            unpack(archive, &directory.path().join("data"))?;
        }
        let lock = || Ok(Some(TcpListener::bind(DEFAULT_PORTS_LOCK)?));
        let lock = (!is_new).then(|| wait::until(LOCK_DEADLINE, "the default ports", lock));
        let default_ports = lock.transpose()?;
        let listen = format!("127.0.0.1:{}", free_port());
        let small_disks = self.mount_small_disks(directory.path())?;
        self.is_about_failover |= self.restart || !is_new || !small_disks.is_empty();
        let (kuik, ready) = self.up(directory.path(), &listen)?;
        // Every later start is a restart, which needs an election.
        self.is_about_failover = true;
        Ok(Cluster {
            builder: self,
            directory,
            listen,
            kuik,
            ready,
            _default_ports: default_ports,
            small_disks,
        })
    }

    fn mount_small_disks(&self, directory: &Path) -> Result<Vec<SmallDisk>> {
        let data = directory.join("data");
        let mount = |(volume, bytes, kind): &(Volume, u64, Kind)| match volume {
            Volume::Shared => SmallDisk::mount(&data, *bytes, *kind),
            Volume::OfNode(node) => SmallDisk::mount(&data.join(format!("node-{node}")), *bytes, *kind),
        };
        self.small_disks.iter().map(mount).collect()
    }

    /// Runs `kuik up` with the data in `directory` and waits until pulls work.
    pub(super) fn up(&self, directory: &Path, listen: &str) -> Result<(Process, ReadyFile)> {
        let mut kuik = self.start_kuik(directory, listen)?;
        let ready_file = directory.join(READY_FILE);
        let ready = wait::until(READY_DEADLINE, "kuik up to be ready", || {
            kuik.check()?;
            read_ready_file(&ready_file)
        });
        match ready {
            Ok(ready) => Ok((kuik, ready)),
            Err(error) => Err(error.context(kuik.log_tail())),
        }
    }

    /// Runs `kuik up` with the data in `directory`.
    pub(super) fn start_kuik(&self, directory: &Path, listen: &str) -> Result<Process> {
        let ready_file = directory.join(READY_FILE);
        if ready_file.exists() {
            std::fs::remove_file(&ready_file).context("remove the old ready file")?;
        }
        let mut command = match &self.programs {
            Some(programs) => Command::new(programs.join("kuik")),
            None => Command::new(program("kuik")?),
        };
        command.envs(self.programs.iter().map(|programs| ("KUIK_BIN_DIR", programs)));
        command.env("KUIK_PORTS", self.ports.to_string());
        if !self.is_about_failover {
            command.envs([PATIENT_TIMEOUTS]);
        }
        command.envs(self.variables.iter().cloned());
        command.args(["up", "--listen", listen, "--nodes", &self.nodes.to_string()]);
        command
            .arg("--data")
            .arg(directory.join("data"))
            .arg("--ready-file")
            .arg(&ready_file);
        if let Some(copies) = self.copies {
            command.args(["--copies", &copies.to_string()]);
        }
        if !self.restart {
            command.arg("--no-restart");
        }
        for (host, url) in &self.upstreams {
            command.arg("--upstream").arg(format!("{host}={url}"));
        }
        let mut settings = self.settings.clone();
        if let Some(store) = &self.store {
            command.envs(store.keys());
            let section = format!(
                "\n[object_store]\nurl = {:?}\nhome = \"{}\"\nowner_timeout_seconds = 12\n",
                store.url("cache"),
                self.home
            );
            settings.get_or_insert_default().push_str(&section);
        }
        if let Some(settings) = settings {
            let file = directory.join("settings.toml");
            std::fs::write(&file, settings).context("write the settings")?;
            command.arg("--config").arg(file);
        }
        command.args(&self.arguments);
        Process::start(&mut command, &directory.join("kuik.log"))
    }
}

fn unpack(archive: &Path, directory: &Path) -> Result<()> {
    std::fs::create_dir(directory).context("create a data directory")?;
    let mut tar = Command::new("tar");
    tar.args(["--extract", "--gzip", "--file"]).arg(archive);
    let status = tar.arg("--directory").arg(directory).status().context("start tar")?;
    ensure!(status.success(), "unpack {}: {status}", archive.display());
    Ok(())
}
