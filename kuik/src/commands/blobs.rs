//! `kuik blobs`: checks an object store, and changes how a cluster uses it. The cache node binary does the work.

use std::process::Stdio;
use std::time::Duration;

use admin_commands::{CheckStore, MoveBlobs, TakeOverStore};
use clap::{Args, Subcommand};
use daemon::runtime::Failure;
use daemon::shutdown::Ended;
use tokio::process::Command;

use crate::args::ClusterArguments;
use crate::commands::status;
use crate::local::binaries::Binaries;
use crate::output::console;
use crate::target::{node_command, query};

#[derive(Debug, Subcommand)]
pub(crate) enum BlobsCommand {
    Check(CheckStore<ClusterArguments>),
    Move(MoveBlobs<MoveArguments>),
    TakeOver(TakeOverStore<ClusterArguments>),
}

#[derive(Debug, Args)]
pub(crate) struct MoveArguments {
    /// Wait, with a progress bar, until all nodes respond and the blobs are moved; after Ctrl-C they continue to move
    #[arg(long)]
    wait: bool,
    #[command(flatten)]
    cluster: ClusterArguments,
}

pub(crate) async fn run(command: BlobsCommand) -> Result<Ended, Failure> {
    let (command_line, cluster) = match command {
        BlobsCommand::Check(check) if check.target.is_on_kubernetes() => (check.command_line(), check.target),
        BlobsCommand::Check(check) if check.url.is_some() && check.target.data.is_none() => {
            return check_here(&check.command_line()).await;
        }
        BlobsCommand::Check(check) => {
            eprintln!("note: this uses the variables of your shell, and the nodes use those of kuik up");
            (check.command_line(), check.target)
        }
        BlobsCommand::Move(arguments) => return move_blobs(&arguments).await,
        BlobsCommand::TakeOver(arguments) => (arguments.command_line(), arguments.target),
    };
    node_command::run_on_any_node(&cluster, &command_line).await
}

async fn move_blobs(arguments: &MoveBlobs<MoveArguments>) -> Result<Ended, Failure> {
    let MoveArguments { wait, cluster } = &arguments.target;
    let started = node_command::run_on_any_node(cluster, &arguments.command_line()).await?;
    if *wait {
        status::wait_until_settled(cluster, Duration::MAX).await?;
        console::print("the blobs are moved\n").map_err(Failure::failed)?;
    }
    Ok(started)
}

/// Checks an object store without a cluster, with the environment of this process.
async fn check_here(command_line: &[String]) -> Result<Ended, Failure> {
    let mut command = Command::new(Binaries::find().map_err(Failure::failed)?.cache_node);
    command.args(command_line).stdin(Stdio::null());
    node_command::wait_for(command, "this machine", drop).await?;
    Ok(query::done())
}
