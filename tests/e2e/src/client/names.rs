//! The address of `localhost` for a client.

use std::ffi::OsStr;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};

/// Runs a program with the file `$1` as `/etc/hosts`.
const WITH_HOSTS: &str = r#"mount --bind "$1" /etc/hosts && shift && exec "$@""#;

/// The hosts file of a client: this machine's, or one with another `localhost`.
#[derive(Clone, Debug, Default)]
pub struct Names {
    hosts: Option<PathBuf>,
}

impl Names {
    /// Writes a hosts file into `directory` in which `localhost` has only this address. Needs root.
    ///
    /// # Errors
    /// If the file cannot be written.
    pub fn with_localhost(address: IpAddr, directory: &Path) -> Result<Self> {
        let hosts = directory.join("hosts");
        std::fs::write(&hosts, format!("{address} localhost\n")).context("write a hosts file")?;
        Ok(Self { hosts: Some(hosts) })
    }

    pub(super) fn command(&self, program: impl AsRef<OsStr>) -> Command {
        let Some(hosts) = &self.hosts else {
            return Command::new(program);
        };
        let mut command = Command::new("unshare");
        command.args(["--mount", "sh", "-c", WITH_HOSTS, "sh"]);
        command.arg(hosts).arg(program);
        command
    }
}
