//! Many clients of one proxy each pull another uncached image from a slow source. One more client pulls a cached image.

use std::thread::{self, sleep};
use std::time::Duration;

use anyhow::Result;
use e2e::rollout::{ImagePull, Worker};
use e2e::{Process, cpu_seconds, peak_resident_bytes};
use testkit::{Fault, Image, On};
use tokio::time::Instant;

use super::report::Storm;
use crate::site::Site;

const CACHE_NODES: usize = 3;
pub(super) const LAYER_BYTES: usize = 6_000_000;
/// The rate of each connection to the source, at which a layer takes 48 s.
const SOURCE_RATE: Fault = Fault::Rate {
    bytes_per_second: 125_000,
};
const CACHED_PULL_PAUSE: Duration = Duration::from_millis(500);

pub(super) fn run(site: &mut Site, n_pulls: usize) -> Result<Storm> {
    site.replace_cache(CACHE_NODES)?;
    let worker = Worker::start(site.cache.worker("storm", &site.nodes[0], None)?)?;
    let cached = site.publish(LAYER_BYTES);
    worker.pull_of(&cached).run()?;
    let images: Vec<Image> = (0..n_pulls).map(|_| site.publish(LAYER_BYTES)).collect();
    let slowness = site.source.fault(On::blobs(), SOURCE_RATE);
    let source_bytes = || -> u64 {
        images
            .iter()
            .map(|image| site.source.bytes_sent(image.largest_blob().0))
            .sum()
    };

    eprintln!("{n_pulls} direct pulls");
    let direct_seconds = pull_directly(site, &images)?;
    let direct_bytes = source_bytes();

    eprintln!("{n_pulls} first pulls");
    let term = highest_term(site)?;
    let began = Instant::now();
    let mut cached_pulls = Vec::new();
    let (first_pulls, seconds) = thread::scope(|scope| {
        let pulls = images.iter().map(|image| worker.pull_of(image));
        let storm = scope.spawn(|| (ImagePull::run_all(pulls), began.elapsed().as_secs_f64()));
        while !storm.is_finished() {
            cached_pulls.push(worker.pull_of(&cached).run());
            sleep(CACHED_PULL_PAUSE);
        }
        storm.join().expect("a pull does not panic")
    });
    let node_cores = largest(&site.cache.processes, cpu_seconds)? / seconds;
    slowness.lift();
    site.cache.wait_idle()?;
    let mebibytes = |pid| Ok(peak_resident_bytes(pid)? as f64 / f64::from(1 << 20));
    let errors = first_pulls
        .iter()
        .chain(&cached_pulls)
        .filter_map(|pull| pull.as_ref().err());
    let proxy_pid = worker.process().pid();
    Ok(Storm {
        n_pulls,
        direct_seconds,
        seconds,
        replicated_seconds: began.elapsed().as_secs_f64(),
        source_copies: (source_bytes() - direct_bytes) as f64 / direct_bytes as f64,
        n_failed: errors.inspect(|error| eprintln!("{error:#}")).count(),
        n_elections: highest_term(site)? - term,
        n_nodes_down: worker.n_nodes_down()?,
        cached_seconds: cached_pulls.iter().flatten().map(Duration::as_secs_f64).collect(),
        node_mebibytes: largest(&site.cache.processes, mebibytes)?,
        node_cores,
        proxy_mebibytes: mebibytes(proxy_pid)?,
    })
}

fn pull_directly(site: &Site, images: &[Image]) -> Result<f64> {
    let began = Instant::now();
    let pulls = images.iter().map(|image| ImagePull {
        host: &site.nodes[0],
        base: format!("{}/v2", site.source.url()),
        image,
    });
    ImagePull::run_all(pulls)
        .into_iter()
        .try_for_each(|pull| pull.map(drop))?;
    Ok(began.elapsed().as_secs_f64())
}

fn highest_term(site: &Site) -> Result<u64> {
    (0..CACHE_NODES).try_fold(0, |term, node| Ok(site.cache.status(node)?.term.max(term)))
}

fn largest(processes: &[Process], figure: impl Fn(u32) -> Result<f64>) -> Result<f64> {
    processes
        .iter()
        .try_fold(0.0, |largest, process| Ok(figure(process.pid())?.max(largest)))
}
