//! Finds the proxies of an installation in mirror mode, and the Kubernetes nodes that they should serve.

use std::collections::BTreeMap;

use daemon::runtime::Failure;
use proto::mirror::ANNOTATION_ADMIN_PORT;
use reports::preflight::Platform;
use serde_json::Value;

use super::kubectl::{self, Installation, KubectlError};
use crate::args::ClusterArguments;

/// The labels of the chart's proxies.
const SELECTOR: &str = "app.kubernetes.io/part-of=kube-image-keeper,app.kubernetes.io/component=proxy";

/// The proxies of one installation.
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
    /// The pod of its ready proxy.
    pub(crate) proxy: Option<String>,
}

impl Proxies {
    /// Finds the proxies on the nodes that match `node_selector`.
    pub(crate) async fn find(arguments: &ClusterArguments, node_selector: Option<&str>) -> Result<Self, Failure> {
        let installation = Installation::find(arguments).await.map_err(Failure::failed)?;
        let list = async |words: &[&str]| list(arguments, words).await.map_err(Failure::failed);
        let mut daemon_sets = list(&["daemonsets", "--all-namespaces", "--selector", SELECTOR]).await?;
        let name = installation
            .pods
            .first()
            .and_then(|pod| pod.strip_suffix("-registry-0"));
        daemon_sets.retain(|set| name.is_none_or(|name| set["metadata"]["name"] == format!("{name}-proxy")));
        let daemon_set = daemon_sets.pop().map(|mut set| set["metadata"].take());
        let daemon_set = daemon_set.ok_or_else(|| Failure::failed("the installation has no DaemonSet of proxies"))?;
        let Ok(admin_port) = text(&daemon_set["annotations"][ANNOTATION_ADMIN_PORT]).parse() else {
            return Err(Failure::failed(
                "kuik is not a mirror, because its mode is rewrite: upgrade the release with --set mode=both first",
            ));
        };
        let namespace = text(&daemon_set["namespace"]);
        let pods = list(&["pods", "--namespace", &namespace, "--selector", SELECTOR]).await?;
        let ready = pods
            .iter()
            .filter(|pod| is_ready(pod) && pod["metadata"]["ownerReferences"][0]["uid"] == daemon_set["uid"]);
        let mut ready: BTreeMap<String, String> = ready
            .map(|pod| (text(&pod["spec"]["nodeName"]), text(&pod["metadata"]["name"])))
            .collect();
        let selector = ["kubernetes.io/os=linux"]
            .into_iter()
            .chain(node_selector)
            .collect::<Vec<_>>()
            .join(",");
        let nodes = list(&["nodes", "--selector", &selector])
            .await?
            .into_iter()
            .map(|mut node| {
                let name = text(&node["metadata"]["name"]);
                Node {
                    platform: serde_json::from_value(node["status"]["nodeInfo"].take()).unwrap_or_default(),
                    proxy: ready.remove(&name),
                    name,
                }
            });
        Ok(Self {
            nodes: nodes.collect(),
            namespace,
            admin_port,
            daemon_set,
        })
    }
}

/// Returns the objects that `kubectl get` lists for these `words`.
pub(crate) async fn list(arguments: &ClusterArguments, words: &[&str]) -> Result<Vec<Value>, KubectlError> {
    let output = kubectl::run(arguments, &[&["get", "--output", "json"], words].concat(), "").await?;
    Ok(serde_json::from_value(
        serde_json::from_slice::<Value>(&output)?["items"].take(),
    )?)
}

fn is_ready(pod: &Value) -> bool {
    let mut conditions = pod["status"]["conditions"].as_array().into_iter().flatten();
    pod["metadata"]["deletionTimestamp"].is_null()
        && conditions.any(|condition| condition["type"] == "Ready" && condition["status"] == "True")
}

fn text(value: &Value) -> String {
    value.as_str().unwrap_or_default().to_owned()
}
