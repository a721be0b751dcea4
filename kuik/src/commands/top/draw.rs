//! The frame of `kuik top`: the line of views, the selected view, and the line of keys. Pure.
//!
//! It uses only the terminal's own colours, and every colour also has a word.

use std::collections::BTreeSet;

use clap::ValueEnum;
use daemon::runtime::one_line;
use ratatui::Frame;
use ratatui::layout::{Constraint, Layout, Rect};
use ratatui::style::Stylize;
use ratatui::text::{Line, Span, Text};
use ratatui::widgets::{Paragraph, Wrap};
use reports::monitor::ImageDetails;
use reports::status::{ClusterStatus, Proxies};
use reports::text::count;

use super::controls::{Controls, View};
use super::data::{Data, Latest};
use super::{overview, prefetches, tables};

const HELP: &str = "\
1-5, Tab    switch the view
/           search the images
j, k        move; also the arrows, Page Up, Page Down, g and G
Enter, Esc  open the selected image; go back
s           change the order of the images
p           change the period

This view changes nothing. Use the buttons of kuik page, or these commands:
  kuik warm|pin|unpin|remove IMAGE
  kuik history|rollback|freeze|unfreeze IMAGE";

/// Draws everything, and limits the positions in `controls` to what there is.
pub(super) fn draw(frame: &mut Frame<'_>, controls: &mut Controls, latest: &Latest) {
    let lines = [Constraint::Length(3), Constraint::Fill(1), Constraint::Length(1)];
    let [top, body, bottom] = Layout::vertical(lines).areas(frame.area());
    frame.render_widget(keys(controls), bottom);
    let cluster = latest.iter().flatten().map(|data| cluster(data, top.width.into()));
    frame.render_widget(Text::from_iter([views(controls.view)].into_iter().chain(cluster)), top);
    if controls.shows_help {
        return frame.render_widget(Text::from(HELP), body);
    }
    let data = match latest {
        None => return frame.render_widget("asking the cache nodes", body),
        Some(Err(error)) => {
            return frame.render_widget(Paragraph::new(one_line(error)).red().wrap(Wrap::default()), body);
        }
        Some(Ok(data)) => data,
    };
    match (controls.view, &controls.opened) {
        (_, Some(opened)) => match data.image.as_ref().filter(|(name, _)| name == opened) {
            Some((_, details)) => draw_details(frame, body, details, &mut controls.scroll),
            None => frame.render_widget("asking the cache nodes", body),
        },
        (View::Overview, _) => overview::draw(frame, body, data),
        (View::Images, _) => tables::draw_images(frame, body, &data.images, controls),
        (View::Nodes, _) => tables::draw_nodes(frame, body, &data.status),
        (View::Sources, _) => tables::draw_sources(frame, body, data),
        (View::Prefetches, _) => match &data.prefetches {
            None => frame.render_widget("asking the API server", body),
            Some(Err(error)) => frame.render_widget(Paragraph::new(one_line(error)).wrap(Wrap::default()), body),
            Some(Ok(all)) => draw_scrolled(frame, body, prefetches::lines(all), &mut controls.scroll),
        },
    }
}

fn views(current: View) -> Line<'static> {
    let mut line = Line::from(" kuik ".bold().reversed());
    for (number, view) in (1..).zip(View::value_variants()) {
        line.push_span(if *view == current {
            format!(" [{number} {view:?}]").bold().cyan()
        } else {
            format!("  {number} {view:?} ").into()
        });
    }
    line
}

/// Returns the health of the cluster, its name, and the versions of its cache nodes.
fn cluster(data: &Data, width: usize) -> Line<'static> {
    let nodes = data.status.nodes.iter();
    let versions: BTreeSet<&str> = nodes
        .filter_map(|node| node.status.as_ref()?.version.as_deref()?.split('+').next())
        .collect();
    let versions = Vec::from_iter(versions).join(" and ");
    let health = health(&data.status);
    let name = tables::without_start(&data.name, width.saturating_sub(health.width() + versions.len() + 4));
    Line::from(vec![health, format!("  {name}  ").bold(), versions.dim()])
}

fn health(status: &ClusterStatus) -> Span<'static> {
    let n_up = status.nodes.iter().filter(|node| node.status.is_some()).count();
    let nodes = format!("{n_up} of {} up", count(status.nodes.len() as u64, "node"));
    match status.failure_tolerance {
        _ if status.proxies.as_ref().is_some_and(Proxies::are_down) => format!("{nodes}, no proxy").red().bold(),
        _ if !status.quorum => format!("{nodes}, no quorum").red().bold(),
        Some(tolerance @ 1..) => format!("{nodes}, {tolerance} may fail").green(),
        Some(0) => format!("{nodes}, none may fail").yellow(),
        None => nodes.into(),
    }
}

fn keys(controls: &Controls) -> Line<'static> {
    if controls.shows_help {
        return Line::from("q quit  any other key goes back").dim();
    }
    if controls.is_searching {
        return Line::from(vec![
            format!("/{}_", controls.query.search).bold(),
            "   Enter keeps it  Esc clears it".dim(),
        ]);
    }
    let own = match controls.view {
        _ if controls.opened.is_some() => "j/k scroll  Esc back",
        View::Images => "j/k select  Enter details  s sort",
        View::Overview | View::Sources => "p period",
        View::Nodes => "Tab next",
        View::Prefetches => "j/k scroll",
    };
    Line::from(format!("q quit  ? help  1-5 views  / search  {own}")).dim()
}

fn draw_details(frame: &mut Frame<'_>, area: Rect, details: &ImageDetails, scroll: &mut usize) {
    let reason = details.outlook_reason.as_ref().map(|reason| format!(": {reason}"));
    let outlook = [
        "If its registry failed now: ".into(),
        tables::outlook(details.outlook).bold(),
        reason.unwrap_or_default().into(),
    ];
    let mut lines = vec![Line::from_iter(outlook), Line::default()];
    if let Some(object) = &details.cached_image {
        let users = object.used_by.workloads.iter().chain(&object.used_by.pods);
        let users: Vec<&str> = users.map(|user| user.name.as_str()).collect();
        lines.push(format!("used by  {}  {}", count(object.used_by.count, "pod"), users.join(" ")).into());
        for reason in &object.not_rewritten.reasons {
            let pods = count(reason.count, "pod");
            lines.push(
                format!("not rewritten in {pods}: {}: {}", reason.reason, reason.message)
                    .yellow()
                    .into(),
            );
        }
    }
    let width = usize::from(area.width);
    let explanation = reports::text::fold_to(&format!("{:#width$}", details.explanation), width);
    lines.extend(explanation.lines().map(Line::from));
    draw_scrolled(frame, area, lines, scroll);
}

fn draw_scrolled(frame: &mut Frame<'_>, area: Rect, mut lines: Vec<Line<'_>>, scroll: &mut usize) {
    *scroll = (*scroll).min(lines.len().saturating_sub(1));
    frame.render_widget(
        Paragraph::new(lines.split_off(*scroll)).wrap(Wrap { trim: false }),
        area,
    );
}
