//! `kuik finalize-upgrade`: ends the rollback window of an upgrade.
//!
//! The cluster accepts this request only from a cache node. So this command runs the cache node binary, with the
//! certificate and the configuration of the cluster's first node. It uses the subcommand's older name, `settle`, which
//! every version of that binary knows.

use std::process::Command;

use daemon::runtime::Failure;
use daemon::shutdown::Ended;
use proto::report::NodeStatus;

use crate::args::ClusterArguments;
use crate::local::binaries::Programs;
use crate::local::cluster::node_name;
use crate::local::data_dir::DataDir;
use crate::target::kubectl;
use crate::target::node_command::CONFIG_IN_POD;
use crate::target::query::{self, RunningCluster};

#[derive(Debug, thiserror::Error)]
#[error("nothing changed: check the nodes with kuik status")]
struct NotSettled;

pub(crate) async fn run(arguments: ClusterArguments) -> Result<Ended, Failure> {
    let is_done = match arguments.is_on_kubernetes() {
        true => on_kubernetes(&arguments).await?,
        false => on_this_machine(&arguments).await?,
    };
    // The cache node binary itself reports what it did, or why it failed.
    is_done.then(query::done).ok_or_else(|| Failure::failed(NotSettled))
}

async fn on_kubernetes(arguments: &ClusterArguments) -> Result<bool, Failure> {
    let cluster = kubectl::Installation::find(arguments).await.map_err(Failure::failed)?;
    let program = ["kuik-cache-node", "settle", "--config", CONFIG_IN_POD];
    cluster.execute(arguments, &program).await.map_err(Failure::failed)
}

async fn on_this_machine(arguments: &ClusterArguments) -> Result<bool, Failure> {
    let data = DataDir::find(arguments.data.clone()).map_err(Failure::failed)?;
    // Checked first, because this error names the stopped cluster and the error of the cache node binary does not.
    let cluster = RunningCluster::find(arguments).await.map_err(Failure::failed)?;
    cluster.ask::<NodeStatus>("/status").await.map_err(Failure::failed)?;
    let program = Programs::find().map_err(Failure::failed)?.cache_node;
    let mut command = Command::new(program);
    command
        .arg("settle")
        .arg("--config")
        .arg(data.config_file(&node_name(0)));
    let status = tokio::task::spawn_blocking(move || command.status()).await;
    let status = status.map_err(Failure::failed)?.map_err(Failure::failed)?;
    Ok(status.success())
}
