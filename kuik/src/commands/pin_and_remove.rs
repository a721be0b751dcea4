//! `kuik pin`, `unpin` and `remove`: change which images stay in the cache.
//!
//! The cluster accepts these requests only from a cache node. So each command runs the cache node's subcommand of the
//! same name where a node runs. On Kubernetes, the controllers decide from CachedImages which images stay, so the
//! commands change the CachedImages.

use admin_commands::{AdminCommand, Images};
use daemon::runtime::Failure;
use daemon::shutdown::Ended;
use oci::ImageReference;

use crate::args::ClusterArguments;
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

pub(crate) async fn run(change: Change, arguments: Images<ClusterArguments>) -> Result<Ended, Failure> {
    let Images { mut images, target } = arguments;
    if target.is_on_kubernetes() {
        images = change_objects(&target, change, images).await?;
    }
    if images.is_empty() {
        return Ok(query::done());
    }
    let running = RunningCluster::find(&target).await.map_err(Failure::failed)?;
    let without_proxy = |image| proxy_name::without_proxy(image, running.proxy());
    let images = images.into_iter().map(without_proxy).collect();
    let command = match change {
        Change::Pin => AdminCommand::Pin(Images { images, target }),
        Change::Unpin => AdminCommand::Unpin(Images { images, target }),
        Change::Remove => AdminCommand::Remove(Images { images, target }),
    };
    node_command::run_on_any_node(command.target(), &command.command_line()).await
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
        "is removed after the grace period (an hour by default), unless this name is pulled before then; \
         kubectl kuik gc deletes it immediately"
            .to_owned(),
    )
}
