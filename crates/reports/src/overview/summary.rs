//! The second and third line of `kuik status`, about the images and the registries. Pure.
//!
//! Each line fits 80 columns with its label, unless its numbers are very large.

use std::collections::BTreeSet;

use crate::images::Catalog;
use crate::sources::{self, SourceState};
use crate::status::ClusterStatus;
use crate::text::count;
use crate::traffic::ClusterTraffic;

/// The space beside the label. A registry whose name does not fit is only counted; the lines below the table name it.
const CHARS_MAX: usize = 68;

pub(super) fn is_partial(catalog: &Catalog) -> bool {
    catalog.is_truncated || catalog.without_private
}

/// Says how many images are cached, and whether pods would get them while their registries are down. `may_bypass` says
/// that some pulls do not reach the cache, whatever their image is.
pub(super) fn images(catalog: Option<&Catalog>, may_bypass: bool) -> String {
    let Some(catalog) = catalog else {
        return "unknown, because no cache node has listed them in time".to_owned();
    };
    let tally = catalog.tally();
    let n_cached = catalog
        .rows
        .iter()
        .filter(|row| row.image.complete && !row.attached && !row.is_evidence())
        .count();
    let outlook = match tally.at_risk() {
        n_at_risk @ 1.. if is_partial(catalog) => format!("{n_at_risk} or more would fail in a registry outage"),
        n_at_risk @ 1.. => format!("in a registry outage, {} would fail", count(n_at_risk, "image")),
        0 if is_partial(catalog) => "not all images could be listed".to_owned(),
        0 if tally.images == 0 => return "none is cached yet; an image is cached at its first pull".to_owned(),
        0 if may_bypass => "in a registry outage, some pulls might fail".to_owned(),
        0 if tally.unknown > 0 => format!("in a registry outage, {} might fail", count(tally.unknown, "image")),
        0 if tally.older > 0 => format!("in a registry outage, {} would be outdated", tally.older),
        0 if n_cached == 1 => "it would survive a registry outage".to_owned(),
        0 => "all would survive a registry outage".to_owned(),
    };
    let at_least = if is_partial(catalog) { "at least " } else { "" };
    format!("{at_least}{n_cached} cached; {outlook}")
}

/// Says which source registries fail, and how the pulls of the last hour have fared.
pub(super) fn registries(status: &ClusterStatus, traffic: &ClusterTraffic) -> String {
    let pulls = match (traffic.total.stale, traffic.total.failed) {
        (0, 0) => String::new(),
        (n_rescued, n_failed) => format!("; last hour: {} rescued, {n_failed} failed", count(n_rescued, "pull")),
    };
    let mut down = sources::list(status, traffic, &Catalog::default());
    down.retain(|source| source.state <= SourceState::Failing);
    let repositories = BTreeSet::from_iter(status.sources.iter().map(|source| &source.repository));
    let (name, verb) = match (&down[..], repositories.len()) {
        ([], 0) => return format!("no known failure{pulls}"),
        ([], 1) => return format!("1 repository fails{pulls}"),
        ([], n_failing) => return format!("{n_failing} repositories fail{pulls}"),
        ([source], _) if source.state == SourceState::RateLimited => (&source.registry, "is limiting"),
        ([source], _) => (&source.registry, "fails"),
        _ => return format!("{} registries fail{pulls}", down.len()),
    };
    let named = format!("{name} {verb}{pulls}");
    if named.len() <= CHARS_MAX {
        named
    } else {
        format!("1 registry {verb}{pulls}")
    }
}

#[cfg(test)]
mod tests {
    use proto::report::{NodeStatus, SourceTrouble};

    use super::*;
    use crate::images::Tally;

    #[test]
    fn images_are_called_safe_only_if_all_are_known_to_be() {
        let line = |change: fn(&mut Tally), is_truncated, may_bypass| {
            let mut tally = Tally {
                images: 9,
                ..Tally::default()
            };
            change(&mut tally);
            let by_registry = [("a.test".to_owned(), tally)].into();
            images(
                Some(&Catalog {
                    by_registry,
                    is_truncated,
                    ..Catalog::default()
                }),
                may_bypass,
            )
        };
        for (line, expected) in [
            (line(|_| {}, false, false), "all would survive"),
            (line(|_| {}, false, true), "some pulls might fail"),
            (line(|_| {}, true, false), "at least 0 cached; not all"),
            (line(|tally| tally.bypassed = 2, false, false), "2 images would fail"),
            (line(|tally| tally.fails = 2, true, false), "2 or more would fail"),
            (line(|tally| tally.unknown = 1, false, false), "1 image might fail"),
            (line(|tally| tally.older = 1, false, false), "1 would be outdated"),
            (images(None, false), "unknown"),
        ] {
            assert!(line.contains(expected) && line.len() <= CHARS_MAX, "{line}");
        }
    }

    #[test]
    fn failing_repository_is_no_outage_and_a_long_name_does_not_break_the_line() {
        let line = |failures: &[(&str, Option<&str>)]| {
            let failure = |(cause, (registry, repository)): (u8, &(&str, Option<&str>))| SourceTrouble {
                registry: (*registry).to_owned(),
                repository: repository.map(str::to_owned),
                cause: cause.to_string(),
                kind: None,
                asked_for: None,
                failed_ms_ago: Some(1),
            };
            let sources = (0..).zip(failures).map(failure).collect();
            let result = Ok(NodeStatus {
                sources,
                ..testkit::node_status(0)
            });
            let status = crate::status::merge(vec![crate::Answer {
                node: String::new(),
                result,
            }]);
            registries(&status, &ClusterTraffic::default())
        };
        assert_eq!(line(&[("a.test", Some("a.test/app")); 2]), "1 repository fails");
        assert_eq!(line(&[("registry.gitlab.test", None)]), "registry.gitlab.test fails");
        assert_eq!(line(&[(&"long.".repeat(13), None)]), "1 registry fails");
        assert_eq!(line(&[("a.test", None), ("b.test", None)]), "2 registries fail");
    }
}
