//! The fields of Kubernetes objects that `kuik` reads. Pure.

use std::collections::BTreeMap;

use reports::preflight::Platform;
use reports::status::Proxies;
use serde::Deserialize;
use serde_json::{Value, json};

/// An object of any kind.
#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct Object {
    pub(crate) metadata: Metadata,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct Metadata {
    pub(crate) name: String,
    pub(crate) namespace: String,
    pub(crate) uid: String,
    pub(crate) labels: BTreeMap<String, String>,
    pub(crate) annotations: BTreeMap<String, String>,
    owner_references: Vec<Owner>,
    deletion_timestamp: Option<String>,
    pub(crate) managed_fields: Value,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Owner {
    uid: String,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct ConfigMap {
    pub(crate) metadata: Metadata,
    pub(crate) data: BTreeMap<String, String>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct Node {
    pub(crate) metadata: Metadata,
    pub(crate) spec: NodeSpec,
    pub(crate) status: NodeStatus,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct NodeSpec {
    pub(crate) unschedulable: bool,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct NodeStatus {
    pub(crate) node_info: NodeInfo,
    /// The largest images of the node, by default at most 50.
    pub(crate) images: Vec<NodeImage>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct NodeImage {
    pub(crate) names: Option<Vec<String>>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct NodeInfo {
    pub(crate) architecture: String,
    #[serde(flatten)]
    pub(crate) platform: Platform,
}

/// A StatefulSet, a DaemonSet or a Deployment.
#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct Workload {
    kind: String,
    pub(crate) metadata: Metadata,
    pub(crate) spec: WorkloadSpec,
    status: WorkloadStatus,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct WorkloadSpec {
    pub(crate) replicas: usize,
    pub(crate) selector: Selector,
    pub(crate) template: Pod,
    pub(crate) volume_claim_templates: Vec<Object>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct Selector {
    pub(crate) match_labels: BTreeMap<String, String>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct WorkloadStatus {
    current_revision: String,
    update_revision: String,
    updated_replicas: usize,
    ready_replicas: usize,
    number_ready: u32,
    desired_number_scheduled: u32,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct Pod {
    pub(crate) metadata: Metadata,
    pub(crate) spec: PodSpec,
    pub(crate) status: PodStatus,
}

/// The untyped fields are only copied into other pods.
#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct PodSpec {
    pub(crate) node_name: Option<String>,
    pub(crate) containers: Vec<Container>,
    pub(crate) init_containers: Vec<Container>,
    pub(crate) ephemeral_containers: Vec<Container>,
    pub(crate) service_account_name: Value,
    pub(crate) image_pull_secrets: Value,
    pub(crate) security_context: Value,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct Container {
    pub(crate) name: String,
    pub(crate) image: String,
    pub(crate) ports: Vec<Port>,
    pub(crate) security_context: Value,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct Port {
    pub(crate) name: String,
    pub(crate) container_port: u16,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct PodStatus {
    pub(crate) phase: Phase,
    pub(crate) message: Option<String>,
    conditions: Vec<Condition>,
    pub(crate) container_statuses: Vec<ContainerStatus>,
    pub(crate) init_container_statuses: Vec<ContainerStatus>,
    pub(crate) ephemeral_container_statuses: Vec<ContainerStatus>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Condition {
    r#type: String,
    status: String,
    message: Option<String>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct ContainerStatus {
    pub(crate) name: String,
    #[serde(rename = "imageID")]
    pub(crate) image_id: String,
    pub(crate) state: ContainerState,
}

/// Only one of the fields has content.
#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct ContainerState {
    pub(crate) waiting: StateDetail,
    pub(crate) running: Option<StateDetail>,
    pub(crate) terminated: StateDetail,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct StateDetail {
    pub(crate) reason: Option<String>,
    pub(crate) message: Option<String>,
    pub(crate) exit_code: Option<i32>,
}

#[derive(Debug, Default, PartialEq, Eq, Deserialize)]
pub(crate) enum Phase {
    Running,
    Succeeded,
    Failed,
    #[default]
    #[serde(other)]
    Pending,
}

impl Metadata {
    pub(crate) fn label(&self, name: &str) -> Option<&str> {
        self.labels.get(name).map(String::as_str)
    }

    /// Returns the port that an annotation names.
    pub(crate) fn port(&self, annotation: &str) -> Option<u16> {
        self.annotations.get(annotation)?.parse().ok()
    }

    pub(crate) fn is_being_deleted(&self) -> bool {
        self.deletion_timestamp.is_some()
    }
}

impl Workload {
    /// Whether a Deployment or a StatefulSet has a ready pod.
    pub(crate) fn has_ready_pod(&self) -> bool {
        self.status.ready_replicas > 0
    }

    pub(crate) fn owns(&self, pod: &Pod) -> bool {
        pod.metadata
            .owner_references
            .iter()
            .any(|owner| owner.uid == self.metadata.uid)
    }

    /// Returns the reference with which Kubernetes deletes an object together with this workload.
    pub(crate) fn owner_reference(&self) -> Value {
        json!({"apiVersion": "apps/v1", "kind": self.kind, "name": self.metadata.name, "uid": self.metadata.uid})
    }

    /// Counts the pods of the proxies' DaemonSet.
    pub(crate) fn count_proxies(&self) -> Proxies {
        Proxies::Counted {
            ready: self.status.number_ready,
            wanted: self.status.desired_number_scheduled,
        }
    }

    /// Whether a StatefulSet has pods of an earlier revision.
    pub(crate) fn is_being_updated(&self) -> bool {
        self.status.current_revision != self.status.update_revision && self.status.updated_replicas < self.spec.replicas
    }
}

impl Pod {
    pub(crate) fn is_ready(&self) -> bool {
        !self.metadata.is_being_deleted() && self.condition("Ready", "True").is_some()
    }

    /// Returns why the first container is waiting.
    pub(crate) fn waiting(&self) -> Option<&StateDetail> {
        Some(&self.status.container_statuses.first()?.state.waiting)
    }

    /// Returns why the pod is not ready, to follow "the pod is".
    pub(crate) fn why_not_ready(&self) -> String {
        if self.metadata.is_being_deleted() {
            return "stopping".to_owned();
        }
        let unscheduled = self
            .condition("PodScheduled", "False")
            .and_then(|condition| condition.message.as_ref());
        let waiting = self
            .waiting()
            .and_then(|waiting| waiting.message.as_ref().or(waiting.reason.as_ref()));
        match unscheduled.or(waiting).or(self.status.message.as_ref()) {
            Some(reason) => format!("not ready: {reason}"),
            None => "not ready".to_owned(),
        }
    }

    fn condition(&self, name: &str, status: &str) -> Option<&Condition> {
        self.status
            .conditions
            .iter()
            .find(|condition| condition.r#type == name && condition.status == status)
    }
}
