//! `kuik check`: asks the source registries whether they still provide the images in use.

use std::collections::BTreeSet;
use std::sync::Arc;

use admin_commands::{check_command_line, parse_name};
use clap::Args;
use daemon::runtime::Failure;
use daemon::shutdown::Ended;
use oci::ImageReference;
use proto::report::{Image, SourceCheck, Verdict};
use reports::cached_images::{CachedImage, CachedImages};
use reports::checks::Checks;
use reports::images::{self, IMAGES_MAX};
use reports::{ReportError, proxy_name};
use transfer::Inventory;

use crate::args::{ClusterArguments, QueryArguments};
use crate::output::console::Console;
use crate::target::query::{self, RunningCluster};
use crate::target::{node_command, tunnels};

/// Exit codes; 1 and 2 mean the same as for all commands.
const EXIT_NOT_PROVIDED: u8 = 3;
const EXIT_NO_ANSWER: u8 = 4;

#[derive(Debug, Args)]
pub(crate) struct CheckArguments {
    /// Images as in a pod's spec [default: on Kubernetes all images that are used, pinned or frozen; otherwise all
    /// cached images]
    #[arg(value_name = "IMAGE", value_parser = parse_name)]
    images: Vec<ImageReference>,
    #[command(flatten)]
    query: QueryArguments,
}

pub(crate) async fn run(CheckArguments { images, query }: CheckArguments) -> Result<Ended, Failure> {
    let running = RunningCluster::find(&query.cluster).await.map_err(Failure::failed)?;
    let images = if images.is_empty() {
        in_use(&running).await.map_err(Failure::failed)?
    } else {
        images
    };
    let without_proxy = |image| proxy_name::without_proxy(image, running.nodes().proxy()).normalized();
    let mut images: Vec<ImageReference> = images.into_iter().map(without_proxy).collect();
    images.sort();
    images.dedup();
    let mut checks = ask_registries(&running, &query.cluster, &images).await?;
    let listed = async {
        let cache = tunnels::cache(&running, &query.cluster).await?;
        cache.inventory().await.map_err(Failure::failed)
    };
    let inventory = listed.await.unwrap_or_else(without_versions);
    if inventory.lacks_versions {
        Console::new()
            .note("note: the cache nodes are too old to list earlier versions of tags, so these are not checked");
    }
    // A node that gives up on a registry does not look whether the remaining images are cached.
    let complete = inventory.images.iter().filter(|image| image.complete);
    let complete: BTreeSet<String> = complete.map(Image::name).collect();
    for check in checks.iter_mut().filter(|check| check.verdict == Verdict::NoAnswer) {
        check.cached |= complete.contains(&check.image);
    }
    let versions = earlier_versions(&inventory, images.iter().map(ImageReference::canonical));
    let versions = ask_registries(&running, &query.cluster, &versions)
        .await
        .unwrap_or_else(without_versions);
    let checks = Checks::new(checks).with_earlier_versions(versions);
    let done = query::print(&checks, query.output)?;
    match checks.worst() {
        Verdict::Gone | Verdict::Refused => Err(Failure::ExitCode(EXIT_NOT_PROVIDED)),
        Verdict::NoAnswer => Err(Failure::ExitCode(EXIT_NO_ANSWER)),
        Verdict::Moved | Verdict::Available => Ok(done),
    }
}

/// The answers about the images are worth printing even if their earlier versions cannot be checked.
fn without_versions<T: Default>(failure: Failure) -> T {
    Console::new().note(&format!("warning: earlier versions of tags are not checked: {failure}"));
    T::default()
}

/// Returns the cached earlier versions of the tags with these names.
pub(super) fn earlier_versions(inventory: &Inventory, names: impl Iterator<Item = String>) -> Vec<ImageReference> {
    let versions: BTreeSet<&String> = names
        .filter_map(|name| inventory.earlier_versions.get(&name))
        .flatten()
        .collect();
    versions.into_iter().filter_map(|name| name.parse().ok()).collect()
}

/// Lets a cache node ask the source registries about `images`.
pub(super) async fn ask_registries(
    running: &RunningCluster,
    cluster: &ClusterArguments,
    images: &[ImageReference],
) -> Result<Vec<SourceCheck>, Failure> {
    let (console, mut checks) = (Console::new(), Vec::<SourceCheck>::new());
    for part in images.chunks(node_command::IMAGES_PER_COMMAND) {
        console.awaiting(&format!(
            "asking the source registries: {} of {} images",
            checks.len(),
            images.len()
        ));
        let output = node_command::output_of(running, cluster, &check_command_line(part)).await?;
        checks.extend(serde_json::from_str::<Vec<SourceCheck>>(&output).map_err(Failure::failed)?);
    }
    console.clear_spinner();
    Ok(checks)
}

async fn in_use(running: &RunningCluster) -> Result<Vec<ImageReference>, ReportError> {
    if let Some(api) = running.api() {
        let objects = CachedImages::list(Arc::clone(api)).await?;
        let staying = objects.all().iter().filter(|object| object.why_it_stays().is_some());
        return Ok(staying.filter_map(CachedImage::image).collect());
    }
    let catalog = images::list(running, None, IMAGES_MAX).await?;
    let staying = catalog.rows.iter().filter(|row| !row.image.removed);
    Ok(staying.filter_map(|row| row.name.parse().ok()).collect())
}
