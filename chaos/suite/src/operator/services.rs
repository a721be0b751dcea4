//! The source registry and the object store of a scenario, on a host of their own.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};

use anyhow::{Context, Result};
use e2e::Host;
use e2e::imitation::{Imitation, Request, error};
use oci::Digest;
use testkit::{FakeRegistry, ImageBuilder};
use tokio::runtime::{Builder, Runtime};

use super::item::{Image, Item, Part, SOURCE_HOST, Shape, TAG};
use super::step::Condition;

const SOURCE_PORT: u16 = 5000;
const SMALL_BYTES: usize = 50_000;
const LARGE_BYTES: usize = 16_000_000;
const N_OVERSIZED_LAYERS: u64 = 13;
const N_MANY_LAYERS: u64 = 1100;
const TINY_BYTES: usize = 64;
const AMD64: &str = "linux/amd64";
const ARM64: &str = "linux/arm64";

/// A source registry that publishes each image when it is first needed.
pub(super) struct Source<'host> {
    host: &'host Host,
    seed: u64,
    registry: FakeRegistry,
    runtime: Runtime,
    /// The digests of each version of an image.
    versions: BTreeMap<Image, Vec<Version>>,
}

struct Version {
    root: Digest,
    /// The manifest for amd64.
    child: Digest,
    layer: Digest,
}

/// The requests with which a client pulls an item.
pub(super) struct Target {
    /// The repository with its host.
    pub(super) name: String,
    pub(super) wanted: Wanted,
}

pub(super) enum Wanted {
    Image {
        reference: String,
        platform: &'static str,
        /// The digest that the source has for the reference now, if it can move.
        current: Option<Digest>,
    },
    Blob(Digest),
}

/// An object store in memory.
pub(super) struct Store {
    server: Imitation,
    condition: Arc<Mutex<Condition>>,
}

impl<'host> Source<'host> {
    pub(super) fn start(host: &'host Host, seed: u64) -> Result<Self> {
        let address = SocketAddr::from((host.address, SOURCE_PORT));
        let (runtime, registry) = host.enter(|| {
            // The worker starts in this thread's namespace.
            let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
            let registry = runtime.block_on(FakeRegistry::builder().address(address).start())?;
            std::io::Result::Ok((runtime, registry))
        })??;
        Ok(Self {
            host,
            seed,
            registry,
            runtime,
            versions: BTreeMap::new(),
        })
    }

    pub(super) fn url(&self) -> String {
        self.registry.url()
    }

    /// Closes all connections and refuses new ones.
    pub(super) fn stop(&mut self) {
        self.runtime.block_on(self.registry.stop());
    }

    pub(super) fn resume(&mut self) -> Result<()> {
        let restarted = self.host.enter(|| self.runtime.block_on(self.registry.restart()))?;
        restarted.context("restart the source registry")
    }

    /// Publishes the next version of an image, with its signature and its copy in another repository.
    pub(super) fn publish(&mut self, image: Image) {
        let (versions, repository) = (self.versions.entry(image).or_default(), image.repository());
        let seed = (self.seed << 40) + (u64::from(image.number) << 24) + ((versions.len() as u64) << 16);
        let built = with_layers(testkit::image(&repository).tag(TAG), image.shape, seed).build();
        let signature = testkit::image(&repository).tag(&signature_tag(built.root()));
        self.registry.push(&signature.layer(built.root().to_string()).build());
        if image.shape == Shape::Index {
            let copy = testkit::image(&format!("copies/{repository}"));
            self.registry.push(&with_layers(copy, Shape::Small, seed).build());
        }
        self.registry.push(&built);
        versions.push(Version {
            root: built.root().clone(),
            child: built.child(AMD64).clone(),
            layer: built.largest_blob().0.clone(),
        });
    }

    /// Deletes the repository of an image.
    pub(super) fn lose(&self, image: Image) {
        self.registry.remove(&image.repository());
    }

    /// Returns how an item is pulled, and publishes its image if that has not happened yet.
    pub(super) fn target(&mut self, item: Item) -> Target {
        if !self.versions.contains_key(&item.image) {
            self.publish(item.image);
        }
        let versions = &self.versions[&item.image];
        let (first, last) = (&versions[0], &versions[versions.len() - 1]);
        let image = |reference: String, platform, current: Option<&Digest>| Wanted::Image {
            reference,
            platform,
            current: current.cloned(),
        };
        let folder = if item.part == Part::Copy { "copies/" } else { "" };
        Target {
            name: format!("{SOURCE_HOST}/{folder}{}", item.image.repository()),
            wanted: match item.part {
                Part::Tag => image(TAG.to_owned(), AMD64, Some(&last.root)),
                Part::ArmTag => image(TAG.to_owned(), ARM64, Some(&last.root)),
                Part::Digest | Part::Copy => image(first.child.to_string(), AMD64, None),
                Part::Signature => image(signature_tag(&first.root), AMD64, None),
                Part::Layer => Wanted::Blob(first.layer.clone()),
            },
        }
    }
}

impl Store {
    pub(super) fn start(host: &Host) -> Result<Self> {
        let condition = Arc::new(Mutex::new(Condition::Healthy));
        let shared = Arc::clone(&condition);
        let rule = move |request: &Request| match *shared.lock().expect("nobody panics with the condition") {
            Condition::Away => Some(error(503, "ServiceUnavailable", "")),
            Condition::Full if request.method == "PUT" => Some(error(403, "QuotaExceeded", "")),
            Condition::Full | Condition::Healthy => None,
        };
        let server = host.enter(|| Imitation::start_at(host.address, rule))?;
        Ok(Self { server, condition })
    }

    pub(super) fn url(&self) -> String {
        format!("s3://images/kuik?endpoint={}", self.server.endpoint)
    }

    pub(super) fn set(&self, condition: Condition) {
        *self.condition.lock().expect("nobody panics with the condition") = condition;
    }
}

/// Adds the layers of a shape. The first platform of an index equals the small image of the same seed.
fn with_layers(image: ImageBuilder, shape: Shape, seed: u64) -> ImageBuilder {
    match shape {
        Shape::Small => image.random_layer(SMALL_BYTES, seed),
        Shape::Large => image.random_layer(LARGE_BYTES, seed),
        Shape::Index => {
            let second = image.random_layer(SMALL_BYTES, seed).platform(ARM64);
            second.random_layer(SMALL_BYTES, seed + 1)
        }
        Shape::Oversized => (0..N_OVERSIZED_LAYERS).fold(image, |image, n| image.random_layer(LARGE_BYTES, seed + n)),
        Shape::ManyLayers => (0..N_MANY_LAYERS).fold(image, |image, n| image.random_layer(TINY_BYTES, seed + n)),
    }
}

fn signature_tag(digest: &Digest) -> String {
    format!("sha256-{}.sig", digest.encoded())
}
