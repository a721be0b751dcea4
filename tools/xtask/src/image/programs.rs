//! Collects and strips the built programs.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, bail};

use super::arguments::Input;
use super::platform::Architecture;
use super::tree::{Entry, Tree};
use crate::licence_texts;

/// The names of all programs; the image has them in `/usr/bin`.
pub(crate) const NAMES: [&str; 5] = [
    "kuik",
    "kuik-cache-node",
    "kuik-controller",
    "kuik-proxy",
    "kuik-webhook",
];

/// The programs of one architecture.
#[derive(Debug)]
pub(crate) struct Programs {
    tree: Tree,
    files: Vec<PathBuf>,
    /// The directory of the stripped copies, which is deleted with this.
    _stripped: tempfile::TempDir,
}

impl Programs {
    /// Returns the files of the layer.
    pub(crate) fn tree(&self) -> &Tree {
        &self.tree
    }

    /// Returns the paths of the programs on this machine.
    pub(crate) fn paths(&self) -> Vec<&Path> {
        self.files.iter().map(PathBuf::as_path).collect()
    }
}

/// Finds all programs, and strips them if they have this machine's architecture.
///
/// # Errors
/// Names a missing program.
pub(crate) fn collect(input: &Input) -> Result<Programs> {
    let stripped = tempfile::tempdir().context("create a directory for stripped programs")?;
    let mut tree = Tree::default();
    let mut files = Vec::new();
    for name in NAMES {
        let built = input.programs.join(name);
        if !built.is_file() {
            bail!("{} not found: build the programs with `make build`", built.display());
        }
        let file = if input.architecture == Architecture::native()? {
            strip(&built, &stripped.path().join(name))?
        } else {
            built
        };
        let from = file.clone();
        tree.add(&format!("usr/bin/{name}"), Entry::Copy { from, executable: true });
        files.push(file);
    }
    // With this name it is a kubectl plugin.
    tree.add("usr/bin/kubectl-kuik", Entry::Link("kuik".to_owned()));
    tree.add_text("usr/share/doc/kuik/LICENSE", include_str!("../../../../LICENSE"));
    tree.add_text("usr/share/doc/kuik/THIRD-PARTY-LICENSES", &licence_texts::collect()?);
    Ok(Programs {
        tree,
        files,
        _stripped: stripped,
    })
}

fn strip(from: &Path, to: &Path) -> Result<PathBuf> {
    let status = Command::new("strip").arg("-o").arg(to).arg(from).status();
    if !status.context("start strip (package binutils)")?.success() {
        bail!("cannot strip {}", from.display());
    }
    Ok(to.to_owned())
}
