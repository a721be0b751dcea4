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
    pub(super) node_name: Option<String>,
    pub(super) service_account_name: Option<String>,
}

#[derive(Debug, Clone, Deserialize)]
pub(super) struct Container {
    pub(super) name: String,
    pub(super) image: Option<String>,
}

#[derive(Debug, Clone, Deserialize)]
pub(super) struct Volume {
    pub(super) name: String,
    pub(super) image: Option<VolumeImage>,
}

#[derive(Debug, Clone, Deserialize)]
pub(super) struct VolumeImage {
    pub(super) reference: Option<String>,
}

#[derive(Debug, Clone, Deserialize)]
pub(super) struct Secret {
    #[serde(default)]
    pub(super) name: String,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct PodStatus {
    pub(super) phase: Option<String>,
    pub(super) conditions: Option<Vec<Condition>>,
    pub(super) container_statuses: Option<Vec<ContainerStatus>>,
    pub(super) init_container_statuses: Option<Vec<ContainerStatus>>,
}

#[derive(Debug, Clone, Deserialize)]
pub(super) struct Condition {
    #[serde(rename = "type")]
    pub(super) kind: String,
    pub(super) status: String,
}

#[derive(Debug, Clone, Deserialize)]
pub(super) struct ContainerStatus {
    pub(super) name: String,
    #[serde(rename = "imageID", default)]
    pub(super) image_id: String,
    pub(super) state: Option<ContainerState>,
}

#[derive(Debug, Clone, Deserialize)]
pub(super) struct ContainerState {
    pub(super) waiting: Option<ContainerWaiting>,
}

#[derive(Debug, Clone, Deserialize)]
pub(super) struct ContainerWaiting {
    pub(super) reason: Option<String>,
    pub(super) message: Option<String>,
}
