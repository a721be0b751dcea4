//! Real container clients. Each pulls an image into an empty directory and returns the digests that it stored.

mod containerd;
mod crane;
mod names;
mod podman;
mod skopeo;

use std::collections::BTreeSet;
use std::path::Path;
use std::process::{Command, Output};

use anyhow::{Context, Result, bail};

pub use containerd::Containerd;
pub use names::Names;

/// A client program.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Client {
    /// `ctr` with a separate containerd.
    Containerd,
    Crane,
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

    /// All other clients. containerd starts only as root, and Debian has no crane.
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
        let store = tempfile::tempdir().context("create a store")?;
        let pulled = match self {
            Self::Containerd => Containerd::start_with(names, store.path())?.fetch(image, &["--plain-http"]),
            Self::Crane => crane::pull(names, store.path(), image),
            Self::Podman => podman::pull(names, store.path(), image),
            Self::Skopeo => skopeo::pull(names, store.path(), image),
        };
        pulled.with_context(|| format!("{self:?} pulls {image}"))
    }

    /// Whether a pull includes all platforms of an index, or only this machine's.
    pub fn pulls_every_platform(self) -> bool {
        self != Self::Podman
    }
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
