//! Runs a subcommand of the cache node binary where a node runs: on this machine, or in the node's pod.

use std::io;
use std::process::Stdio;
use std::time::Duration;

use daemon::runtime::Failure;
use daemon::shutdown::Ended;
use proto::report::NodeStatus;
use tokio::process::Command;

use crate::args::ClusterArguments;
use crate::local::binaries::Binaries;
use crate::local::data_dir::DataDir;
use crate::target::kubectl;
use crate::target::query::{self, Answer, RunningCluster};

/// Long enough for gigabytes through a slow API server.
const TIMEOUT: Duration = Duration::from_secs(3600);
/// Path of a cache node's configuration in the chart's pods.
const CONFIG_IN_POD: &str = "/etc/kuik/config/cache-node.toml";

#[derive(Debug, thiserror::Error)]
enum NodeCommandError {
    #[error("cannot start {binary}")]
    Start { binary: String, source: io::Error },
    #[error("timed out after {TIMEOUT:?}")]
    Timeout,
    #[error("failed on {node}")]
    Failed { node: String },
}

/// Runs a command line of [`admin_commands`] as `node` of the cluster.
///
/// # Errors
/// If it cannot be started or fails. It has then printed the reason.
pub(crate) async fn run(
    arguments: &ClusterArguments,
    node: &str,
    command_line: &[String],
    (input, output): (Stdio, Stdio),
) -> Result<(), Failure> {
    let mut command = match arguments.is_on_kubernetes() {
        true => {
            let installation = kubectl::Installation::find(arguments).await.map_err(Failure::failed)?;
            let mut command = installation.exec(arguments, node, "kuik-cache-node");
            command.args(command_line).args(["--config", CONFIG_IN_POD]);
            command
        }
        false => {
            let data = DataDir::find(arguments.data.clone()).map_err(Failure::failed)?;
            let mut command = Command::new(Binaries::find().map_err(Failure::failed)?.cache_node);
            command.args(command_line).arg("--config").arg(data.config_file(node));
            command
        }
    };
    command.stdin(input).stdout(output);
    wait_for(command, node).await
}

/// Runs a command line on a node that responds, and shows its output.
///
/// # Errors
/// If no node responds, or as [`run`].
pub(crate) async fn run_on_any_node(arguments: &ClusterArguments, command_line: &[String]) -> Result<Ended, Failure> {
    let running = RunningCluster::find(arguments).await.map_err(Failure::failed)?;
    let node = match running.ask::<NodeStatus>("/status").await {
        Ok(answers) => {
            let reachable = answers.into_iter().find(Answer::is_reachable);
            reachable.expect("an error if no node responds").node
        }
        // The user may be allowed to run commands in pods, but not to forward their ports.
        Err(error) => {
            let first_pod = running
                .installation()
                .and_then(|installation| installation.pods.first());
            first_pod.ok_or_else(|| Failure::failed(error))?.clone()
        }
    };
    run(arguments, &node, command_line, (Stdio::null(), Stdio::inherit())).await?;
    Ok(query::done())
}

/// Runs `command` to its end. `node` says where it runs.
///
/// # Errors
/// As [`run`].
pub(crate) async fn wait_for(mut command: Command, node: &str) -> Result<(), Failure> {
    let name = command.as_std().get_program().display().to_string();
    let status = command.kill_on_drop(true).status();
    let status = tokio::time::timeout(TIMEOUT, status).await;
    let status = status.map_err(|_elapsed| Failure::failed(NodeCommandError::Timeout))?;
    let status = status.map_err(|source| Failure::failed(NodeCommandError::Start { binary: name, source }))?;
    let node = node.to_owned();
    // The binary has printed its error.
    let failed = || Failure::failed(NodeCommandError::Failed { node });
    status.success().then_some(()).ok_or_else(failed)
}
