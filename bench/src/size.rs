//! Benchmarks a cache node with a million tags and ten million blobs against one with a thousand tags, in the same run.
//!
//! The nodes have the records of the blobs, but not their files, which would be 50 TB. So they also keep trying to make the
//! missing copies, and their figures include that.

mod node;
mod records;
mod report;

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result};
use clap::Args;
use e2e::{cpu_seconds, resident_bytes};
use futures::{StreamExt, TryStreamExt, stream};
use tokio::time::{Instant, sleep, timeout};

use self::node::{Node, manifest_path};
use self::report::{Figures, Target};
use crate::connection::{Connection, Method};
use crate::metadata::writes::SteadyWrites;
use crate::rate::REQUEST_TIMEOUT;
use crate::scratch;
use crate::statistics::{median, percentile};

/// Tags of the small cache. As many are in use in both.
const SMALL_TAGS: u32 = 1000;
/// Measurements per figure; the result is their median.
const ROUNDS: usize = 5;
const SNAPSHOTS: usize = 3;
const READS_PER_ROUND: usize = 10_000;
/// Images that the garbage collection removes.
const N_REMOVED: u32 = 500;
/// Log entries before a snapshot from which on writes come at a steady pace.
const STEADY_ENTRIES: u64 = 100;
const WRITERS: usize = 64;

/// The size of the large cache.
#[derive(Args, Clone, Copy, Debug)]
pub(crate) struct Plan {
    /// Number of tags, with ten blobs each. A million take 8 GiB of memory and of disk space
    #[arg(long, default_value_t = 1_000_000, value_parser = clap::value_parser!(u32).range(1000..))]
    tags: u32,
    /// Seconds for which the CPU time of the idle nodes is measured
    #[arg(long, default_value_t = 120, value_parser = clap::value_parser!(u16).range(1..))]
    seconds: u16,
}

struct Cache {
    node: Node,
    n_tags: u32,
}

/// Runs the benchmark.
pub(crate) fn run(plan: Plan) -> Result<Figures> {
    scratch::run_until_interrupted(measure(plan))
}

async fn measure(plan: Plan) -> Result<Figures> {
    let directory = scratch::directory("bench-size-")?;
    eprintln!("generating {} images", plan.tags);
    let large = Cache::create(&directory.path().join("large"), plan.tags).await?;
    let caches = &mut [Cache::create(&directory.path().join("small"), SMALL_TAGS).await?, large];
    let mut figures = Figures {
        tags: [SMALL_TAGS, plan.tags],
        rows: Vec::new(),
    };
    let restart = in_turn(caches, ROUNDS, Cache::restart).await?;
    figures.add("restart after a kill, s", restart, Some(Target::Value(2.0)));
    let walk = in_turn(caches, 1, Cache::walk).await?;
    figures.add("walk over all records after a start, s", walk, None);
    // The walk over all tags reports no end. It takes about as long as that over the blobs, on a busy machine longer.
    sleep(Duration::from_secs_f64(walk[1] / 2.0)).await;
    figures.add(
        "CPU time until the walks have ended, s",
        in_turn(caches, 1, Cache::cpu_seconds).await?,
        None,
    );
    let idle = idle_percent(caches, plan.seconds).await?;
    figures.add(
        "all background work afterwards, % of a core",
        idle,
        Some(Target::Value(2.0)),
    );
    let used = in_turn(caches, ROUNDS, async |cache| cache.read_tags(SMALL_TAGS).await).await?;
    figures.add("reads of 1000 tags in use, p99, µs", used, Some(Target::Ratio(1.5)));
    let any = in_turn(caches, ROUNDS, async |cache| cache.read_tags(cache.n_tags).await).await?;
    figures.add("reads of any tags, p99, µs", any, Some(Target::Ratio(1.5)));
    figures.add("memory, MiB", in_turn(caches, 1, Cache::mebibytes).await?, None);
    figures.add(
        "search and removal of 500 images, s",
        in_turn(caches, 1, Cache::collect).await?,
        None,
    );
    let pause = in_turn(caches, SNAPSHOTS, Cache::snapshot).await?;
    figures.add(
        "longest time without a commit in a snapshot, ms",
        pause,
        Some(Target::Value(20.0)),
    );
    figures.add(
        "snapshot sent to a new node and installed, s",
        in_turn(caches, 1, Cache::install).await?,
        None,
    );
    Ok(figures)
}

/// Measures both caches in alternating rounds, and returns their medians.
async fn in_turn(
    caches: &mut [Cache; 2],
    rounds: usize,
    measure: impl AsyncFn(&mut Cache) -> Result<f64>,
) -> Result<[f64; 2]> {
    let mut samples = [Vec::new(), Vec::new()];
    for _ in 0..rounds {
        for (cache, samples) in caches.iter_mut().zip(&mut samples) {
            samples.push(
                measure(cache)
                    .await
                    .with_context(|| format!("with {} tags", cache.n_tags))?,
            );
        }
    }
    Ok(samples.map(|samples| median(&samples)))
}

async fn idle_percent(caches: &mut [Cache; 2], seconds: u16) -> Result<[f64; 2]> {
    let before = in_turn(caches, 1, Cache::cpu_seconds).await?;
    sleep(Duration::from_secs(seconds.into())).await;
    let after = in_turn(caches, 1, Cache::cpu_seconds).await?;
    Ok([0, 1].map(|cache| (after[cache] - before[cache]) * 100.0 / f64::from(seconds)))
}

impl Cache {
    async fn create(data: &Path, n_tags: u32) -> Result<Self> {
        let mut node = Node::start(data.to_owned(), None)?;
        // Otherwise the first collections would take the records for those of an earlier version, and index them.
        node.wait("the first collections", |node| records::is_indexed(&node.data))
            .await?;
        node.process.stop()?;
        records::load(data, n_tags).await?;
        node.start_again().await?;
        Ok(Self { node, n_tags })
    }

    async fn restart(&mut self) -> Result<f64> {
        self.node.process.kill()?;
        Ok(self.node.start_again().await?.as_secs_f64())
    }

    /// Restarts the node, and waits until it has compared all blobs with its disk.
    async fn walk(&mut self) -> Result<f64> {
        self.restart().await?;
        let n_blobs = u64::from(self.n_tags) * u64::from(records::BLOBS_PER_IMAGE);
        let is_done = |node: &Node| node.status().is_ok_and(|status| status.copies.expected >= n_blobs);
        Ok(self.node.wait("the walk", is_done).await?.as_secs_f64())
    }

    async fn cpu_seconds(&mut self) -> Result<f64> {
        cpu_seconds(self.node.process.pid())
    }

    async fn mebibytes(&mut self) -> Result<f64> {
        Ok((resident_bytes(self.node.process.pid())? >> 20) as f64)
    }

    /// Requests the manifests of random tags, out of `n_used` that are spread over all. Returns the 99th percentile.
    async fn read_tags(&self, n_used: u32) -> Result<f64> {
        let mut connection = Connection::open(&self.node.manifest_url(0), Method::Get).await?;
        let mut latencies = Vec::new();
        for _ in 0..READS_PER_ROUND {
            connection.set_path(&manifest_path(fastrand::u32(..n_used) * (self.n_tags / n_used)));
            let began_at = Instant::now();
            timeout(REQUEST_TIMEOUT, connection.request())
                .await
                .context("request timed out")??;
            latencies.push(u32::try_from(began_at.elapsed().as_micros())?);
        }
        Ok(percentile(&mut latencies, 0.99).into())
    }

    /// Returns the time from `gc` until the leader has found the removed images among all, and committed their removal.
    async fn collect(&mut self) -> Result<f64> {
        let images = (0..N_REMOVED).map(|number| records::name(1 + number * (self.n_tags / N_REMOVED)));
        let images: Vec<String> = images.map(|(repository, tag)| format!("{repository}:{tag}")).collect();
        self.node.run("remove", &images)?;
        let began_at = Instant::now();
        self.node.run("gc", &[])?;
        let line = format!("kube_image_keeper_node_images_removed_total{{reason=\"removed\"}} {N_REMOVED}\n");
        let is_done = |node: &Node| {
            node.admin("metrics")
                .is_ok_and(|text| String::from_utf8_lossy(&text).contains(&line))
        };
        self.node.wait("the removal", is_done).await?;
        Ok(began_at.elapsed().as_secs_f64())
    }

    /// Writes until the node has made its next snapshot. The result includes the 5 ms between two writes.
    async fn snapshot(&mut self) -> Result<f64> {
        let (client, last) = (self.node.ports.client()?, self.node.snapshot_index());
        let steady_from = last + raft::Retention::default().snapshot_entries - STEADY_ENTRIES;
        let n_writes = u32::try_from(steady_from.saturating_sub(self.node.status()?.applied_index))?;
        let writes = stream::iter(0..n_writes).map(|number| client.write(number));
        writes.buffer_unordered(WRITERS).try_collect::<()>().await?;
        let (began_at, steady) = (Instant::now(), SteadyWrites::start(vec![client]));
        self.node
            .wait("a snapshot", |node| node.snapshot_index() > last)
            .await?;
        steady.committed().await?;
        Ok(steady.longest_gaps(began_at).1.as_secs_f64() * 1000.0)
    }

    /// Returns the time from the start of an empty node until it has the state. The log is purged by now.
    async fn install(&mut self) -> Result<f64> {
        let index = self.node.snapshot_index();
        let mut second = Node::start(format!("{}-second", self.node.data.display()).into(), Some(&self.node))?;
        let has_state = |node: &Node| node.status().is_ok_and(|status| status.applied_index >= index);
        Ok(second.wait("the state", has_state).await?.as_secs_f64())
    }
}
