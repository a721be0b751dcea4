//! The fields of a pod that the controller reads from the API server.

use serde::Deserialize;

use crate::kubernetes::partial::PartialObject;

pub(crate) type Pod = PartialObject<Option<PodSpec>, PodStatus>;

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct PodSpec {
    pub(super) containers: Option<Vec<Container>>,
    pub(super) init_containers: Option<Vec<Container>>,
    pub(super) ephemeral_containers: Option<Vec<Container>>,
    pub(super) volumes: Option<Vec<Volume>>,
    pub(super) image_pull_secrets: Option<Vec<Secret>>,
    pub(crate) restart_policy: Option<String>,
    pub(super) node_name: Option<String>,
    pub(super) service_account_name: Option<String>,
}

#[derive(Debug, Clone, Deserialize)]
pub(super) struct Container {
    pub(super) name: String,
    pub(super) image: Option<String>,
    #[serde(rename = "imagePullPolicy")]
    pub(super) pull_policy: Option<String>,
}

#[derive(Debug, Clone, Deserialize)]
pub(super) struct Volume {
    pub(super) name: String,
    pub(super) image: Option<VolumeImage>,
}

#[derive(Debug, Clone, Deserialize)]
pub(super) struct VolumeImage {
    pub(super) reference: Option<String>,
    #[serde(rename = "pullPolicy")]
    pub(super) pull_policy: Option<String>,
}

#[derive(Debug, Clone, Deserialize)]
pub(super) struct Secret {
    #[serde(default)]
    pub(super) name: String,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct PodStatus {
    pub(crate) phase: Option<String>,
    #[serde(rename = "podIP")]
    pub(crate) pod_ip: Option<String>,
    pub(crate) message: Option<String>,
    pub(crate) conditions: Option<Vec<Condition>>,
    pub(crate) container_statuses: Option<Vec<ContainerStatus>>,
    pub(crate) init_container_statuses: Option<Vec<ContainerStatus>>,
}

#[derive(Debug, Clone, Deserialize)]
pub(crate) struct Condition {
    #[serde(rename = "type")]
    pub(crate) kind: String,
    pub(crate) status: String,
    pub(crate) reason: Option<String>,
    pub(crate) message: Option<String>,
}

#[derive(Debug, Clone, Deserialize)]
pub(crate) struct ContainerStatus {
    pub(crate) name: String,
    #[serde(rename = "imageID", default)]
    pub(crate) image_id: String,
    pub(crate) state: Option<ContainerState>,
}

#[derive(Debug, Clone, Deserialize)]
pub(crate) struct ContainerState {
    pub(crate) waiting: Option<ContainerWaiting>,
    pub(crate) terminated: Option<ContainerTerminated>,
}

#[derive(Debug, Clone, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct ContainerTerminated {
    #[serde(default)]
    pub(crate) exit_code: i32,
    pub(crate) reason: Option<String>,
    pub(crate) message: Option<String>,
}

#[derive(Debug, Clone, Deserialize)]
pub(crate) struct ContainerWaiting {
    pub(crate) reason: Option<String>,
    pub(crate) message: Option<String>,
}
