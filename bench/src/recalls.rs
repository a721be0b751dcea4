//! Measures what 10,000 recalls and the log of pulls cost, against the last commit that has neither.

use std::fmt;
use std::time::Duration;

use anyhow::{Context, Result};
use e2e::{Cluster, built_by};
use oci::Digest;
use serde::Serialize;
use testkit::FakeRegistry;
use tokio::runtime::Runtime;
use tokio::task::JoinSet;
use tokio::time::Instant;

use crate::connection::{Connection, Method};
use crate::machine::Machine;
use crate::statistics::median;

/// Version 0.3.0 is no fair baseline, because it is built with other optimisations.
const BASELINE: &str = "fa19c848";
const HOST: &str = "source.test";
const N_RECALLS: usize = 10_000;
const N_CONNECTIONS: usize = 16;
/// Many short rounds, so that a noisy moment hits both versions alike.
const N_ROUNDS: usize = 201;
const ROUND: Duration = Duration::from_millis(40);

#[derive(Serialize)]
pub(crate) struct Figures {
    machine: Machine,
    rows: Vec<Row>,
}

#[derive(Serialize)]
struct Row {
    name: String,
    /// Manifests per second.
    without: f64,
    with: f64,
    /// The median of the rounds' ratios.
    ratio: f64,
}

pub(crate) fn run() -> Result<Figures> {
    let runtime = Runtime::new()?;
    let source = runtime.block_on(FakeRegistry::start());
    let images =
        Vec::from_iter((0..N_CONNECTIONS).map(|tag| testkit::image("app").tag(&tag.to_string()).layer("a").build()));
    images.iter().for_each(|image| source.push(image));
    let builder = || Cluster::builder().nodes(1).upstream(HOST, &source.url());
    let old = built_by("tools/build-release", &[BASELINE, "release"])?;
    let clusters = [builder().programs(&old).start()?, builder().start()?];
    for (cluster, image) in clusters
        .iter()
        .flat_map(|cluster| images.iter().map(move |image| (cluster, image)))
    {
        let name = format!("{HOST}/app:{}", image.tag());
        e2e::image::digests(cluster.proxy_url(), &name)?;
        cluster.wait_complete(&name)?;
    }
    recall_many(&clusters[1])?;
    let by_digest = vec![images[0].root().to_string(); N_CONNECTIONS];
    let one_tag = vec![images[0].tag().to_string(); N_CONNECTIONS];
    // A request continues the client's last pull of a digest only if it has the same tag.
    let all_logged = Vec::from_iter(images.iter().map(|image| image.tag().to_string()));
    let mut rows = Vec::new();
    for (place, bases) in [
        (
            "cache node",
            clusters.each_ref().map(|cluster| cluster.nodes()[0].url.as_str()),
        ),
        ("proxy", clusters.each_ref().map(Cluster::proxy_url)),
    ] {
        for (kind, references) in [
            ("by digest", &by_digest),
            ("by tag", &one_tag),
            ("a log line each", &all_logged),
        ] {
            rows.push(runtime.block_on(compare(format!("{place}, {kind}"), bases, references))?);
        }
    }
    let machine = Machine::this();
    Ok(Figures { machine, rows })
}

fn recall_many(cluster: &Cluster) -> Result<()> {
    let file = tempfile::NamedTempFile::new()?;
    let digests = (0..N_RECALLS).map(|number| format!("{}\n", Digest::sha256(&number.to_be_bytes())));
    std::fs::write(&file, digests.collect::<String>())?;
    let path = file.path().to_str().context("a path")?;
    cluster.kuik_text(&["recall", "--yes", "--reason", "benchmark", "--file", path])?;
    Ok(())
}

async fn compare(name: String, bases: [&str; 2], references: &[String]) -> Result<Row> {
    let mut rates = [Vec::new(), Vec::new()];
    for round in 0..N_ROUNDS {
        for side in [round % 2, 1 - round % 2] {
            rates[side].push(rate(bases[side], references).await?);
        }
    }
    let ratios = Vec::from_iter(rates[0].iter().zip(&rates[1]).map(|(without, with)| with / without));
    Ok(Row {
        name,
        without: median(&rates[0]),
        with: median(&rates[1]),
        ratio: median(&ratios),
    })
}

/// Returns the manifests per second, with one connection for each reference.
async fn rate(base: &str, references: &[String]) -> Result<f64> {
    let mut connections = Vec::new();
    for reference in references {
        let mut connection =
            Connection::open(&format!("{base}/v2/{HOST}/app/manifests/{reference}"), Method::Get).await?;
        connection.request().await?;
        connections.push(connection);
    }
    let end = Instant::now() + ROUND;
    let request_until_end = |mut connection: Connection| async move {
        let mut n_requests = 0.0;
        while Instant::now() < end {
            connection.request().await?;
            n_requests += 1.0;
        }
        anyhow::Ok(n_requests)
    };
    let counts = JoinSet::from_iter(connections.into_iter().map(request_until_end))
        .join_all()
        .await;
    Ok(counts.into_iter().sum::<Result<f64>>()? / ROUND.as_secs_f64())
}

impl fmt::Display for Figures {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{}\n", self.machine)?;
        writeln!(
            f,
            "{:32}{:>10}{:>10}{:>8}",
            "manifests per second", "without", "with", "ratio"
        )?;
        for Row {
            name,
            without,
            with,
            ratio,
        } in &self.rows
        {
            writeln!(f, "{name:32}{without:10.0}{with:10.0}{ratio:8.2}")?;
        }
        Ok(())
    }
}
