//! Prefetch: images that nodes pull before a pod needs them.
// The lint mistakes the parts of the printed columns for duplicate attributes.
#![allow(clippy::duplicated_attributes)]

use k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::CustomResourceDefinition;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{Condition, LabelSelector, Time};
use kube::CustomResource;
use proto::prefetch::IMAGES_MAX;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The images, and the nodes that should have them.
#[derive(CustomResource, Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[kube(
    group = "kuik.enix.io",
    version = "v1alpha1",
    kind = "Prefetch",
    doc = "Images that nodes pull through the cache before a pod needs them.",
    plural = "prefetches",
    singular = "prefetch",
    category = "kuik",
    status = "PrefetchStatus",
    derive = "Default",
    derive = "PartialEq",
    printcolumn(name = "Status", type_ = "string", json_path = ".status.phase"),
    printcolumn(name = "Nodes", type_ = "string", json_path = ".status.ready"),
    printcolumn(name = "Images", type_ = "integer", json_path = ".status.imageCount"),
    printcolumn(name = "Age", type_ = "date", json_path = ".metadata.creationTimestamp"),
    printcolumn(
        name = "Last refresh",
        type_ = "date",
        json_path = ".status.lastRefresh",
        priority = 1
    ),
    printcolumn(
        name = "Message",
        type_ = "string",
        json_path = ".status.conditions[?(@.type==\"Ready\")].message",
        priority = 1
    )
)]
#[serde(rename_all = "camelCase")]
pub struct PrefetchSpec {
    /// Images as pods name them, in the order in which they are pulled.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = IMAGES_MAX), inner(length(max = 512)))]
    pub images: Vec<String>,
    /// Workloads whose images are also pulled; `{}` selects all workloads.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub workloads: Option<WorkloadSelector>,
    /// Selects nodes by their labels. If absent, all nodes with a proxy, except for tainted control plane nodes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node_selector: Option<LabelSelector>,
    /// How often the source registries are checked for moved tags, at least `30s`; `1h` if absent. With `0s`, nodes
    /// keep the image that they have for a tag.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub refresh_interval: Option<String>,
    /// Number of nodes that pull at the same time. If absent, 5, or the number of finished nodes if that is higher.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1, max = 100))]
    pub nodes_at_once: Option<i64>,
    /// An image is not pulled if it would fill a node's disk beyond this percentage; 75 if absent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1, max = 95))]
    pub max_disk_percent: Option<i64>,
    /// Stops all pulls. The images stay in the cache.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub paused: Option<bool>,
}

/// Selects Deployments, StatefulSets, DaemonSets, CronJobs and Jobs.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct WorkloadSelector {
    /// Namespaces of the workloads. If empty, all namespaces.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub namespaces: Vec<String>,
    /// Selects workloads by their own labels, not by those of their pods.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub selector: Option<LabelSelector>,
}

/// Which nodes have which images.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct PrefetchStatus {
    /// One of Ready, Pulling, Incomplete, Paused, InvalidSpec or Disabled.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub phase: Option<String>,
    /// The generation of the specification that this status describes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub observed_generation: Option<i64>,
    /// Nodes that have all images, and selected nodes, such as `10/12`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ready: Option<String>,
    /// Number of images.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub image_count: Option<i64>,
    /// The state of each image.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub images: Vec<PrefetchedImage>,
    /// When the tags were last checked at their source registries.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_refresh: Option<Time>,
    /// The condition of the type Ready.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(extend("x-kubernetes-list-type" = "map", "x-kubernetes-list-map-keys" = ["type"]))]
    pub conditions: Vec<Condition>,
}

/// The state of one image on the selected nodes.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct PrefetchedImage {
    /// The image, as the specification or a workload names it.
    pub image: String,
    /// Digest that the cache serves for it, with its algorithm.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub digest: Option<String>,
    /// Whether the source registry has not confirmed this digest at the last check.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub stale: bool,
    /// Whether the image is public. Pods can then fall back to it also while the cache is down.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub public: bool,
    /// Whether the tag is frozen at this digest.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub frozen: bool,
    /// Number of nodes that have the image.
    pub nodes: i64,
    /// Number of nodes that have an earlier image of the tag.
    pub outdated: i64,
    /// Number of nodes that lack the image.
    pub missing_count: i64,
    /// Up to ten nodes that lack the image; nodes with a problem come first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub missing: Vec<MissingOnNode>,
}

/// Why a node lacks an image.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct MissingOnNode {
    /// Name of the node.
    pub node: String,
    /// The reason in one word, such as `Pulling` or `NoRoom`.
    pub reason: String,
    /// The reason for people.
    pub message: String,
    /// Since when this reason applies.
    pub since: Time,
}

pub(super) fn add_rules(definition: &mut CustomResourceDefinition) {
    super::add_rule(
        definition,
        "has(self.images) && size(self.images) > 0 || has(self.workloads)",
        "name at least one image in images, or set workloads",
    );
    super::add_rule(
        definition,
        "!has(self.refreshInterval) || duration(self.refreshInterval) == duration('0s') || duration(self.refreshInterval) >= duration('30s')",
        "refreshInterval must be 0s or at least 30s, in units up to h",
    );
}
