//! A node that has the startup taint, and the removal of that taint.

use jiff::Timestamp;
use k8s_openapi::api::core::v1::{ObjectReference, Taint};
use kube::api::{Patch, PatchParams};
use kube::{Api, Client, ResourceExt};
use serde_json::json;

use super::FIELD_MANAGER;
use super::node::{self, Node};

#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct TaintedNode {
    pub(crate) name: String,
    pub(crate) uid: String,
    pub(crate) created_at: Timestamp,
    /// The resource version at which the node had `other_taints`.
    version: String,
    other_taints: Vec<Taint>,
}

impl TaintedNode {
    /// Returns `None` if the node has no taint with this key, whatever its value and effect.
    pub(crate) fn of(node: &Node, key: &str) -> Option<Self> {
        let taints = node.spec.taints.as_ref()?;
        taints.iter().any(|taint| taint.key == key).then(|| Self {
            name: node.name_any(),
            uid: node.uid().unwrap_or_default(),
            created_at: node.creation_timestamp().map(|time| time.0).unwrap_or_default(),
            version: node.resource_version().unwrap_or_default(),
            other_taints: taints.iter().filter(|taint| taint.key != key).cloned().collect(),
        })
    }

    /// A patch replaces all taints, so it fails with a conflict if the node has changed in the meantime.
    pub(crate) async fn untaint(&self, client: &Client) -> Result<(), kube::Error> {
        let patch = json!({"metadata": {"resourceVersion": self.version}, "spec": {"taints": self.other_taints}});
        let parameters = PatchParams {
            field_manager: Some(FIELD_MANAGER.to_owned()),
            ..PatchParams::default()
        };
        let nodes: Api<Node> = Api::all_with(client.clone(), &node::resource());
        nodes
            .patch(&self.name, &parameters, &Patch::Merge(patch))
            .await
            .map(drop)
    }

    /// Returns the reference to the node for its events.
    pub(crate) fn reference(&self) -> ObjectReference {
        ObjectReference {
            api_version: Some("v1".to_owned()),
            kind: Some("Node".to_owned()),
            name: Some(self.name.clone()),
            uid: Some(self.uid.clone()),
            ..ObjectReference::default()
        }
    }
}
