//! Forwards a port of a pod to a free port of this machine. That also works where neither the pods nor the API server's
//! proxy are reachable.

use std::net::SocketAddr;
use std::process::Stdio;
use std::time::Duration;

use futures::FutureExt;
use reports::client::RequestError;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, BufReader, Lines};
use tokio::process::{Child, ChildStdout};
use tokio::time::timeout;

use super::kubectl::{Kubectl, last_line};

/// Forwarding to a running pod takes a second or two.
const FORWARD_TIMEOUT: Duration = Duration::from_secs(20);
/// Maximum length of an error message of `kubectl` that is read.
const MESSAGE_BYTES_MAX: u64 = 4096;

/// Forwards an address of this machine to a pod's admin port until it is dropped.
#[derive(Debug)]
pub(crate) struct Forward {
    pub(crate) address: SocketAddr,
    kubectl: Child,
    /// `kubectl` writes a line for each connection, and exits if this end of the pipe is closed.
    output: Lines<BufReader<ChildStdout>>,
}

impl Forward {
    /// Whether `kubectl` has exited. Also discards its output so far, since it stops working when a pipe is full.
    pub(crate) fn has_ended(&mut self) -> bool {
        while let Some(Ok(Some(_))) = self.output.next_line().now_or_never() {}
        if let Some(messages) = &mut self.kubectl.stderr {
            while let Some(Ok(1..)) = messages.read(&mut [0; 4096]).now_or_never() {}
        }
        !matches!(self.kubectl.try_wait(), Ok(None))
    }
}

/// Forwards a port of a pod.
pub(crate) async fn forward(kubectl: &Kubectl, namespace: &str, pod: &str, port: u16) -> Result<Forward, RequestError> {
    let mut command = kubectl.command();
    command
        .args(["port-forward", "--address", "127.0.0.1", "--namespace", namespace])
        .args([format!("pod/{pod}"), format!(":{port}")])
        .stdout(Stdio::piped())
        .stderr(Stdio::piped());
    let unreachable = |reason: String| RequestError::Unreachable(reason);
    let mut kubectl = command.spawn().map_err(|error| unreachable(error.to_string()))?;
    let output = kubectl.stdout.take().expect("standard output is piped");
    let mut output = BufReader::new(output).lines();
    let forwarding = async {
        while let Ok(Some(line)) = output.next_line().await {
            if let Some(address) = forwarded(&line) {
                return Some(address);
            }
        }
        None
    };
    match timeout(FORWARD_TIMEOUT, forwarding).await {
        Ok(Some(address)) => Ok(Forward {
            address,
            kubectl,
            output,
        }),
        Ok(None) => Err(unreachable(last_message(&mut kubectl).await)),
        Err(_elapsed) => Err(unreachable(format!(
            "kubectl port-forward timed out after {FORWARD_TIMEOUT:?}"
        ))),
    }
}

/// Parses the local address in `Forwarding from 127.0.0.1:40551 -> 8080`.
fn forwarded(line: &str) -> Option<SocketAddr> {
    let rest = line.strip_prefix("Forwarding from ")?;
    rest.split_once(" -> ")?.0.parse().ok()
}

/// Returns the last line that a failed `kubectl` wrote.
async fn last_message(kubectl: &mut Child) -> String {
    let mut text = String::new();
    if let Some(messages) = &mut kubectl.stderr {
        let _partial = messages.take(MESSAGE_BYTES_MAX).read_to_string(&mut text).await;
    }
    last_line(&text).unwrap_or_else(|| "kubectl port-forward failed".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn forwarded_address_is_parsed() {
        let address = forwarded("Forwarding from 127.0.0.1:40551 -> 8080");
        assert_eq!(address, Some(SocketAddr::from(([127, 0, 0, 1], 40551))));
        assert_eq!(forwarded("Handling connection for 40551"), None);
    }
}
