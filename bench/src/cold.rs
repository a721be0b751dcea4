//! Measures pulls of uncached images: the delay of the first byte, the time of a large layer, the downloads from the
//! source, and the bytes that are fetched again when a node crashes.

use std::io::Read;
use std::thread;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use e2e::{Cluster, Relay, http, wait};
use serde::Serialize;
use tokio::time::Instant;

use crate::image::{self, Image, Layer, REPOSITORY};
use crate::statistics::median;

/// The registry host of the uncached images.
pub(crate) const HOST: &str = "cold.test";

/// Number of images for the delay of the first byte. Each has one layer and is used once.
const SMALL_IMAGES: usize = 16;
const SMALL_LAYER_BYTES: u64 = 1_000_000;
/// One image for each round of the first pull, from a source at 1 Gb/s.
const FIRST_PULL_BYTES: u64 = 250_000_000;
const FAST_BYTES_PER_SECOND: u64 = 125_000_000;
/// One image for many parallel clients, one for the crash of a node.
const BIG_IMAGES: usize = 2;
const BIG_LAYER_BYTES: u64 = 200_000_000;
const SOURCE_BYTES_PER_SECOND: u64 = 20_000_000;
const CLIENTS: usize = 64;

/// Timeout for a node to report its fill.
const FILL_DEADLINE: Duration = Duration::from_secs(10);

/// A cluster whose source is behind a relay, which limits the bandwidth and counts requests.
pub(crate) struct Cold {
    pub(crate) cluster: Cluster,
    pub(crate) relay: Relay,
    /// The address of the source itself.
    pub(crate) source: String,
}

/// The results for uncached images.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct ColdFigures {
    /// Median time to the first byte of an uncached blob through the proxy, minus the median of direct requests.
    pub(crate) first_byte_added_milliseconds: f64,
    /// Median time of the first pull of a large layer through the proxy, divided by that of direct pulls.
    pub(crate) first_pull_ratio: f64,
    pub(crate) first_pull_rounds: Vec<FirstPull>,
    /// The bytes that the source sent for all clients, divided by the size of the blob.
    pub(crate) source_downloads: f64,
    /// Bytes that the source sent in addition to the blob's size when the fetching node was killed halfway.
    pub(crate) fetched_twice_percent: f64,
}

/// The times from the request for the manifest to the last byte of the layer.
#[derive(Clone, Copy, Debug, Serialize)]
pub(crate) struct FirstPull {
    direct_seconds: f64,
    kuik_seconds: f64,
}

/// Runs all measurements. Kills a node at the end.
pub(crate) fn run(cold: &Cold, rounds: usize) -> Result<ColdFigures> {
    eprintln!("cold: first byte");
    let first_byte_added_milliseconds = first_byte_added(cold, &cold.push(SMALL_LAYER_BYTES, SMALL_IMAGES)?)?;
    cold.relay.set_rate(Some(FAST_BYTES_PER_SECOND));
    eprintln!("cold: first pull");
    let large = cold.push(FIRST_PULL_BYTES, rounds)?;
    let first_pull_rounds: Vec<_> = large
        .iter()
        .map(|image| first_pull(cold, image))
        .collect::<Result<_>>()?;
    let seconds = |of: fn(&FirstPull) -> f64| median(&first_pull_rounds.iter().map(of).collect::<Vec<_>>());
    let big = cold.push(BIG_LAYER_BYTES, BIG_IMAGES)?;
    cold.relay.set_rate(Some(SOURCE_BYTES_PER_SECOND));
    eprintln!("cold: {CLIENTS} clients at once");
    let source_downloads = download_from_all_nodes(cold, &big[0])?;
    eprintln!("cold: a node crashes halfway");
    let fetched_twice_percent = kill_midway(cold, &big[1])?;
    Ok(ColdFigures {
        first_byte_added_milliseconds,
        first_pull_ratio: seconds(|pull| pull.kuik_seconds) / seconds(|pull| pull.direct_seconds),
        first_pull_rounds,
        source_downloads,
        fetched_twice_percent,
    })
}

impl Cold {
    /// Pushes images with one layer each. An image must not be requested before its measurement, because the cache would
    /// fetch it in the background.
    fn push(&self, layer_bytes: u64, n_images: usize) -> Result<Vec<Image>> {
        // Different sizes give different random content.
        let sizes = (layer_bytes..).take(n_images);
        sizes
            .map(|size| image::push(&format!("cold-{size}"), &[size], &self.source))
            .collect()
    }

    fn base(&self, url: &str) -> String {
        format!("{url}/v2/{HOST}/{REPOSITORY}")
    }

    /// Pulls the manifest, as all clients do before they request a layer.
    fn pull_manifest(&self, image: &Image) -> Result<()> {
        let url = format!("{}/manifests/{}", self.base(self.cluster.proxy_url()), image.manifest);
        http::get_bytes(&url).context("pull an uncached manifest").map(drop)
    }
}

fn first_byte_added(cold: &Cold, images: &[Image]) -> Result<f64> {
    let (mut direct, mut through_proxy) = (Vec::new(), Vec::new());
    for image in images {
        cold.pull_manifest(image)?;
        let layer = &image.layers[0];
        let url = format!("{}/blobs/{}", cold.base(cold.cluster.proxy_url()), layer.digest);
        through_proxy.push(first_byte_milliseconds(&url)?);
        let url = format!("{}/v2/{REPOSITORY}/blobs/{}", cold.relay.url(), layer.digest);
        direct.push(first_byte_milliseconds(&url)?);
    }
    Ok(median(&through_proxy) - median(&direct))
}

fn first_byte_milliseconds(url: &str) -> Result<f64> {
    let started = Instant::now();
    let mut response = http::get(url)?;
    ensure!(response.status == 200, "{url}: status {}", response.status);
    response.body.read_exact(&mut [0]).context("read a first byte")?;
    let elapsed = started.elapsed();
    response.bytes().with_context(|| format!("read {url}"))?;
    Ok(elapsed.as_secs_f64() * 1000.0)
}

fn first_pull(cold: &Cold, image: &Image) -> Result<FirstPull> {
    cold.cluster.wait_copies_made()?;
    rustix::fs::sync();
    let seconds = |base: String| {
        let (layer, started) = (&image.layers[0], Instant::now());
        http::get_bytes(&format!("{base}/manifests/{}", image.manifest))?;
        checked(&format!("{base}/blobs/{}", layer.digest), layer)?;
        anyhow::Ok(started.elapsed().as_secs_f64())
    };
    Ok(FirstPull {
        direct_seconds: seconds(format!("{}/v2/{REPOSITORY}", cold.relay.url()))?,
        kuik_seconds: seconds(cold.base(cold.cluster.proxy_url()))?,
    })
}

fn download_from_all_nodes(cold: &Cold, image: &Image) -> Result<f64> {
    let before = cold.relay.answer_bytes();
    cold.pull_manifest(image)?;
    let layer = &image.layers[0];
    let nodes = cold.cluster.nodes().iter().map(|node| node.url.as_str());
    let urls: Vec<String> = nodes
        .chain([cold.cluster.proxy_url()])
        .map(|url| format!("{}/blobs/{}", cold.base(url), layer.digest))
        .collect();
    thread::scope(|scope| {
        let clients: Vec<_> = urls
            .iter()
            .cycle()
            .take(CLIENTS)
            .map(|url| scope.spawn(|| checked(url, layer)))
            .collect();
        clients
            .into_iter()
            .try_for_each(|client| client.join().unwrap_or_else(|_| bail!("a client panicked")))
    })?;
    Ok((cold.relay.answer_bytes() - before) as f64 / layer.size_bytes as f64)
}

fn checked(url: &str, layer: &Layer) -> Result<()> {
    let found = http::digest_of(url)?;
    ensure!(found == layer.digest.as_str(), "{url}: bytes of {found}");
    Ok(())
}

fn kill_midway(cold: &Cold, image: &Image) -> Result<f64> {
    let layer = &image.layers[0];
    let before = cold.relay.answer_bytes();
    cold.pull_manifest(image)?;
    let url = format!("{}/blobs/{}", cold.base(cold.cluster.proxy_url()), layer.digest);
    thread::scope(|scope| {
        let client = scope.spawn(|| checked(&url, layer));
        let fetching = wait::until(FILL_DEADLINE, "a node to fetch", || Ok(fetching_node(cold, layer)))?;
        wait::until(FILL_DEADLINE, "half of a blob", || {
            Ok((cold.relay.answer_bytes() - before > layer.size_bytes / 2).then_some(()))
        })?;
        cold.cluster.kill(fetching)?;
        client.join().unwrap_or_else(|_| bail!("the client panicked"))
    })?;
    let sent = cold.relay.answer_bytes() - before;
    #[expect(clippy::cast_precision_loss, reason = "far less than 2^52 bytes")]
    let percent = sent.saturating_sub(layer.size_bytes) as f64 / layer.size_bytes as f64 * 100.0;
    Ok(percent)
}

fn fetching_node(cold: &Cold, layer: &Layer) -> Option<usize> {
    (0..cold.cluster.nodes().len()).find(|node| {
        let fills = cold
            .cluster
            .node_status(*node)
            .map(|status| status.fills)
            .unwrap_or_default();
        fills
            .iter()
            .any(|fill| fill.digest == layer.digest.as_str() && fill.source == "upstream")
    })
}
