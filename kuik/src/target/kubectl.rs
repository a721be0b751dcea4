//! Reaches cache nodes on Kubernetes through the caller's own `kubectl`, which supports every way to log in and has the
//! caller's permissions.
//!
//! It forwards the admin port of each cache node to a free port of this machine until the command ends. That also works
//! where neither the pods nor the API server's proxy are reachable.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::process::{Output, Stdio};
use std::time::Duration;

use futures::FutureExt;
use proto::chart::ANNOTATION_NO_VOLUMES;
use reports::client::RequestError;
use serde::Deserialize;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader, Lines};
use tokio::process::{Child, ChildStdout, Command};
use tokio::time::timeout;

use crate::args::ClusterArguments;

/// Long enough to log in first.
const FIND_TIMEOUT: Duration = Duration::from_secs(120);
/// Forwarding to a running pod takes a second or two.
const FORWARD_TIMEOUT: Duration = Duration::from_secs(20);
/// The labels of the chart's cache nodes.
const SELECTOR: &str = "app.kubernetes.io/part-of=kube-image-keeper,app.kubernetes.io/component=registry";
/// The name of the cache nodes' admin port in the chart.
const ADMIN_PORT: &str = "admin";
/// Maximum length of an error message of `kubectl` that is read.
const MESSAGE_BYTES_MAX: u64 = 4096;

/// Why no cache nodes were found, or `kubectl` failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum KubectlError {
    #[error("kubectl cannot be started: is it in the PATH?")]
    Start(#[source] std::io::Error),
    #[error("kubectl timed out after {FIND_TIMEOUT:?}")]
    Timeout,
    #[error(
        "kubectl cannot list StatefulSets, see its message above; with access to one namespace only, use --namespace NAME"
    )]
    Failed,
    #[error("kubectl {command} failed{detail}")]
    Command { command: String, detail: String },
    #[error("unexpected output of kubectl get")]
    Form(#[from] serde_json::Error),
    #[error(
        "no cache nodes of kube-image-keeper in {0}: choose another cluster with --context or --kubeconfig, or the data \
         directory of kuik up with --data DIR"
    )]
    None(String),
    #[error("several installations found, {}: choose one with --namespace", .0.join(", "))]
    Several(Vec<String>),
}

/// The cache nodes of one installation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Installation {
    pub(crate) namespace: String,
    pub(crate) pods: Vec<String>,
    admin_port: u16,
    /// The chart's warning about its storage, if there is one.
    pub(crate) warning: Option<String>,
}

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

impl Installation {
    /// Finds the cache nodes on the cluster that `arguments` select, by default the current one.
    pub(crate) async fn find(arguments: &ClusterArguments) -> Result<Self, KubectlError> {
        let mut command = kubectl(arguments);
        command.args(["get", "statefulsets", "--selector", SELECTOR, "--output", "json"]);
        match &arguments.namespace {
            Some(namespace) => command.args(["--namespace", namespace]),
            None => command.arg("--all-namespaces"),
        };
        let running = async { command.stdout(Stdio::piped()).spawn()?.wait_with_output().await };
        let output: Output = timeout(FIND_TIMEOUT, running)
            .await
            .map_err(|_elapsed| KubectlError::Timeout)?
            .map_err(KubectlError::Start)?;
        if !output.status.success() {
            return Err(KubectlError::Failed);
        }
        Self::choose(serde_json::from_slice(&output.stdout)?, arguments)
    }

    fn choose(found: StatefulSets, arguments: &ClusterArguments) -> Result<Self, KubectlError> {
        let mut installations: Vec<(String, Self)> = found.items.iter().filter_map(StatefulSet::installation).collect();
        match installations.len() {
            0 => Err(KubectlError::None(scope(arguments))),
            1 => Ok(installations.remove(0).1),
            _ => Err(KubectlError::Several(
                installations.into_iter().map(|(name, _)| name).collect(),
            )),
        }
    }

    /// Returns the architecture of the cluster's first node. `None` if the caller may not list nodes.
    pub(crate) async fn architecture(arguments: &ClusterArguments) -> Option<String> {
        let mut command = kubectl(arguments);
        let first = "jsonpath={.items[0].status.nodeInfo.architecture}";
        command.args(["get", "nodes", "--output", first]).stderr(Stdio::null());
        let output = timeout(FORWARD_TIMEOUT, command.output()).await.ok()?.ok()?;
        let architecture = String::from_utf8(output.stdout).ok()?.trim().to_owned();
        (output.status.success() && !architecture.is_empty()).then_some(architecture)
    }

    /// Returns the machine of each cache node that has one, by the name of its pod. `None` if the caller may not get pods.
    pub(crate) async fn machines(&self, arguments: &ClusterArguments) -> Option<Vec<(String, String)>> {
        let mut command = kubectl(arguments);
        command.args(["get", "pods", "--ignore-not-found", "--namespace", &self.namespace]);
        command.args(&self.pods).stderr(Stdio::null());
        command.args([
            "--no-headers",
            "--output=custom-columns=POD:.metadata.name,NODE:.spec.nodeName",
        ]);
        let output = timeout(FORWARD_TIMEOUT, command.output()).await.ok()?.ok()?;
        let text = String::from_utf8(output.stdout)
            .ok()
            .filter(|_| output.status.success())?;
        let rows = text.lines().filter_map(|line| line.split_once(' '));
        let machines = rows.map(|(pod, machine)| (pod.to_owned(), machine.trim().to_owned()));
        Some(machines.filter(|(_, machine)| machine != "<none>").collect())
    }

    /// Forwards the admin port of a cache node.
    pub(crate) async fn forward_to(&self, pod: &str, arguments: &ClusterArguments) -> Result<Forward, RequestError> {
        forward(arguments, &self.namespace, pod, self.admin_port).await
    }

    /// Returns the command that runs `binary` in a pod, with the command's own input and output.
    pub(crate) fn exec(&self, arguments: &ClusterArguments, pod: &str, binary: &str) -> Command {
        let mut command = kubectl(arguments);
        command.args(["exec", "--stdin", "--namespace", &self.namespace, pod, "--", binary]);
        command
    }
}

/// Forwards a port of a pod.
pub(crate) async fn forward(
    arguments: &ClusterArguments,
    namespace: &str,
    pod: &str,
    port: u16,
) -> Result<Forward, RequestError> {
    let mut command = kubectl(arguments);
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

/// Follows the log of a pod from its beginning, until the returned process is dropped.
pub(crate) fn follow_log(
    arguments: &ClusterArguments,
    namespace: &str,
    pod: &str,
) -> std::io::Result<(Child, ChildStdout)> {
    let mut command = kubectl(arguments);
    command.args(["logs", "--follow", "--namespace", namespace, pod]);
    let mut child = command.stdout(Stdio::piped()).stderr(Stdio::null()).spawn()?;
    let log = child.stdout.take().expect("standard output is piped");
    Ok((child, log))
}

/// Returns the current context of the kubeconfig file; `None` if there is none, as in a pod.
pub(crate) async fn current_context(arguments: &ClusterArguments) -> Option<String> {
    let output = run(arguments, &["config", "current-context"], "").await.ok()?;
    Some(String::from_utf8(output).ok()?.trim_end().to_owned())
}

/// Runs `kubectl` with these `words` and this `input`, and returns its output.
pub(crate) async fn run(arguments: &ClusterArguments, words: &[&str], input: &str) -> Result<Vec<u8>, KubectlError> {
    let mut command = kubectl(arguments);
    command.args(words).stdout(Stdio::piped());
    // Without input, `kubectl` keeps the terminal as its standard input, for a login.
    if !input.is_empty() {
        command.stdin(Stdio::piped());
    }
    let mut child = command.spawn().map_err(KubectlError::Start)?;
    let running = async {
        if let Some(mut stdin) = child.stdin.take() {
            // If `kubectl` has already exited, its exit status reports the failure.
            stdin.write_all(input.as_bytes()).await.ok();
        }
        child.wait_with_output().await
    };
    let output = timeout(FIND_TIMEOUT, running)
        .await
        .map_err(|_elapsed| KubectlError::Timeout)?;
    let output = output.map_err(KubectlError::Start)?;
    if output.status.success() {
        return Ok(output.stdout);
    }
    let message = last_line(&String::from_utf8_lossy(&output.stderr));
    Err(KubectlError::Command {
        command: words.first().copied().unwrap_or_default().to_owned(),
        detail: message.map_or_else(
            || ", see its message above".to_owned(),
            |message| format!(": {message}"),
        ),
    })
}

fn kubectl(arguments: &ClusterArguments) -> Command {
    let mut command = Command::new("kubectl");
    if let Some(context) = &arguments.context {
        command.arg("--context").arg(context);
    }
    if let Some(kubeconfig) = &arguments.kubeconfig {
        command.arg("--kubeconfig").arg(kubeconfig);
    }
    // Otherwise `kubectl` may prompt for a login on the terminal.
    if arguments.is_quiet {
        command.stdin(Stdio::null()).stderr(Stdio::piped());
    }
    command.kill_on_drop(true);
    command
}

fn scope(arguments: &ClusterArguments) -> String {
    let namespace = match &arguments.namespace {
        Some(namespace) => format!("namespace {namespace}"),
        None => "any namespace".to_owned(),
    };
    match &arguments.context {
        Some(context) => format!("{namespace} of {context}"),
        None => namespace,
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

/// Returns the last line of a program's error output, without the word that marks it as an error.
pub(crate) fn last_line(text: &str) -> Option<String> {
    let last = text.lines().map(str::trim).rfind(|line| !line.is_empty())?;
    Some(last.trim_start_matches("error: ").to_owned())
}

/// The fields of a list of StatefulSets that `kuik` needs.
#[derive(Debug, Deserialize)]
struct StatefulSets {
    items: Vec<StatefulSet>,
}

#[derive(Debug, Deserialize)]
struct StatefulSet {
    metadata: Metadata,
    spec: Spec,
}

#[derive(Debug, Deserialize)]
struct Metadata {
    name: String,
    namespace: String,
    #[serde(default)]
    annotations: BTreeMap<String, String>,
}

#[derive(Debug, Deserialize)]
struct Spec {
    #[serde(default = "one")]
    replicas: u32,
    template: Template,
}

#[derive(Debug, Deserialize)]
struct Template {
    spec: PodSpec,
}

#[derive(Debug, Deserialize)]
struct PodSpec {
    containers: Vec<Container>,
}

#[derive(Debug, Deserialize)]
struct Container {
    #[serde(default)]
    ports: Vec<Port>,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Port {
    name: Option<String>,
    container_port: u16,
}

const fn one() -> u32 {
    1
}

impl StatefulSet {
    /// Returns `NAMESPACE/NAME` and the cache nodes. `None` for the registry of kube-image-keeper v1, which has no
    /// admin port.
    fn installation(&self) -> Option<(String, Installation)> {
        let Metadata {
            name,
            namespace,
            annotations,
        } = &self.metadata;
        let ports = self
            .spec
            .template
            .spec
            .containers
            .iter()
            .flat_map(|container| &container.ports);
        let admin = ports
            .into_iter()
            .find(|port| port.name.as_deref() == Some(ADMIN_PORT))?;
        let installation = Installation {
            namespace: namespace.clone(),
            pods: (0..self.spec.replicas)
                .map(|ordinal| format!("{name}-{ordinal}"))
                .collect(),
            admin_port: admin.container_port,
            warning: annotations
                .get(ANNOTATION_NO_VOLUMES)
                .map(|words| format!("the cache nodes have no volumes: {words}")),
        };
        Some((format!("{namespace}/{name}"), installation))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn stateful_set(namespace: &str, port: &str) -> Value {
        let ports = json!([{"name": "registry", "containerPort": 5000}, {"name": port, "containerPort": 8080}]);
        json!({
            "metadata": {"name": "kuik-registry", "namespace": namespace, "uid": "u"},
            "spec": {"replicas": 2, "template": {"spec": {"containers": [{"name": "sidecar"}, {"ports": ports}]}}},
        })
    }

    fn choose(items: &[Value]) -> Result<Installation, KubectlError> {
        let found = serde_json::from_value(json!({"kind": "List", "items": items})).unwrap();
        Installation::choose(found, &ClusterArguments::default())
    }

    #[test]
    fn cache_nodes_are_the_stateful_set_with_an_admin_port() {
        let installation = choose(&[stateful_set("v1", "http"), stateful_set("kuik-system", "admin")]).unwrap();
        let expected = Installation {
            namespace: "kuik-system".to_owned(),
            pods: vec!["kuik-registry-0".to_owned(), "kuik-registry-1".to_owned()],
            admin_port: 8080,
            warning: None,
        };
        assert_eq!(installation, expected);
        let mut marked = stateful_set("kuik-system", "admin");
        marked["metadata"]["annotations"] = json!({ANNOTATION_NO_VOLUMES: "set it"});
        let warning = choose(&[marked]).unwrap().warning.unwrap();
        assert!(warning.ends_with("have no volumes: set it"), "{warning}");
    }

    #[test]
    fn errors_for_no_and_several_installations_name_the_flags() {
        let none = choose(&[]).unwrap_err().to_string();
        assert!(
            none.contains("in any namespace") && none.contains("--context"),
            "{none}"
        );
        let several = choose(&[stateful_set("a", "admin"), stateful_set("b", "admin")]).unwrap_err();
        let several = several.to_string();
        assert!(
            several.contains("a/kuik-registry, b/kuik-registry") && several.contains("--namespace"),
            "{several}"
        );
    }

    #[test]
    fn forwarded_address_is_parsed() {
        let address = forwarded("Forwarding from 127.0.0.1:40551 -> 8080");
        assert_eq!(address, Some(SocketAddr::from(([127, 0, 0, 1], 40551))));
        assert_eq!(forwarded("Handling connection for 40551"), None);
    }
}
