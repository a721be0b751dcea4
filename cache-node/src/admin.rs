//! The commands of `kuik-cache-node` for administrators. `kuik` runs them where a cache node runs, so that they have
//! its certificate. Each command has a module with its arguments and its output; the leader's part is in
//! [`crate::api`].

pub(crate) mod backup;
pub(crate) mod finalize_upgrade;
pub(crate) mod fsck;
pub(crate) mod leader_request;
pub(crate) mod object_store;
pub(crate) mod pin_and_remove;
pub(crate) mod recover;

use std::io::Write;
use std::path::PathBuf;
use std::process::ExitCode;

use clap::Subcommand;
use daemon::runtime::{self, Failure};
use daemon::shutdown::{Cause, Ended};

use crate::config::Config;

/// A command for administrators, as a subcommand of `kuik-cache-node`.
#[derive(Subcommand)]
pub enum AdminCommand {
    /// Check the replicated state of a stopped node for corruption
    ///
    /// Recomputes all derived data from the records and prints what differs. Changes nothing. Exits with 0 if the state
    /// is good, with 1 if it is corrupt, and with 2 if it could not be checked, as while the node runs.
    Fsck {
        /// The node's data directory
        #[arg(long, value_name = "DIR")]
        data: PathBuf,
    },
    #[command(flatten)]
    Backup(backup::Command),
    #[command(flatten)]
    Images(pin_and_remove::Command),
    #[command(flatten)]
    ObjectStore(object_store::Command),
    /// Show why the cluster has no quorum, and recover it without the lost disks
    ///
    /// Prints the state of each node. Changes nothing without --apply, and nothing if the cluster has a leader. Connects to
    /// the running nodes as the node of this configuration.
    Recover {
        /// Configuration file (TOML)
        #[arg(long, value_name = "FILE")]
        config: PathBuf,
        /// Recover the cluster now, from the best remaining node
        #[arg(long, requires = "lost")]
        apply: bool,
        /// The nodes whose disks are permanently lost, such as 1,2: exactly the nodes that this command names without --apply
        #[arg(long, value_name = "NODES", value_delimiter = ',', requires = "apply")]
        lost: Vec<String>,
    },
    /// Finalize an upgrade: end its rollback window of 15 minutes, and use the features of the new version now
    ///
    /// Without this command, the cluster does so 15 minutes after its last node was upgraded. The previous version then
    /// no longer starts on this data. Connects to the running cluster as the node of this configuration.
    #[command(alias = "settle")]
    FinalizeUpgrade {
        /// Configuration file (TOML)
        #[arg(long, value_name = "FILE")]
        config: PathBuf,
    },
}

impl AdminCommand {
    /// Runs the command, prints its result, and returns the exit code.
    pub fn run(self) -> ExitCode {
        match self {
            Self::Fsck { data } => fsck::run(&data),
            Self::Backup(command) => backup::run(&command),
            Self::Images(command) => runtime::run(pin_and_remove::run(command)),
            Self::ObjectStore(command) => runtime::run(object_store::run(command)),
            Self::Recover { config, apply, lost } => runtime::run(recover(config, apply.then_some(lost))),
            Self::FinalizeUpgrade { config } => runtime::run(finalize_upgrade(config)),
        }
    }
}

async fn recover(config: PathBuf, lost: Option<Vec<String>>) -> Result<Ended, Failure> {
    let config = Config::load(&config).map_err(Failure::bad_start)?;
    let recovery = recover::recover(&config, lost.as_deref()).await;
    let recovery = recovery.map_err(Failure::failed)?;
    write!(std::io::stdout(), "{recovery}").map_err(Failure::failed)?;
    Ok(done())
}

async fn finalize_upgrade(config: PathBuf) -> Result<Ended, Failure> {
    let config = Config::load(&config).map_err(Failure::bad_start)?;
    let level = finalize_upgrade::settle(&config).await.map_err(Failure::failed)?;
    writeln!(
        std::io::stdout(),
        "all nodes of the cluster now use feature level {level}"
    )
    .map_err(Failure::failed)?;
    Ok(done())
}

fn done() -> Ended {
    Ended {
        cause: Cause::Requested("done"),
        still_running: Vec::new(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reference_page_is_current() {
        let program = AdminCommand::augment_subcommands(clap::Command::new("kuik-cache-node"));
        let text = testkit::reference::commands(program, &["config"]);
        testkit::reference::assert_current("docs/reference/cli-cache-node.md", &text);
    }
}
