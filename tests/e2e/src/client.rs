//! Real container clients. Each pulls an image into an empty directory and returns the digests that it stored.

mod containerd;
mod crane;
mod helm;
mod names;
mod oras;
mod podman;
mod skopeo;

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use anyhow::{Context, Result, bail};
use tempfile::TempDir;

pub use containerd::Containerd;
pub use names::Names;

/// A client program.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Client {
    /// `ctr` with a separate containerd 1.
    Containerd,
    /// The same with containerd 2, whose daemon pulls by itself, as it does for the kubelet.
    Containerd2,
    Crane,
    /// Helm 4, which pulls only charts.
    Helm,
    Oras,
    Podman,
    Skopeo,
}

/// The digests that a client has after a pull.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Pulled {
    /// The digest of the manifest or index that the image's name resolved to.
    pub top: String,
    /// Everything that was pulled; clients that pull one platform only have the digests of that one.
    pub all: BTreeSet<String>,
}

impl Client {
    /// The clients that Debian has, and that work without root. The first of each list pulls all platforms.
    pub const BASIC: &[Self] = &[Self::Skopeo, Self::Podman];

    /// Two more clients. containerd starts only as root, and Debian has no crane.
    pub const FURTHER: &[Self] = &[Self::Containerd, Self::Crane];

    /// Pulls `image` (`127.0.0.1:7439/docker.io/library/app:1`) over plain HTTP into an empty store.
    ///
    /// # Errors
    /// If the client fails, with its output.
    pub fn pull(self, image: &str) -> Result<Pulled> {
        self.pull_with(&Names::default(), image)
    }

    /// As [`Client::pull`], with another hosts file than the rest of this machine.
    ///
    /// # Errors
    /// If the client fails, with its output.
    pub fn pull_with(self, names: &Names, image: &str) -> Result<Pulled> {
        self.prepare(names)?.pull(image)
    }

    /// Creates an empty store and starts the client's daemon, so that a pull can begin at once.
    ///
    /// # Errors
    /// If the daemon does not start.
    pub fn prepare(self, names: &Names) -> Result<PreparedClient> {
        let store = tempfile::tempdir().context("create a store")?;
        let daemon = match self {
            Self::Containerd => Some(Containerd::start_with(names, store.path())?),
            Self::Containerd2 => Some(Containerd::start_from(
                installed("KUIK_CONTAINERD")?,
                names,
                store.path(),
            )?),
            _ => None,
        };
        Ok(PreparedClient {
            client: self,
            names: names.clone(),
            daemon,
            store,
        })
    }

    /// Whether a pull includes all platforms of an index, or only this machine's.
    pub fn pulls_every_platform(self) -> bool {
        !matches!(self, Self::Podman | Self::Containerd2)
    }
}

/// A client with an empty store.
#[derive(Debug)]
pub struct PreparedClient {
    client: Client,
    names: Names,
    // Declared before `store`, so that the daemon ends before its store is deleted.
    daemon: Option<Containerd>,
    store: TempDir,
}

impl PreparedClient {
    /// Pulls `image` over plain HTTP.
    ///
    /// # Errors
    /// If the client fails, with its output.
    pub fn pull(&self, image: &str) -> Result<Pulled> {
        let (names, store) = (&self.names, self.store.path());
        let daemon = || self.daemon.as_ref().context("containerd was not started");
        let pulled = match self.client {
            Client::Containerd => daemon()?.fetch(image, &["--plain-http"]),
            Client::Containerd2 => daemon()?.pull(image, &["--plain-http".as_ref()]),
            Client::Crane => crane::pull(names, store, image),
            Client::Helm => helm::pull(names, store, image),
            Client::Oras => oras::pull(names, store, image),
            Client::Podman => podman::pull(names, store, image),
            Client::Skopeo => skopeo::pull(names, store, image),
        };
        pulled.with_context(|| format!("{:?} pulls {image}", self.client))
    }

    /// Pulls `image` with containerd, whose only host for the registry `host` is the mirror at `url`.
    ///
    /// # Errors
    /// If the client fails, with its output.
    pub fn pull_by_mirror(&self, image: &str, host: &str, url: &str) -> Result<Pulled> {
        let hosts = self.store.path().join("hosts");
        std::fs::create_dir_all(hosts.join(host)).context("create a directory")?;
        // containerd 1.6 ignores a file without a table of hosts.
        let settings = format!("server = {url:?}\n[host.{url:?}]\n");
        std::fs::write(hosts.join(host).join("hosts.toml"), settings).context("write hosts.toml")?;
        self.daemon
            .as_ref()
            .context("only containerd has mirrors")?
            .pull_by_mirror(image, &hosts)
    }
}

/// Returns the path that `tools/with-env` has put into this variable.
fn installed(variable: &str) -> Result<PathBuf> {
    let path = std::env::var_os(variable).with_context(|| format!("{variable} is not set: use tools/with-env"))?;
    Ok(path.into())
}

/// Runs a client until it exits.
fn run(command: &mut Command) -> Result<Output> {
    let program = command.get_program().to_string_lossy().into_owned();
    let output = command.output().with_context(|| format!("start {program}"))?;
    if !output.status.success() {
        bail!(
            "{program}: {}: {}",
            output.status,
            String::from_utf8_lossy(&output.stderr)
        );
    }
    Ok(output)
}

/// Reads the digests in an OCI image layout. The clients that write one have verified every blob in it.
fn read_layout(layout: &Path) -> Result<Pulled> {
    let index = std::fs::read(layout.join("index.json")).context("read index.json")?;
    let index: serde_json::Value = serde_json::from_slice(&index).context("parse index.json")?;
    let top = index["manifests"][0]["digest"]
        .as_str()
        .context("an empty layout")?
        .to_owned();
    let mut all = BTreeSet::new();
    for entry in std::fs::read_dir(layout.join("blobs/sha256")).context("list blobs")? {
        all.insert(format!(
            "sha256:{}",
            entry.context("list blobs")?.file_name().to_string_lossy()
        ));
    }
    Ok(Pulled { top, all })
}
