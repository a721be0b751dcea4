//! Draws the figures as bar charts in SVG. A bar is the median, and each round is a dot.

use maud::{Markup, html};

use crate::caches::NODES;
use crate::machine::Machine;
use crate::measure::Figures;
use crate::report::Report;
use crate::runtime_pulls::{RuntimePulls, Times};
use crate::statistics::median;
use crate::throughput::CROWD;

const PANEL_WIDTH: usize = 460;
const LABEL_WIDTH: usize = 170;
const BAR_WIDTH_MAX: f64 = 220.0;
const ROW_HEIGHT: usize = 22;
const PANELS_PER_ROW: usize = 3;

/// One chart: its title, and the name and the rounds of each server.
pub(crate) struct Panel {
    pub(crate) title: String,
    pub(crate) bars: Vec<(&'static str, Vec<f64>)>,
}

/// Draws the benchmark of pulls.
pub(crate) fn svg(report: &Report) -> String {
    of_panels(&format!("Blob: {} MiB. ", report.plan.blob_mib), &panels(report))
}

/// Draws charts below a heading, which includes `remark`.
pub(crate) fn of_panels(remark: &str, panels: &[Panel]) -> String {
    let heading = format!("{}. {remark}Bars are medians, and dots are rounds.", Machine::this());
    in_rows(&heading, panels, PANELS_PER_ROW)
}

/// Draws charts below a heading, with `n_columns` of them side by side.
pub(crate) fn in_rows(heading: &str, panels: &[Panel], n_columns: usize) -> String {
    let (mut top, mut drawn) = (2 * ROW_HEIGHT, Vec::new());
    for row in panels.chunks(n_columns) {
        let columns = row.iter().enumerate();
        drawn.extend(columns.map(|(column, panel)| draw(panel, column * PANEL_WIDTH + 10, top)));
        top += (row[0].bars.len() + 2) * ROW_HEIGHT;
    }
    let markup = html! {
        svg xmlns="http://www.w3.org/2000/svg" width=(n_columns * PANEL_WIDTH) height=(top)
            font-family="sans-serif" font-size="13" {
            rect width="100%" height="100%" fill="white" {}
            text x="10" y=(ROW_HEIGHT) { (heading) }
            @for panel in drawn { (panel) }
        }
    };
    markup.into_string()
}

fn panels(report: &Report) -> Vec<Panel> {
    let warm = |title: &str, rounds: fn(&Figures) -> Vec<f64>| Panel {
        title: title.to_owned(),
        bars: report.warm.iter().map(|row| (row.name, rounds(row))).collect(),
    };
    let pulls = |what: &str, value: fn(&Times) -> f64| {
        let bar = |row: &RuntimePulls| (row.name, row.rounds.iter().map(value).collect());
        Panel {
            title: format!("containerd, {what}, seconds (less is better)"),
            bars: report.containerd.iter().map(bar).collect(),
        }
    };
    let panels = [
        warm("One blob, GB/s", |row| {
            row.rounds
                .pulls
                .blob
                .iter()
                .map(|round| round.gigabytes_per_second)
                .collect()
        }),
        warm("CPU seconds per GiB (less is better)", |row| {
            row.rounds
                .pulls
                .blob
                .iter()
                .map(|round| round.cpu_seconds_per_gibibyte)
                .collect()
        }),
        warm("Manifests by tag, thousands per second", |row| {
            row.rounds
                .by_tag
                .iter()
                .map(|round| round.requests_per_second / 1000.0)
                .collect()
        }),
        warm(&format!("{CROWD} pulls at once, GB/s"), |row| {
            row.rounds
                .pulls
                .crowd
                .iter()
                .map(|round| round.gigabytes_per_second)
                .collect()
        }),
        warm(&format!("{CROWD} pulls, CPU seconds per GiB (less is better)"), |row| {
            row.rounds
                .pulls
                .crowd
                .iter()
                .map(|round| round.cpu_seconds_per_gibibyte)
                .collect()
        }),
        warm(&format!("{CROWD} pulls, peak MiB (less is better)"), |row| {
            row.rounds
                .crowd_memory
                .iter()
                .map(|round| round.front_mebibytes)
                .collect()
        }),
        pulls("uncached", |times| times.first_seconds),
        pulls("cached", |times| times.one_node_seconds),
        pulls(&format!("cached, {NODES} nodes"), |times| times.all_nodes_seconds),
    ];
    panels.into_iter().filter(|panel| !panel.bars.is_empty()).collect()
}

fn draw(panel: &Panel, left: usize, top: usize) -> Markup {
    let values = panel.bars.iter().flat_map(|(_, rounds)| rounds);
    let scale = BAR_WIDTH_MAX / values.copied().fold(f64::MIN_POSITIVE, f64::max);
    html! {
        g transform=(format!("translate({left} {top})")) {
            text y="14" font-weight="bold" { (panel.title) }
            @for (row, (name, rounds)) in panel.bars.iter().enumerate() {
                g transform=(format!("translate({LABEL_WIDTH} {})", (row + 1) * ROW_HEIGHT)) {
                    text x="-6" y="14" text-anchor="end" { (name) }
                    rect y="2" height="16" width=(format!("{:.1}", median(rounds) * scale))
                        fill=(if name.starts_with("kuik") { "#6ea8dc" } else { "#c4c4c4" }) {}
                    @if rounds.len() > 1 {
                        @for value in rounds { circle cx=(format!("{:.1}", value * scale)) cy="10" r="1.5" {} }
                    }
                    text x=(BAR_WIDTH_MAX + 8.0) y="14" { ((median(rounds) * 100.0).round() / 100.0) }
                }
            }
        }
    }
}
