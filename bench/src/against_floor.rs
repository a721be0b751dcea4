//! Compares kuik with the [floor](crate::floor). `bench floor` measures only these two, which is quick enough for tuning.

use std::fmt;

use anyhow::{Context, Result};
use clap::{Args, value_parser};
use serde::Serialize;

use crate::contender::{Contenders, Role};
use crate::machine::Machine;
use crate::output::{Target, at_least, at_most, table};
use crate::statistics::median;
use crate::throughput::{self, CROWD, Throughput};

const BLOB_BYTES: u64 = 1 << 30;

#[derive(Args, Clone, Copy, Debug)]
pub(crate) struct Plan {
    /// Number of measurements of each; the result is their median
    #[arg(long, default_value_t = 9, value_parser = value_parser!(u8).range(1..))]
    rounds: u8,
}

/// The rounds of kuik or of the floor.
#[derive(Clone, Debug, Default, Serialize)]
pub(crate) struct Rounds {
    pub(crate) blob: Vec<Throughput>,
    pub(crate) crowd: Vec<Throughput>,
}

/// The results of a run.
#[derive(Debug, Serialize)]
pub(crate) struct Figures {
    machine: Machine,
    kuik: Rounds,
    floor: Rounds,
}

pub(crate) fn run(plan: Plan) -> Result<Figures> {
    let contenders = Contenders::start_floor_and_kuik(BLOB_BYTES, true)?;
    let of = |role| contenders.all.iter().find(|contender| contender.role == role);
    let both = [Role::ProxyTls, Role::Floor].into_iter().filter_map(of);
    let (image, mut rounds) = (&contenders.image, [Rounds::default(), Rounds::default()]);
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    runtime.context("start a runtime")?.block_on(async {
        for contender in both.clone() {
            throughput::verify(contender, image).await?;
        }
        contenders.wait_idle()?;
        for round in 1..=plan.rounds {
            eprintln!("round {round} of {}", plan.rounds);
            for (contender, rounds) in both.clone().zip(&mut rounds) {
                rounds.blob.push(throughput::alone(contender, image).await?);
            }
            for (contender, rounds) in both.clone().zip(&mut rounds) {
                rounds.crowd.push(throughput::in_crowd(contender, image).await?);
            }
        }
        anyhow::Ok(())
    })?;
    let ([kuik, floor], machine) = (rounds, Machine::this());
    Ok(Figures { machine, kuik, floor })
}

/// Returns the targets. Each figure is the median of the rounds' ratios, because the machine's speed changes between rounds.
pub(crate) fn targets(kuik: &Rounds, floor: &Rounds) -> [Target; 6] {
    let ratios = |value: fn(&Throughput) -> f64| {
        [(&kuik.blob, &floor.blob), (&kuik.crowd, &floor.crowd)].map(|(kuik, floor)| {
            let ratios = kuik.iter().zip(floor).map(|(kuik, floor)| value(kuik) / value(floor));
            median(&ratios.collect::<Vec<_>>())
        })
    };
    let rate = ratios(|round| round.gigabytes_per_second);
    let proxy = ratios(|round| round.front_cpu_seconds_per_gibibyte);
    let node = ratios(Throughput::behind_cpu_seconds_per_gibibyte);
    [
        at_least("one pull: rate / floor", rate[0], 0.8),
        at_least("many pulls: rate / floor", rate[1], 0.8),
        at_most("one pull: CPU of the proxy / floor", proxy[0], 1.35),
        at_most("many pulls: CPU of the proxies / floor", proxy[1], 1.35),
        at_most("one pull: CPU of the cache nodes / floor", node[0], 1.29),
        at_most("many pulls: CPU of the cache nodes / floor", node[1], 1.21),
    ]
}

impl fmt::Display for Figures {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "\n{}", self.machine)?;
        let row = |(name, rounds): (&'static str, &Vec<Throughput>)| {
            let median = Throughput::median(rounds);
            let (front, behind) = (
                median.front_cpu_seconds_per_gibibyte,
                median.behind_cpu_seconds_per_gibibyte(),
            );
            (name, [median.gigabytes_per_second, front, behind])
        };
        let (Self { kuik, floor, .. }, titles) = (self, ["GB/s", "proxy s/GiB", "node s/GiB"]);
        let (blob, crowd) = (
            [("kuik", &kuik.blob), ("floor", &floor.blob)],
            [("kuik", &kuik.crowd), ("floor", &floor.crowd)],
        );
        table(f, "one blob", titles, blob.into_iter().map(row))?;
        table(f, &format!("{CROWD} pulls at once"), titles, crowd.into_iter().map(row))?;
        writeln!(f)?;
        targets(kuik, floor).iter().try_for_each(|target| write!(f, "{target}"))
    }
}
