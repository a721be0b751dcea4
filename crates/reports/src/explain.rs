//! `kuik explain`: whether an image is cached, on which nodes, where each blob came from, and why.
//!
//! The verdict is based on the files that the nodes find on their disks, never on the metadata. An image counts as
//! cached only if reachable nodes have each of its blobs and the manifests above them. Private images on Kubernetes are the
//! exception: the nodes do not report them, so their CachedImage decides.

mod digest;
mod merge;
mod near;
pub(crate) mod platform;
mod view;

use admin_commands::ImageArgument;
use clap::Args;
use daemon::runtime::Failure;
use daemon::shutdown::Ended;
use oci::{ImageReference, ManifestReference};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use proto::report::{FailureKind, MissingReport, Removal};
use serde::Serialize;

use crate::args::{ClusterArguments, QueryArguments};
use crate::commands::images;
use crate::output::text::Environment;
use crate::target::cached_images::{CachedImage, CachedImages};
use crate::target::kubectl;
use crate::target::proxy_name;
use crate::target::query::{self, QueryError, RunningCluster};
use platform::PlatformFilter;

#[derive(Debug, Args)]
pub(crate) struct ExplainArguments {
    /// Image as in a pod's spec, or as it is pulled through the proxy; also a digest, or the URL of a manifest
    image: ImageArgument,
    /// Platform to check, such as linux/arm64, or `all` [default: the platform of the Kubernetes nodes, or of this
    /// machine]
    #[arg(long)]
    platform: Option<String>,
    #[command(flatten)]
    query: QueryArguments,
}

/// The cached parts of an image. The JSON output has the same fields, which must stay stable.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(crate) struct Explanation {
    /// The image's full name, with registry and tag or digest.
    pub(crate) image: String,
    /// The requested platform, or `all`.
    pub(crate) platform: String,
    /// Whether reachable nodes have everything that belongs to the requested platform.
    pub(crate) cached: bool,
    /// The reason for `cached`, in one sentence.
    pub(crate) reason: String,
    /// The manifest or index the image resolves to.
    pub(crate) digest: Option<String>,
    /// When the source registry last resolved the tag, in milliseconds since 1970.
    pub(crate) checked_at_ms: Option<u64>,
    /// The digest that the source registry returned then, if it is not `digest`.
    pub(crate) source_digest: Option<String>,
    /// When the source registry last reported that the image does not exist, in milliseconds since 1970.
    pub(crate) missing_at_ms: Option<u64>,
    /// When and why the image was removed from the cache, if it is not cached.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) removal: Option<Removal>,
    /// Whether the source registry was unavailable when the tag was last requested.
    pub(crate) stale: bool,
    /// Whether the controllers keep the image cached: it is fetched before the first pull, and again if it is lost.
    pub(crate) desired: bool,
    /// Only namespaces with a grant for its repository may use it.
    pub(crate) private: bool,
    /// All known manifests, including manifests for other platforms. An index comes first.
    pub(crate) manifests: Vec<ManifestExplained>,
    /// Why the last request to its source registry failed.
    #[serde(rename = "source_trouble")]
    pub(crate) source_failure: Option<String>,
    /// Selects the advice for that failure.
    #[serde(skip)]
    pub(crate) source_failure_kind: Option<FailureKind>,
    /// How long ago that was, in milliseconds.
    pub(crate) source_failed_ms_ago: Option<u64>,
    /// Cached images with similar names, if this one is unknown and may be misspelt.
    pub(crate) did_you_mean: Vec<String>,
    /// Names of nodes that did not respond.
    pub(crate) unreachable: Vec<String>,
    #[serde(skip)]
    pub(crate) environment: Environment,
}

/// A manifest or index, and where it is cached.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(crate) struct ManifestExplained {
    pub(crate) digest: String,
    pub(crate) media_type: String,
    pub(crate) platform: Option<String>,
    pub(crate) is_index: bool,
    /// Whether it belongs to the requested platform.
    pub(crate) asked: bool,
    /// Whether reachable nodes have the manifest and all its blobs.
    pub(crate) cached: bool,
    /// Names of nodes that can serve its bytes.
    pub(crate) held_by: Vec<String>,
    pub(crate) blobs: Vec<BlobExplained>,
}

/// A configuration or a layer, and where it is cached.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(crate) struct BlobExplained {
    pub(crate) digest: String,
    pub(crate) size_bytes: u64,
    /// Names of nodes that have the file, and `store` for the object store.
    pub(crate) held_by: Vec<String>,
    /// The report of each reachable node.
    pub(crate) nodes: Vec<BlobOnNode>,
}

/// The report of one node about a blob.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(crate) struct BlobOnNode {
    pub(crate) node: String,
    /// Whether the node has the file.
    pub(crate) here: bool,
    /// `upstream`, `store` for the object store, or the node that the blob was copied from.
    pub(crate) source: Option<String>,
    /// In milliseconds since 1970.
    pub(crate) fetched_at_ms: Option<u64>,
    pub(crate) reason: Option<String>,
}

pub(crate) async fn run(arguments: ExplainArguments) -> Result<Ended, Failure> {
    let platform = match &arguments.platform {
        Some(text) => text.parse().map_err(Failure::bad_start)?,
        None => platform_of_clients(&arguments.query.cluster).await,
    };
    let cluster = RunningCluster::find(&arguments.query.cluster)
        .await
        .map_err(Failure::failed)?;
    let objects = CachedImages::if_readable(&arguments.query.cluster).await;
    let objects = objects.as_ref();
    let mut explained = match arguments.image {
        ImageArgument::Image(image) => {
            let image = proxy_name::without_proxy(image, cluster.proxy());
            explain(&cluster, objects, image, &platform)
                .await
                .map_err(Failure::failed)?
        }
        ImageArgument::Digest(digest) => {
            let explained = digest::explain(&cluster, objects, &digest, &platform).await;
            explained.map_err(Failure::failed)?
        }
        ImageArgument::ShortDigest(prefix) => {
            let image = digest::find(&cluster, objects, &prefix)
                .await
                .map_err(Failure::failed)?;
            explain(&cluster, objects, image, &platform)
                .await
                .map_err(Failure::failed)?
        }
    };
    explained.environment = cluster.environment();
    if !explained.is_known() && cluster.installation().is_some() && objects.is_none() {
        explained.reason += ", or it is private: that shows only with permission to list CachedImages";
    }
    query::print(&explained, arguments.query.output)
}

/// Returns the platform of the machines that pull through the cache.
async fn platform_of_clients(cluster: &ClusterArguments) -> PlatformFilter {
    let architecture = match cluster.is_on_kubernetes() {
        true => kubectl::Installation::architecture(cluster).await,
        false => None,
    };
    architecture.map_or_else(PlatformFilter::of_this_machine, |architecture| {
        PlatformFilter::One(format!("linux/{architecture}"))
    })
}

async fn explain(
    cluster: &RunningCluster,
    objects: Option<&CachedImages<'_>>,
    image: ImageReference,
    platform: &PlatformFilter,
) -> Result<Explanation, QueryError> {
    let mut explained = explain_replicas(cluster, &image, platform).await?;
    let as_pulled = proxy_name::from_proxy_path(&image);
    if !explained.is_known()
        && let Some(image) = &as_pulled
    {
        let other = explain_replicas(cluster, image, platform).await?;
        explained = if other.is_known() { other } else { explained };
    }
    if !explained.is_known()
        && let Some(objects) = objects
        && let Some(object) = [&image]
            .into_iter()
            .chain(&as_pulled)
            .find_map(|image| objects.of(image).pop())
    {
        explained.describe_by(&object);
    }
    let mut has_reason = false;
    if !explained.is_known() || explained.stale {
        let reports = missing(cluster, as_pulled.as_ref().unwrap_or(&image)).await?;
        explained.add_missing(&reports);
        has_reason = reports
            .iter()
            .any(|report| report.not_stored.is_some() || report.removal.is_some());
    }
    if !explained.cached || explained.stale {
        let statuses = cluster.ask("/status").await?;
        let mut meant = as_pulled.iter().chain([&image]);
        if let Some(failure) = meant.find_map(|image| merge::failure(&image.repository, &statuses)) {
            explained.source_failure = Some(failure.cause);
            explained.source_failure_kind = failure.kind;
            explained.source_failed_ms_ago = failure.failed_ms_ago;
        }
    }
    if !explained.is_known() && !has_reason {
        let images = images::merge(cluster.ask("/images").await?).images;
        let near = near::near(&image, &images);
        let is_cached_meanwhile = near.contains(&with_tag(&image));
        if is_cached_meanwhile {
            return explain_replicas(cluster, &image, platform).await;
        }
        // A new tag of a known repository is no typo, unless the registry reports that the tag does not exist.
        let repository = image.repository.to_string();
        let is_known = images.iter().any(|known| known.repository == repository);
        if explained.missing_at_ms.is_some() || !is_known {
            explained.did_you_mean = near;
        }
    }
    Ok(explained)
}

/// Asks all nodes which parts of `image` they have.
pub(crate) async fn explain_replicas(
    cluster: &RunningCluster,
    image: &ImageReference,
    platform: &PlatformFilter,
) -> Result<Explanation, QueryError> {
    let image = with_tag(image);
    let answers = cluster.ask(&path("/explain", &image)).await?;
    Ok(merge::merge(&image, platform, &answers))
}

/// Returns the reasons that the nodes know why an image is missing.
async fn missing(cluster: &RunningCluster, image: &ImageReference) -> Result<Vec<MissingReport>, QueryError> {
    let answers = cluster
        .ask::<MissingReport>(&path("/missing", &with_tag(image)))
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

fn path(document: &str, image: &str) -> String {
    format!("{document}?image={}", utf8_percent_encode(image, NON_ALPHANUMERIC))
}

impl Explanation {
    /// Describes an image from its CachedImage, because no node reports the image.
    fn describe_by(&mut self, object: &CachedImage) {
        self.desired = true;
        self.source_failure = object.error().map(str::to_owned);
        self.source_failure_kind = object.lacks_credentials().then_some(FailureKind::MissingCredentials);
        let Some(image) = object.as_private() else { return };
        let state = match (image.complete, object.replicas()) {
            (true, Some(replicas)) => format!("complete, with {replicas} replicas"),
            (true, None) => "complete".to_owned(),
            (false, _) => "incomplete".to_owned(),
        };
        self.reason = format!("its CachedImage is {state}; nodes do not list the blobs of private images");
        self.platform = "the cluster's platforms".to_owned();
        (self.cached, self.stale, self.private) = (image.complete, image.stale, true);
        self.digest = Some(image.digest);
    }

    /// Adds the reasons why the image is missing at its source, or in the cache.
    fn add_missing(&mut self, reports: &[MissingReport]) {
        self.missing_at_ms = reports.iter().filter_map(|report| report.missing_at_ms).max();
        if self.is_known() {
            return;
        }
        if let Some(why) = reports.iter().find_map(|report| report.not_stored.as_ref()) {
            self.reason.clone_from(why);
        }
        let removals = reports.iter().filter_map(|report| report.removal.clone());
        self.removal = removals.max_by_key(|removal| removal.at_ms);
    }

    /// Whether any node knows the image.
    fn is_known(&self) -> bool {
        self.digest.is_some()
    }
}
