//! The program `kuik-cache-node`: parses the arguments and runs a cache node or a command.

mod backup;
mod fsck;
mod image_commands;
mod store_commands;

use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use cache_node::{Config, start};
use clap::error::ErrorKind;
use clap::{CommandFactory, Parser, Subcommand};
use daemon::readiness::Readiness;
use daemon::runtime::Failure;
use daemon::shutdown::{Cause, Ended, GRACE_DEFAULT, Shutdown};
use daemon::telemetry::{self, Metrics};

/// A cache node: stores blobs, votes on metadata, serves registry clients, proxies and other cache nodes.
#[derive(Parser)]
#[command(
    name = "kuik-cache-node",
    version,
    args_conflicts_with_subcommands = true,
    subcommand_negates_reqs = true
)]
struct Arguments {
    #[command(subcommand)]
    command: Option<Command>,
    /// Configuration file (TOML)
    #[arg(long, value_name = "FILE", required = true)]
    config: Option<PathBuf>,
    /// Exit when standard input ends, because the process that started this one has died
    #[arg(long)]
    exit_with_stdin: bool,
}

#[derive(Subcommand)]
enum Command {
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
    Images(image_commands::Command),
    #[command(flatten)]
    Store(store_commands::Command),
    /// Show why the cluster has no quorum, and continue it without the disks that are lost
    ///
    /// Prints the state of each node. Changes nothing without --apply, and nothing if the cluster has a leader. Connects to
    /// the running nodes as the node of this configuration.
    Recover {
        /// Configuration file (TOML)
        #[arg(long, value_name = "FILE")]
        config: PathBuf,
        /// Make the best remaining node continue the cluster now
        #[arg(long, requires = "lost")]
        apply: bool,
        /// The nodes whose disks are lost for good, such as 1,2: exactly those that this command names without --apply
        #[arg(long, value_name = "NODES", value_delimiter = ',', requires = "apply")]
        lost: Vec<String>,
    },
    /// End the 15 minutes in which an upgrade can be rolled back, and use the new version's features now
    ///
    /// Without this command, the cluster does so 15 minutes after its last node was upgraded. The previous version then
    /// no longer starts on this data. Connects to the running cluster as the node of this configuration.
    Settle {
        /// Configuration file (TOML)
        #[arg(long, value_name = "FILE")]
        config: PathBuf,
    },
}

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    match (arguments.command, arguments.config) {
        (Some(Command::Fsck { data }), _) => fsck::run(&data),
        (Some(Command::Backup(command)), _) => backup::run(&command),
        (Some(Command::Images(command)), _) => daemon::runtime::run(image_commands::run(command)),
        (Some(Command::Store(command)), _) => daemon::runtime::run(store_commands::run(command)),
        (Some(Command::Recover { config, apply, lost }), _) => {
            daemon::runtime::run(recover(config, apply.then_some(lost)))
        }
        (Some(Command::Settle { config }), _) => daemon::runtime::run(settle(config)),
        (None, Some(config)) => daemon::runtime::run(run(&config, arguments.exit_with_stdin)),
        (None, None) => Arguments::command()
            .error(ErrorKind::MissingRequiredArgument, "--config <FILE> is missing")
            .exit(),
    }
}

async fn recover(config: PathBuf, lost: Option<Vec<String>>) -> Result<Ended, Failure> {
    let config = Config::load(&config).map_err(Failure::bad_start)?;
    let recovery = cache_node::recover(&config, lost.as_deref()).await;
    let recovery = recovery.map_err(Failure::failed)?;
    write!(std::io::stdout(), "{recovery}").map_err(Failure::failed)?;
    Ok(done())
}

async fn settle(config: PathBuf) -> Result<Ended, Failure> {
    let config = Config::load(&config).map_err(Failure::bad_start)?;
    let level = cache_node::settle(&config).await.map_err(Failure::failed)?;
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

async fn run(config: &Path, exit_with_stdin: bool) -> Result<Ended, Failure> {
    telemetry::init().map_err(Failure::bad_start)?;
    let metrics = Metrics::install().map_err(Failure::failed)?;
    let config = Config::load(config).map_err(Failure::bad_start)?;
    let shutdown = Shutdown::new();
    shutdown.begin_on_signals().map_err(Failure::failed)?;
    if exit_with_stdin {
        shutdown.begin_when_stdin_ends().map_err(Failure::failed)?;
    }
    let readiness = Readiness::new(&shutdown);
    start(config, metrics, &shutdown, &readiness)
        .await
        .map_err(Failure::failed)?;
    Ok(shutdown.run(GRACE_DEFAULT).await)
}
