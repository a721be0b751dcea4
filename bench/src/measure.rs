//! Measures all servers: one verified download each, then alternating rounds, and last their memory at rest.

use std::time::Duration;

use anyhow::Result;
use clap::{Args, value_parser};
use serde::Serialize;

use crate::against_floor::Rounds;
use crate::connection::Method;
use crate::contender::{Contender, Contenders, Memory, Role};
use crate::rate::{self, Rate};
use crate::throughput::{self, Throughput};

/// The pause before the last measurement of memory. kuik closes idle connections after 30 to 60 s, and returns freed memory
/// every 10 s.
const REST: Duration = Duration::from_secs(75);

/// The number and duration of the measurements.
#[derive(Args, Clone, Copy, Debug, Serialize)]
pub(crate) struct Plan {
    /// Size of the blob in MiB; CPU time is counted in steps of 10 ms, which is too coarse for a smaller blob
    #[arg(long, default_value_t = 1024, value_parser = value_parser!(u64).range(256..=8192))]
    pub(crate) blob_mib: u64,
    /// Number of measurements per server, which take two minutes each; the result is their median
    #[arg(long, default_value_t = 5, value_parser = value_parser!(u8).range(1..))]
    pub(crate) rounds: u8,
    /// Seconds of manifest requests per server, kind and round
    #[arg(long, default_value_t = 1.0, value_parser = seconds)]
    seconds: f64,
    /// Number of parallel connections for manifest requests
    #[arg(long, default_value_t = 16, value_parser = value_parser!(u16).range(1..=512))]
    connections: u16,
    /// Measure only the other servers
    #[arg(long)]
    pub(crate) without_kuik: bool,
    /// Leave out the pulls with containerd, which need root
    #[arg(long)]
    pub(crate) without_containerd: bool,
}

fn seconds(text: &str) -> Result<f64, &'static str> {
    let seconds = text.parse().ok().filter(|seconds| (0.01..=600.0).contains(seconds));
    seconds.ok_or("not a number from 0.01 to 600")
}

/// The medians of one server's rounds.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct Figures {
    pub(crate) name: &'static str,
    pub(crate) role: Role,
    pub(crate) blob: Throughput,
    /// Manifests by digest.
    pub(crate) get: Rate,
    pub(crate) head: Rate,
    pub(crate) by_tag: Rate,
    pub(crate) idle_mebibytes: f64,
    pub(crate) mebibytes_after: f64,
    /// Many pulls at once, with the highest memory of all rounds.
    pub(crate) crowd: Throughput,
    pub(crate) crowd_memory: Memory,
    pub(crate) rounds: Samples,
}

/// The results of each round.
#[derive(Clone, Debug, Default, Serialize)]
pub(crate) struct Samples {
    #[serde(flatten)]
    pub(crate) pulls: Rounds,
    get: Vec<Rate>,
    head: Vec<Rate>,
    pub(crate) by_tag: Vec<Rate>,
    pub(crate) crowd_memory: Vec<Memory>,
}

/// Measures all servers.
pub(crate) async fn run(contenders: &Contenders, plan: &Plan) -> Result<Vec<Figures>> {
    let (all, image) = (&contenders.all, &contenders.image);
    for contender in all {
        eprintln!("verifying the data of {}", contender.name);
        throughput::verify(contender, image).await?;
    }
    contenders.wait_idle()?;
    let duration = Duration::from_secs_f64(plan.seconds);
    let mut samples = vec![Samples::default(); all.len()];
    for round in 1..=plan.rounds {
        eprintln!(
            "one pull and {} at once, round {round} of {}",
            throughput::CROWD,
            plan.rounds
        );
        for (contender, samples) in all.iter().zip(&mut samples) {
            samples.pulls.blob.push(throughput::alone(contender, image).await?);
        }
        for (contender, samples) in all.iter().zip(&mut samples) {
            samples.pulls.crowd.push(throughput::in_crowd(contender, image).await?);
        }
    }
    for round in 1..=plan.rounds {
        eprintln!("manifests and memory, round {round} of {}", plan.rounds);
        for (contender, samples) in all.iter().zip(&mut samples) {
            let (by_digest, by_tag) = (contender.manifest_url(image), contender.tag_url());
            let measure = |request| rate::measure(contender, request, plan.connections.into(), duration);
            samples.get.push(measure((Method::Get, &by_digest)).await?);
            samples.head.push(measure((Method::Head, &by_digest)).await?);
            samples.by_tag.push(measure((Method::Get, &by_tag)).await?);
            samples
                .crowd_memory
                .push(throughput::crowd_memory(contender, image).await?);
        }
    }
    eprintln!("memory after {REST:?} of rest");
    tokio::time::sleep(REST).await;
    let measured = all.iter().zip(samples);
    measured
        .map(|(contender, samples)| figures(contender, samples))
        .collect()
}

fn figures(contender: &Contender, samples: Samples) -> Result<Figures> {
    Ok(Figures {
        name: contender.name,
        role: contender.role,
        blob: Throughput::median(&samples.pulls.blob),
        get: Rate::median(&samples.get),
        head: Rate::median(&samples.head),
        by_tag: Rate::median(&samples.by_tag),
        idle_mebibytes: contender.idle_mebibytes,
        mebibytes_after: contender.memory()?.front_mebibytes,
        crowd: Throughput::median(&samples.pulls.crowd),
        crowd_memory: samples
            .crowd_memory
            .iter()
            .copied()
            .fold(Memory::default(), Memory::max),
        rounds: samples,
    })
}
