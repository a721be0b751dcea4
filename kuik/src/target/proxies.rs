//! Finds the proxies of an installation, and the Kubernetes nodes that they should serve.

use std::collections::BTreeMap;

use daemon::runtime::Failure;
use proto::mirror::ANNOTATION_ADMIN_PORT;
use reports::preflight::Platform;
use serde_json::Value;

use super::kubectl::{self, Installation, KubectlError};
use crate::args::ClusterArguments;

/// The labels of the chart's proxies.
pub(crate) const SELECTOR: &str = "app.kubernetes.io/part-of=kube-image-keeper,app.kubernetes.io/component=proxy";

/// The proxies of one installation in mirror mode.
pub(crate) struct Proxies {
    pub(crate) namespace: String,
    pub(crate) admin_port: u16,
    /// The metadata of their DaemonSet.
    pub(crate) daemon_set: Value,
    pub(crate) nodes: Vec<Node>,
}

/// A Linux node.
pub(crate) struct Node {
    pub(crate) name: String,
    pub(crate) platform: Platform,
    pub(crate) zone: Option<String>,
    pub(crate) architecture: String,
    /// The pod of its ready proxy.
    pub(crate) proxy: Option<String>,
}

impl Proxies {
    /// Finds the proxies on the nodes that match `node_selector`.
    pub(crate) async fn find(arguments: &ClusterArguments, node_selector: Option<&str>) -> Result<Self, Failure> {
        let installation = Installation::find(arguments).await.map_err(Failure::failed)?;
        let daemon_set = daemon_set(arguments, &installation).await?["metadata"].take();
        let Ok(admin_port) = text(&daemon_set["annotations"][ANNOTATION_ADMIN_PORT]).parse() else {
            return Err(Failure::failed(
                "kuik is not a mirror, because its mode is rewrite: upgrade the release with --set mode=both first",
            ));
        };
        let namespace = text(&daemon_set["namespace"]);
        let nodes = nodes(arguments, &daemon_set, node_selector)
            .await
            .map_err(Failure::failed)?;
        Ok(Self {
            nodes,
            namespace,
            admin_port,
            daemon_set,
        })
    }
}

/// Returns the DaemonSet of an installation's proxies.
pub(crate) async fn daemon_set(arguments: &ClusterArguments, installation: &Installation) -> Result<Value, Failure> {
    let listed = list(arguments, &["daemonsets", "--all-namespaces", "--selector", SELECTOR]).await;
    let name = installation
        .pods
        .first()
        .and_then(|pod| pod.strip_suffix("-registry-0"));
    let is_own = |set: &Value| name.is_none_or(|name| set["metadata"]["name"] == format!("{name}-proxy"));
    let daemon_set = listed.map_err(Failure::failed)?.into_iter().rfind(is_own);
    daemon_set.ok_or_else(|| Failure::failed("the installation has no DaemonSet of proxies"))
}

/// Returns the Linux nodes that match `node_selector`, with the ready proxies of the DaemonSet that has this `metadata`.
pub(crate) async fn nodes(
    arguments: &ClusterArguments,
    metadata: &Value,
    node_selector: Option<&str>,
) -> Result<Vec<Node>, KubectlError> {
    let namespace = text(&metadata["namespace"]);
    let pods = list(arguments, &["pods", "--namespace", &namespace, "--selector", SELECTOR]).await?;
    let ready = pods
        .iter()
        .filter(|pod| is_ready(pod) && pod["metadata"]["ownerReferences"][0]["uid"] == metadata["uid"]);
    let mut ready: BTreeMap<String, String> = ready
        .map(|pod| (text(&pod["spec"]["nodeName"]), text(&pod["metadata"]["name"])))
        .collect();
    let selector: Vec<&str> = ["kubernetes.io/os=linux"].into_iter().chain(node_selector).collect();
    let nodes = list(arguments, &["nodes", "--selector", &selector.join(",")]).await?;
    let node = |mut node: Value| {
        let name = text(&node["metadata"]["name"]);
        Node {
            zone: node["metadata"]["labels"]["topology.kubernetes.io/zone"]
                .as_str()
                .map(str::to_owned),
            architecture: text(&node["status"]["nodeInfo"]["architecture"]),
            platform: serde_json::from_value(node["status"]["nodeInfo"].take()).unwrap_or_default(),
            proxy: ready.remove(&name),
            name,
        }
    };
    Ok(nodes.into_iter().map(node).collect())
}

/// Returns the objects that `kubectl get` lists for these `words`.
pub(crate) async fn list(arguments: &ClusterArguments, words: &[&str]) -> Result<Vec<Value>, KubectlError> {
    let output = kubectl::run(arguments, &[&["get", "--output", "json"], words].concat(), "").await?;
    Ok(serde_json::from_value(
        serde_json::from_slice::<Value>(&output)?["items"].take(),
    )?)
}

pub(crate) fn is_ready(pod: &Value) -> bool {
    let mut conditions = pod["status"]["conditions"].as_array().into_iter().flatten();
    pod["metadata"]["deletionTimestamp"].is_null()
        && conditions.any(|condition| condition["type"] == "Ready" && condition["status"] == "True")
}

pub(crate) fn text(value: &Value) -> String {
    value.as_str().unwrap_or_default().to_owned()
}
