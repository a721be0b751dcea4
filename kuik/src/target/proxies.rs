//! Finds the proxies of an installation, and the Kubernetes nodes that they should serve.

use std::collections::BTreeMap;

use daemon::runtime::Failure;
use proto::mirror::ANNOTATION_ADMIN_PORT;
use proto::pod::VIRTUAL_NODE_LABELS;
use reports::preflight::Platform;

use super::installation::Installation;
use super::kubectl::{Kubectl, KubectlError};
use super::objects::{self, Pod, Workload};
use crate::args::ClusterArguments;

/// The labels of the chart's proxies.
pub(crate) const SELECTOR: &str = "app.kubernetes.io/part-of=kube-image-keeper,app.kubernetes.io/component=proxy";

/// The proxies of one installation in mirror mode.
pub(crate) struct Proxies {
    pub(crate) namespace: String,
    pub(crate) admin_port: u16,
    pub(crate) daemon_set: Workload,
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
        let kubectl = Kubectl::new(arguments);
        let daemon_set = daemon_set(&kubectl, &installation).await?;
        let Some(admin_port) = daemon_set.metadata.port(ANNOTATION_ADMIN_PORT) else {
            return Err(Failure::failed(
                "kuik is not a mirror, because its mode is rewrite: set mode=both in your values (docs/guides/upgrade.md)",
            ));
        };
        Ok(Self {
            nodes: nodes(&kubectl, &daemon_set, node_selector).await?,
            namespace: daemon_set.metadata.namespace.clone(),
            admin_port,
            daemon_set,
        })
    }
}

/// Returns the DaemonSet of an installation's proxies.
pub(crate) async fn daemon_set(kubectl: &Kubectl, installation: &Installation) -> Result<Workload, Failure> {
    let daemon_set = find_daemon_set(kubectl, installation).await?;
    daemon_set.ok_or_else(|| Failure::failed("the installation has no DaemonSet of proxies"))
}

pub(super) async fn find_daemon_set(
    kubectl: &Kubectl,
    installation: &Installation,
) -> Result<Option<Workload>, KubectlError> {
    let listed = kubectl.list(None, &["daemonsets", "--selector", SELECTOR]).await?;
    let name = installation
        .pods
        .first()
        .and_then(|pod| pod.strip_suffix("-registry-0"));
    let is_own = |set: &Workload| name.is_none_or(|name| set.metadata.name == format!("{name}-proxy"));
    Ok(listed.into_iter().rfind(is_own))
}

/// Returns the Linux nodes that match `node_selector` and are not virtual, with the ready proxies of `daemon_set`.
pub(crate) async fn nodes(
    kubectl: &Kubectl,
    daemon_set: &Workload,
    node_selector: Option<&str>,
) -> Result<Vec<Node>, KubectlError> {
    let pods: Vec<Pod> = kubectl
        .list(Some(&daemon_set.metadata.namespace), &["pods", "--selector", SELECTOR])
        .await?;
    let ready = pods.into_iter().filter(|pod| pod.is_ready() && daemon_set.owns(pod));
    let mut ready: BTreeMap<String, String> = ready
        .filter_map(|pod| Some((pod.spec.node_name?, pod.metadata.name)))
        .collect();
    let not_virtual = VIRTUAL_NODE_LABELS
        .map(|(key, value)| format!("{key}!={value}"))
        .join(",");
    let selector: Vec<&str> = ["kubernetes.io/os=linux", &not_virtual]
        .into_iter()
        .chain(node_selector)
        .collect();
    let nodes = kubectl
        .list(None, &["nodes", "--selector", &selector.join(",")])
        .await?;
    let node = |node: objects::Node| Node {
        zone: node.metadata.label("topology.kubernetes.io/zone").map(str::to_owned),
        architecture: node.status.node_info.architecture,
        platform: node.status.node_info.platform,
        proxy: ready.remove(&node.metadata.name),
        name: node.metadata.name,
    };
    Ok(nodes.into_iter().map(node).collect())
}
