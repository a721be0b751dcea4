//! The facts about a Kubernetes node that prefetching and outlooks need.

use std::hash::{DefaultHasher, Hash, Hasher};

use jiff::Timestamp;
use k8s_openapi::api::core::v1::Taint;
use kube::ResourceExt;
use kube::discovery::ApiResource;
use oci::rewritten::{Origin, name_end};
use serde::Deserialize;

use super::labels::Labels;
use super::partial::PartialObject;
use crate::image::Image;

/// By default, a kubelet lists at most this many images in the status of its node, the largest first.
const LISTED_IMAGES_MAX: usize = 50;
pub(crate) const LABEL_OS: &str = "kubernetes.io/os";
const CONTROL_PLANE_TAINTS: [&str; 2] = [
    "node-role.kubernetes.io/control-plane",
    "node-role.kubernetes.io/master",
];
/// Autoscalers taint a node that they drain, and do not cordon it.
const DRAIN_TAINTS: [&str; 2] = ["karpenter.sh/disrupted", "ToBeDeletedByClusterAutoscaler"];

pub(crate) type Node = PartialObject<Spec, Status>;

/// Returns the API resource of nodes.
pub(crate) fn resource() -> ApiResource {
    ApiResource::erase::<k8s_openapi::api::core::v1::Node>(&())
}

#[derive(Debug, Clone, Default, Deserialize)]
pub(crate) struct Spec {
    unschedulable: Option<bool>,
    pub(super) taints: Option<Vec<Taint>>,
}

#[derive(Debug, Clone, Default, Deserialize)]
pub(crate) struct Status {
    conditions: Option<Vec<Condition>>,
    images: Option<Vec<NodeImage>>,
}

#[derive(Debug, Clone, Deserialize)]
struct Condition {
    #[serde(rename = "type")]
    kind: String,
    status: String,
}

#[derive(Debug, Clone, Deserialize)]
struct NodeImage {
    names: Option<Vec<String>>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct NodeFacts {
    /// Distinguishes the node from a later one of the same name.
    pub(crate) uid: Box<str>,
    pub(crate) created_at: Option<Timestamp>,
    pub(crate) labels: Labels,
    pub(crate) is_ready: bool,
    pub(crate) is_cordoned: bool,
    /// Whether a taint reserves the node for the control plane.
    pub(crate) is_control_plane: bool,
    /// The images in the node's status, in order.
    listed: Box<[Fingerprint]>,
    /// Whether the node may have images that its status does not list.
    pub(crate) is_list_partial: bool,
}

/// The hash of an image's name on a node and its digest. The names themselves would take 10 KB for each node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Fingerprint(u64);

impl Fingerprint {
    pub(crate) fn of(name: &str, digest: &str) -> Self {
        Self::hash((name, digest))
    }

    /// Identifies a tag however it is spelled, with or without the proxy in its name, and with one digest or with any.
    pub(crate) fn of_tag(image: &Image, is_rewritten: bool, digest: Option<&str>) -> Self {
        Self::hash((image, is_rewritten, digest))
    }

    fn hash(value: impl Hash) -> Self {
        let mut hasher = DefaultHasher::new();
        value.hash(&mut hasher);
        Self(hasher.finish())
    }
}

impl NodeFacts {
    pub(crate) fn of(node: &Node) -> Self {
        let status = node.status.as_ref();
        let mut conditions = status.iter().flat_map(|status| status.conditions.iter().flatten());
        let images = status.and_then(|status| status.images.as_deref()).unwrap_or_default();
        let mut listed: Vec<Fingerprint> = images.iter().flat_map(fingerprints).collect();
        listed.sort_unstable();
        let has_taint = |keys: &[&str]| {
            node.spec
                .taints
                .iter()
                .flatten()
                .any(|taint| keys.contains(&taint.key.as_str()))
        };
        Self {
            uid: node.uid().unwrap_or_default().into(),
            created_at: node.creation_timestamp().map(|created| created.0),
            labels: Labels::of(node.labels()),
            is_ready: conditions.any(|condition| condition.kind == "Ready" && condition.status == "True"),
            is_cordoned: node.spec.unschedulable == Some(true) || has_taint(&DRAIN_TAINTS),
            is_control_plane: has_taint(&CONTROL_PLANE_TAINTS),
            listed: listed.into(),
            // A kubelet can be told to list no images.
            is_list_partial: images.is_empty() || images.len() >= LISTED_IMAGES_MAX,
        }
    }

    /// Whether the node's status lists the image.
    pub(crate) fn lists(&self, image: Fingerprint) -> bool {
        self.listed.binary_search(&image).is_ok()
    }
}

/// Returns the tags in a node's status: each with its digests, and once for any digest.
pub(crate) fn tags(node: &Node, proxy_port: u16) -> Box<[Fingerprint]> {
    let mut tags = Vec::new();
    for listed in node.status.iter().flat_map(|status| status.images.iter().flatten()) {
        for name in listed.names().filter(|name| !name.contains('@')) {
            let original = Origin::of(name, None, proxy_port).likeliest();
            if listed.digests(name).next().is_some()
                && let Ok(image) = Image::parse(original.as_deref().unwrap_or(name))
            {
                let digests = listed.digests(name).map(Some).chain([None]);
                tags.extend(digests.map(|digest| Fingerprint::of_tag(&image, original.is_some(), digest)));
            }
        }
    }
    tags.into()
}

/// Pairs each name of an image with its digests.
fn fingerprints(image: &NodeImage) -> impl Iterator<Item = Fingerprint> {
    image
        .names()
        .flat_map(|name| image.digests(name).map(|digest| Fingerprint::of(name, digest)))
}

impl NodeImage {
    fn names(&self) -> impl Iterator<Item = &String> {
        self.names.iter().flatten()
    }

    /// Returns the digests that the image has in the repository of `name`.
    fn digests(&self, name: &str) -> impl Iterator<Item = &str> {
        self.names()
            .filter_map(|other| other.strip_prefix(&name[..name_end(name)])?.strip_prefix('@'))
    }
}
