//! Benchmarks the replicated metadata against etcd: the rate of writes, and the time without commits when the leader is
//! killed or leadership moves.
//!
//! Three cache nodes and three members of etcd run as processes on this machine, and sync their logs to the same disk.
//! Both have their default settings, are called over gRPC without TLS, and write records of the same size.

pub(crate) mod client;
mod etcd;
pub(crate) mod kuik;
mod members;
mod report;
pub(crate) mod writes;

use std::time::Duration;

use anyhow::{Context, Result};
use clap::Args;
use tokio::time::{Instant, sleep};

use self::members::Members;
use self::report::{Figures, Gap, Round, SystemFigures};
use self::writes::SteadyWrites;
use crate::scratch;

/// Number of writers for the highest rate.
const WRITERS: u32 = 64;
/// Duration of steady writes before a disturbance, and after it.
const STEADY: Duration = Duration::from_secs(1);

/// The number and duration of the measurements.
#[derive(Args, Clone, Copy, Debug)]
pub(crate) struct Plan {
    /// Number of measurements per system; the result is their median
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u8).range(1..))]
    rounds: u8,
    /// Seconds of writes per system, number of writers and round
    #[arg(long, default_value_t = 2, value_parser = clap::value_parser!(u8).range(1..))]
    seconds: u8,
}

/// The way in which the leader is lost.
#[derive(Clone, Copy, Debug)]
enum Disturbance {
    Kill,
    Move,
}

/// Runs the benchmark.
pub(crate) fn run(plan: Plan) -> Result<Figures> {
    scratch::run_until_interrupted(measure(plan))
}

async fn measure(plan: Plan) -> Result<Figures> {
    let directory = scratch::directory("bench-metadata-")?;
    let (kuik, etcd) = (kuik::launches(directory.path())?, etcd::launches(directory.path())?);
    eprintln!("starting three cache nodes and three members of etcd");
    let (mut kuik, mut etcd) = (Members::start(kuik)?, Members::start(etcd)?);
    let (mut kuik_rounds, mut etcd_rounds) = (Vec::new(), Vec::new());
    for round in 1..=plan.rounds {
        eprintln!("round {round} of {}: kuik", plan.rounds);
        kuik_rounds.push(measure_round(&mut kuik, plan).await.context("kuik")?);
        eprintln!("round {round} of {}: etcd", plan.rounds);
        etcd_rounds.push(measure_round(&mut etcd, plan).await.context("etcd")?);
    }
    Ok(Figures {
        kuik: SystemFigures::new(kuik_rounds),
        etcd: SystemFigures::new(etcd_rounds),
    })
}

async fn measure_round(members: &mut Members, plan: Plan) -> Result<Round> {
    let duration = Duration::from_secs(plan.seconds.into());
    let leader = members.leader().await?;
    let client = &members.clients()[leader];
    Ok(Round {
        one_writer: writes::rate(client, 1, duration).await?,
        many_writers: writes::rate(client, WRITERS, duration).await?,
        killed: measure_gap(members, Disturbance::Kill).await?,
        moved: measure_gap(members, Disturbance::Move).await?,
    })
}

/// Measures the longest time without a commit around a disturbance. Afterwards all members run again.
async fn measure_gap(members: &mut Members, disturbance: Disturbance) -> Result<Gap> {
    let leader = members.leader().await?;
    let writes = SteadyWrites::start(members.clients());
    sleep(STEADY).await;
    let disturbed = Instant::now();
    match disturbance {
        Disturbance::Kill => members.kill(leader)?,
        Disturbance::Move => members.move_leader(leader).await?,
    }
    writes.committed().await?;
    sleep(STEADY).await;
    let (before, gap) = writes.longest_gaps(disturbed);
    drop(writes);
    members.restart_ended()?;
    Ok(Gap {
        milliseconds: gap.as_secs_f64() * 1000.0,
        before_milliseconds: before.as_secs_f64() * 1000.0,
    })
}
