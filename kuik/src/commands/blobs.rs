//! `kuik blobs`: checks an object store, and changes how a cluster uses it. The cache node binary does the work.

use std::process::Stdio;

use daemon::runtime::Failure;
use daemon::shutdown::Ended;
use tokio::process::Command;

use crate::args::BlobsCommand;
use crate::local::binaries::Programs;
use crate::target::{node_command, query};

pub(crate) async fn run(command: BlobsCommand) -> Result<Ended, Failure> {
    match command {
        BlobsCommand::Check {
            url: Some(url),
            cluster,
        } if !cluster.is_on_kubernetes() && cluster.data.is_none() => check_here(&url.to_string()).await?,
        BlobsCommand::Check { url, cluster } => {
            if !cluster.is_on_kubernetes() {
                eprintln!("note: this uses the variables of your shell, and the nodes use those of kuik up");
            }
            let url = url.map(|url| url.to_string());
            node_command::run_on_any_node(&cluster, "check-store", url.as_deref().as_slice()).await?;
        }
        BlobsCommand::Move { to, force, cluster } => {
            let options = [&["--to", to.name()], node_command::forced(force)].concat();
            node_command::run_on_any_node(&cluster, "move-blobs", &options).await?;
        }
        BlobsCommand::TakeOver { force, cluster } => {
            node_command::run_on_any_node(&cluster, "take-over-store", node_command::forced(force)).await?;
        }
    }
    Ok(query::done())
}

/// Checks an object store without a cluster, with the environment of this process.
async fn check_here(url: &str) -> Result<(), Failure> {
    let mut program = Command::new(Programs::find().map_err(Failure::failed)?.cache_node);
    program.args(["check-store", url]).stdin(Stdio::null());
    node_command::wait_for(program, "this machine").await
}
