//! Times first pulls from a far registry that limits each connection, through each cache and directly.

mod work;

use std::fmt;
use std::time::Duration;

use anyhow::{Context, Result};
use clap::ValueEnum;
use e2e::rollout::SOURCE_HOST;
use e2e::{Cluster, ConnectionLimit, Relay, http};
use serde::Serialize;
use testkit::FakeRegistry;
use tokio::runtime::Runtime;

use self::work::Work;
use crate::caches::{Caches, Product};
use crate::generated::{self, Layer};
use crate::image::REPOSITORY;
use crate::machine::Machine;
use crate::statistics::median;
use crate::{runtime_pulls, transfer};

const FAR: ConnectionLimit = ConnectionLimit {
    bytes_per_second: 12_000_000,
    latency: Duration::from_millis(70),
};

#[derive(clap::Args)]
pub(crate) struct Plan {
    /// Number of rounds, each with new images
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u8).range(1..))]
    rounds: u8,
    /// The caches to compare with direct pulls
    #[arg(long, value_delimiter = ',', default_value = "kuik,distribution,zot")]
    caches: Vec<Product>,
    /// Only these kinds of work
    #[arg(long, value_delimiter = ',')]
    work: Vec<Work>,
    /// Instead, measure the memory of one cache node during the first pull of a layer of this many GB
    #[arg(long, value_parser = clap::value_parser!(u16).range(1..))]
    large_gb: Option<u16>,
}

#[derive(Serialize)]
pub(crate) struct Figures {
    machine: Machine,
    rows: Vec<Row>,
    large_layer: Option<transfer::Transfer>,
}

/// One kind of work through one cache, with a figure for each round.
#[derive(Serialize)]
struct Row {
    work: Work,
    cache: &'static str,
    seconds: Vec<f64>,
    /// The bytes that the source has sent, divided by the size of the image.
    downloads: Vec<f64>,
    /// The requests that the source has received.
    requests: Vec<f64>,
    /// Why a pull has failed. That cache gets no further rounds.
    failure: Option<String>,
}

pub(crate) fn run(plan: &Plan) -> Result<Figures> {
    let large_layer = plan.large_gb.map(pull_large_layer).transpose()?;
    Ok(Figures {
        machine: Machine::this(),
        rows: if large_layer.is_some() {
            Vec::new()
        } else {
            compare(plan)?
        },
        large_layer,
    })
}

fn compare(plan: &Plan) -> Result<Vec<Row>> {
    let mut rows = Vec::new();
    let is_chosen = |work: &&Work| plan.work.is_empty() || plan.work.contains(work);
    for work in Work::value_variants().iter().filter(is_chosen) {
        match runtime_pulls::obstacle() {
            Some(obstacle) if *work == Work::Containerd => eprintln!("skipped: {obstacle}"),
            _ => rows.extend(measure(*work, plan)?),
        }
    }
    Ok(rows)
}

/// Returns a row for each cache, and last the row of the direct pulls.
fn measure(work: Work, plan: &Plan) -> Result<Vec<Row>> {
    let directory = tempfile::tempdir().context("create a directory")?;
    let runtime = Runtime::new().context("start a runtime")?;
    let source = runtime.block_on(FakeRegistry::start());
    let relay = Relay::start(&source.address().to_string())?;
    work.limit(&relay);
    let caches = Caches::start(directory.path(), &relay.url(), &plan.caches, None)?;
    let row = |cache| Row {
        work,
        cache,
        seconds: Vec::new(),
        downloads: Vec::new(),
        requests: Vec::new(),
        failure: None,
    };
    let mut rows: Vec<Row> = caches.all.iter().map(|cache| row(cache.name)).collect();
    for round in 1..=plan.rounds {
        eprintln!("{work}, round {round} of {}", plan.rounds);
        let image = work.image(round);
        let image_bytes: usize = image.blobs().values().map(bytes::Bytes::len).sum();
        source.push(&image);
        for (cache, row) in caches
            .all
            .iter()
            .zip(&mut rows)
            .filter(|(_, row)| row.failure.is_none())
        {
            caches.wait_idle()?;
            rustix::fs::sync();
            let bytes_before = relay.answer_bytes();
            source.forget_requests();
            match work.time(cache, &image, directory.path()) {
                Ok(seconds) => row.seconds.push(seconds),
                // zot closes a request that has waited a minute for its download.
                Err(error) if cache.name == "zot" => row.failure = Some(format!("{error:#}")),
                Err(error) => return Err(error.context(format!("pull from {}", cache.name))),
            }
            row.downloads
                .push((settled_bytes(&relay) - bytes_before) as f64 / image_bytes as f64);
            row.requests.push(source.requests().len() as f64);
        }
        source.remove(image.repository().as_str());
    }
    Ok(rows)
}

/// Returns the bytes that the source has sent, once no cache downloads in the background.
fn settled_bytes(relay: &Relay) -> u64 {
    loop {
        let before = relay.answer_bytes();
        std::thread::sleep(4 * FAR.latency);
        if relay.answer_bytes() == before {
            return before;
        }
    }
}

fn pull_large_layer(gigabytes: u16) -> Result<transfer::Transfer> {
    let layer = Layer::new((u64::from(gigabytes) * 1_000_000_000).div_ceil(1 << 20), 1)?;
    let relay = Relay::start(generated::serve(vec![layer.clone()])?.trim_start_matches("http://"))?;
    relay.set_connection_limit(FAR);
    let cluster = Cluster::builder()
        .nodes(1)
        .upstream(SOURCE_HOST, &relay.url())
        .start()?;
    let base = format!("{}/v2/{SOURCE_HOST}/{REPOSITORY}", cluster.proxy_url());
    let pid = cluster.nodes()[0].pid.context("the cache node runs")?;
    transfer::measure(pid, &layer, || {
        http::get_bytes(&format!("{base}/manifests/{}", layer.tag()))?;
        transfer::download(&format!("{base}/blobs/{}", layer.digest), &layer)
    })
}

impl fmt::Display for Figures {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{}", self.machine)?;
        for rows in self.rows.chunk_by(|one, other| one.work == other.work) {
            writeln!(
                f,
                "\n{}\n{:20}seconds  to direct  downloads  requests",
                rows[0].work, ""
            )?;
            let direct = median(&rows[rows.len() - 1].seconds);
            for row in rows {
                if let Some(failure) = &row.failure {
                    writeln!(f, "  {:18}failed: {failure}", row.cache)?;
                    continue;
                }
                let (seconds, downloads) = (median(&row.seconds), median(&row.downloads));
                writeln!(
                    f,
                    "  {:18}{seconds:7.2}{:11.2}{downloads:11.2}{:10.0}",
                    row.cache,
                    seconds / direct,
                    median(&row.requests)
                )?;
            }
        }
        if let Some(pull) = &self.large_layer {
            let (rate, peak) = (pull.megabytes_per_second, pull.peak_mebibytes);
            writeln!(
                f,
                "one large layer: {rate:.0} MB/s, and at most {peak:.0} MiB in the cache node"
            )?;
        }
        Ok(())
    }
}
