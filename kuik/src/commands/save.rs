//! `kuik save`: writes images to an archive.

mod registries;

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use clap::{Args, ValueEnum};
use daemon::runtime::Failure;
use daemon::shutdown::Ended;
use futures::{StreamExt, stream};
use oci::ImageReference;
use proto::report::{self, Verdict};
use proto::units::size;
use reports::proxy_name::without_proxy;
use tokio::task::block_in_place;
use transfer::{
    ArchiveWriter, Cache, Image, PlatformChoice, Progress, Source, TransferError, find_attachments, resolve,
};

use super::check;
use super::image_list::ImageList;
use crate::args::ClusterArguments;
use crate::output::console::Console;
use crate::output::hints;
use crate::output::transfer::{Failures, describe, with_bar};
use crate::target::query::{self, RunningCluster};
use crate::target::tunnels;

/// Each image sends five requests at once for its signatures.
const IMAGES_AT_ONCE: usize = 4;

#[derive(Debug, Args)]
#[command(mut_arg("images", |images| images.required_unless_present("cached")))]
pub(crate) struct SaveArguments {
    /// The tar file to write, or a directory with a slash at its end
    #[arg(long, short, value_name = "PATH", value_parser = parse_output)]
    output: PathBuf,
    /// Replace an existing archive even if it has images that the new archive would lack
    #[arg(long)]
    overwrite: bool,
    #[command(flatten)]
    list: ImageList,
    /// Take only this platform of a multi-platform image, such as linux/amd64 (repeatable) [default: all]
    #[arg(long, value_name = "PLATFORM", value_delimiter = ',')]
    platform: Vec<PlatformChoice>,
    /// Leave out signatures and other referrers
    #[arg(long)]
    no_signatures: bool,
    /// Read from the running cache instead of the registries. Without IMAGE, saves all cached images, with the earlier
    /// versions of tags that only the cache has
    #[arg(long, conflicts_with_all = ["from", "config", "tags"])]
    cached: bool,
    /// Take only the cached images that meet this condition (repeatable)
    #[arg(long, value_name = "CONDITION", value_enum, value_delimiter = ',', requires = "cached", conflicts_with_all = ["images", "file"])]
    only: Vec<Condition>,
    /// Also take recalled images, as evidence
    #[arg(long, requires = "cached")]
    with_recalled: bool,
    /// Read all images from the registry of kube-image-keeper v1, such as http://127.0.0.1:5000
    #[arg(long, value_name = "URL")]
    #[allow(rustdoc::bare_urls, reason = "a help text")]
    from: Option<String>,
    /// TOML file whose section `upstream` has settings for the registries; logins also come from Docker's config.json
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    #[command(flatten)]
    cluster: ClusterArguments,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Condition {
    /// Its registry has lost it, denies access, or is offline
    OnlyCopy,
    /// It is pinned, as loaded images are
    Pinned,
    /// Only some namespaces may use it
    Private,
}

pub(crate) async fn run(arguments: SaveArguments) -> Result<Ended, Failure> {
    let names = arguments.list.read().map_err(Failure::bad_start)?;
    let mut names: Vec<_> = names.into_iter().map(|name| without_proxy(name, &[])).collect();
    let writer = create(&arguments.output, arguments.overwrite)?;
    let source: Box<dyn Source> = if arguments.cached {
        let running = RunningCluster::find(&arguments.cluster)
            .await
            .map_err(Failure::failed)?;
        let cache = tunnels::cache(&running, &arguments.cluster).await?;
        if names.is_empty() {
            names = cached_images(&running, &cache, &arguments).await?;
        }
        if arguments.only.contains(&Condition::OnlyCopy) {
            let note = "a registry may have lost more images than the cache knows of; run kuik check before you save";
            eprintln!("note: {}", hints::adapted(note));
        }
        Box::new(cache.with_recalled(arguments.with_recalled))
    } else {
        if arguments.cluster.data.is_some() || arguments.cluster.is_on_kubernetes() {
            eprintln!("note: without --cached, the images come from their registries and not from the cluster");
        }
        Box::new(registries::connect(&names, arguments.from.as_deref(), arguments.config.as_deref()).await?)
    };
    if names.is_empty() {
        eprintln!(
            "no cached image matches, so {} is not written",
            arguments.output.display()
        );
        return Ok(query::done());
    }
    let names = arguments
        .list
        .choose_tags(names, &*source)
        .await
        .map_err(Failure::failed)?;
    let mut failures = Failures::default();
    let images = if arguments.cached {
        read_manifests(&*source, &names, &arguments, &mut failures).await
    } else {
        read_manifests(&writer.resuming(&*source), &names, &arguments, &mut failures).await
    };
    write((writer, &arguments.output), &*source, images, &mut failures).await?;
    failures.check("saved").map(|()| query::done())
}

pub(super) fn parse_output(text: &str) -> Result<PathBuf, &'static str> {
    if ["", "-"].contains(&text) {
        return Err("name a file: standard output cannot be continued after a failure");
    }
    if [".gz", ".tgz", ".zst", ".xz", ".zip"]
        .iter()
        .any(|ending| text.ends_with(ending))
    {
        return Err("the archive is a plain tar, since layers are compressed already: let its name end in .tar");
    }
    Ok(text.into())
}

pub(super) fn create(path: &Path, may_overwrite: bool) -> Result<ArchiveWriter, Failure> {
    block_in_place(|| ArchiveWriter::create(path, may_overwrite)).map_err(|error| not_written(path, &error))
}

fn not_written(path: &Path, error: &TransferError) -> Failure {
    Failure::failed(format!("cannot write {}: {error}", path.display()))
}

/// Leaves out removed images. A signature counts by itself, since its image may not be saved.
async fn cached_images(
    running: &RunningCluster,
    cache: &Cache,
    arguments: &SaveArguments,
) -> Result<Vec<ImageReference>, Failure> {
    let inventory = cache.inventory().await.map_err(Failure::failed)?;
    let is_selected = |image: &&report::Image, is_only_copy: bool| {
        let holds = |condition: &Condition| match condition {
            Condition::OnlyCopy => is_only_copy,
            Condition::Pinned => image.pinned,
            Condition::Private => image.private,
        };
        let is_left_out = image.subject.is_some() && (arguments.no_signatures || !arguments.platform.is_empty());
        !is_left_out && !image.removed && arguments.only.iter().all(holds)
    };
    let images = inventory
        .images
        .iter()
        .filter(|image| is_selected(image, image.only_copy.is_some() || image.offline));
    // An earlier version can be an only copy although the present image of its tag is none.
    let tags = inventory
        .images
        .iter()
        .filter(|image| image.subject.is_none() && is_selected(image, true));
    let versions = check::earlier_versions(&inventory, tags.map(report::Image::name));
    // The check only makes the archive smaller, so its failure must not keep the images from being saved.
    let checks = check::ask_registries(running, &arguments.cluster, &versions).await;
    let checks = checks.unwrap_or_else(|failure| {
        eprintln!("note: all earlier versions of tags are saved, because their registries cannot be asked: {failure}");
        Vec::new()
    });
    let available = checks.into_iter().filter(|check| check.verdict == Verdict::Available);
    let available = BTreeSet::from_iter(available.map(|check| check.image));
    let unconfirmed = versions
        .iter()
        .map(ImageReference::canonical)
        .filter(|name| !available.contains(name));
    if !arguments.with_recalled && !inventory.recalled.is_empty() {
        eprintln!("note: recalled images are left out; --with-recalled saves them as evidence");
    }
    if inventory.lacks_versions {
        let note = "the cache nodes are too old to list earlier versions of tags; to save one that kuik history lists, \
                    name it as NAME@DIGEST";
        eprintln!("note: {}", hints::adapted(note));
    }
    let names = images.map(report::Image::name).chain(unconfirmed);
    let names = names.filter(|name| arguments.with_recalled || !inventory.recalled.contains(name));
    names.map(|name| name.parse().map_err(Failure::failed)).collect()
}

async fn read_manifests(
    source: &dyn Source,
    names: &[ImageReference],
    arguments: &SaveArguments,
    failures: &mut Failures,
) -> Vec<Image> {
    let read = |name| async move {
        let mut image = resolve(source, name, &arguments.platform).await?;
        if !arguments.no_signatures {
            find_attachments(source, &mut image).await?;
        }
        transfer::Result::Ok(image)
    };
    let (console, mut images) = (Console::new(), Vec::new());
    let mut results = stream::iter(names).map(read).buffered(IMAGES_AT_ONCE);
    for (number, name) in (0..).zip(names) {
        console.progressing("reading manifests", (number, names.len() as u64), &name.canonical());
        match results.next().await.expect("a result for each name") {
            Ok(image) => images.push(image),
            Err(error) => failures.add(&console, name.canonical(), error),
        }
    }
    console.clear_spinner();
    let attachments = images.iter().flat_map(|image| &image.attachments);
    let attached: BTreeSet<ImageReference> = attachments.map(|attachment| attachment.name.clone()).collect();
    images.retain(|image| !attached.contains(&image.name));
    images
}

/// Writes the images whose blobs can be fetched, and prints a line for each. Returns whether there are any.
pub(super) async fn write(
    (writer, path): (ArchiveWriter, &Path),
    source: &dyn Source,
    images: Vec<Image>,
    failures: &mut Failures,
) -> Result<bool, Failure> {
    if images.is_empty() {
        return Ok(false);
    }
    for image in images.iter().filter(|image| !image.losses.is_empty()) {
        failures.add(
            &Console::new(),
            image.name.canonical(),
            format_args!("only a part is saved: {}", image.losses.join("; ")),
        );
    }
    let failed = |error| not_written(path, &error);
    writer
        .check_nothing_is_lost(&images, failures.names())
        .await
        .map_err(failed)?;
    let progress = Progress::of(&images);
    let results = with_bar(
        &Console::new(),
        "saving",
        &progress,
        writer.fetch(source, &images, &progress),
    )
    .await;
    let (console, mut saved, is_done) = (Console::new(), Vec::new(), results.iter().all(Result::is_ok));
    for (image, result) in images.into_iter().zip(results) {
        match result {
            Ok(()) => saved.push(image),
            Err(error) => failures.add(&console, &image.name, error),
        }
    }
    if !is_done {
        console.note(
            "note: the fetched blobs stay in the directory or in NAME.partial, so that the same command can continue",
        );
    }
    if saved.is_empty() {
        return Ok(false);
    }
    console.awaiting(&format!("writing {}", path.display()));
    writer
        .check_nothing_is_lost(&saved, failures.names())
        .await
        .map_err(failed)?;
    block_in_place(|| writer.finish(&saved, is_done)).map_err(failed)?;
    console.clear_spinner();
    for image in &saved {
        console
            .result(&format!("{} is saved: {}", image.name, describe(image)))
            .map_err(Failure::failed)?;
    }
    eprintln!(
        "wrote {} with {}; fetched {}",
        path.display(),
        reports::text::count(saved.len() as u64, "image"),
        size(progress.copied_and_left().0)
    );
    Ok(true)
}
