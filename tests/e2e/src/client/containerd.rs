//! A separate containerd, controlled with `ctr`.

use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result};

use super::{Names, Pulled, installed, run};
use crate::process::Process;
use crate::wait;

/// Timeout of the start, which takes less than a second on an idle machine.
const START_DEADLINE: Duration = Duration::from_secs(30);

/// Plugins that need devices, networks or mounts, which the tests do not use.
const DISABLED_PLUGINS: &str = r#"["io.containerd.grpc.v1.cri", "io.containerd.snapshotter.v1.aufs",
  "io.containerd.snapshotter.v1.btrfs", "io.containerd.snapshotter.v1.devmapper", "io.containerd.snapshotter.v1.zfs",
  "io.containerd.internal.v1.opt", "io.containerd.internal.v1.tracing", "io.containerd.tracing.processor.v1.otlp",
  "io.containerd.nri.v1.nri"]"#;

/// The snapshotter of the tests, which works on every file system.
const NATIVE: &str = "native";

/// A running containerd with an empty store.
#[derive(Debug)]
pub struct Containerd {
    names: Names,
    /// The directory of `containerd` and `ctr`; empty for those in the `PATH`.
    programs: PathBuf,
    socket: PathBuf,
    snapshotter: &'static str,
    _process: Process,
}

impl Containerd {
    /// Starts a daemon that stores everything below `store`. Needs root.
    ///
    /// # Errors
    /// If it does not respond in time, with the end of its log.
    pub fn start(store: &Path) -> Result<Self> {
        Self::start_with(&Names::default(), store)
    }

    /// As [`Containerd::start`], with another hosts file.
    ///
    /// # Errors
    /// As [`Containerd::start`].
    pub fn start_with(names: &Names, store: &Path) -> Result<Self> {
        Self::start_from(PathBuf::new(), names, store)
    }

    /// As [`Containerd::start`], but as fast as on a Kubernetes node: containerd 2 with overlayfs.
    ///
    /// # Errors
    /// As [`Containerd::start`].
    pub fn start_with_overlayfs(store: &Path) -> Result<Self> {
        Self::spawn(installed("KUIK_CONTAINERD")?, &Names::default(), store, "overlayfs")
    }

    pub(super) fn start_from(programs: PathBuf, names: &Names, store: &Path) -> Result<Self> {
        Self::spawn(programs, names, store, NATIVE)
    }

    fn spawn(programs: PathBuf, names: &Names, store: &Path, snapshotter: &'static str) -> Result<Self> {
        let socket = Self::socket(store);
        let config = store.join("config.toml");
        std::fs::write(&config, configuration(store, &socket, snapshotter))
            .context("write containerd's configuration")?;
        let mut command = names.command(programs.join("containerd"));
        command.arg("--config").arg(&config);
        let mut process = Process::start(&mut command, &store.join("containerd.log"))?;
        wait::until(START_DEADLINE, "containerd to respond", || {
            process.check()?;
            Ok(run(Command::new(programs.join("ctr"))
                .arg("--address")
                .arg(&socket)
                .arg("version"))
            .ok())
        })?;
        Ok(Self {
            names: names.clone(),
            programs,
            socket,
            snapshotter,
            _process: process,
        })
    }

    /// Returns the socket of a daemon with this `store`.
    pub fn socket(store: &Path) -> PathBuf {
        store.join("containerd.sock")
    }

    /// Returns the content store of a daemon with this `store`.
    pub fn content_store(store: &Path) -> PathBuf {
        store.join("root/io.containerd.content.v1.content")
    }

    /// Fetches all platforms of `image`; `options` of `ctr` configure the connection to the registry.
    ///
    /// # Errors
    /// If `ctr` fails.
    pub fn fetch(&self, image: &str, options: &[&str]) -> Result<Pulled> {
        run(self
            .ctr()
            .args(["content", "fetch", "--all-platforms"])
            .args(options)
            .arg(image))?;
        self.contents(image)
    }

    /// Pulls this machine's platform of `image` and unpacks it, as the kubelet does: through the mirrors that the
    /// `hosts.toml` files in `hosts` name for the image's registry.
    ///
    /// # Errors
    /// If `ctr` fails.
    pub fn pull_by_mirror(&self, image: &str, hosts: &Path) -> Result<Pulled> {
        self.pull_without_listing(image, hosts)?;
        self.contents(image)
    }

    /// As [`Containerd::pull_by_mirror`], for callers that measure the time.
    ///
    /// # Errors
    /// If `ctr` fails.
    pub fn pull_without_listing(&self, image: &str, hosts: &Path) -> Result<()> {
        self.run_pull(image, &["--hosts-dir".as_ref(), hosts.as_ref()])
    }

    pub(super) fn pull(&self, image: &str, options: &[&OsStr]) -> Result<Pulled> {
        self.run_pull(image, options)?;
        self.contents(image)
    }

    fn run_pull(&self, image: &str, options: &[&OsStr]) -> Result<()> {
        let pull = ["image", "pull", "--snapshotter", self.snapshotter];
        run(self.ctr().args(pull).args(options).arg(image)).map(drop)
    }

    fn contents(&self, image: &str) -> Result<Pulled> {
        let listed = run(self.ctr().args(["image", "ls", &format!("name=={image}")]))?;
        let listed = String::from_utf8_lossy(&listed.stdout).into_owned();
        let top = listed.split_whitespace().find(|word| word.starts_with("sha256:"));
        let top = top
            .with_context(|| format!("no digest of {image} in {listed:?}"))?
            .to_owned();
        let digests = run(self.ctr().args(["content", "ls", "--quiet"]))?;
        let all: BTreeSet<String> = String::from_utf8_lossy(&digests.stdout)
            .split_whitespace()
            .map(str::to_owned)
            .collect();
        Ok(Pulled { top, all })
    }

    fn ctr(&self) -> Command {
        let mut command = self.names.command(self.programs.join("ctr"));
        command.arg("--address").arg(&self.socket).args(["--namespace", "test"]);
        command
    }
}

fn configuration(store: &Path, socket: &Path, snapshotter: &str) -> String {
    let store = store.display();
    let socket = socket.display();
    format!(
        "version = 2\nroot = \"{store}/root\"\nstate = \"{store}/state\"\ndisabled_plugins = {DISABLED_PLUGINS}\n\
         [grpc]\naddress = \"{socket}\"\n[ttrpc]\naddress = \"{socket}.ttrpc\"\n\
         [[plugins.'io.containerd.transfer.v1.local'.unpack_config]]\nplatform = 'linux'\nsnapshotter = '{snapshotter}'\n"
    )
}
