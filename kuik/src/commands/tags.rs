//! `kuik history`, `freeze`, `rollback` and `unfreeze`: show and choose which image a tag serves.
//!
//! On Kubernetes they need only the API server if the image has a CachedImage, so that a rollback is quick.

use admin_commands::{ImageArgument, parse_name};
use clap::Args;
use daemon::runtime::Failure;
use daemon::shutdown::Ended;
use oci::{Digest, ImageReference, ManifestReference};
use proto::report::TagHistory;
use reports::cached_images::CachedImages;
use reports::explain::{PlatformFilter, explain};
use reports::tags::{History, TaggedImage};
use reports::{ReportError, proxy_name};

use crate::args::{ClusterArguments, QueryArguments};
use crate::output::console;
use crate::target::kubectl::Kubectl;
use crate::target::query::{self, RunningCluster};
use crate::target::rule_store;

#[derive(Debug, Args)]
pub(crate) struct HistoryArguments {
    /// Image as in a pod's spec, such as nginx:1.27
    #[arg(value_parser = parse_name)]
    image: ImageReference,
    #[command(flatten)]
    query: QueryArguments,
}

#[derive(Debug, Args)]
pub(crate) struct TagArguments {
    /// Image as in a pod's spec, such as nginx:1.27
    #[arg(value_parser = parse_name)]
    image: ImageReference,
    #[command(flatten)]
    cluster: ClusterArguments,
}

#[derive(Debug, Args)]
pub(crate) struct FreezeArguments {
    /// Digest of a cached image, or the start of a digest in the tag's history [default: the digest in IMAGE, or else
    /// the image that is served now]
    #[arg(long, value_name = "DIGEST", value_parser = digest_or_start)]
    at: Option<String>,
    #[command(flatten)]
    tag: TagArguments,
}

pub(crate) async fn history(arguments: HistoryArguments) -> Result<Ended, Failure> {
    let HistoryArguments { image, query } = arguments;
    let history = async { history_of(&query.cluster, &tagged(&query.cluster, image).await?).await };
    query::print(&history.await.map_err(Failure::failed)?, query.output)
}

pub(crate) async fn freeze(FreezeArguments { at, tag }: FreezeArguments) -> Result<Ended, Failure> {
    let TagArguments { image, cluster } = tag;
    let at = at.or_else(|| image.digest.as_ref().map(Digest::to_string));
    report(&cluster, image, async |image| {
        let digest = match &at {
            Some(at) => cached_digest(&cluster, image, at).await?,
            None => history_of(&cluster, image).await?.current()?.to_owned(),
        };
        image.freeze(&*rule_store::of(&cluster)?, &digest).await
    })
    .await
}

pub(crate) async fn rollback(TagArguments { image, cluster }: TagArguments) -> Result<Ended, Failure> {
    report(&cluster, image, async |image| {
        let history = history_of(&cluster, image).await?;
        image.freeze(&*rule_store::of(&cluster)?, history.previous()?).await
    })
    .await
}

pub(crate) async fn unfreeze(TagArguments { image, cluster }: TagArguments) -> Result<Ended, Failure> {
    report(&cluster, image, async |image| {
        // A tag can be frozen although the cache does not know it.
        if let Ok(history) = history_of(&cluster, image).await {
            history.check_unfreeze()?;
        }
        image.unfreeze(&*rule_store::of(&cluster)?).await
    })
    .await
}

/// Makes a change to a tag, and prints its result.
async fn report(
    cluster: &ClusterArguments,
    image: ImageReference,
    change: impl AsyncFnOnce(&TaggedImage) -> Result<String, ReportError>,
) -> Result<Ended, Failure> {
    let image = tagged(cluster, image).await.map_err(Failure::failed)?;
    let result = change(&image).await.map_err(Failure::failed)?;
    console::print(&format!("{} {result}\n", image.reference())).map_err(Failure::failed)?;
    Ok(query::done())
}

async fn tagged(cluster: &ClusterArguments, image: ImageReference) -> Result<TaggedImage, ReportError> {
    TaggedImage::of(&without_proxy(cluster, image).await?)
}

/// Returns an image as its source registry names it, if the user has copied it from a pod or a pull.
pub(super) async fn without_proxy(
    cluster: &ClusterArguments,
    image: ImageReference,
) -> Result<ImageReference, ReportError> {
    Ok(if cluster.is_on_kubernetes() {
        proxy_name::without_proxy(image, &[])
    } else {
        proxy_name::without_proxy(image, RunningCluster::find(cluster).await?.nodes().proxy())
    })
}

async fn history_of(cluster: &ClusterArguments, image: &TaggedImage) -> Result<History, ReportError> {
    History::new(image, look_up(cluster, &image.reference()).await?.0)
}

/// Returns the complete digest of a cached image of the repository.
async fn cached_digest(cluster: &ClusterArguments, image: &TaggedImage, at: &str) -> Result<String, ReportError> {
    let served = history_of(cluster, image).await?.version(at).map(str::to_owned);
    let (Err(_), Some(digest)) = (
        &served,
        at.parse().ok().filter(|digest: &Digest| digest.verifier().is_ok()),
    ) else {
        return served;
    };
    let by_digest = ImageReference::new(image.repository.clone(), ManifestReference::Digest(digest));
    match look_up(cluster, &by_digest).await? {
        (_, true) => Ok(at.to_owned()),
        (_, false) => Err(ReportError::new(format!(
            "{by_digest} is not cached: run kuik warm with that name first, unless it is recalled"
        ))),
    }
}

/// Returns the history of an image, and whether the cache serves the image.
async fn look_up(
    cluster: &ClusterArguments,
    image: &ImageReference,
) -> Result<(Option<TagHistory>, bool), ReportError> {
    if cluster.is_on_kubernetes()
        && let Some(object) = CachedImages::find(&Kubectl::new(cluster), image).await?
    {
        return Ok((object.history(), object.is_current()));
    }
    let running = RunningCluster::find(cluster).await?;
    let explained = explain(&running, None, image.clone(), &PlatformFilter::Pulled).await?;
    Ok((explained.history, explained.cached && explained.recall.is_none()))
}

fn digest_or_start(text: &str) -> Result<String, &'static str> {
    match text
        .parse()
        .ok()
        .filter(|_| text.contains(':'))
        .or_else(|| format!("sha256:{text}").parse().ok())
    {
        Some(
            ImageArgument::Digest(digest)
            | ImageArgument::Image(ImageReference {
                digest: Some(digest), ..
            }),
        ) => Ok(digest.to_string()),
        Some(ImageArgument::ShortDigest(start)) => Ok(start),
        _ => Err("write a digest, or at least its first six digits; kuik history lists them"),
    }
}
