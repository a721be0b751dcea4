//! Many real proxies pull a cached layer, for clients that are slower than the links, as container runtimes are.

use std::thread::sleep;
use std::time::Duration;

use anyhow::Result;
use e2e::resident_bytes;
use e2e::rollout::{PeerFault, Rollout, Worker};

use super::report::{Proxies, Relative, mebibytes_max};
use crate::site::{FAN_OUT, Site, with_cpu_share};
use crate::statistics::percentile;

const LINK_MEGABITS: u32 = 128;
const CLIENT_MEGABITS: u32 = 32;
const LAYER_BYTES: usize = 64 << 20;
/// All pulls begin within this time.
const START_WINDOW: Duration = Duration::from_secs(1);
/// A proxy is idle this long after its start.
const SETTLED: Duration = Duration::from_secs(3);

pub(super) fn run(site: &Site, n_nodes: usize) -> Result<Proxies> {
    site.limit_rate(LINK_MEGABITS)?;
    let hosts = site.nodes[..n_nodes].iter();
    let workers = hosts.map(|host| Worker::start(site.cache.worker(&host.name, host, Some(FAN_OUT))?));
    let workers: Vec<Worker> = workers.collect::<Result<_>>()?;
    sleep(SETTLED);
    let pids = || workers.iter().map(|worker| worker.process().pid());
    let idle_mebibytes = mebibytes_max(pids().map(resident_bytes))?;
    // The first worker is at the top of a tree.
    let kinds = [PeerFault::Hangs, PeerFault::Dies, PeerFault::Lies].into_iter().cycle();
    let faults: Vec<_> = (0..n_nodes).step_by(10).zip(kinds).collect();
    let sound = roll_out(site, &workers, &[])?;
    Ok(Proxies {
        n_nodes,
        link_megabits: LINK_MEGABITS,
        client_megabits: CLIENT_MEGABITS,
        layer_mebibytes: LAYER_BYTES >> 20,
        idle_mebibytes,
        rollouts: [sound, roll_out(site, &workers, &faults)?],
        peak_mebibytes: mebibytes_max(pids().map(e2e::peak_resident_bytes))?,
    })
}

/// Rolls out a new image. A proxy without peers first caches it, and then pulls it alone for comparison.
fn roll_out(site: &Site, workers: &[Worker], faults: &[(usize, PeerFault)]) -> Result<Relative> {
    eprintln!("{} proxies, {} of them faulty", workers.len(), faults.len());
    let image = site.publish(LAYER_BYTES);
    let rollout = Rollout {
        image: &image,
        bytes_per_second: u64::from(CLIENT_MEGABITS) * 1_000_000 / 8,
        stagger: START_WINDOW / u32::try_from(workers.len())?,
        login: None,
        faults: &[],
    };
    let host = &site.nodes[0];
    let without_peers = [Worker::start(site.cache.worker("alone", host, None)?)?];
    rollout.run(&without_peers)?;
    let alone = rollout.run(&without_peers)?.times[0];
    let (outcome, cpu_share) = with_cpu_share(|| Rollout { faults, ..rollout }.run(workers))?;
    let times = outcome.times.iter().map(|time| u32::try_from(time.as_millis()));
    let mut times: Vec<u32> = times.collect::<Result<_, _>>()?;
    let mut relative = |fraction| f64::from(percentile(&mut times, fraction)) / 1000.0 / alone.as_secs_f64();
    Ok(Relative {
        n_faulty: faults.len(),
        alone_seconds: alone.as_secs_f64(),
        p50: relative(0.5),
        p99: relative(0.99),
        cpu_share,
    })
}
