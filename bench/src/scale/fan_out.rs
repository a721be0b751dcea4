//! All nodes pull one cached layer at once, over equally capped links.
//!
//! Each round has a new layer, which only its replica nodes have. So the time includes its copies to further cache nodes.

use std::sync::Arc;

use anyhow::Result;
use e2e::Host;
use e2e::rollout::{ImagePull, Worker};
use serde_json::json;
use tokio::time::Instant;

use super::report::{FanOut, Round, Servers};
use crate::server::Address;
use crate::site::{Site, with_cpu_share};
use crate::{distribution, nginx};

pub(super) const CACHE_NODES_MAX: u8 = 9;
const CACHES: [(&str, u8); 4] = [
    ("kuik, 1 cache node", 1),
    ("kuik, 3 cache nodes", 3),
    ("kuik, 6 cache nodes", 6),
    ("kuik, 9 cache nodes", CACHE_NODES_MAX),
];
const DISTRIBUTION_REPLICAS: usize = 3;
/// Low enough that two slow cores can fill nine links.
const LINK_MEGABITS: u32 = 100;
const LAYER_BYTES: usize = 20_000_000;

pub(super) fn run(site: &mut Site, n_rounds: u8) -> Result<FanOut> {
    site.limit_rate(LINK_MEGABITS)?;
    let mut servers = Vec::new();
    for (name, n_cache_nodes) in CACHES {
        eprintln!("{name}");
        site.replace_cache(n_cache_nodes.into())?;
        let rounds = through_kuik(site, n_rounds)?;
        servers.push(Servers { name, rounds });
    }
    let name = "3 distributions, nginx";
    eprintln!("{name}");
    site.replace_cache(0)?;
    let rounds = through_distribution(site, n_rounds)?;
    servers.push(Servers { name, rounds });
    Ok(FanOut {
        n_proxies: site.nodes.len(),
        link_megabits: LINK_MEGABITS,
        layer_bytes: LAYER_BYTES,
        servers,
    })
}

fn through_kuik(site: &Site, n_rounds: u8) -> Result<Vec<Round>> {
    let workers = site
        .nodes
        .iter()
        .map(|host| Worker::start(site.cache.worker(&host.name, host, None)?));
    let workers: Vec<Worker> = workers.collect::<Result<_>>()?;
    let round = |_| {
        let image = site.publish(LAYER_BYTES);
        workers[0].pull_of(&image).run()?;
        site.cache.wait_idle()?;
        let pulls = workers.iter().map(|worker| worker.pull_of(&image));
        measure(pulls.collect(), &site.servers[1..=site.cache.processes.len()])
    };
    (0..n_rounds).map(round).collect()
}

/// The replicas are pull-through caches without TLS. All bytes pass through nginx, so its link is ten times as fast.
fn through_distribution(site: &Site, n_rounds: u8) -> Result<Vec<Round>> {
    let hosts = &site.servers[1..=DISTRIBUTION_REPLICAS];
    let replicas: Vec<_> = hosts.iter().map(|host| Address::free_at(host.address, false)).collect();
    let mut processes = Vec::new();
    for (host, address) in hosts.iter().zip(&replicas) {
        let mut settings = distribution::on_disk(&site.directory.join(&host.name));
        settings["proxy"] = json!({ "remoteurl": site.source.url() });
        processes.push(host.enter(|| distribution::start_at(*address, settings, None, &site.directory))??);
    }
    let balancer = &site.servers[DISTRIBUTION_REPLICAS + 1];
    balancer.limit_rate(LINK_MEGABITS * 10)?;
    let front = Address::free_at(balancer.address, false);
    let upstreams: String = replicas
        .iter()
        .map(|replica| format!("server {};", replica.authority()))
        .collect();
    let sections = format!(
        "upstream replicas {{ zone replicas 64k; least_conn; {upstreams} }}\n\
         server {{ listen {}; location / {{ proxy_pass http://replicas; proxy_buffering off; }} }}",
        front.authority()
    );
    processes.push(balancer.enter(|| nginx::start(front, &sections, &site.directory))??);
    let round = |_| {
        let image = &site.publish(LAYER_BYTES);
        let pull = |host, server: Address| ImagePull {
            host,
            base: format!("{}/v2", server.url()),
            image,
        };
        // A replica stores a layer after it has sent it, so the second pull of each finds it on the disk.
        for replica in replicas.iter().chain(&replicas) {
            pull(&site.nodes[0], *replica).run()?;
        }
        measure(site.nodes.iter().map(|host| pull(host, front)).collect(), hosts)
    };
    (0..n_rounds).map(round).collect()
}

fn measure(pulls: Vec<ImagePull<'_>>, servers: &[Arc<Host>]) -> Result<Round> {
    let sent_bytes = || {
        servers
            .iter()
            .map(|host| host.sent_bytes())
            .collect::<Result<Vec<u64>>>()
    };
    let before = sent_bytes()?;
    let megabytes = (pulls.len() * LAYER_BYTES) as f64 / 1e6;
    let began = Instant::now();
    let ((), cpu_share) = with_cpu_share(|| {
        ImagePull::run_all(pulls)
            .into_iter()
            .try_for_each(|pull| pull.map(drop))
    })?;
    let seconds = began.elapsed().as_secs_f64();
    Ok(Round {
        seconds,
        megabytes_per_second: megabytes / seconds,
        sent_bytes: sent_bytes()?
            .iter()
            .zip(before)
            .map(|(after, before)| after - before)
            .collect(),
        cpu_share,
    })
}
