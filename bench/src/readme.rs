//! Draws the plot of the README. Its figures come from several benchmarks, so it reads them from the manual's tables, in
//! which each current figure stands with its method.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result};

use crate::plot::{self, Panel};

/// A bar: its label, the start of its row in the page, and the number of its cell in that row.
type Bar = (&'static str, &'static str, usize);

/// Each chart: its title, its page below `docs/reference`, and its bars.
const CHARTS: [(&str, &str, [Bar; 4]); 4] = [
    (
        "A pod with an image of 500 MB starts, seconds",
        "benchmarks.md",
        [
            ("direct, at 100 Mb/s", "| direct pull |", 1),
            ("kuik, first pull", "| first pull through kuik |", 1),
            ("kuik, cached", "| cached |", 1),
            ("kuik, prefetched", "| prefetched |", 1),
        ],
    ),
    (
        "8 nodes pull a new layer of 32 MiB, seconds",
        "rollout-benchmarks.md",
        [
            ("direct", "| direct |", 1),
            ("Spegel", "| Spegel ", 1),
            ("kuik", "| kuik without peers |", 1),
            ("kuik, peer exchange", "| kuik with [peers]", 1),
        ],
    ),
    (
        "36 nodes pull a cached layer of 20 MB, seconds",
        "rollout-benchmarks.md",
        [
            ("distribution, 3 replicas", "| three replicas of distribution", 1),
            ("kuik, 3 cache nodes", "| three cache nodes |", 1),
            ("kuik, 6 cache nodes", "| six cache nodes |", 1),
            ("kuik, 9 cache nodes", "| nine cache nodes |", 1),
        ],
    ),
    (
        "A cached layer over TLS, GB/s (more is better)",
        "pull-benchmarks.md",
        [
            ("distribution, 1 pull", "| distribution with TLS |", 1),
            ("kuik, 1 pull", "| kuik: proxy and cache node", 1),
            ("distribution, 64 pulls", "| distribution with TLS |", 3),
            ("kuik, 64 on 16 nodes", "| kuik: proxy and cache node", 3),
        ],
    ),
];

/// Returns the file of the plot.
pub(crate) fn path() -> PathBuf {
    docs().join("figures.svg")
}

pub(crate) fn svg() -> Result<String> {
    let panel = |(title, page, bars): &(&str, &str, [Bar; 4])| {
        let text =
            std::fs::read_to_string(docs().join("reference").join(page)).with_context(|| format!("read {page}"))?;
        let bar = |&(label, row, cell): &Bar| {
            let value = figure(&text, row, cell).with_context(|| format!("{page} has no figure in a row {row}"))?;
            Ok((label, vec![value]))
        };
        Ok(Panel {
            title: (*title).to_owned(),
            bars: bars.iter().map(bar).collect::<Result<_>>()?,
        })
    };
    let panels = CHARTS.iter().map(panel).collect::<Result<Vec<_>>>()?;
    let heading = "Measured on machines with two cores. In the first three charts, the network is throttled.";
    Ok(plot::in_rows(heading, &panels, 2) + "\n")
}

fn docs() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).with_file_name("docs")
}

/// Returns the number at the start of a cell, in the first row that begins with `row`.
fn figure(page: &str, row: &str, cell: usize) -> Option<f64> {
    let cells = page.lines().find(|line| line.starts_with(row))?.strip_prefix('|')?;
    cells.split('|').nth(cell)?.split_whitespace().next()?.parse().ok()
}

#[cfg(test)]
mod tests {
    #[test]
    fn plot_has_the_figures_of_the_manual() {
        let drawn = std::fs::read_to_string(super::path()).unwrap();
        assert!(drawn == super::svg().unwrap(), "run make bench ARGS=readme");
    }
}
