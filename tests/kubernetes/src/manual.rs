//! Runs the commands of the README and of the manual as they are written.

use std::os::unix::fs::PermissionsExt;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use tempfile::TempDir;

use crate::access::checkout;
use crate::cluster::Cluster;
use crate::shell;

/// Timeout for a block of commands. `make install` finds the programs built, and waits five minutes for a new installation.
const DEADLINE: Duration = Duration::from_secs(720);

/// Returns the first code block in a language after a line of a page, usually a heading.
///
/// # Errors
/// If the page has no such line or block.
pub fn block(page: &str, line: &str, language: &str) -> Result<String> {
    let text = std::fs::read_to_string(checkout().join(page)).with_context(|| format!("read {page}"))?;
    let find = || {
        let (_, rest) = text.split_once(&format!("{line}\n"))?;
        let (_, rest) = rest.split_once(&format!("```{language}\n"))?;
        Some(rest.split_once("```")?.0.to_owned())
    };
    find().with_context(|| format!("{page} has no {language} block after {line:?}"))
}

/// Replaces the placeholders in a block, as a reader would.
///
/// # Errors
/// If the block lacks one of them.
pub fn fill_in(block: &str, placeholders: &[(&str, &str)]) -> Result<String> {
    placeholders.iter().try_fold(block.to_owned(), |text, (from, to)| {
        ensure!(text.contains(from), "no {from:?} in {text}");
        Ok(text.replace(from, to))
    })
}

/// A shell in the root of the checkout and in the network of the test cluster, which has no route to the outside.
#[derive(Debug)]
pub struct Terminal<'a> {
    cluster: &'a Cluster,
    /// The first directory of the PATH, which also has the terminal's other files.
    directory: TempDir,
}

impl<'a> Terminal<'a> {
    /// Opens a terminal.
    ///
    /// # Errors
    /// If its directory cannot be created.
    pub fn open(cluster: &'a Cluster) -> Result<Self> {
        let directory = tempfile::tempdir().context("create a directory for a terminal")?;
        Ok(Self { cluster, directory })
    }

    /// Writes a file and returns its path.
    ///
    /// # Errors
    /// If it cannot be written.
    pub fn write(&self, name: &str, content: &str) -> Result<String> {
        let path = self.directory.path().join(name);
        std::fs::write(&path, content).with_context(|| format!("write {name}"))?;
        Ok(path.display().to_string())
    }

    /// Replaces a program by a script. The script finds the real program under the same name.
    ///
    /// # Errors
    /// If it cannot be written.
    pub fn replace(&self, program: &str, script: &str) -> Result<()> {
        let path = self.write(program, &format!("#!/bin/bash\nPATH=$REAL_PATH\n{script}\n"))?;
        Ok(std::fs::set_permissions(path, PermissionsExt::from_mode(0o755))?)
    }

    /// Runs commands until one fails, and returns their output. `make` uses the programs that were built with the test.
    ///
    /// # Errors
    /// If a command fails, with its error output.
    pub fn run(&self, commands: &str) -> Result<String> {
        let script = format!("export REAL_PATH=$PATH PATH=$XDG_DATA_HOME:$PATH\n{commands}");
        let mut command = self.cluster.access().with_kubeconfig();
        command.args(["bash", "-euc", &script]).current_dir(checkout());
        command
            .env("PROFILE", "dev")
            .env("XDG_DATA_HOME", self.directory.path());
        // The variables of the test's own make must not apply, and those of its package would make cargo rebuild.
        let inherited = ["MAKE", "ARGS", "REGISTRY", "CARGO_PKG_", "CARGO_MANIFEST_"];
        for (name, _) in std::env::vars_os() {
            if inherited.iter().any(|start| name.to_string_lossy().starts_with(start)) {
                command.env_remove(name);
            }
        }
        shell::output(command, None, DEADLINE)
    }
}
