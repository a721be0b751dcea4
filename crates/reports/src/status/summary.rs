//! The first three lines of `kuik status`, which answer the question "am I protected?". Pure.
//!
//! Each line fits 80 columns with its label, unless its numbers are very large.

use super::{ClusterStatus, Proxies};
use crate::images::Catalog;
use crate::sources::{self, Source, SourceState};
use crate::text::count;
use crate::traffic::ClusterTraffic;

/// A registry with a longer name is only counted. The lines below the table name it.
const HOST_CHARS_MAX: usize = 18;

/// Says whether the cache works, and how many cache nodes it can lose.
pub(super) fn cache(status: &ClusterStatus) -> String {
    let n_up = status.nodes.iter().filter(|node| node.status.is_some()).count();
    let n_nodes = status.nodes.len();
    let up = match n_up {
        1 if n_nodes == 1 => "the only cache node is up".to_owned(),
        1 => format!("1 of {n_nodes} cache nodes is up"),
        _ => format!("{n_up} of {n_nodes} cache nodes are up"),
    };
    if status.proxies.as_ref().is_some_and(Proxies::are_down) {
        return "DOWN; no proxy is ready, so no pull reaches the cache".to_owned();
    }
    if !status.quorum {
        return format!("NO QUORUM; {up}; no new image is recorded");
    }
    let spare = match status.failure_tolerance {
        Some(0) if n_nodes > 1 => ", but none may fail".to_owned(),
        Some(n_spare @ 1..) => format!(", and {n_spare} may fail"),
        _ => String::new(),
    };
    let state = match status.failure_tolerance {
        _ if status.is_degraded() => "degraded",
        Some(0) if n_nodes > 1 => "at risk",
        _ => "healthy",
    };
    match status.warnings.len() as u64 {
        0 => format!("{state}; {up}{spare}"),
        n_warnings => format!("{state} ({}); {up}{spare}", count(n_warnings, "warning")),
    }
}

/// Says how many images are cached, and whether pods would get them while their registries are down.
pub(super) fn images(catalog: Option<&Catalog>, proxies: Option<&Proxies>) -> String {
    let Some(catalog) = catalog else {
        return "unknown, because no cache node has listed them in time".to_owned();
    };
    let (tally, is_partial) = (catalog.tally(), catalog.is_truncated || catalog.without_private);
    let n_cached = catalog
        .rows
        .iter()
        .filter(|row| row.image.complete && !row.attached)
        .count();
    let outlook = match tally.at_risk() {
        n_at_risk @ 1.. => format!("in a registry outage, {} would fail", count(n_at_risk, "image")),
        0 if is_partial => "not all images could be listed".to_owned(),
        0 if tally.images == 0 => return "none is cached yet; an image is cached at its first pull".to_owned(),
        0 if tally.unknown > 0 => format!("in a registry outage, {} might fail", count(tally.unknown, "image")),
        0 if proxies.and_then(Proxies::caveat).is_some() => "in a registry outage, some pulls might fail".to_owned(),
        0 if tally.older > 0 => format!("a registry outage would give {} an older version", tally.older),
        0 if n_cached == 1 => "it would survive a registry outage".to_owned(),
        0 => "all would survive a registry outage".to_owned(),
    };
    let at_least = if is_partial { "at least " } else { "" };
    format!("{at_least}{n_cached} cached; {outlook}")
}

/// Says which source registries fail, and how the pulls of the last hour have fared.
pub(super) fn registries(status: &ClusterStatus, traffic: &ClusterTraffic) -> String {
    let all = sources::list(status, traffic, &Catalog::default());
    let down: Vec<&Source> = all
        .iter()
        .filter(|source| source.state <= SourceState::Failing)
        .collect();
    let state = match down[..] {
        [] => match status.sources.len() {
            0 => "no known failure".to_owned(),
            1 => "1 repository fails".to_owned(),
            n_failing => format!("{n_failing} repositories fail"),
        },
        [source] => {
            let is_short = source.registry.len() <= HOST_CHARS_MAX;
            let name = if is_short { &source.registry } else { "1 registry" };
            let verb = if source.state == SourceState::RateLimited {
                "is limiting"
            } else {
                "fails"
            };
            format!("{name} {verb}")
        }
        _ => format!("{} registries fail", down.len()),
    };
    match (traffic.total.stale, traffic.total.failed) {
        (0, 0) => state,
        (n_rescued, n_failed) => format!(
            "{state}; last hour: {} rescued, {n_failed} failed",
            count(n_rescued, "pull")
        ),
    }
}
