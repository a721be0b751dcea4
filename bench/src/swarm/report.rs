//! The figures of the rollouts.

use std::fmt;

use anyhow::Result;
use serde::Serialize;

use crate::plot::Panel;

/// Above this share of the CPU time, the machine limits a rollout instead of the links.
const CPU_SHARE_MAX: f64 = 0.8;

#[derive(Debug, Serialize)]
pub(crate) struct Report {
    pub(super) n_cache_nodes: u8,
    pub(super) containerds: Option<Containerds>,
    pub(super) proxies: Option<Proxies>,
    pub(super) simulated: [Simulated; 2],
}

#[derive(Debug, Serialize)]
pub(super) struct Containerds {
    pub(super) n_nodes: usize,
    pub(super) link_megabits: u32,
    pub(super) layer_mebibytes: usize,
    pub(super) alone: Pulls,
    pub(super) direct: Pulls,
    pub(super) spegel: Pulls,
    pub(super) kuik: [Pulls; 3],
}

/// One pull on each containerd.
#[derive(Debug, Serialize)]
pub(super) struct Pulls {
    pub(super) name: &'static str,
    /// Until the last node has unpacked the image.
    pub(super) seconds: f64,
    /// How often the source registry sent the layer.
    pub(super) source_copies: f64,
    /// The memory of the largest mirror afterwards.
    pub(super) mebibytes: Option<f64>,
    pub(super) cpu_share: f64,
}

#[derive(Debug, Serialize)]
pub(super) struct Proxies {
    pub(super) n_nodes: usize,
    pub(super) link_megabits: u32,
    pub(super) client_megabits: u32,
    pub(super) layer_mebibytes: usize,
    pub(super) rollouts: [Relative; 2],
    /// Of the largest proxy.
    pub(super) idle_mebibytes: f64,
    pub(super) peak_mebibytes: f64,
}

/// The times of the nodes without a fault, as multiples of a pull alone. A failed pull ends the benchmark.
#[derive(Debug, Serialize)]
pub(super) struct Relative {
    pub(super) n_faulty: usize,
    pub(super) alone_seconds: f64,
    pub(super) p50: f64,
    pub(super) p99: f64,
    pub(super) cpu_share: f64,
}

#[derive(Debug, Serialize)]
pub(super) struct Simulated {
    pub(super) n_nodes: usize,
    pub(super) has_faults: bool,
    pub(super) p50: f64,
    pub(super) p99: f64,
}

impl Pulls {
    pub(super) fn with_memory(self, sizes: impl Iterator<Item = Result<u64>>) -> Result<Self> {
        let mebibytes = Some(mebibytes_max(sizes)?);
        Ok(Self { mebibytes, ..self })
    }
}

/// Returns the largest of these numbers of bytes, in MiB.
pub(super) fn mebibytes_max(mut sizes: impl Iterator<Item = Result<u64>>) -> Result<f64> {
    sizes.try_fold(0.0, |largest: f64, size| {
        Ok(largest.max(size? as f64 / f64::from(1 << 20)))
    })
}

fn cpu(share: f64) -> String {
    let warning = if share > CPU_SHARE_MAX {
        ", too busy: repeat the run"
    } else {
        ""
    };
    format!("{:.0} %{warning}", share * 100.0)
}

impl fmt::Display for Containerds {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (n_nodes, size, rate) = (self.n_nodes, self.layer_mebibytes, self.link_megabits);
        writeln!(
            f,
            "{n_nodes} containerds pull a new layer of {size} MiB at once, on links of {rate} Mb/s"
        )?;
        writeln!(
            f,
            "{:28}{:>8}{:>11}{:>13}{:>6}  CPU",
            "", "seconds", "of Spegel", "from source", "MiB"
        )?;
        for pulls in [&self.alone, &self.direct, &self.spegel].into_iter().chain(&self.kuik) {
            let Pulls {
                name,
                seconds,
                source_copies,
                ..
            } = pulls;
            let (ratio, cpu) = (seconds / self.spegel.seconds, cpu(pulls.cpu_share));
            let memory = pulls.mebibytes.map(|size| format!("{size:.0}")).unwrap_or_default();
            writeln!(
                f,
                "{name:28}{seconds:8.1}{ratio:11.2}{source_copies:13.1}{memory:>6}  {cpu}"
            )?;
        }
        Ok(())
    }
}

impl fmt::Display for Proxies {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(
            f,
            "{} proxies pull a cached layer of {} MiB for clients of {} Mb/s, on links of {} Mb/s; no pull failed",
            self.n_nodes, self.layer_mebibytes, self.client_megabits, self.link_megabits
        )?;
        for Relative {
            n_faulty,
            alone_seconds,
            p50,
            p99,
            cpu_share,
        } in &self.rollouts
        {
            let cpu = cpu(*cpu_share);
            writeln!(
                f,
                "{n_faulty} faulty: p50 {p50:.2}, p99 {p99:.2} times a pull alone ({alone_seconds:.1} s); CPU {cpu}"
            )?;
        }
        writeln!(
            f,
            "largest proxy: {:.1} MiB idle, {:.1} MiB at its peak",
            self.idle_mebibytes, self.peak_mebibytes
        )
    }
}

impl Report {
    pub(crate) fn panels(&self) -> Vec<Panel> {
        let panel = |part: &Containerds| {
            let rows = [&part.direct, &part.spegel].into_iter().chain(&part.kuik);
            Panel {
                title: format!("{} containerds, new image, seconds (less is better)", part.n_nodes),
                bars: rows.map(|row| (row.name, vec![row.seconds])).collect(),
            }
        };
        self.containerds.iter().map(panel).collect()
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "cache nodes: {}\n", self.n_cache_nodes)?;
        self.containerds.iter().try_for_each(|part| writeln!(f, "{part}"))?;
        self.proxies.iter().try_for_each(|part| writeln!(f, "{part}"))?;
        for Simulated {
            n_nodes,
            has_faults,
            p50,
            p99,
        } in &self.simulated
        {
            let kind = if *has_faults {
                "30 % slow and 10 % faulty"
            } else {
                "all equal"
            };
            writeln!(
                f,
                "{n_nodes} simulated nodes, {kind}: p50 {p50:.2}, p99 {p99:.2} times a pull alone"
            )?;
        }
        Ok(())
    }
}
