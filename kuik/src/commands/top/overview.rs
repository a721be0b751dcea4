//! The first view of `kuik top`: what is at risk, what the cache saves, and what it is doing. Pure.

use proto::progress::RunningPull;
use ratatui::Frame;
use ratatui::layout::{Constraint, Layout, Rect};
use ratatui::style::{Style, Stylize};
use ratatui::text::{Line, Span};
use ratatui::widgets::{Paragraph, Sparkline};
use reports::images::{Filter, Query, Sort};
use reports::monitor::Snapshot;
use reports::running_pulls::progress;
use reports::status::{ClusterStatus, object_store_text};
use reports::text::{count, failure, short_digest, size, source_name, wrap};
use reports::traffic::{ClusterTraffic, hit_percent};

use super::data::Data;
use super::tables::gauge;

/// Number of images at risk that are named.
const NAMED_MAX: usize = 5;
const CHART_LINES: u16 = 4;

pub(super) fn draw(frame: &mut Frame<'_>, area: Rect, data: &Data) {
    let risks = risks(&data.images, area.width.into());
    let n_lines = u16::try_from(risks.len()).unwrap_or(u16::MAX);
    let heights = [n_lines + 1, 2, CHART_LINES, 2].map(Constraint::Length);
    let [top, savings, chart, axis, rest] =
        Layout::vertical(heights.into_iter().chain([Constraint::Fill(1)])).areas(area);
    frame.render_widget(Paragraph::new(risks), top);
    let missing = data.traffic.not_counted.join(", ");
    let caveat = (!missing.is_empty()).then(|| format!("without {missing}, which did not report").yellow().into());
    let lines: Vec<Line<'_>> = [savings_line(&data.traffic)].into_iter().chain(caveat).collect();
    frame.render_widget(Paragraph::new(lines), savings);
    let (steps, width) = (&data.traffic.steps, usize::from(chart.width));
    // A column shows the highest of its steps, or a part of one.
    let column = |at: usize| {
        let first = at * steps.len() / width;
        let own = steps
            .iter()
            .take(((at + 1) * steps.len() / width).max(first + 1))
            .skip(first);
        own.map(|step| step.traffic.saved_bytes).max().unwrap_or(0)
    };
    let saved: Vec<u64> = (0..width).map(column).collect();
    let legend = format!(
        " bytes saved, up to {} ",
        size(saved.iter().copied().max().unwrap_or(0))
    );
    let (start, end) = (format!("{} ago ", data.traffic.period.name()), " now");
    let between = width.saturating_sub(start.len() + end.len());
    frame.render_widget(Sparkline::default().data(saved).style(Style::new().cyan()), chart);
    frame.render_widget(Line::from(format!("{start}{legend:─^between$}{end}")).dim(), axis);
    frame.render_widget(Paragraph::new(activity(&data.status, &data.running_pulls)), rest);
}

fn risks(images: &Snapshot, width: usize) -> Vec<Line<'static>> {
    let tally = images.catalog.tally();
    let all = count(tally.images, "image");
    let verdict = match tally.at_risk() {
        _ if images.is_loading => format!("checking, {all} so far").into(),
        _ if tally.images == 0 => "nothing is cached yet".into(),
        0 if tally.unknown > 0 => format!("unknown for {} of {all}", tally.unknown).yellow(),
        0 if images.caveat().is_some() => format!("{all} cached, but some pulls may fail").yellow(),
        0 if tally.older > 0 => format!("{all} served, {} as an older image", tally.older).yellow(),
        0 => format!("all would be served, {all}").green(),
        n_at_risk if tally.pods_at_risk == 0 => format!("{n_at_risk} of {all} would break").red(),
        n_at_risk => format!(
            "{n_at_risk} of {all} would break, in {}",
            count(tally.pods_at_risk, "pod")
        )
        .red(),
    };
    let mut lines = vec![Line::from(vec!["If every registry failed now: ".into(), verdict]).bold()];
    lines.extend(images.caveat().map(|caveat| caveat.yellow().into()));
    let query = Query {
        only: vec![Filter::Attention],
        sort: Sort::Outlook,
        ..Query::default()
    };
    let (total, rows) = images.catalog.select_grouped(&query, 0, NAMED_MAX);
    for row in rows {
        let (label, reason) = row.concern().unwrap_or_default();
        let name = Line::from(vec![
            "  ".into(),
            if row.outlook.is_at_risk() {
                label.red()
            } else {
                label.yellow()
            },
            format!("  {}: ", row.name).into(),
        ]);
        if name.width() + reason.len() <= width {
            lines.push(name + Span::from(reason.to_owned()));
        } else {
            lines.push(name);
            lines.extend(
                wrap(reason, width.saturating_sub(4))
                    .iter()
                    .map(|line| format!("    {line}").into()),
            );
        }
    }
    if total > NAMED_MAX {
        lines.push(format!("  and {} more: press 2", total - NAMED_MAX).dim().into());
    }
    lines
}

fn savings_line(traffic: &ClusterTraffic) -> Line<'static> {
    let (period, total) = (format!("Last {}: ", traffic.period.name()), traffic.total);
    let Some(percent) = hit_percent(&total) else {
        return Line::from(vec![period.bold(), "no pulls counted".into()]);
    };
    Line::from(vec![
        period.bold(),
        format!("{percent} % hits").cyan().bold(),
        format!(" of {}, ", count(total.hits + total.misses, "request")).into(),
        format!("{} saved", size(total.saved_bytes)).cyan().bold(),
        format!(", {} served stale", count(total.stale, "tag")).into(),
    ])
}

/// Returns the lines about disks, the object store, problems, pulls and downloads.
fn activity(status: &ClusterStatus, pulls: &[RunningPull]) -> Vec<Line<'static>> {
    let mut lines = Vec::new();
    let width = status.nodes.iter().map(|node| node.name.len()).max().unwrap_or(0);
    for node in &status.nodes {
        let disk = node.status.as_ref().map(|report| {
            let (free, total) = (report.disk.free_bytes, report.disk.total_bytes);
            format!(
                "disk {} {} free  ",
                gauge(total.saturating_sub(free), total),
                size(free)
            )
        });
        let line = format!(
            "{:width$}  {}",
            node.name,
            disk.unwrap_or_else(|| format!("{}  ", node.state.name()))
        );
        lines.push(Line::from(vec![line.into(), node.remarks().yellow()]));
    }
    lines.extend(
        status
            .object_store
            .iter()
            .map(|store| format!("object store {}", object_store_text(store)).into()),
    );
    lines.extend(
        status
            .backlog
            .iter()
            .map(|backlog| format!("{}: {}", backlog.work, backlog.detail).into()),
    );
    lines.push(Line::default());
    let failures = status
        .sources
        .iter()
        .map(|source| failure(&source.cause, source.failed_ms_ago));
    lines.extend(
        failures
            .chain(status.warnings.iter().cloned())
            .map(|problem| problem.yellow().into()),
    );
    for pull in pulls {
        let bar = gauge(pull.bytes_done, pull.bytes_total.unwrap_or(0));
        let node = if pull.node.is_empty() { "a client" } else { &pull.node };
        lines.push(format!("{bar} {node} pulls {}", pull.image).into());
        lines.push(format!("{:1$} {2}", "", bar.chars().count(), progress(pull)).into());
    }
    for fill in &status.fills {
        let (node, fill) = (&fill.node, &fill.progress);
        let bar = gauge(fill.bytes_done, fill.bytes_total.unwrap_or(0));
        let (digest, from) = (short_digest(&fill.digest), source_name(&fill.source));
        lines.push(format!("{bar} {node} fetches {digest} of {} from {from}", fill.repository).into());
    }
    lines
}
