//! The reports of a cache node about images: the list of all images, and the details of one.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::{OnlyCopy, TagHistory};

/// A page of the images that a node can serve: first the tagged images, then the images that were pulled by digest.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ImagesReport {
    /// Epoch of the cluster in the node's state, as in [`NodeStatus::epoch`](super::NodeStatus::epoch).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub epoch: Option<u64>,
    /// Index of the last log entry that the node has applied. Of several reports, the newest is the report with the
    /// highest index in the latest epoch.
    pub applied_index: u64,
    /// Number of nodes that should have a replica of each blob. `None` in reports of earlier releases.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub copies_per_blob: Option<u32>,
    /// The tagged images, grouped by repository.
    pub images: Vec<Image>,
    /// The images that were pulled by digest, in no particular order. Their `tag` is empty.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub by_digest: Vec<Image>,
    /// Whether the node has more images than this report lists.
    #[serde(default)]
    pub truncated: bool,
    /// The parameter `after` for the next page, which any node accepts. `None` on the last page, and in reports of
    /// earlier releases.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next: Option<String>,
    /// Desired images that cannot be fetched, and why. Only on the first page, and not where private images are
    /// protected. Every page also has its recalled images here.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub failed: BTreeMap<String, String>,
    /// Some of the images with a blob that the node has found missing or corrupt in the object store, by
    /// [`Image::name`]. Only on the first page.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub damaged: BTreeSet<String>,
}

/// A tag and the image that is served for it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Image {
    /// Repository with its host: `docker.io/library/nginx`.
    pub repository: String,
    /// The tag, without the repository.
    pub tag: String,
    /// Digest of the manifest or index that is served for the tag.
    pub digest: String,
    /// Whether every requested blob is cached, according to the metadata.
    pub complete: bool,
    /// Total size of the image's known blobs.
    pub size_bytes: u64,
    /// Platforms whose blobs are cached, such as `linux/amd64`.
    pub platforms: Vec<String>,
    /// Whether the source failed to confirm the tag at the last check.
    pub stale: bool,
    /// Whether the image should stay cached. It is downloaded before the first pull, and again if parts are lost.
    #[serde(default)]
    pub desired: bool,
    /// Whether only namespaces with a grant for the repository may use the image.
    #[serde(default)]
    pub private: bool,
    /// Whether the image was removed, and only stays until its grace period ends.
    #[serde(default)]
    pub removed: bool,
    /// Whether the image never expires and is never evicted.
    #[serde(default)]
    pub pinned: bool,
    /// Whether the tag has moved to an image that is not completely cached yet.
    #[serde(default)]
    pub outdated: bool,
    /// When the image was last pulled or desired, in milliseconds since 1970. Time without a leader does not count as
    /// time without use.
    #[serde(default)]
    pub used_at_ms: Option<u64>,
    /// Number of responding nodes that have the blob with the fewest replicas, among the blobs that the object store
    /// does not have. `None` if there is no such blob, if a node that is up has failed to answer, and if the request
    /// had no `limit`.
    #[serde(default)]
    pub replicas: Option<u32>,
    /// Whether all blobs can be read from the object store.
    #[serde(default)]
    pub in_store: bool,
    /// Whether the tag is frozen.
    #[serde(default)]
    pub frozen: bool,
    /// Whether the tag has moved at its source to an image whose cool-down has not ended.
    #[serde(default)]
    pub cooling_down: bool,
    /// Whether its registry is configured as offline. The image is then never stale.
    #[serde(default)]
    pub offline: bool,
    /// As [`TagHistory::overdue`].
    #[serde(default)]
    pub overdue: bool,
    /// The digest of the image to which this signature, attestation or other referrer is attached.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub subject: Option<String>,
    /// Set if the source no longer provides the image.
    #[serde(default)]
    pub only_copy: Option<OnlyCopy>,
}

impl Image {
    /// Returns the repository with the tag, or else with the digest.
    pub fn name(&self) -> String {
        match self.tag.as_str() {
            "" => format!("{}@{}", self.repository, self.digest),
            tag => format!("{}:{tag}", self.repository),
        }
    }
}

/// The reasons that a node knows why an image is missing. At least one field is set.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MissingReport {
    /// When the source last reported to the node that it has no such image, in milliseconds since 1970.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub missing_at_ms: Option<u64>,
    /// Why the node has passed the image's manifest on without caching it, or that the image is recalled.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub not_stored: Option<String>,
    /// When and why the image was last removed from the cache.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub removal: Option<Removal>,
}

/// The removal of an image from the cache.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Removal {
    /// In milliseconds since 1970.
    pub at_ms: u64,
    /// `expired`, `removed` by name, or `evicted` to reclaim space.
    pub reason: String,
}

/// An image that was removed from the cache. It may have been cached again since.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RemovedImage {
    /// The complete image reference.
    pub image: String,
    /// When and why it was removed.
    #[serde(flatten)]
    pub removal: Removal,
}

/// One node's metadata about an image, and the parts that are really on its disk.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExplainReport {
    /// The complete image reference, such as `docker.io/library/nginx:latest`.
    pub image: String,
    /// Epoch of the cluster in the node's state. `None` in reports of earlier releases.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub epoch: Option<u64>,
    /// Index of the last log entry that the node has applied.
    pub applied_index: u64,
    /// Digest of the manifest or index that this node serves for the image.
    pub digest: Option<String>,
    /// When the source last reported the tag's digest to this node or to the cluster, in milliseconds since 1970;
    /// `None` if the image is named by digest.
    pub checked_at_ms: Option<u64>,
    /// The digest that the source reported then, if it differs from `digest` because that image is not complete here
    /// yet.
    #[serde(default)]
    pub source_digest: Option<String>,
    /// Whether the source failed to confirm the tag at the last check.
    #[serde(default)]
    pub stale: bool,
    /// Whether the image should stay cached. It is downloaded before the first pull, and again if parts are lost.
    #[serde(default)]
    pub desired: bool,
    /// Whether only namespaces with a grant for the repository may use the image.
    #[serde(default)]
    pub private: bool,
    /// As [`Image::pinned`].
    #[serde(default)]
    pub pinned: bool,
    /// As [`Image::removed`].
    #[serde(default)]
    pub removed: bool,
    /// As [`Image::used_at_ms`].
    #[serde(default)]
    pub used_at_ms: Option<u64>,
    /// Number of nodes that should have a replica of each blob. `None` in reports of earlier releases.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub copies_per_blob: Option<u32>,
    /// As [`Image::only_copy`].
    #[serde(default)]
    pub only_copy: Option<OnlyCopy>,
    /// `None` if the image is named by digest, and in reports of earlier releases.
    #[serde(default)]
    pub history: Option<TagHistory>,
    /// Where the swarms that this node has tracked since its start got the image's blobs from.
    #[serde(default)]
    pub exchanged: crate::swarm::Exchanged,
    /// The manifest itself, or the index followed by its known children.
    pub manifests: Vec<ManifestHeld>,
}

/// One node's knowledge of a manifest or index.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ManifestHeld {
    /// Digest of the manifest or index.
    pub digest: String,
    /// Media type of the manifest.
    pub media_type: String,
    /// Platform of the manifest, such as `linux/arm64/v8`; `None` for an index, and if the platform is unknown.
    pub platform: Option<String>,
    /// Whether it is an index, which lists other manifests instead of blobs.
    #[serde(default)]
    pub is_index: bool,
    /// Whether this node has the manifest's bytes. `false` for a child of an index that nobody has requested.
    pub here: bool,
    /// Configuration and layers; empty for an index, and for a manifest that is not on this node.
    pub blobs: Vec<BlobHeld>,
}

/// One node's replica of a blob.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BlobHeld {
    /// Digest of the blob.
    pub digest: String,
    /// Size of the blob in bytes, according to the manifest.
    pub size_bytes: u64,
    /// Whether the file is on this node's disk. The node checks that for each report.
    pub here: bool,
    /// Whether the object store has the blob, and responds. Always false on a node that is not configured with the
    /// object store.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub in_store: bool,
    /// Whether this node has found its object missing or corrupt.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_object_bad: bool,
    /// The source from which this node downloaded the blob: `upstream`, `store` or `node-N`.
    pub source: Option<String>,
    /// When this node downloaded the blob, in milliseconds since 1970.
    pub fetched_at_ms: Option<u64>,
    /// The reason why the blob is on this node or not: "replica 2 of 3", "placed on node-0 and node-2", "fill in
    /// progress".
    pub reason: Option<String>,
}

/// An [`ImagesReport`] with the fields that were added after its release. Only the gRPC service `Transfer` sends it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ExtendedImagesReport {
    /// The released fields.
    #[serde(flatten)]
    pub report: ImagesReport,
    /// For the name of a tag: its cached earlier versions, as `REPOSITORY@DIGEST`. `None` in reports of earlier releases.
    #[serde(default)]
    pub earlier_versions: Option<BTreeMap<String, Vec<String>>>,
}
