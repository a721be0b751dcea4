//! Reaches the gRPC ports of the cache nodes through `kuik-cache-node tunnel`, which has a node's certificate.

use std::process::Stdio;
use std::time::Duration;

use admin_commands::tunnel_command_line;
use daemon::runtime::Failure;
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncBufReadExt, BufReader, Join, join};
use tokio::process::{ChildStdin, ChildStdout};
use tokio::time::timeout;
use tonic::transport::{Channel, Endpoint};
use transfer::Cache;

use super::query::RunningCluster;
use super::{kubectl, node_command};
use crate::args::ClusterArguments;

/// Timeout for a tunnel to open, and for a node to answer a ping.
const SILENCE_MAX: Duration = Duration::from_secs(30);
const PING_INTERVAL: Duration = Duration::from_secs(10);
/// Larger frames than the default take fewer reads from the pipe.
const FRAME_BYTES: u32 = 256 << 10;

/// The process ends when its input is closed.
type Tunnel = Join<BufReader<ChildStdout>, ChildStdin>;

/// Returns the cache of a cluster. The tunnel to a node opens with its first request, and again after a failure.
///
/// # Errors
/// If no node responds, the user may not run commands there, or the node is too old.
pub(crate) async fn cache(running: &RunningCluster, arguments: &ClusterArguments) -> Result<Cache, Failure> {
    let first = node_command::any_node(running).await?;
    open(arguments.clone(), first.clone()).await?;
    let nodes = running.nodes().list().await.map_err(Failure::failed)?;
    let others = nodes.into_iter().map(|node| node.name).filter(|name| *name != first);
    Ok(Cache::new([first.clone()].into_iter().chain(others).map(|name| {
        let ordinal = name.rsplit('-').next().and_then(|number| number.parse().ok());
        (ordinal.unwrap_or(u32::MAX), channel(arguments.clone(), name))
    })))
}

/// Returns a channel whose tunnel opens with its first request.
pub(super) fn channel(arguments: ClusterArguments, node: String) -> Channel {
    Endpoint::from_static("http://tunnel.invalid")
        .http2_keep_alive_interval(PING_INTERVAL)
        .keep_alive_timeout(SILENCE_MAX)
        .max_frame_size(FRAME_BYTES)
        .connect_with_connector_lazy(tower::service_fn(move |_| open(arguments.clone(), node.clone())))
}

/// Returns once the node has sent its first bytes, with which HTTP/2 begins.
async fn open(arguments: ClusterArguments, node: String) -> Result<TokioIo<Tunnel>, Failure> {
    let failed = |why: &str| Failure::failed(format!("cannot reach {node}: {why}"));
    let mut command = node_command::command(&arguments, &node, &tunnel_command_line()).await?;
    command
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .kill_on_drop(false);
    let mut child = command.spawn().map_err(|error| failed(&error.to_string()))?;
    let (input, output) = child.stdin.take().zip(child.stdout.take()).expect("both are piped");
    let mut output = BufReader::new(output);
    match timeout(SILENCE_MAX, output.fill_buf()).await {
        Ok(Ok([_, ..])) => return Ok(TokioIo::new(join(output, input))),
        Ok(_) => drop(input),
        Err(_) => child.start_kill().map_err(Failure::failed)?,
    }
    let ended = child.wait_with_output().await.map_err(Failure::failed)?;
    let messages = String::from_utf8_lossy(&ended.stderr);
    if messages.contains("'tunnel'") {
        return Err(failed("it runs an earlier version, so upgrade kuik first"));
    }
    Err(failed(
        kubectl::last_line(&messages).as_deref().unwrap_or("it does not answer"),
    ))
}
