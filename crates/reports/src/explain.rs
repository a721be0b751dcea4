//! Whether an image is cached, on which nodes, where each blob came from, and why.
//!
//! The verdict is based on the files that the nodes find on their disks, never on the metadata. An image counts as
//! cached only if reachable nodes have each of its blobs and the manifests above them. Private images on Kubernetes are
//! the exception: the nodes do not report them, so their CachedImage decides.

pub mod digest;
mod merge;
mod near;
mod outlook;
mod view;

use oci::{ImageReference, ManifestReference, Repository};
use proto::reason::Reason;
use proto::report::{FailureKind, MissingReport, OnlyCopy, Removal, SourceTrouble, TagHistory};
use proto::swarm::Exchanged;
use serde::Serialize;

use crate::cached_images::{CachedImage, CachedImages};
use crate::client::with_image;
use crate::cluster::Cluster;
use crate::error::ReportError;
use crate::images::{self, Catalog};
pub use crate::platform::{PlatformError, PlatformFilter};
use crate::proxy_name;
use crate::text::Environment;
pub use outlook::WithOutlook;

/// Similar names are searched among this many images.
const SEARCHED_MAX: usize = 10_000;

/// How much of an image is cached.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Coverage {
    /// Everything that belongs to the requested platform.
    All,
    /// A manifest or blob of the requested platform, but not all.
    Part,
    Nothing,
}

/// The cached parts of an image. The JSON output has the same fields, which must stay stable.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Explanation {
    /// The image's full name, with registry and tag or digest.
    pub image: String,
    /// The requested platform, or `all`.
    pub platform: String,
    /// Whether reachable nodes have everything that belongs to the requested platform.
    pub cached: bool,
    /// The reason for `cached`, in one sentence.
    pub reason: String,
    /// The manifest or index the image resolves to.
    pub digest: Option<String>,
    /// When the source registry last resolved the tag, in milliseconds since 1970.
    pub checked_at_ms: Option<u64>,
    /// The digest that the source registry returned then, if it is not `digest`.
    pub source_digest: Option<String>,
    /// When the source registry last reported that the image does not exist, in milliseconds since 1970.
    pub missing_at_ms: Option<u64>,
    /// When and why the image was removed from the cache, if it is not cached.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub removal: Option<Removal>,
    /// The error of its pulls, if the image is recalled.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub recall: Option<String>,
    /// Whether the source registry was unavailable when the tag was last requested.
    pub stale: bool,
    /// Whether the controllers keep the image cached: it is fetched before the first pull, and again if it is lost.
    pub desired: bool,
    /// Only namespaces with a grant for its repository may use it.
    pub private: bool,
    /// Whether the image never expires and is never evicted.
    pub pinned: bool,
    /// Whether the image was removed, and only stays until its grace period ends.
    pub removed: bool,
    /// Set if the source registry no longer provides the image.
    pub only_copy: Option<OnlyCopy>,
    /// The history and the rules of the tag; `None` for a digest.
    pub history: Option<TagHistory>,
    /// When the image was last pulled or desired, in milliseconds since 1970.
    pub used_at_ms: Option<u64>,
    /// Number of nodes that should have a replica of each blob.
    pub copies_per_blob: Option<u32>,
    /// Where nodes got the large layers from with peer exchange, since the cache nodes started.
    pub exchanged: Exchanged,
    /// All known manifests, including manifests for other platforms. An index comes first.
    pub manifests: Vec<ManifestExplained>,
    /// Why the last request to its source registry failed.
    #[serde(rename = "source_trouble")]
    pub source_failure: Option<String>,
    /// Selects the advice for that failure.
    #[serde(skip)]
    pub source_failure_kind: Option<FailureKind>,
    /// How long ago that was, in milliseconds.
    pub source_failed_ms_ago: Option<u64>,
    /// Cached images with similar names, if this one is unknown and may be misspelt.
    pub did_you_mean: Vec<String>,
    /// Names of nodes that did not respond.
    pub unreachable: Vec<String>,
    #[serde(skip)]
    pub environment: Environment,
    /// Whether the nodes know why the image is missing.
    #[serde(skip)]
    has_reason: bool,
    /// The cached tags of the repository, if this image is unknown.
    #[serde(skip)]
    cached_tags: Vec<String>,
}

/// A manifest or index, and where it is cached.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct ManifestExplained {
    pub digest: String,
    pub media_type: String,
    pub platform: Option<String>,
    pub is_index: bool,
    /// Whether it belongs to the requested platform.
    pub asked: bool,
    /// Whether reachable nodes have the manifest and all its blobs.
    pub cached: bool,
    /// Names of nodes that can serve its bytes.
    pub held_by: Vec<String>,
    pub blobs: Vec<BlobExplained>,
}

/// A configuration or a layer, and where it is cached.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct BlobExplained {
    pub digest: String,
    pub size_bytes: u64,
    /// Names of nodes that have the file, and `store` for the object store.
    pub held_by: Vec<String>,
    /// The report of each reachable node.
    pub nodes: Vec<BlobOnNode>,
}

/// The report of one node about a blob.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct BlobOnNode {
    pub node: String,
    /// Whether the node has the file.
    pub here: bool,
    /// `upstream`, `store` for the object store, or the node that the blob was copied from.
    pub source: Option<String>,
    /// In milliseconds since 1970.
    pub fetched_at_ms: Option<u64>,
    pub reason: Option<String>,
}

/// Explains an image. If no node knows it, it also lists the images to suggest similar names.
///
/// # Errors
/// If no node responds, as for all functions here.
pub async fn explain(
    cluster: &Cluster,
    objects: Option<&CachedImages>,
    image: ImageReference,
    platform: &PlatformFilter,
) -> Result<Explanation, ReportError> {
    let mut explained = explain_known(cluster, objects, &image, platform).await?;
    if !explained.is_known() {
        let catalog = images::list(cluster, objects, SEARCHED_MAX).await?;
        let is_cached_meanwhile = catalog.known().any(|known| known.name() == with_tag(&image));
        if is_cached_meanwhile {
            return explain_replicas(cluster, &image, platform).await;
        }
        explained.suggest(&image, &catalog);
    }
    Ok(explained)
}

/// Explains an image without suggestions.
pub(crate) async fn explain_known(
    cluster: &Cluster,
    objects: Option<&CachedImages>,
    image: &ImageReference,
    platform: &PlatformFilter,
) -> Result<Explanation, ReportError> {
    let mut explained = explain_replicas(cluster, image, platform).await?;
    let as_pulled = proxy_name::from_proxy_path(image);
    if !explained.is_known()
        && let Some(image) = &as_pulled
    {
        let other = explain_replicas(cluster, image, platform).await?;
        explained = if other.is_known() { other } else { explained };
    }
    if !explained.is_known()
        && let Some(objects) = objects
        && let Some(object) = [image]
            .into_iter()
            .chain(&as_pulled)
            .find_map(|image| objects.of(image).pop())
    {
        explained.describe_by(&object);
    }
    let mut reports = missing(cluster, as_pulled.as_ref().unwrap_or(image)).await?;
    for report in &mut reports {
        let recall = report.not_stored.take_if(|why| Reason::Recalled.is_in(why));
        explained.recall = recall.or(explained.recall);
    }
    if !explained.is_known() || explained.stale {
        explained.add_missing(&reports);
    }
    if !explained.cached || explained.stale {
        let statuses = cluster.ask("/status").await?;
        let mut meant = as_pulled.iter().chain([image]);
        if let Some(failure) = meant.find_map(|image| merge::failure(&image.repository, &statuses)) {
            explained.source_failure = Some(failure.cause);
            explained.source_failure_kind = failure.kind;
            explained.source_failed_ms_ago = failure.failed_ms_ago;
        }
    }
    if !explained.is_known() && cluster.api().is_some() && objects.is_none() {
        explained.reason += ", or it is private: that shows only with permission to list CachedImages";
    }
    Ok(explained)
}

/// Asks all nodes which parts of `image` they have.
pub async fn explain_replicas(
    cluster: &Cluster,
    image: &ImageReference,
    platform: &PlatformFilter,
) -> Result<Explanation, ReportError> {
    let image = with_tag(image);
    let answers = cluster.ask_members(&with_image("/explain?image", &image)).await?;
    Ok(Explanation {
        environment: cluster.environment(),
        ..merge::merge(&image, platform, &answers)
    })
}

/// Returns why the last request for `repository` at its source registry failed, if it did.
pub async fn source_failure(cluster: &Cluster, repository: &Repository) -> Result<Option<SourceTrouble>, ReportError> {
    Ok(merge::failure(repository, &cluster.ask("/status").await?))
}

/// Returns the reasons that the nodes know why an image is missing.
async fn missing(cluster: &Cluster, image: &ImageReference) -> Result<Vec<MissingReport>, ReportError> {
    let answers = cluster
        .ask::<MissingReport>(&with_image("/missing?image", &with_tag(image)))
        .await?;
    Ok(answers.into_iter().filter_map(|answer| answer.result.ok()).collect())
}

fn with_tag(image: &ImageReference) -> String {
    let mut image = image.clone();
    if let ManifestReference::Tag(meant) = image.manifest() {
        image.tag = Some(meant);
    }
    image.to_string()
}

impl Explanation {
    /// Returns how much of the image is cached.
    pub fn coverage(&self) -> Coverage {
        let is_held =
            |manifest: &ManifestExplained| manifest.asked && !manifest.is_index && !manifest.held_by.is_empty();
        // Nodes do not report the manifests of private images.
        let has_part = self.manifests.iter().any(is_held) || (self.is_known() && self.manifests.is_empty());
        match (self.cached, has_part) {
            _ if self.recall.is_some() => Coverage::Nothing,
            (true, _) => Coverage::All,
            (false, true) => Coverage::Part,
            (false, false) => Coverage::Nothing,
        }
    }

    fn may_be_misspelt(&self) -> bool {
        !self.is_known() && !self.has_reason
    }

    /// Adds the cached tags of the repository if this image is unknown, and the images with similar names if it may be
    /// misspelt.
    pub(crate) fn suggest(&mut self, image: &ImageReference, catalog: &Catalog) {
        let tagged = || catalog.known().filter(|known| !known.tag.is_empty());
        let repository = image.repository.to_string();
        let of_repository = || tagged().filter(|known| known.repository == repository);
        if !self.is_known() {
            let cached = of_repository().filter(|known| known.complete && known.subject.is_none());
            self.cached_tags = cached.map(|known| known.tag.clone()).collect();
        }
        // A new tag of a known repository is no typo, unless the registry reports that the tag does not exist.
        let is_new_tag = || self.missing_at_ms.is_none() && of_repository().next().is_some();
        if self.may_be_misspelt() && !is_new_tag() {
            self.did_you_mean = near::near(image, tagged().take(SEARCHED_MAX));
        }
    }

    /// Describes an image from its CachedImage, because no node reports the image.
    pub(crate) fn describe_by(&mut self, object: &CachedImage) {
        (self.desired, self.pinned) = (true, object.is_retained());
        self.source_failure = object.error().map(str::to_owned);
        self.recall = self.source_failure.take_if(|error| Reason::Recalled.is_in(error));
        self.source_failure_kind = object.lacks_credentials().then_some(FailureKind::MissingCredentials);
        let Some(image) = object.as_private() else { return };
        let state = match (image.complete, object.replicas()) {
            (true, Some((replicas, wanted))) => format!("complete, with {replicas}/{wanted} replicas"),
            (true, None) => "complete".to_owned(),
            (false, _) => "incomplete".to_owned(),
        };
        self.reason = format!("its CachedImage is {state}; nodes do not list the blobs of private images");
        self.platform = "the cluster's platforms".to_owned();
        (self.cached, self.stale, self.private) = (image.complete, image.stale, true);
        (self.only_copy, self.history) = (image.only_copy, object.history());
        self.digest = Some(image.digest);
    }

    /// Adds the reasons why the image is missing at its source, or in the cache.
    fn add_missing(&mut self, reports: &[MissingReport]) {
        self.missing_at_ms = reports.iter().filter_map(|report| report.missing_at_ms).max();
        if self.is_known() {
            return;
        }
        self.has_reason = reports
            .iter()
            .any(|report| report.not_stored.is_some() || report.removal.is_some());
        if let Some(why) = reports.iter().find_map(|report| report.not_stored.as_ref()) {
            self.reason.clone_from(why);
        }
        let removals = reports.iter().filter_map(|report| report.removal.clone());
        self.removal = removals.max_by_key(|removal| removal.at_ms);
    }

    /// Whether any node knows the image.
    pub(crate) fn is_known(&self) -> bool {
        self.digest.is_some()
    }
}
