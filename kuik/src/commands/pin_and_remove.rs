//! `kuik pin`, `unpin` and `remove`: change which images stay in the cache.
//!
//! The cluster accepts these requests only from a cache node. So each command runs the cache node's subcommand of the
//! same name where a node runs. On Kubernetes, the controllers decide from CachedImages which images stay, so the
//! commands change the CachedImages.

use std::process::Stdio;
use std::sync::Arc;

use admin_commands::{AdminCommand, Images};
use daemon::runtime::Failure;
use daemon::shutdown::Ended;
use oci::ImageReference;
use proto::reason::Reason;
use reports::cached_images::CachedImages;
use reports::proxy_name;

use crate::args::ClusterArguments;
use crate::output::console::{self, Console};
use crate::target::kubectl::Kubectl;
use crate::target::node_command;
use crate::target::query::{self, RunningCluster};

/// The exit code if an image was not removed.
const EXIT_REFUSED: u8 = 3;

/// A change of how long images stay.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Change {
    Pin,
    Unpin,
    Remove,
}

pub(crate) async fn run(change: Change, arguments: Images<ClusterArguments>) -> Result<Ended, Failure> {
    let Images { mut images, target } = arguments;
    let mut is_refused = false;
    if target.is_on_kubernetes() {
        (images, is_refused) = change_objects(&target, change, images).await?;
    }
    for part in images.chunks(node_command::IMAGES_PER_COMMAND) {
        let results = change_in_cache(target.clone(), change, part.to_vec()).await?;
        is_refused |= Reason::NotRemoved.is_in(&results);
        console::print(&Reason::NotRemoved.remove_from(&results)).map_err(Failure::failed)?;
    }
    if is_refused && change == Change::Remove {
        return Err(Failure::ExitCode(EXIT_REFUSED));
    }
    Ok(query::done())
}

/// Returns a line for each image.
async fn change_in_cache(
    target: ClusterArguments,
    change: Change,
    images: Vec<ImageReference>,
) -> Result<String, Failure> {
    let running = RunningCluster::find(&target).await.map_err(Failure::failed)?;
    let without_proxy = |image| proxy_name::without_proxy(image, running.nodes().proxy());
    let images = images.into_iter().map(without_proxy).collect();
    let command = match change {
        Change::Pin => AdminCommand::Pin(Images { images, target }),
        Change::Unpin => AdminCommand::Unpin(Images { images, target }),
        Change::Remove => AdminCommand::Remove(Images { images, target }),
    };
    let node = node_command::any_node(&running).await?;
    let streams = (Stdio::null(), Stdio::piped());
    node_command::run_below(
        &Console::new(),
        command.target(),
        &node,
        &command.command_line(),
        streams,
    )
    .await
}

/// Changes the CachedImages. Returns the images that have no CachedImage to change, and whether a removal was refused.
/// The cache nodes may still have an image without a CachedImage, or a pin for it that came from a backup.
async fn change_objects(
    cluster: &ClusterArguments,
    change: Change,
    images: Vec<ImageReference>,
) -> Result<(Vec<ImageReference>, bool), Failure> {
    let listed = CachedImages::list(Arc::new(Kubectl::new(cluster))).await;
    let (mut objects, mut left) = (listed.map_err(Failure::failed)?, Vec::new());
    let mut is_refused = false;
    for image in images.into_iter().map(|image| proxy_name::without_proxy(image, &[])) {
        let result = match change {
            Change::Pin => objects.pin(&image).await.map(Some),
            Change::Unpin => objects.unpin(&image).await,
            Change::Remove => {
                is_refused |= objects.must_stay(&image);
                objects.remove(&image).await
            }
        };
        match result.map_err(Failure::failed)? {
            Some(result) => console::print(&format!("{} {result}\n", image.canonical())).map_err(Failure::failed)?,
            None => left.push(image),
        }
    }
    Ok((left, is_refused))
}
