//! Prints the figures as a table, and the targets with their results.

use std::fmt;

use serde::Serialize;

use crate::against_floor;
use crate::caches::NODES;
use crate::cold::ColdFigures;
use crate::contender::{PROXIES, Role};
use crate::machine::Machine;
use crate::measure::{Figures, Plan};
use crate::output::{Target, at_least, at_most, table};
use crate::runtime_pulls::{self, RuntimePulls};
use crate::throughput::CROWD;

/// The results of a run.
#[derive(Debug, Serialize)]
pub(crate) struct Report {
    pub(crate) machine: Machine,
    pub(crate) plan: Plan,
    pub(crate) warm: Vec<Figures>,
    pub(crate) cold: Option<ColdFigures>,
    /// Empty if containerd cannot run.
    pub(crate) containerd: Vec<RuntimePulls>,
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "\n{}", self.machine)?;
        let titles = ["GB/s", "CPU s/GiB", "of the front", "idle MiB", "after MiB"];
        self.table(f, "one blob", titles, |row| {
            let blob = row.blob;
            [
                blob.gigabytes_per_second,
                blob.cpu_seconds_per_gibibyte,
                blob.front_cpu_seconds_per_gibibyte,
                row.idle_mebibytes,
                row.mebibytes_after,
            ]
        })?;
        let titles = [
            "GB/s",
            "CPU s/GiB",
            "of the front",
            "clients' CPU",
            "peak MiB",
            "MiB behind",
        ];
        self.table(f, &format!("{CROWD} pulls at once"), titles, |row| {
            let (crowd, memory) = (row.crowd, row.crowd_memory);
            [
                crowd.gigabytes_per_second,
                crowd.cpu_seconds_per_gibibyte,
                crowd.front_cpu_seconds_per_gibibyte,
                crowd.client_cpu_seconds_per_gibibyte,
                memory.front_mebibytes,
                memory.behind_mebibytes,
            ]
        })?;
        let titles = ["by tag, k/s", "p99 ms", "digest, k/s", "p99 ms", "HEAD, k/s", "p99 ms"];
        self.table(f, "manifests", titles, |row| {
            let rates = [row.by_tag, row.get, row.head];
            let pairs = rates.map(|rate| [rate.requests_per_second / 1000.0, rate.p99_milliseconds]);
            std::array::from_fn(|column| pairs.as_flattened()[column])
        })?;
        self.containerd_table(f)?;
        writeln!(
            f,
            "\nPods pull as in the row \"kuik\". It has {PROXIES} proxies, like the floor.\n\
             The \"front\" is what the clients connect to; \"after\" is after the load; \"behind\" is the largest other process."
        )?;
        writeln!(f)?;
        let cold = self.cold.iter().flat_map(cold_targets);
        let pulls = |role| {
            self.warm
                .iter()
                .find(|row| row.role == role)
                .map(|row| &row.rounds.pulls)
        };
        let both = pulls(Role::ProxyTls).zip(pulls(Role::Floor)).into_iter();
        let floor = both.flat_map(|(kuik, floor)| against_floor::targets(kuik, floor));
        let mut targets = floor.chain(targets(&self.warm)).chain(cold);
        targets.try_for_each(|target| write!(f, "{target}"))
    }
}

impl Report {
    fn table<const N: usize>(
        &self,
        f: &mut fmt::Formatter<'_>,
        name: &str,
        titles: [&str; N],
        values: impl Fn(&Figures) -> [f64; N],
    ) -> fmt::Result {
        table(f, name, titles, self.warm.iter().map(|row| (row.name, values(row))))
    }

    fn containerd_table(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.containerd.is_empty() {
            let obstacle = runtime_pulls::obstacle().unwrap_or("of --without-containerd");
            return writeln!(f, "\npulls with containerd: skipped, because {obstacle}");
        }
        let rows = self.containerd.iter().map(|RuntimePulls { name, median, .. }| {
            (
                *name,
                [
                    median.first_seconds,
                    median.one_node_seconds,
                    median.all_nodes_seconds,
                    median.all_nodes_cpu_seconds,
                ],
            )
        });
        table(
            f,
            "containerd, seconds",
            ["uncached", "one node", &format!("{NODES} nodes"), "cache's CPU"],
            rows,
        )
    }
}

fn cold_targets(cold: &ColdFigures) -> [Target; 4] {
    [
        at_most("cold: first pull at 1 Gb/s / direct pull", cold.first_pull_ratio, 1.05),
        at_most(
            "cold: delay of the first byte by the cache, ms",
            cold.first_byte_added_milliseconds,
            20.0,
        ),
        at_most(
            "cold: downloads from the source for 64 clients",
            cold.source_downloads,
            1.05,
        ),
        at_most(
            "cold: % fetched twice, fetching node killed halfway",
            cold.fetched_twice_percent,
            5.0,
        ),
    ]
}

/// Compares a cache node with the best of the other registries in each figure, and the proxy with the pair of nginx.
fn targets(figures: &[Figures]) -> Vec<Target> {
    let of = |role| figures.iter().find(move |row| row.role == role);
    let (Some(node), Some(proxy), Some(pair)) = (of(Role::Node), of(Role::ProxyTls), of(Role::LimitTls)) else {
        return Vec::new();
    };
    let rivals = || figures.iter().filter(|row| row.role == Role::Rival);
    let to_highest = |value: fn(&Figures) -> f64| value(node) / rivals().map(value).fold(f64::MIN_POSITIVE, f64::max);
    let to_lowest = |value: fn(&Figures) -> f64| value(node) / rivals().map(value).fold(f64::MAX, f64::min);
    let speed = |row: &Figures| row.blob.gigabytes_per_second;
    let cpu = |row: &Figures| row.blob.cpu_seconds_per_gibibyte;
    let proxies = figures
        .iter()
        .filter(|row| [Role::ProxyTls, Role::OneProxyTls].contains(&row.role));
    let most = |value: fn(&Figures) -> f64| proxies.clone().map(value).fold(0.0, f64::max);
    let node_peak = node
        .crowd_memory
        .front_mebibytes
        .max(most(|row| row.crowd_memory.behind_mebibytes));
    vec![
        at_least("proxy: blob throughput / nginx pair", speed(proxy) / speed(pair), 1.0),
        at_most("proxy: CPU per GiB / nginx pair", cpu(proxy) / cpu(pair), 1.2),
        at_least("node: blob throughput / best registry", to_highest(speed), 1.5),
        at_most("node: CPU per GiB / best registry", to_lowest(cpu), 0.6),
        at_least(
            "node: manifests by tag / best registry",
            to_highest(|row| row.by_tag.requests_per_second),
            5.0,
        ),
        at_most("proxy: idle MiB", proxy.idle_mebibytes, 10.0),
        at_most(
            "proxy: MiB with many pulls at once",
            most(|row| row.crowd_memory.front_mebibytes),
            32.0,
        ),
        at_most(
            "proxy: MiB at rest after the load",
            most(|row| row.mebibytes_after),
            10.0,
        ),
        at_most("node: idle MiB", node.idle_mebibytes, 40.0),
        at_most("node: MiB with many pulls at once", node_peak, 64.0),
        at_most("node: MiB at rest after the load", node.mebibytes_after, 40.0),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::contender::Memory;
    use crate::measure::Samples;
    use crate::rate::Rate;
    use crate::throughput::Throughput;

    fn row(role: Role, factor: f64) -> Figures {
        let rate = Rate {
            requests_per_second: 1000.0 * factor,
            p50_milliseconds: 1.0 / factor,
            p99_milliseconds: 2.0 / factor,
        };
        let blob = Throughput {
            gigabytes_per_second: factor,
            cpu_seconds_per_gibibyte: 1.0 / factor,
            front_cpu_seconds_per_gibibyte: 0.5 / factor,
            client_cpu_seconds_per_gibibyte: 0.5,
        };
        Figures {
            name: "server",
            role,
            blob,
            get: rate,
            head: rate,
            by_tag: rate,
            idle_mebibytes: 10.0,
            mebibytes_after: 20.0,
            crowd: blob,
            crowd_memory: Memory {
                front_mebibytes: 30.0,
                behind_mebibytes: 70.0,
            },
            rounds: Samples::default(),
        }
    }

    #[test]
    fn node_is_compared_with_the_best_registry_and_the_proxy_with_the_pair() {
        let rows = [
            row(Role::Node, 20.0),
            row(Role::ProxyTls, 5.0),
            row(Role::Rival, 1.0),
            row(Role::Rival, 2.0),
            row(Role::Limit, 100.0),
            row(Role::LimitTls, 10.0),
        ];
        let text: String = targets(&rows).iter().map(Target::to_string).collect();
        for line in [
            "node: blob throughput / best registry                      10.00  (target >= 1.50: met)",
            "proxy: blob throughput / nginx pair                         0.50  (target >= 1.00: MISSED)",
            "node: MiB with many pulls at once                          70.00  (target <= 64.00: MISSED)",
        ] {
            assert!(text.contains(line), "{text}");
        }
    }

    #[test]
    fn there_are_no_targets_without_kuik() {
        assert!(targets(&[row(Role::Rival, 1.0)]).is_empty());
    }
}
