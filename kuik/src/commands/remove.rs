//! `kuik remove`: removes images by their names, by patterns, or all of them.
//!
//! A pattern may match more than its author expects, so the command lists the matches and asks first. It selects only
//! images that their registries confirm, because the cache could not fetch any other image again.

use std::collections::BTreeSet;
use std::fmt;

use admin_commands::{Images, parse_name};
use clap::Args;
use daemon::runtime::Failure;
use daemon::shutdown::Ended;
use oci::ImageReference;
use proto::report::Verdict;
use reports::images::{self, Catalog, IMAGES_MAX, ImageRow};
use reports::proxy_name::without_proxy;
use reports::text::count;

use super::check;
use super::pin_and_remove::{self, Change};
use crate::args::{ClusterArguments, Output};
use crate::output::console::{self, Console};
use crate::target::query::{self, RunningCluster};

#[derive(Debug, Args)]
pub(crate) struct RemoveArguments {
    /// Images as in a pod's spec, such as nginx:1.27, or patterns in which * matches anything, such as 'nginx:1.*'
    #[arg(required_unless_present = "all", value_name = "IMAGE", value_parser = Selector::parse)]
    images: Vec<Selector>,
    /// Remove all images that may go, like the pattern '*'
    #[arg(long, conflicts_with = "images")]
    all: bool,
    /// Only list what would be removed
    #[arg(long)]
    dry_run: bool,
    /// Do not ask before removing the images that match a pattern
    #[arg(long, short)]
    yes: bool,
    #[command(flatten)]
    cluster: ClusterArguments,
}

/// An argument of the command.
#[derive(Clone, Debug)]
enum Selector {
    Name(ImageReference),
    Pattern(String),
}

/// What the patterns select, besides the images that are named.
struct Plan<'catalog> {
    catalog: &'catalog Catalog,
    named: Vec<ImageReference>,
    going: Vec<&'catalog ImageRow>,
    /// The matches that are in use, pinned or frozen.
    wanted: Vec<&'catalog ImageRow>,
    /// The matches that their registries have lost or refuse, or for which they do not answer.
    unconfirmed: Vec<&'catalog ImageRow>,
    /// The patterns that match no image.
    unmatched: Vec<String>,
}

pub(crate) async fn run(arguments: RemoveArguments) -> Result<Ended, Failure> {
    let (mut named, mut patterns) = (Vec::new(), Vec::from_iter(arguments.all.then(|| "*".to_owned())));
    for selector in arguments.images {
        match selector {
            Selector::Name(image) => named.push(image),
            Selector::Pattern(pattern) => patterns.push(pattern),
        }
    }
    let target = arguments.cluster;
    if patterns.is_empty() && !arguments.dry_run {
        warn_of_outages(&target, &named).await;
        return pin_and_remove::run(Change::Remove, Images { images: named, target }).await;
    }
    let running = RunningCluster::find(&target).await.map_err(Failure::failed)?;
    let catalog = list(&running).await?;
    let named = named
        .into_iter()
        .map(|image| without_proxy(image, running.nodes().proxy()));
    let mut plan = Plan::new(&catalog, named.collect(), &patterns);
    plan.keep_unconfirmed(&provided(&running, &target, &plan).await?);
    let done = query::print_text(&plan, Output::Text)?;
    let images = [plan.matches(), plan.named].concat();
    if images.is_empty() || arguments.dry_run {
        return Ok(done);
    }
    if !arguments.yes {
        console::confirm(&format!("Remove {}?", count(images.len() as u64, "image")))?;
    }
    pin_and_remove::run(Change::Remove, Images { images, target }).await
}

/// Warns if the registry of an image fails now. The removal does not depend on this.
async fn warn_of_outages(target: &ClusterArguments, images: &[ImageReference]) {
    let Ok(running) = RunningCluster::find(target).await else {
        return;
    };
    let Ok(answers) = running.ask("/status").await else {
        return;
    };
    let failures = reports::status::source_failures(&answers).into_iter();
    let down = BTreeSet::from_iter(
        failures
            .filter(|failure| failure.repository.is_none())
            .map(|failure| failure.registry),
    );
    for host in down
        .iter()
        .filter(|host| images.iter().any(|image| image.repository.host.as_str() == *host))
    {
        Console::new().note(&format!(
            "warning: {host} fails now, so its images cannot be fetched again; to keep a removed image, pull it or run kuik pin"
        ));
    }
}

async fn list(cluster: &RunningCluster) -> Result<Catalog, Failure> {
    let objects = cluster.cached_images().await;
    let catalog = images::list(cluster, objects.as_ref(), IMAGES_MAX).await;
    let catalog = catalog.map_err(Failure::failed)?;
    if catalog.is_truncated {
        Console::new().note("warning: the cache has more images than one command can list: repeat it after kuik gc");
    } else if catalog.without_private {
        return Err(Failure::failed(
            "cannot tell which images are in use, because the CachedImages cannot be listed: try kubectl get cachedimages",
        ));
    }
    Ok(catalog)
}

/// Returns the names of the matches that their registries could supply again.
async fn provided(
    running: &RunningCluster,
    target: &ClusterArguments,
    plan: &Plan<'_>,
) -> Result<BTreeSet<String>, Failure> {
    let available = async |images: &[ImageReference]| {
        let checks = check::ask_registries(running, target, images).await?;
        let (own, others): (Vec<_>, Vec<_>) = checks
            .into_iter()
            .partition(|check| check.verdict == Verdict::Available);
        Ok::<_, Failure>((BTreeSet::from_iter(own.into_iter().map(|check| check.image)), others))
    };
    let (mut provided, others) = available(&plan.matches()).await?;
    // A registry may delete a build as soon as its tag has moved, so the cached build needs a check of its own.
    let moved = others.iter().filter(|check| check.verdict == Verdict::Moved);
    let moved: BTreeSet<&String> = moved.map(|check| &check.image).collect();
    let rows = || plan.going.iter().filter(|row| moved.contains(&row.name));
    let build = |row: &&ImageRow| format!("{}@{}", row.image.repository, row.image.digest);
    let builds = Vec::from_iter(rows().filter_map(|row| build(row).parse().ok()));
    let (builds, _) = available(&builds).await?;
    provided.extend(
        rows()
            .filter(|row| builds.contains(&build(row)))
            .map(|row| row.name.clone()),
    );
    Ok(provided)
}

impl Selector {
    fn parse(text: &str) -> Result<Self, String> {
        if text.contains('*') {
            return Ok(Self::Pattern(text.trim().to_owned()));
        }
        parse_name(text).map(Self::Name)
    }
}

impl<'catalog> Plan<'catalog> {
    fn new(catalog: &'catalog Catalog, named: Vec<ImageReference>, patterns: &[String]) -> Self {
        // Signatures go with their image.
        let rows = || catalog.rows.iter().filter(|row| !row.attached && !row.image.removed);
        let names: Vec<String> = named.iter().map(ImageReference::canonical).collect();
        let is_selected = |row: &&ImageRow| patterns.iter().any(|pattern| row.matches_pattern(pattern));
        let selected = rows().filter(is_selected).filter(|row| !names.contains(&row.name));
        let (wanted, going) = selected.partition(|row| is_wanted(row));
        let is_unmatched = |pattern: &&String| !rows().any(|row| row.matches_pattern(pattern));
        Self {
            catalog,
            named,
            going,
            wanted,
            unconfirmed: Vec::new(),
            unmatched: patterns.iter().filter(is_unmatched).cloned().collect(),
        }
    }

    /// Returns the images that the patterns would remove.
    fn matches(&self) -> Vec<ImageReference> {
        self.going.iter().filter_map(|row| row.name.parse().ok()).collect()
    }

    fn keep_unconfirmed(&mut self, provided: &BTreeSet<String>) {
        // Nothing is lost with a CachedImage whose image was never fetched.
        let may_go = |row: &&ImageRow| provided.contains(&row.name) || row.image.digest.is_empty();
        (self.going, self.unconfirmed) = std::mem::take(&mut self.going).into_iter().partition(may_go);
    }
}

fn is_wanted(row: &ImageRow) -> bool {
    row.image.pinned || row.image.frozen || row.pods > Some(0)
}

impl fmt::Display for Plan<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for pattern in &self.unmatched {
            writeln!(f, "No image that is left in the cache matches {pattern}")?;
        }
        let unconfirmed = "These images stay, because their registries have lost them, refuse them, do not answer or are \
                           offline. To remove such an image for good, name it:";
        for (heading, rows) in [
            (
                "These images stay, because they are in use, pinned or frozen:",
                &self.wanted,
            ),
            (unconfirmed, &self.unconfirmed),
            (
                "These images would be removed, with the earlier versions of their tags:",
                &self.going,
            ),
        ] {
            if !rows.is_empty() {
                writeln!(f, "{heading}")?;
                ImageRow::table(rows, false).fmt(f)?;
                writeln!(f)?;
            }
        }
        for name in self.named.iter().map(ImageReference::canonical) {
            let fate = match self.catalog.rows.iter().find(|row| row.name == name) {
                None => "is not in the list of cached images",
                Some(row) if is_wanted(row) => "stays, because it is in use, pinned or frozen",
                Some(row) if row.image.only_copy.is_some() || row.image.offline => {
                    "would be removed, although the cache has the ONLY COPY"
                }
                Some(_) => "would be removed",
            };
            writeln!(f, "{name} {fate}")?;
        }
        Ok(())
    }
}
