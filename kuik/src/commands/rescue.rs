//! `kubectl kuik rescue`: saves images from the content stores of Kubernetes nodes, and loads them.

pub(crate) mod content;
mod nodes;
mod running;

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, IsTerminal};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use admin_commands::parse_name;
use clap::{ArgGroup, Args};
use daemon::runtime::Failure;
use daemon::shutdown::{Ended, Shutdown};
use oci::{Digest, ImageReference, ManifestReference};
use reports::cached_images::{CachedImage, CachedImages};
use reports::proxy_name::without_proxy;
use transfer::{Image, resolve};

use self::nodes::ContentStores;
use self::running::Running;
use super::load::{self, Loading, Policy};
use super::save;
use crate::args::ClusterArguments;
use crate::output::console::{self, Console};
use crate::output::transfer::Failures;
use crate::target::kubectl::Kubectl;
use crate::target::query::{self, RunningCluster};
use crate::target::tunnels;

/// Limit of nodes that are tried for each architecture.
const NODES_MAX: usize = 5;

#[derive(Debug, Args)]
#[command(group(ArgGroup::new("which").args(["image", "all"])))]
pub(crate) struct RescueArguments {
    /// The image as in a pod's spec, such as registry.corp/shop/api:41
    #[arg(value_name = "IMAGE", value_parser = parse_name)]
    image: Option<ImageReference>,
    /// Rescue all listed images
    #[arg(long)]
    all: bool,
    /// The archive to write
    #[arg(long, short, value_name = "PATH", default_value = "rescued.tar", value_parser = save::parse_output)]
    output: PathBuf,
    /// Replace an existing archive even if it has images that the new archive would lack
    #[arg(long)]
    overwrite: bool,
    /// Read from this node (repeatable) [default: nodes whose pods run the image]
    #[arg(long, value_name = "NAME", requires = "image")]
    node: Vec<String>,
    /// The digest of the image; needed if no pod runs the image, or if its pods run different digests
    #[arg(long, value_name = "DIGEST", requires = "image")]
    digest: Option<Digest>,
    /// containerd's directory io.containerd.content.v1.content on the nodes [default: as usual for the node's platform]
    #[arg(long, value_name = "DIR")]
    content_store: Option<String>,
    /// Load the archive without asking
    #[arg(long, short)]
    yes: bool,
    #[command(flatten)]
    policy: Policy,
    #[command(flatten)]
    cluster: ClusterArguments,
}

pub(crate) async fn run(arguments: RescueArguments) -> Result<Ended, Failure> {
    let cluster = &arguments.cluster;
    if !cluster.is_on_kubernetes() {
        return Err(Failure::failed(
            "only Kubernetes has nodes to rescue from: use kubectl kuik rescue",
        ));
    }
    let kubectl = Kubectl::new(cluster);
    let running = Running::of(&kubectl.list(None, &["pods"]).await?);
    let names = match &arguments.image {
        Some(image) => vec![without_proxy(image.clone(), &[]).normalized()],
        None => lost_images(cluster, &running).await?,
    };
    if names.is_empty() || (arguments.image.is_none() && !arguments.all) {
        console::print(&running.listing(&names)).map_err(Failure::failed)?;
        return Ok(query::done());
    }
    let mut stores = ContentStores::find(cluster, arguments.content_store.clone()).await?;
    // After Ctrl-C, the pods are still deleted.
    let (shutdown, mut failures) = (Shutdown::new(), Failures::default());
    shutdown.begin_on_signals().map_err(Failure::failed)?;
    let (stop, interrupted) = (shutdown.begun_token(), || Failure::failed("interrupted"));
    let is_saved = stop
        .run_until_cancelled(arguments.save(&names, &running, &mut stores, &mut failures))
        .await;
    stores.delete_pods().await?;
    if !is_saved.ok_or_else(interrupted)?? {
        return failures.check("rescued").map(|()| query::done());
    }
    stop.run_until_cancelled(arguments.load(&arguments.output, failures))
        .await
        .ok_or_else(interrupted)?
}

async fn lost_images(cluster: &ClusterArguments, running: &Running) -> Result<Vec<ImageReference>, Failure> {
    let objects = CachedImages::list(Arc::new(Kubectl::new(cluster)))
        .await
        .map_err(Failure::failed)?;
    let is_lost = |object: &&CachedImage| !object.is_current() && object.error().is_some() && !object.lacks_space();
    let lost = objects.all().iter().filter(is_lost).filter_map(CachedImage::image);
    Ok(lost
        .map(|image| image.normalized())
        .filter(|image| running.has(image))
        .collect())
}

impl RescueArguments {
    async fn save(
        &self,
        names: &[ImageReference],
        running: &Running,
        stores: &mut ContentStores,
        failures: &mut Failures,
    ) -> Result<bool, Failure> {
        let writer = save::create(&self.output, self.overwrite)?;
        let (console, mut images) = (Console::new(), Vec::new());
        for name in names {
            match self.find(name, running, stores, &console).await {
                Ok(image) => images.push(image),
                Err(why) => failures.add(&console, name, why),
            }
        }
        console.clear_spinner();
        save::write((writer, &self.output), &*stores, images, failures).await
    }

    /// Opens further nodes until the image is complete for each of their architectures.
    async fn find(
        &self,
        name: &ImageReference,
        running: &Running,
        stores: &mut ContentStores,
        console: &Console,
    ) -> Result<Image, String> {
        let (digest, mut nodes) = running.choose(name, self.digest.as_ref())?;
        if !self.node.is_empty() {
            nodes = self.node.iter().cloned().collect();
        }
        let exact = ImageReference::new(name.repository.clone(), ManifestReference::Digest(digest));
        let mut found: Result<Image, String> = Err("no pod runs it: add --node NAME".to_owned());
        let (mut n_tried, mut used) = (BTreeMap::<String, usize>::new(), BTreeSet::new());
        for node in nodes {
            let architecture = stores.architecture(&node).to_owned();
            let is_done = found.as_ref().is_ok_and(|image| has_architecture(image, &architecture));
            let n_tried = n_tried.entry(architecture).or_default();
            if is_done || *n_tried == NODES_MAX {
                continue;
            }
            *n_tried += 1;
            console.awaiting(&format!("looking for {name} on {node}"));
            if let Err(why) = stores.open(&node).await {
                console.note(&format!("{node}: {why}"));
                found = found.or(Err("no node has handed it over".to_owned()));
                continue;
            }
            used.insert(node);
            let discarded = |error| {
                format!(
                    "{error}. With discard_unpacked_layers, as on EKS, GKE, Talos and kind, containerd keeps no layers"
                )
            };
            found = match resolve(&*stores, &exact, &[]).await {
                Ok(image) => Ok(image),
                Err(error) if error.is_temporary() => found.or(Err(error.to_string())),
                Err(error) => found.or(Err(discarded(error))),
            };
        }
        let mut image = found?;
        image.name = name.clone();
        console.note(&format!("{name}: found on {}", Vec::from_iter(used).join(", ")));
        Ok(image)
    }

    async fn load(&self, path: &Path, failures: Failures) -> Result<Ended, Failure> {
        let ask = || {
            io::stdin().is_terminal()
                && console::ask("Load these images? All their pods will run them.").unwrap_or(false)
        };
        if !self.yes && !tokio::task::spawn_blocking(ask).await.unwrap_or(false) {
            return Err(Failure::failed(format!(
                "not loaded: add --yes, or run kubectl kuik load {}",
                path.display()
            )));
        }
        let running = RunningCluster::find(&self.cluster).await.map_err(Failure::failed)?;
        let loading = Loading {
            cache: &tunnels::cache(&running, &self.cluster).await?,
            archive: load::open(&[path])?,
            policy: &self.policy,
            is_dry_run: false,
            failures,
        };
        loading.run(&[], &[]).await
    }
}

fn has_architecture(image: &Image, architecture: &str) -> bool {
    image.platforms.is_empty()
        || image
            .platforms
            .iter()
            .any(|(platform, _)| platform.architecture == architecture)
}
