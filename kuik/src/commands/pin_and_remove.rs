//! `kuik pin`, `unpin`, `remove` and `gc`: change which images stay in the cache.
//!
//! The cluster accepts these requests only from a cache node. So each command runs the cache node's subcommand of the
//! same name where a node runs. On Kubernetes, the controllers decide from CachedImages which images stay, so the
//! commands change the CachedImages.

use daemon::runtime::Failure;
use daemon::shutdown::Ended;
use oci::ImageReference;

use crate::args::{ClusterArguments, ImagesArguments};
use crate::output::console;
use crate::target::cached_images::{CachedImage, CachedImages};
use crate::target::kubectl::KubectlError;
use crate::target::query::{self, RunningCluster};
use crate::target::{node_command, proxy_name};

/// A change of how long images stay.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Change {
    Pin,
    Unpin,
    Remove,
}

pub(crate) async fn change(change: Change, arguments: ImagesArguments) -> Result<Ended, Failure> {
    let ImagesArguments { mut images, cluster } = arguments;
    if cluster.is_on_kubernetes() {
        images = change_objects(&cluster, change, images).await?;
    }
    match change {
        _ if images.is_empty() => Ok(query::done()),
        Change::Pin => run(&cluster, "pin", images).await,
        Change::Unpin => run(&cluster, "unpin", images).await,
        Change::Remove => run(&cluster, "remove", images).await,
    }
}

/// Reclaims the space of removed images.
pub(crate) async fn collect(cluster: ClusterArguments) -> Result<Ended, Failure> {
    run(&cluster, "gc", Vec::new()).await
}

/// Changes the CachedImages. Returns the images that have no CachedImage to change: the cache nodes may still have such
/// an image, or a pin for it that came from a backup.
async fn change_objects(
    cluster: &ClusterArguments,
    change: Change,
    images: Vec<ImageReference>,
) -> Result<Vec<ImageReference>, Failure> {
    let mut all = CachedImages::list(cluster).await.map_err(Failure::failed)?;
    let mut left = Vec::new();
    for image in images.into_iter().map(|image| proxy_name::without_proxy(image, &[])) {
        let objects = all.of(&image);
        let result = match change {
            Change::Pin => pin(&mut all, &image, objects.first()).await,
            Change::Unpin if objects.iter().any(CachedImage::is_retained) => unpin(&all, &objects).await,
            Change::Remove if !objects.is_empty() => remove(&all, &objects).await,
            Change::Unpin | Change::Remove => {
                left.push(image);
                continue;
            }
        };
        let line = format!("{} {}\n", image.canonical(), result.map_err(Failure::failed)?);
        console::print(&line).map_err(Failure::failed)?;
    }
    Ok(left)
}

async fn pin(
    all: &mut CachedImages<'_>,
    image: &ImageReference,
    object: Option<&CachedImage>,
) -> Result<String, KubectlError> {
    let object = match object {
        Some(object) => all.set_retain(object, true).await.map(|()| object.clone())?,
        None => all.create(image, true).await?,
    };
    Ok(format!("is pinned by CachedImage {}", object.name()))
}

async fn unpin(all: &CachedImages<'_>, objects: &[CachedImage]) -> Result<String, KubectlError> {
    for object in objects.iter().filter(|object| object.is_retained()) {
        all.set_retain(object, false).await?;
    }
    Ok("is not pinned any more".to_owned())
}

async fn remove(all: &CachedImages<'_>, objects: &[CachedImage]) -> Result<String, KubectlError> {
    if let Some(user) = objects.iter().find_map(CachedImage::user) {
        return Ok(format!("stays, since {user} uses it"));
    }
    if let Some(object) = objects.iter().find(|object| object.is_retained()) {
        return Ok(format!(
            "stays, since it is pinned by CachedImage {}: unpin it first",
            object.name()
        ));
    }
    for object in objects {
        all.delete(object).await?;
    }
    Ok(
        "is removed after the grace (an hour by default), unless this name is pulled before; kubectl kuik gc removes it now"
            .to_owned(),
    )
}

async fn run(cluster: &ClusterArguments, command: &str, images: Vec<ImageReference>) -> Result<Ended, Failure> {
    let running = RunningCluster::find(cluster).await.map_err(Failure::failed)?;
    let images = images
        .into_iter()
        .map(|image| proxy_name::without_proxy(image, running.proxy()).canonical());
    let images: Vec<String> = images.collect();
    let images: Vec<&str> = images.iter().map(String::as_str).collect();
    node_command::run_on_any_node(cluster, command, &images).await?;
    Ok(query::done())
}
