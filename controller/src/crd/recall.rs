//! Recall: images that kuik supplies to nobody.
// The lint mistakes the parts of the printed columns for duplicate attributes.
#![allow(clippy::duplicated_attributes)]

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition;
use kube::CustomResource;
use proto::recall::{IMAGES_MAX, REASON_CHARS_MAX};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The images, and why they are recalled.
#[derive(CustomResource, Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[kube(
    group = "kuik.enix.io",
    version = "v1alpha1",
    kind = "Recall",
    doc = "Images that kuik supplies to nobody, such as malicious ones.",
    plural = "recalls",
    singular = "recall",
    category = "kuik",
    status = "RecallStatus",
    derive = "Default",
    derive = "PartialEq",
    printcolumn(
        name = "Applied",
        type_ = "string",
        json_path = ".status.conditions[?(@.type==\"Applied\")].status"
    ),
    printcolumn(name = "Reason", type_ = "string", json_path = ".spec.reason"),
    printcolumn(name = "Age", type_ = "date", json_path = ".metadata.creationTimestamp"),
    printcolumn(
        name = "Message",
        type_ = "string",
        json_path = ".status.conditions[?(@.type==\"Applied\")].message",
        priority = 1
    )
)]
pub(crate) struct RecallSpec {
    /// Each image is `DIGEST` or `NAME@DIGEST`. The digest is recalled under all names, with all its platforms.
    #[schemars(
        length(min = 1, max = IMAGES_MAX),
        inner(length(max = 512), pattern(r"^([^@\s]+@)?(sha256:[0-9a-f]{64}|sha512:[0-9a-f]{128})$"))
    )]
    pub(crate) images: Vec<String>,
    /// Why the images are recalled. Every client that requests one of them gets this text in its error.
    #[schemars(length(min = 1, max = REASON_CHARS_MAX))]
    pub(crate) reason: String,
}

/// Whether the recall is applied.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub(crate) struct RecallStatus {
    /// The condition Applied, which is true once the cache nodes have recorded the recall and new proxies start with it.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(extend("x-kubernetes-list-type" = "map", "x-kubernetes-list-map-keys" = ["type"]))]
    pub(crate) conditions: Vec<Condition>,
    /// The platforms of the recalled indexes. They are kept here, because a new cache may find an index in no registry.
    #[serde(default)]
    pub(crate) indexes: Vec<RecalledIndex>,
}

/// The digests of an index and of the manifests that it lists.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub(crate) struct RecalledIndex {
    /// The digest of the index.
    pub(crate) digest: String,
    /// The digests of its platforms.
    pub(crate) platforms: Vec<String>,
}
