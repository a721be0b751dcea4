//! Checks images at their source as often as a Repository requests it with `updateInterval`.

use std::collections::BTreeSet;
use std::time::Duration;

use jiff::Timestamp;
use kube::Resource;
use regex::RegexSet;

use super::View;
use super::action::Action;
use super::repository_spec::{filters, interval};
use crate::crd::Repository;
use crate::state::is_deleting;

/// Minimum interval. More frequent checks would only burden the sources: a pull also checks.
const INTERVAL_MIN: Duration = Duration::from_secs(30);

pub(super) fn plan(view: &View<'_>) -> Vec<Action> {
    if !view.state.images.is_synced() {
        return Vec::new();
    }
    let active = view.repositories().filter(|(_, object)| !is_deleting(*object));
    let due = active.filter_map(|(name, object)| Some((name, due_images(view, object)?)));
    due.map(|(name, images)| Action::Update {
        name: name.clone(),
        images,
    })
    .collect()
}

fn due_images(view: &View<'_>, object: &Repository) -> Option<Vec<String>> {
    let interval = interval(&object.spec).ok()??;
    if !is_due(object, interval, view.now) {
        return None;
    }
    // If one setting is invalid, nothing is done. The status says why.
    let filters = filters(&object.spec).ok()?;
    Some(images(view, object, &filters))
}

fn is_due(object: &Repository, interval: Duration, now: Timestamp) -> bool {
    let last = object
        .status
        .as_ref()
        .and_then(|status| status.last_update.as_ref())
        .map(|last| last.0);
    let created = object.meta().creation_timestamp.as_ref().map(|created| created.0);
    let since = last.or(created).unwrap_or(now);
    // An update in the future was recorded with a wrong clock.
    (now >= since || last.is_some()) && now.duration_since(since).unsigned_abs() >= interval.max(INTERVAL_MIN)
}

/// Returns the images of the Repository whose name, as written in the object, matches one of the filters. Without
/// filters, returns all.
fn images(view: &View<'_>, object: &Repository, filters: &RegexSet) -> Vec<String> {
    let of_it = view
        .objects()
        .filter(|(image, _)| image.repository().to_string() == object.spec.name);
    let matching = of_it.filter(|(_, image)| filters.is_empty() || filters.is_match(&image.spec.source_image));
    let once: BTreeSet<String> = matching.map(|(image, _)| image.to_string()).collect();
    once.into_iter().collect()
}
