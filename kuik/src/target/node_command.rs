//! Runs a subcommand of the cache node binary where a node runs: on this machine, or in the node's pod.

use std::io;
use std::process::Stdio;
use std::time::Duration;

use daemon::runtime::Failure;
use daemon::shutdown::Ended;
use proto::report::NodeStatus;
use reports::Answer;
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::process::Command;

use crate::args::ClusterArguments;
use crate::local::binaries::Binaries;
use crate::local::data_dir::DataDir;
use crate::output::console::Console;
use crate::target::installation::Installation;
use crate::target::kubectl;
use crate::target::query::{self, RunningCluster};

/// Number of images in one command for a node. On Kubernetes they are part of a URL.
pub(crate) const IMAGES_PER_COMMAND: usize = 128;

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
    let mut command = command(arguments, node, command_line).await?;
    command.stdin(input).stdout(output);
    wait_for(command, node, drop).await.map(drop)
}

/// Runs a command line on a node that responds, and shows its output.
///
/// # Errors
/// If no node responds, or as [`run`].
pub(crate) async fn run_on_any_node(arguments: &ClusterArguments, command_line: &[String]) -> Result<Ended, Failure> {
    let running = RunningCluster::find(arguments).await.map_err(Failure::failed)?;
    let streams = (Stdio::null(), Stdio::inherit());
    run(arguments, &any_node(&running).await?, command_line, streams).await?;
    Ok(query::done())
}

/// Does the same as [`run`] below the spinner of `console`, and returns the output if that is piped.
pub(crate) async fn run_below(
    console: &Console,
    arguments: &ClusterArguments,
    node: &str,
    command_line: &[String],
    (input, output): (Stdio, Stdio),
) -> Result<String, Failure> {
    let mut command = command(arguments, node, command_line).await?;
    command.stdin(input).stdout(output).stderr(Stdio::piped());
    wait_for(command, node, |line| console.note(&line)).await
}

/// Runs a command line on a node that responds, and returns its output. The error has the node's last message.
pub(crate) async fn output_of(
    running: &RunningCluster,
    arguments: &ClusterArguments,
    command_line: &[String],
) -> Result<String, Failure> {
    let (node, mut last) = (any_node(running).await?, None);
    let mut command = command(arguments, &node, command_line).await?;
    command
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped());
    let output = wait_for(command, &node, |line| last = kubectl::last_line(&line)).await;
    output.map_err(|failure| last.map_or(failure, Failure::failed))
}

pub(super) async fn command(
    arguments: &ClusterArguments,
    node: &str,
    command_line: &[String],
) -> Result<Command, Failure> {
    if arguments.is_on_kubernetes() {
        let installation = Installation::find(arguments).await.map_err(Failure::failed)?;
        let mut command = installation.exec(arguments, node, "kuik-cache-node");
        command.args(command_line).args(["--config", CONFIG_IN_POD]);
        return Ok(command);
    }
    let data = DataDir::find(arguments.data.clone()).map_err(Failure::failed)?;
    let mut command = Command::new(Binaries::find().map_err(Failure::failed)?.cache_node);
    command.args(command_line).arg("--config").arg(data.config_file(node));
    Ok(command)
}

/// Returns the name of a node that responds.
pub(crate) async fn any_node(running: &RunningCluster) -> Result<String, Failure> {
    match running.ask::<NodeStatus>("/status").await {
        Ok(answers) => {
            let reachable = answers.into_iter().find(Answer::is_reachable);
            Ok(reachable.expect("an error if no node responds").node)
        }
        // The user may be allowed to run commands in pods, but not to forward their ports.
        Err(error) => {
            let pods = running.installation().map(|installation| installation.pods);
            pods.into_iter().flatten().next().ok_or_else(|| Failure::failed(error))
        }
    }
}

/// Runs `command` to its end. If they are piped, it returns its output, and passes its messages to `note`. `node` says
/// where it runs.
///
/// # Errors
/// As [`run`].
pub(crate) async fn wait_for(
    mut command: Command,
    node: &str,
    mut note: impl FnMut(String),
) -> Result<String, Failure> {
    let name = command.as_std().get_program().display().to_string();
    let running = async {
        let mut child = command.kill_on_drop(true).spawn()?;
        let messages = child
            .stderr
            .take()
            .map(|messages| BufReader::new(messages).split(b'\n'));
        let noting = async {
            let Some(mut messages) = messages else { return };
            while let Ok(Some(line)) = messages.next_segment().await {
                note(String::from_utf8_lossy(&line).into_owned());
            }
        };
        tokio::join!(child.wait_with_output(), noting).0
    };
    let output = tokio::time::timeout(TIMEOUT, running).await;
    let output = output.map_err(|_elapsed| Failure::failed(NodeCommandError::Timeout))?;
    let output = output.map_err(|source| Failure::failed(NodeCommandError::Start { binary: name, source }))?;
    if output.status.success() {
        Ok(String::from_utf8_lossy(&output.stdout).into_owned())
    } else {
        // The binary has given its reason.
        Err(Failure::failed(NodeCommandError::Failed { node: node.to_owned() }))
    }
}
