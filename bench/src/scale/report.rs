//! The figures of `bench scale`, as tables and as charts.

use std::fmt;

use serde::Serialize;

use super::storm::LAYER_BYTES;
use crate::machine::Machine;
use crate::plot::Panel;
use crate::statistics::median;

#[derive(Debug, Serialize)]
pub(crate) struct Report {
    pub(super) machine: Machine,
    pub(super) fan_out: Option<FanOut>,
    pub(super) storm: Option<Storm>,
}

#[derive(Debug, Serialize)]
pub(super) struct FanOut {
    pub(super) n_proxies: usize,
    pub(super) link_megabits: u32,
    pub(super) layer_bytes: usize,
    /// The first entry is a single cache node.
    pub(super) servers: Vec<Servers>,
}

#[derive(Debug, Serialize)]
pub(super) struct Servers {
    pub(super) name: &'static str,
    pub(super) rounds: Vec<Round>,
}

#[derive(Debug, Serialize)]
pub(super) struct Round {
    /// The time until the last pull has ended.
    pub(super) seconds: f64,
    pub(super) megabytes_per_second: f64,
    /// The bytes on the link of each server, with its copies to other servers.
    pub(super) sent_bytes: Vec<u64>,
    pub(super) cpu_share: f64,
}

#[derive(Debug, Serialize)]
pub(super) struct Storm {
    pub(super) n_pulls: usize,
    pub(super) direct_seconds: f64,
    pub(super) seconds: f64,
    /// The time until no cache node misses a replica.
    pub(super) replicated_seconds: f64,
    /// The bytes from the source, against those of the direct pulls.
    pub(super) source_copies: f64,
    pub(super) n_failed: usize,
    pub(super) n_elections: u64,
    /// How often the proxy took a cache node for down.
    pub(super) n_nodes_down: usize,
    pub(super) cached_seconds: Vec<f64>,
    /// The peak memory of the largest cache node.
    pub(super) node_mebibytes: f64,
    /// The average CPU use of the busiest cache node.
    pub(super) node_cores: f64,
    pub(super) proxy_mebibytes: f64,
}

impl Report {
    pub(crate) fn panels(&self) -> Vec<Panel> {
        let mut panels = Vec::new();
        if let Some(part) = &self.fan_out {
            let panel = |title: &str, figure| Panel {
                title: format!("{} pulls of one layer, {title}", part.n_proxies),
                bars: part.servers.iter().map(|row| (row.name, row.all(figure))).collect(),
            };
            panels.push(panel("MB/s", |round| round.megabytes_per_second));
            panels.push(panel("% from the busiest server", Round::busiest_percent));
        }
        if let Some(storm) = &self.storm {
            panels.push(Panel {
                title: format!("{} first pulls, seconds (less is better)", storm.n_pulls),
                bars: vec![
                    ("direct", vec![storm.direct_seconds]),
                    ("kuik", vec![storm.seconds]),
                    ("kuik, cached meanwhile", storm.cached_seconds.clone()),
                ],
            });
        }
        panels
    }
}

impl Servers {
    fn all(&self, figure: fn(&Round) -> f64) -> Vec<f64> {
        self.rounds.iter().map(figure).collect()
    }
}

impl Round {
    fn busiest_percent(&self) -> f64 {
        let busiest = self.sent_bytes.iter().copied().max().unwrap_or(0);
        100.0 * busiest as f64 / self.sent_bytes.iter().sum::<u64>() as f64
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{}", self.machine)?;
        self.fan_out.iter().try_for_each(|part| write!(f, "\n{part}"))?;
        self.storm.iter().try_for_each(|part| write!(f, "\n{part}"))
    }
}

impl fmt::Display for FanOut {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(
            f,
            "{} nodes pull a cached layer of {} MB over links of {} Mb/s (medians)",
            self.n_proxies,
            self.layer_bytes / 1_000_000,
            self.link_megabits
        )?;
        writeln!(f, "{:24}seconds   MB/s  against one  busiest server  machine busy", "")?;
        let rate = |row: &Servers| median(&row.all(|round| round.megabytes_per_second));
        for row in &self.servers {
            writeln!(
                f,
                "{:24}{:7.1}{:7.0}{:13.2}{:14.0} %{:12.0} %",
                row.name,
                median(&row.all(|round| round.seconds)),
                rate(row),
                rate(row) / rate(&self.servers[0]),
                median(&row.all(Round::busiest_percent)),
                median(&row.all(|round| round.cpu_share)) * 100.0,
            )?;
        }
        Ok(())
    }
}

impl fmt::Display for Storm {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let megabytes = LAYER_BYTES / 1_000_000;
        writeln!(f, "{} first pulls of {megabytes} MB from a slow source", self.n_pulls)?;
        let slowest = self.cached_seconds.iter().copied().fold(0.0, f64::max);
        let rows = [
            ("seconds, direct", self.direct_seconds, 1),
            ("seconds, kuik", self.seconds, 1),
            ("time against direct", self.seconds / self.direct_seconds, 2),
            ("bytes from the source against direct", self.source_copies, 2),
            ("seconds until all replicas exist", self.replicated_seconds, 0),
            ("failed pulls", self.n_failed as f64, 0),
            ("elections", self.n_elections as f64, 0),
            ("cache nodes taken for down", self.n_nodes_down as f64, 0),
            ("cached pull meanwhile, median seconds", median(&self.cached_seconds), 2),
            ("cached pull meanwhile, most seconds", slowest, 2),
            ("largest cache node, MiB", self.node_mebibytes, 0),
            ("busiest cache node, cores", self.node_cores, 2),
            ("proxy, MiB", self.proxy_mebibytes, 0),
        ];
        rows.iter()
            .try_for_each(|(name, value, digits)| writeln!(f, "{name:40}{value:8.digits$}"))
    }
}
