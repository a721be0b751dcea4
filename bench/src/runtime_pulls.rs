//! Times containerd pulling and unpacking an image of ten layers through each pull-through cache.
//!
//! Each pull has a new containerd with an empty store. All bytes from a cache are encrypted, as on a real network: kuik
//! has three cache nodes and a proxy for each containerd, and the other caches listen with TLS.

use std::path::Path;
use std::{fs, thread};

use anyhow::{Context, Result};
use e2e::client::Containerd;
use e2e::rollout::SOURCE_HOST;
use serde::Serialize;
use testkit::FakeRegistry;
use tokio::runtime::Runtime;
use tokio::time::Instant;

use crate::caches::{Caches, NODES, Product, PullThrough};
use crate::certificate::Certificate;
use crate::server::cpu_seconds_of;
use crate::statistics::median;

const LAYERS: usize = 10;
const LAYER_BYTES: usize = 8 << 20;

/// The pulls through one cache.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct RuntimePulls {
    pub(crate) name: &'static str,
    pub(crate) median: Times,
    pub(crate) rounds: Vec<Times>,
}

/// The pulls of one image.
#[derive(Clone, Copy, Debug, Serialize)]
pub(crate) struct Times {
    /// One node pulls the image, which is not cached yet.
    pub(crate) first_seconds: f64,
    pub(crate) one_node_seconds: f64,
    /// Until the last of [`NODES`] has the image.
    pub(crate) all_nodes_seconds: f64,
    /// The CPU time of the cache meanwhile, with its proxies.
    pub(crate) all_nodes_cpu_seconds: f64,
}

/// Returns why this machine cannot run containerd, or `None` if it can.
pub(crate) fn obstacle() -> Option<&'static str> {
    (!rustix::process::geteuid().is_root()).then_some("containerd needs root")
}

pub(crate) fn run(rounds: usize, with_kuik: bool) -> Result<Vec<RuntimePulls>> {
    let directory = tempfile::tempdir().context("create a directory")?;
    let runtime = Runtime::new().context("start a runtime")?;
    let source = runtime.block_on(FakeRegistry::start());
    let certificate = Certificate::create(directory.path())?;
    let mut products = vec![Product::Kuik, Product::Distribution, Product::Zot];
    products.retain(|product| with_kuik || *product != Product::Kuik);
    let caches = Caches::start(directory.path(), &source.url(), &products, Some(&certificate))?;
    let mut times = vec![Vec::new(); caches.all.len()];
    for round in 1..=rounds {
        eprintln!("containerd, round {round} of {rounds}");
        let reference = push_image(&source, round);
        // The first cache of a round may be slowed down by what the last round has left in the kernel.
        let mut order: Vec<_> = caches.all.iter().zip(&mut times).collect();
        order.rotate_left(round % caches.all.len());
        for (cache, times) in order {
            let pull = |n_nodes| {
                caches.wait_idle()?;
                pull(cache, &reference, n_nodes, directory.path()).with_context(|| format!("pull from {}", cache.name))
            };
            let (first, one_node, all_nodes) = (pull(1)?, pull(1)?, pull(NODES)?);
            times.push(Times {
                first_seconds: first.seconds,
                one_node_seconds: one_node.seconds,
                all_nodes_seconds: all_nodes.seconds,
                all_nodes_cpu_seconds: all_nodes.cpu_seconds,
            });
        }
    }
    let pulls = caches.all.iter().zip(times).map(|(cache, rounds)| RuntimePulls {
        name: cache.name,
        median: Times::median(&rounds),
        rounds,
    });
    Ok(pulls.collect())
}

impl Times {
    fn median(rounds: &[Self]) -> Self {
        let of = |value: fn(&Self) -> f64| median(&rounds.iter().map(value).collect::<Vec<_>>());
        Self {
            first_seconds: of(|times| times.first_seconds),
            one_node_seconds: of(|times| times.one_node_seconds),
            all_nodes_seconds: of(|times| times.all_nodes_seconds),
            all_nodes_cpu_seconds: of(|times| times.all_nodes_cpu_seconds),
        }
    }
}

/// Pushes an image with new random content, and returns its reference.
fn push_image(source: &FakeRegistry, round: usize) -> String {
    let repository = format!("library/app-{round}");
    let (mut image, mut content) = (testkit::image(&repository), vec![0; LAYER_BYTES]);
    for layer in 0..LAYERS {
        fastrand::fill(&mut content);
        image = image.files(&[(&format!("data-{layer}"), &content)]);
    }
    source.push(&image.build());
    format!("{SOURCE_HOST}/{repository}:latest")
}

pub(crate) struct Cost {
    pub(crate) seconds: f64,
    cpu_seconds: f64,
}

pub(crate) fn pull(cache: &PullThrough, reference: &str, n_nodes: usize, directory: &Path) -> Result<Cost> {
    let stores = tempfile::tempdir_in(directory).context("create a directory")?;
    let start = |node: usize| {
        let store = stores.path().join(node.to_string());
        let hosts = store.join("hosts");
        fs::create_dir_all(hosts.join(SOURCE_HOST))?;
        fs::write(hosts.join(SOURCE_HOST).join("hosts.toml"), &cache.hosts_files[node])?;
        anyhow::Ok((Containerd::start_with_overlayfs(&store)?, hosts))
    };
    let nodes: Vec<_> = (0..n_nodes).map(start).collect::<Result<_>>()?;
    rustix::fs::sync();
    let (cpu_before, started) = (cpu_seconds_of(&cache.pids)?, Instant::now());
    thread::scope(|scope| {
        let pulls: Vec<_> = nodes
            .iter()
            .map(|(containerd, hosts)| scope.spawn(|| containerd.pull_without_listing(reference, hosts)))
            .collect();
        pulls
            .into_iter()
            .try_for_each(|pull| pull.join().expect("a pull does not panic"))
    })?;
    Ok(Cost {
        seconds: started.elapsed().as_secs_f64(),
        cpu_seconds: cpu_seconds_of(&cache.pids)? - cpu_before,
    })
}
