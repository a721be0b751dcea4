//! The programs of earlier versions, and a directory in which a test replaces programs while a cluster runs.

use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use tempfile::TempDir;

use crate::process::{built_by, program};

/// The first version with which later ones are compatible: in the same cluster, and with its data.
pub const FIRST_RELEASE: &str = "0cdc728";
/// The first version with backups and object stores. It wrote data version 2.
pub const SECOND_RELEASE: &str = "8a36b19e";
/// The last version in which all proxies read a blob from the same cache node.
pub const THIRD_RELEASE: &str = "d649f581";
/// Version 0.3.0. It wrote data version 4, with feature level 13.
pub const FOURTH_RELEASE: &str = "62c49fe4";

/// Returns the directory of a commit's programs. Builds them the first time, which takes about ten minutes.
///
/// # Errors
/// If they do not build, or this clone has no such commit.
pub fn released(commit: &str) -> Result<PathBuf> {
    built_by("tools/build-release", &[commit])
}

/// Returns the directory of the current version's programs.
///
/// # Errors
/// If they have not been built.
pub fn current_programs() -> Result<PathBuf> {
    let kuik = program("kuik")?;
    Ok(kuik.parent().context("a program has a directory")?.to_owned())
}

/// A directory with links to the programs of a cluster. Each may have another version.
#[derive(Debug)]
pub struct Programs(TempDir);

impl Programs {
    /// Links all programs from one directory.
    ///
    /// # Errors
    /// If they cannot be linked.
    pub fn of(directory: &Path) -> Result<Self> {
        let programs = Self(tempfile::tempdir().context("create a directory for programs")?);
        programs.replace_all(directory)?;
        Ok(programs)
    }

    /// As [`Programs::replace`], for all programs.
    ///
    /// # Errors
    /// As [`Programs::replace`].
    pub fn replace_all(&self, directory: &Path) -> Result<()> {
        let names = ["kuik", "kuik-cache-node", "kuik-proxy"];
        names.into_iter().try_for_each(|name| self.replace(name, directory))
    }

    /// Returns the directory of the links.
    pub fn path(&self) -> &Path {
        self.0.path()
    }

    /// Replaces a program by the one in another directory. Running processes are not affected.
    ///
    /// # Errors
    /// If it cannot be linked.
    pub fn replace(&self, name: &str, directory: &Path) -> Result<()> {
        let next = self.0.path().join("next");
        symlink(directory.join(name), &next).context("link a program")?;
        std::fs::rename(&next, self.0.path().join(name)).context("replace a program")
    }
}
