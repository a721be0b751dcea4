//! The timeline of a report as SVG. The pulls are summed up for each column, so a run of any length has a small chart.

use maud::{Markup, html};

use super::{PullSummary, Report};
use crate::timeline::{Pull, duration_text};

/// The horizontal positions of the first and the last moment, and the width of the whole chart.
const LEFT: f64 = 84.0;
const RIGHT: f64 = 984.0;
const WIDTH: f64 = 1000.0;
const COLUMNS_MAX: usize = 300;
/// A run with few pulls has fewer columns, so that an empty column means that no pull worked.
const PULLS_PER_COLUMN_MIN: usize = 4;
/// The vertical positions of the lanes. The latency has a logarithmic scale from 1 ms to 100 s.
const FAULTS_Y: f64 = 4.0;
const LATENCY_TOP: f64 = 34.0;
const LATENCY_BOTTOM: f64 = 194.0;
const N_DECADES: f64 = 5.0;
const FAILED_Y: f64 = 204.0;
const LEADER_Y: f64 = 230.0;
const PODS_Y: f64 = 256.0;
const LANE_HEIGHT: f64 = 18.0;
/// The approximate width of a character of a label.
const CHARACTER_WIDTH: f64 = 6.4;
/// The intervals between the labels of the time axis, in seconds.
const TICKS: [u32; 12] = [1, 2, 5, 10, 30, 60, 120, 300, 600, 1800, 3600, 14_400];
const TICKS_MAX: f64 = 12.0;

struct Chart<'report> {
    report: &'report Report,
    seconds: f64,
    /// The vertical position of the time axis.
    axis_y: f64,
}

pub(super) fn figure(report: &Report) -> Markup {
    let chart = Chart {
        report,
        seconds: report.duration_seconds.max(1.0),
        axis_y: if report.pods.is_empty() { LEADER_Y } else { PODS_Y } + LANE_HEIGHT + 6.0,
    };
    let legend = [
        ("fault", "a fault, until the recovery"),
        ("median", "median pull"),
        ("slowest", "slowest pull"),
        ("warn", "expected failure, or a pod that noticed"),
        ("bad", "unexpected failure"),
    ];
    html! { figure {
        svg viewBox={ "0 0 " (WIDTH) " " (chart.axis_y + 20.0) } role="img"
            aria-label="The faults, the pulls, the leader and the pods over time. The tables below have the figures." {
            (chart.faults()) (chart.axes()) (chart.pulls()) (chart.leaders()) (chart.pods())
        }
        figcaption { @for (class, text) in legend { span { i.(class) {} (text) } } }
    } }
}

/// Returns a time since the start as `m:ss`.
pub(super) fn clock(seconds: f64) -> String {
    let seconds = seconds as u64;
    format!("{}:{:02}", seconds / 60, seconds % 60)
}

impl Chart<'_> {
    fn x(&self, at: f64) -> f64 {
        tenths(LEFT + (RIGHT - LEFT) * (at / self.seconds).clamp(0.0, 1.0))
    }

    /// Returns a bar in a lane, with the first of the `labels` that fits.
    fn bar(&self, (began, ended): (f64, f64), y: f64, (class, title): (&str, &str), labels: &[&str]) -> Markup {
        let (x, width) = (self.x(began), tenths((self.x(ended) - self.x(began) - 1.0).max(1.0)));
        let fits = |label: &&&str| label.chars().count() as f64 * CHARACTER_WIDTH + 4.0 <= width;
        html! { g {
            title { (title) }
            rect.(class) x=(x) y=(y) width=(width) height=(LANE_HEIGHT) rx="3" {}
            @if let Some(label) = labels.iter().find(fits) {
                text.inside x=(tenths(x + width / 2.0)) y=(y + 13.0) { (label) }
            }
        } }
    }

    fn faults(&self) -> Markup {
        html! { @for (position, row) in self.report.faults.iter().enumerate() {
            @let (began, ended) = (row.fault.began, row.fault.recovered.unwrap_or(self.seconds));
            @let number = (position + 1).to_string();
            @let title = format!("{number}. {}", row.fault.name);
            rect.shade x=(self.x(began)) y=(FAULTS_Y) width=(tenths((self.x(ended) - self.x(began) - 1.0).max(1.0)))
                height=(self.axis_y - FAULTS_Y) {}
            (self.bar((began, ended), FAULTS_Y, ("fault", &title), &[&title, &number]))
        } }
    }

    fn axes(&self) -> Markup {
        let fits = |interval: &u32| self.seconds / f64::from(*interval) <= TICKS_MAX;
        let interval = TICKS.into_iter().find(fits).unwrap_or(86_400);
        let pods = (!self.report.pods.is_empty()).then_some(("Pods", PODS_Y));
        let lanes = [("Faults", FAULTS_Y), ("Failed pulls", FAILED_Y), ("Leader", LEADER_Y)];
        let latencies = [
            (0.001, "1 ms"),
            (0.01, "10 ms"),
            (0.1, "100 ms"),
            (1.0, "1 s"),
            (10.0, "10 s"),
        ];
        html! {
            @for (name, y) in lanes.into_iter().chain(pods) { text.name x=(LEFT - 8.0) y=(y + 13.0) { (name) } }
            text.name x=(LEFT - 8.0) y=(LATENCY_TOP + 10.0) { "Pulls" }
            @for (seconds, label) in latencies {
                line x1=(LEFT) x2=(RIGHT) y1=(latency_y(seconds)) y2=(latency_y(seconds)) {}
                text.scale x=(LEFT - 8.0) y=(latency_y(seconds) + 2.0) { (label) }
            }
            @for at in (0..=self.seconds as u32).step_by(interval as usize) {
                text.tick x=(self.x(f64::from(at))) y=(self.axis_y + 14.0) { (clock(f64::from(at))) }
            }
        }
    }

    fn pulls(&self) -> Markup {
        let n_columns = (self.report.all_pulls.len() / PULLS_PER_COLUMN_MIN).clamp(1, COLUMNS_MAX);
        let width = (RIGHT - LEFT) / n_columns as f64;
        let mut columns: Vec<Vec<&Pull>> = vec![Vec::new(); n_columns];
        for pull in &self.report.all_pulls {
            let column = (pull.began / self.seconds * n_columns as f64) as usize;
            columns[column.min(n_columns - 1)].push(pull);
        }
        let summaries = columns.into_iter().map(|pulls| PullSummary::of(pulls.into_iter()));
        html! { @for (column, pulls) in summaries.enumerate() {
            @let x = tenths(LEFT + column as f64 * width);
            @for (class, seconds) in [("slowest", pulls.slowest_seconds), ("median", pulls.median_seconds)] {
                @if let Some(y) = seconds.map(latency_y) {
                    rect.(class) x=(x) y=(y) width=(tenths(width - 0.5)) height=(tenths(LATENCY_BOTTOM - y)) {}
                }
            }
            @if pulls.failed > 0 {
                @let class = if pulls.unexpected > 0 { "bad" } else { "warn" };
                rect.(class) x=(x) y=(FAILED_Y) width=(tenths(width)) height=(LANE_HEIGHT) {
                    title { (pulls.failed) " of " (pulls.total) " failed" }
                }
            }
        } }
    }

    fn leaders(&self) -> Markup {
        let leaders = &self.report.leaders;
        let ends = leaders.iter().skip(1).map(|next| next.since).chain([self.seconds]);
        html! { @for (leader, ended) in leaders.iter().zip(ends) {
            @if let Some(name) = &leader.name {
                @let ordinal = name.rsplit('-').next().unwrap_or_default();
                (self.bar((leader.since, ended), LEADER_Y, ("leader", name), &[name, ordinal]))
            }
        } }
    }

    fn pods(&self) -> Markup {
        html! { @for pod in &self.report.pods {
            @let (noticed, took) = (pod.noticed(), duration_text(pod.seconds()));
            @let class = if !pod.started { "bad" } else if noticed.is_some() { "warn" } else { "good" };
            @let title = format!("{}, {took}: {}", pod.node, noticed.as_deref().unwrap_or("started"));
            (self.bar((pod.began, pod.ended), PODS_Y, (class, &title), &[]))
        } }
    }
}

fn latency_y(seconds: f64) -> f64 {
    let decades = (seconds * 1000.0).max(1.0).log10().min(N_DECADES);
    tenths(LATENCY_BOTTOM - (LATENCY_BOTTOM - LATENCY_TOP) * decades / N_DECADES)
}

fn tenths(position: f64) -> f64 {
    (position * 10.0).round() / 10.0
}
