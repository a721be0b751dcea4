//! `kuik warm`: makes the cache fetch images, and waits until they can be pulled without their source registries.
//!
//! On one machine it pulls their manifests through the proxy, after which the cache nodes fetch the blobs. On Kubernetes it
//! creates CachedImages. Nothing has to be undone if it is interrupted.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use clap::Args;
use daemon::backoff::Backoff;
use daemon::runtime::{Failure, one_line};
use daemon::shutdown::Ended;
use futures::{StreamExt, stream};
use indicatif::MultiProgress;
use oci::{Digest, ImageReference, Repository, RepositoryName};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use proto::object_store::Home;
use proto::reason::Reason;
use proto::report::NodeStatus;
use proto::units::size;
use reports::cached_images::{CachedImage, CachedImages};
use reports::client::{self, RequestError};
use reports::explain::{Explanation, PlatformFilter, explain_replicas};
use reports::{ReportError, proxy_name};
use tokio::sync::RwLock;
use tokio::time::{Instant, sleep, timeout};

use super::image_list::ImageList;
use crate::args::{ClusterArguments, duration};
use crate::output::console::{self, Console};
use crate::output::hints;
use crate::target::kubectl::Kubectl;
use crate::target::query::{self, RunningCluster};
use crate::target::tunnels;

const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Timeout of the request for a manifest; longer than the proxy waits for a source registry.
const MANIFEST_TIMEOUT: Duration = Duration::from_secs(300);
/// Minimum wait per image, even after the timeout, so that an image that is already cached is reported as cached.
const CHECK_MIN: Duration = Duration::from_secs(10);
/// Time for the result of a check at the source registry to appear in the status of the CachedImage.
const STATUS_DELAY: Duration = Duration::from_secs(3);
/// Maximum number of images that are waited for concurrently. The cache fetches only a few at a time anyway.
const CONCURRENT_MAX: usize = 8;
/// How often the source registry is asked whether it has a blob that is still missing, and the timeout of that request.
const BLOB_CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// Retries after a rate limit: enough for a limit per second or minute, whereas one of hours is reported.
const RETRIES_MAX: u32 = 5;
const BACKOFF: Backoff = Backoff::new(Duration::from_secs(2), Duration::from_secs(30));
/// A registry may refuse concurrent requests. So a request that fails this quickly gets a second attempt, while no other runs.
const REFUSED_WITHIN: Duration = Duration::from_secs(10);
static TURNS: RwLock<()> = RwLock::const_new(());

#[derive(Debug, Args)]
pub(crate) struct WarmArguments {
    /// How long to wait, such as 90s or 1h, but at least ten seconds; the cache keeps fetching afterwards
    #[arg(long, value_name = "DURATION", default_value = "30m", value_parser = duration)]
    timeout: Duration,
    #[command(flatten)]
    list: ImageList,
    #[command(flatten)]
    cluster: ClusterArguments,
}

/// Why an image is not cached.
#[derive(Debug, thiserror::Error)]
pub(crate) enum WarmError {
    #[error(transparent)]
    Report(#[from] ReportError),
    #[error(transparent)]
    Proxy(#[from] RequestError),
    #[error("{0}")]
    Failed(String),
    #[error("timed out; kuik explain shows what is missing, and why")]
    Timeout,
}

pub(crate) async fn run(arguments: WarmArguments) -> Result<Ended, Failure> {
    let mut images = arguments.list.read().map_err(Failure::bad_start)?;
    let cluster = arguments.cluster;
    if arguments.list.has_pattern() {
        let running = RunningCluster::find(&cluster).await.map_err(Failure::failed)?;
        let names = images
            .into_iter()
            .map(|image| proxy_name::without_proxy(image, running.nodes().proxy()));
        let cache = tunnels::cache(&running, &cluster).await?;
        images = arguments
            .list
            .choose_tags(names.collect(), &cache)
            .await
            .map_err(Failure::failed)?;
    }
    if !cluster.is_on_kubernetes() {
        let running = RunningCluster::find(&cluster).await.map_err(Failure::failed)?;
        // If the cluster is not running, the error of this request says how to start it.
        running.ask::<NodeStatus>("/status").await.map_err(Failure::failed)?;
        let images = images
            .into_iter()
            .map(|image| proxy_name::without_proxy(image, running.nodes().proxy()));
        let waits = images.map(|image| (image.clone(), pull(&running, image)));
        return report(waits, Some(&running), arguments.timeout).await;
    }
    let listed = CachedImages::list(Arc::new(Kubectl::new(&cluster))).await;
    let (mut all, mut objects) = (listed.map_err(Failure::failed)?, Vec::new());
    for image in images.into_iter().map(|image| proxy_name::without_proxy(image, &[])) {
        let object = all.warm(&image).await.map_err(Failure::failed)?;
        objects.push((image, object));
    }
    // The CachedImages are enough for a caller who is not allowed to reach the cache nodes.
    let quiet = ClusterArguments {
        is_quiet: true,
        ..cluster
    };
    let running = RunningCluster::find(&quiet).await.ok();
    let waits = objects
        .into_iter()
        .map(|(image, object)| (image.clone(), wait_cached(&all, object, running.as_ref(), image)));
    report(waits, running.as_ref(), arguments.timeout).await
}

/// Shows a progress bar for each image, and prints a line as soon as its result is known. Fails if any is not cached.
async fn report(
    waits: impl ExactSizeIterator<Item = (ImageReference, impl Future<Output = Result<(), WarmError>>)>,
    cluster: Option<&RunningCluster>,
    time_max: Duration,
) -> Result<Ended, Failure> {
    let (began_at, n_images, mut n_failed) = (Instant::now(), waits.len(), 0);
    let bars = &MultiProgress::new();
    let results = stream::iter(waits).map(|(image, wait)| async move {
        let (console, name) = (Console::beside(bars), image.canonical());
        console.awaiting(&name);
        let update = || async {
            if let Some((done, total @ 1..)) = progress(cluster, &image).await {
                console.transferring(&name, done, total);
            }
        };
        let wait = timeout(time_max.saturating_sub(began_at.elapsed()).max(CHECK_MIN), wait);
        let result = console.during(wait, update).await;
        if let (Some(cluster), Ok(Ok(()))) = (cluster, &result)
            && let Ok(explained) = explain_replicas(cluster, &image, &PlatformFilter::Pulled).await
            && let Some(why) = why_maybe_old(&explained, &name)
        {
            bars.suspend(|| eprintln!("note: {}", hints::adapted(&why)));
        }
        (image, result.unwrap_or(Err(WarmError::Timeout)))
    });
    let mut results = results.buffer_unordered(CONCURRENT_MAX);
    let mut cached = Vec::new();
    while let Some((image, result)) = results.next().await {
        let name = image.canonical();
        n_failed += usize::from(result.is_err());
        cached.extend(result.is_ok().then_some(image));
        let line = match result {
            Ok(()) => format!("{name} is cached\n"),
            Err(error) => format!("{name} is not cached: {}\n", one_line(&error)),
        };
        bars.suspend(|| console::print(&line)).map_err(Failure::failed)?;
    }
    // An image may have made room for a later one.
    for image in cached.iter().filter(|_| n_images > 1) {
        if was_evicted(cluster, image).await {
            n_failed += 1;
            let line = format!(
                "{} was evicted again: these images do not fit together\n",
                image.canonical()
            );
            console::print(&line).map_err(Failure::failed)?;
        }
    }
    match n_failed {
        0 => Ok(query::done()),
        _ => Err(Failure::failed(format!("{n_failed} of {n_images} images not cached"))),
    }
}

/// Says why the cached image may not be the one that its registry has now.
fn why_maybe_old(explained: &Explanation, name: &str) -> Option<String> {
    Some(match &explained.history {
        Some(tag) if tag.frozen => format!("{name} is frozen, so it gets no new image: see kuik history"),
        _ if explained.stale => format!("its registry did not confirm {name}, so the tag may have moved"),
        // The cache may not have recorded a new image yet.
        Some(tag) if tag.cool_down.is_some() => {
            format!("{name} has a cool-down, so any new image waits: see kuik history")
        }
        _ => return None,
    })
}

async fn was_evicted(cluster: Option<&RunningCluster>, image: &ImageReference) -> bool {
    let Some(cluster) = cluster else { return false };
    let explained = explain_replicas(cluster, image, &PlatformFilter::Pulled).await;
    explained.is_ok_and(|explained| !explained.cached && explained.removal.is_some())
}

/// Returns an error if an image is larger than all the space of the cache, so that waiting is of no use.
async fn check_size(cluster: &RunningCluster, image: &ImageReference) -> Result<(), WarmError> {
    let answers = cluster.ask::<NodeStatus>("/status").await.unwrap_or_default();
    let statuses: Vec<&NodeStatus> = answers.iter().flat_map(|answer| &answer.result).collect();
    let mut stores = statuses.iter().flat_map(|node| &node.object_store);
    if statuses.len() < answers.len() || stores.any(|store| store.home == Home::Store) {
        return Ok(());
    }
    let n_replicas = statuses
        .iter()
        .filter_map(|node| node.copies_per_blob)
        .min()
        .unwrap_or(1);
    let n_replicas = u64::from(n_replicas).clamp(1, statuses.len().max(1) as u64);
    let capacity = statuses.iter().map(|node| node.disk.total_bytes).sum::<u64>() / n_replicas;
    match progress(Some(cluster), image).await {
        Some((_, bytes)) if capacity > 0 && bytes > capacity => Err(WarmError::Failed(format!(
            "it has {}, and the whole cache only {}; pulls still work",
            size(bytes),
            size(capacity)
        ))),
        _ => Ok(()),
    }
}

/// Returns how many bytes of an image are cached or downloaded, and its size. Nodes on Kubernetes report neither for a
/// private image.
async fn progress(cluster: Option<&RunningCluster>, image: &ImageReference) -> Option<(u64, u64)> {
    let cluster = cluster?;
    let statuses = cluster.ask::<NodeStatus>("/status").await.ok()?;
    let mut explained = explain_replicas(cluster, image, &PlatformFilter::Pulled).await.ok()?;
    if let Some(newer) = &explained.source_digest {
        let newer = by_digest(&image.repository, newer.parse().ok()?);
        explained = explain_replicas(cluster, &newer, &PlatformFilter::Pulled).await.ok()?;
    }
    let fills = || {
        statuses
            .iter()
            .flat_map(|answer| &answer.result)
            .flat_map(|status| &status.fills)
    };
    let mut blobs = BTreeMap::new();
    for blob in explained.manifests.iter().flat_map(|manifest| &manifest.blobs) {
        let downloaded = fills()
            .filter(|fill| fill.digest == blob.digest)
            .map(|fill| fill.bytes_done)
            .max();
        let done = if blob.held_by.is_empty() {
            downloaded.unwrap_or(0)
        } else {
            blob.size_bytes
        };
        blobs.insert(&blob.digest, (done, blob.size_bytes));
    }
    let add = |sum: (u64, u64), blob: (u64, u64)| (sum.0.saturating_add(blob.0), sum.1.saturating_add(blob.1));
    Some(blobs.into_values().fold((0, 0), add))
}

async fn wait_cached(
    all: &CachedImages,
    mut object: CachedImage,
    cluster: Option<&RunningCluster>,
    image: ImageReference,
) -> Result<(), WarmError> {
    while object.is_being_checked() {
        sleep(POLL_INTERVAL).await;
        object = all.reload(&object).await?;
        if !object.is_being_checked() {
            sleep(STATUS_DELAY).await;
            object = all.reload(&object).await?;
        }
    }
    while !object.is_current() {
        // A lack of space is not final: the cache may still evict unused images.
        if let Some(error) = object.error().filter(|_| !object.lacks_space()) {
            let name = object.name();
            return Err(WarmError::Failed(format!(
                "{error}; it is retried while CachedImage {name} exists"
            )));
        }
        if let Some(cluster) = cluster
            && object.lacks_space()
        {
            check_size(cluster, &image).await?;
        }
        sleep(POLL_INTERVAL).await;
        object = all.reload(&object).await?;
    }
    Ok(())
}

async fn pull(cluster: &RunningCluster, image: ImageReference) -> Result<(), WarmError> {
    let attempt = || async {
        let exact = request_image(cluster, &image).await?;
        wait_for_blobs(cluster, &image, &exact).await
    };
    for n_failures in 1..=RETRIES_MAX {
        match attempt().await {
            Err(WarmError::Proxy(RequestError::Refused(why))) if Reason::RateLimited.is_in(&why) => {
                sleep(BACKOFF.jittered_pause(n_failures, fastrand::f64())).await;
            }
            result => return result,
        }
    }
    attempt().await
}

/// Requests the manifest or index of an image, after which the nodes fetch its blobs. Returns the image by digest,
/// since the tag may still serve its previous image.
pub(crate) async fn request_image(
    cluster: &RunningCluster,
    image: &ImageReference,
) -> Result<ImageReference, WarmError> {
    let received = request_manifest(cluster, image, &image.manifest().to_string()).await?;
    Ok(by_digest(&image.repository, image.digest.clone().unwrap_or(received)))
}

fn by_digest(repository: &Repository, digest: Digest) -> ImageReference {
    ImageReference {
        repository: repository.clone(),
        tag: None,
        digest: Some(digest),
    }
}

/// Waits until the nodes have the blobs of `exact` for this machine's platform, and serve it for `image`. Requests the
/// manifest for that platform if `exact` is an index.
pub(crate) async fn wait_for_blobs(
    cluster: &RunningCluster,
    image: &ImageReference,
    exact: &ImageReference,
) -> Result<(), WarmError> {
    let platform = PlatformFilter::of_this_machine();
    let mut checked_at = Instant::now();
    loop {
        let explained = explain_replicas(cluster, exact, &platform).await?;
        if explained.cached && explain_replicas(cluster, image, &platform).await?.cached {
            return Ok(());
        }
        let needed = || explained.manifests.iter().filter(|manifest| manifest.asked);
        if needed().count() > 0 && needed().all(|manifest| manifest.is_index) {
            return Err(WarmError::Failed(explained.reason));
        }
        for manifest in needed().filter(|manifest| manifest.held_by.is_empty()) {
            request_manifest(cluster, image, &manifest.digest).await?;
        }
        check_size(cluster, exact).await?;
        if checked_at.elapsed() >= BLOB_CHECK_INTERVAL {
            check_missing_blob(cluster, &image.repository, &explained).await?;
            checked_at = Instant::now();
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Returns an error if the source registry has lost the first blob that is not cached yet.
async fn check_missing_blob(
    cluster: &RunningCluster,
    repository: &Repository,
    image: &Explanation,
) -> Result<(), WarmError> {
    let needed = || image.manifests.iter().filter(|manifest| manifest.asked);
    let missing = needed()
        .flat_map(|manifest| &manifest.blobs)
        .find(|blob| blob.held_by.is_empty());
    let Some(blob) = missing else { return Ok(()) };
    let path = proxy_path(repository, &format!("blobs/{}", blob.digest));
    if client::is_missing(BLOB_CHECK_INTERVAL, proxy(cluster)?, &path).await {
        let why = format!(
            "{} no longer has {}, a part of this image",
            repository.host, blob.digest
        );
        return Err(WarmError::Failed(why));
    }
    Ok(())
}

fn proxy(cluster: &RunningCluster) -> Result<SocketAddr, WarmError> {
    let address = cluster.nodes().proxy().first().copied();
    address.ok_or_else(|| WarmError::Failed("the proxy has no address".to_owned()))
}

/// Requests a tag or digest in the repository of `image`, and returns the manifest's digest.
async fn request_manifest(
    cluster: &RunningCluster,
    image: &ImageReference,
    reference: &str,
) -> Result<Digest, WarmError> {
    let path = proxy_path(&image.repository, &format!("manifests/{reference}"));
    let proxy = proxy(cluster)?;
    let fetch = || client::fetch(MANIFEST_TIMEOUT, proxy, &path, upstream::ACCEPT_ANY);
    let manifest = match in_turn(TURNS.read().await, fetch()).await {
        (Err(RequestError::Refused(why)), true) if !Reason::RateLimited.is_in(&why) => {
            in_turn(TURNS.write().await, fetch()).await.0?
        }
        (result, _) => result?,
    };
    Ok(Digest::sha256(&manifest))
}

/// Keeps `turn` for at most [`REFUSED_WITHIN`]. Returns the request's result, and whether it came in that time.
async fn in_turn<T>(turn: impl Sized, request: impl Future<Output = T>) -> (T, bool) {
    let mut request = pin!(request);
    let quick_result = timeout(REFUSED_WITHIN, &mut request).await;
    drop(turn);
    match quick_result {
        Ok(result) => (result, true),
        Err(_) => (request.await, false),
    }
}

/// Returns the path of a resource at the proxy. The proxy waits only seconds for a request that names its registry in
/// `?ns=`, so that form is only for hosts that a path cannot name unambiguously.
fn proxy_path(repository: &Repository, resource: &str) -> String {
    let is_plain = |name: RepositoryName| {
        let read = Repository::from_path(&name, None, |_| false);
        Repository::host_with_port(&name).is_none() && read.is_ok_and(|read| read == *repository)
    };
    if repository.to_string().parse().is_ok_and(is_plain) {
        return format!("/v2/{repository}/{resource}");
    }
    let host = utf8_percent_encode(repository.host.as_str(), NON_ALPHANUMERIC);
    format!("/v2/{}/{resource}?ns={host}", repository.name)
}
