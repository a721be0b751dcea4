//! Metrics of the controller. Names are those of kube-image-keeper v1 where it had the metric.

use std::collections::BTreeMap;

use jiff::Timestamp;
use metrics::{counter, gauge, histogram};
use proto::report::OnlyCopyReason;
use proto::tag_rules::REASON_OVERDUE;
use reports::images::{Cause, Outlook};

use crate::image::Image;
use crate::kubernetes::events::Notice;
use crate::plan::prefetch::Pairs;
use crate::state::State;
use crate::state::prefetch::Ended;

const CERTIFICATE_END: &str = "kube_image_keeper_controller_certificate_not_after_timestamp";
const CACHED_IMAGES: &str = "kube_image_keeper_controller_cached_images";
const REPOSITORIES: &str = "kube_image_keeper_controller_repositories";
const IMAGES_IN_USE: &str = "kube_image_keeper_controller_images_in_use";
const OVERDUE_TAGS: &str = "kube_image_keeper_controller_overdue_tags";
const ONLY_COPIES: &str = "kube_image_keeper_controller_only_copies";
const ACTIONS_FAILED: &str = "kube_image_keeper_controller_actions_failed_total";
const CONTAINERS: &str = "kube_image_keeper_controller_containers_with_cached_image";
const CACHING_REQUEST: &str = "kube_image_keeper_controller_image_caching_request";
const PUT_IN_CACHE: &str = "kube_image_keeper_controller_image_put_in_cache_total";
const REMOVED_FROM_CACHE: &str = "kube_image_keeper_controller_image_removed_from_cache_total";
const EVENTS_LEFT_OUT: &str = "kube_image_keeper_controller_events_left_out_total";
const RESTORED: &str = "kube_image_keeper_controller_pods_restored_total";
const UNTAINTED: &str = "kube_image_keeper_controller_startup_taints_removed_total";
const PREFETCH_IMAGES: &str = "kube_image_keeper_controller_prefetch_images";
const PREFETCH_PULLS: &str = "kube_image_keeper_controller_prefetch_pulls_total";
const PREFETCH_POD_SECONDS: &str = "kube_image_keeper_controller_prefetch_pod_seconds";
const IS_LEADER: &str = "kube_image_keeper_controller_is_leader";
const WITHOUT_VOLUMES: &str = "kube_image_keeper_controller_cache_without_volumes";
const UP: &str = "kube_image_keeper_controller_up";
const BUILD_INFO: &str = "kube_image_keeper_controller_build_info";

/// Reports that the controller is up, and its version.
pub(crate) fn started() {
    gauge!(UP).set(1.0);
    gauge!(BUILD_INFO, "version" => env!("CARGO_PKG_VERSION")).set(1.0);
    gauge!(IS_LEADER).set(0.0);
    // Start counters at 0, so that a rate over them is 0 and not absent.
    counter!(PUT_IN_CACHE).absolute(0);
    counter!(REMOVED_FROM_CACHE).absolute(0);
    counter!(RESTORED).absolute(0);
    counter!(UNTAINTED, "outcome" => "complete").absolute(0);
    counter!(UNTAINTED, "outcome" => "incomplete").absolute(0);
    counter!(ACTIONS_FAILED).absolute(0);
    counter!(EVENTS_LEFT_OUT).absolute(0);
}

/// Reports whether this controller is the leader.
pub(crate) fn leads(leads: bool) {
    gauge!(IS_LEADER).set(f64::from(u8::from(leads)));
}

/// Reports whether the cache nodes run without volumes although nobody chose that, for an alert.
pub(crate) fn without_volumes(is_so: bool) {
    gauge!(WITHOUT_VOLUMES).set(f64::from(u8::from(is_so)));
}

/// Reports when the certificate in a Secret expires, for an alert.
pub(crate) fn certificate_end(secret: &str, end: Option<Timestamp>) {
    // Seconds since 1970 are exact in a double for the next hundred million years.
    #[expect(clippy::cast_precision_loss)]
    let seconds = end.map_or(0.0, |end| end.as_second() as f64);
    gauge!(CERTIFICATE_END, "secret" => secret.to_owned()).set(seconds);
}

/// Counts an event that was dropped because too many were waiting.
pub(crate) fn event_dropped() {
    counter!(EVENTS_LEFT_OUT).increment(1);
}

/// Counts an action that failed and will be retried.
pub(crate) fn action_failed() {
    counter!(ACTIONS_FAILED).increment(1);
}

/// Counts images that were cached or could not be, from the events of a status change.
pub(crate) fn status_events(notices: &[Notice], source_image: &str) {
    let host = Image::parse(source_image)
        .map(|image| image.repository().host.to_string())
        .unwrap_or_default();
    for notice in notices {
        match notice.reason {
            "Cached" => {
                counter!(PUT_IN_CACHE).increment(1);
                counter!(CACHING_REQUEST, "successful" => "true", "upstream_registry" => host.clone()).increment(1);
            }
            "CacheFailed" => {
                counter!(CACHING_REQUEST, "successful" => "false", "upstream_registry" => host.clone()).increment(1);
            }
            _ => {}
        }
    }
}

/// Counts an image that expired and was removed.
pub(crate) fn removed() {
    counter!(REMOVED_FROM_CACHE).increment(1);
}

/// Counts a pod whose original images were restored.
pub(crate) fn restored() {
    counter!(RESTORED).increment(1);
}

/// Counts a startup taint that was removed, by whether the node had all that it waited for.
pub(crate) fn untainted(is_complete: bool) {
    counter!(UNTAINTED, "outcome" => if is_complete { "complete" } else { "incomplete" }).increment(1);
}

/// Reports the pairs of a node and an image of all Prefetches, by their state.
pub(crate) fn prefetch_images(pairs: Pairs) {
    let Pairs {
        ready,
        pulling,
        missing,
        no_room,
        failed,
    } = pairs;
    for (state, count) in [
        ("ready", ready),
        ("pulling", pulling),
        ("missing", missing),
        ("no_room", no_room),
        ("failed", failed),
    ] {
        gauge!(PREFETCH_IMAGES, "state" => state).set(count);
    }
}

/// Counts the pulls and the pods of Prefetches that have ended.
pub(crate) fn prefetches_ended(ended: &Ended) {
    counter!(PREFETCH_PULLS, "outcome" => "pulled").increment(ended.n_pulled);
    counter!(PREFETCH_PULLS, "outcome" => "failed").increment(ended.n_failed);
    ended
        .pods
        .iter()
        .for_each(|lifetime| histogram!(PREFETCH_POD_SECONDS).record(*lifetime));
}

/// All phases that have a gauge. A phase without objects reports 0.
const PHASES: [&str; 5] = ["Synchronizing", "Pulling", "ErrImagePull", "Ready", "Terminating"];

/// The phase of a Repository with an invalid setting.
const INVALID_SPEC: &str = "InvalidSpec";

/// Reports the number of CachedImages, containers and Repositories by their status.
pub(crate) fn state(state: &State) {
    let mut images: BTreeMap<(&str, bool, bool), u32> = BTreeMap::new();
    for (_, object) in state.images.iter() {
        let Some(status) = &object.status else { continue };
        let phase = known_phase(status.phase.as_deref());
        let key = (phase, status.is_cached.unwrap_or_default(), status.expires_at.is_some());
        *images.entry(key).or_default() += 1;
    }
    for phase in PHASES {
        for (cached, expiring) in [(false, false), (false, true), (true, false), (true, true)] {
            let count = images.get(&(phase, cached, expiring)).copied().unwrap_or(0);
            let (cached, expiring) = (cached.to_string(), expiring.to_string());
            gauge!(CACHED_IMAGES, "status" => phase, "cached" => cached, "expiring" => expiring).set(count);
        }
    }
    containers(state);
    repositories(state);
    only_copies(state);
    outlooks(state);
}

/// Counts the images that are in use or retained, by the reason of their outlook, and their overdue tags.
fn outlooks(state: &State) {
    let statuses = state.images.iter().filter_map(|(_, object)| object.status.as_ref());
    let in_use = statuses.filter(|status| status.unused_since.is_none());
    let mut counts: BTreeMap<&str, u32> = BTreeMap::new();
    let mut n_overdue = 0;
    for condition in in_use.flat_map(|status| &status.conditions) {
        n_overdue += u32::from(condition.reason == REASON_OVERDUE);
        if condition.type_ == Outlook::CONDITION {
            *counts.entry(&condition.reason).or_default() += 1;
        }
    }
    gauge!(OVERDUE_TAGS).set(n_overdue);
    for reason in Cause::ALL.iter().map(|cause| cause.name()).chain([Cause::NONE]) {
        gauge!(IMAGES_IN_USE, "reason" => reason).set(counts.get(reason).copied().unwrap_or(0));
    }
}

/// Counts the images that are in use or retained, and that their source registries no longer provide.
fn only_copies(state: &State) {
    let statuses = state.images.iter().filter_map(|(_, object)| object.status.as_ref());
    let in_use = statuses.filter(|status| status.unused_since.is_none());
    let reasons: Vec<OnlyCopyReason> = in_use.filter_map(|status| status.only_copy()).collect();
    for reason in OnlyCopyReason::ALL {
        let count = reasons.iter().filter(|other| **other == reason).count();
        gauge!(ONLY_COPIES, "reason" => reason.name()).set(u32::try_from(count).unwrap_or(u32::MAX));
    }
}

fn repositories(state: &State) {
    let mut counts: BTreeMap<&str, u32> = BTreeMap::new();
    for (_, object) in state.repositories.iter() {
        let phase = object.status.as_ref().and_then(|status| status.phase.as_deref());
        let phase = match phase {
            Some(INVALID_SPEC) => INVALID_SPEC,
            phase => known_phase(phase),
        };
        *counts.entry(phase).or_default() += 1;
    }
    for phase in PHASES.into_iter().chain([INVALID_SPEC]) {
        gauge!(REPOSITORIES, "status" => phase).set(counts.get(phase).copied().unwrap_or(0));
    }
}

/// Counts containers by the status of the CachedImage for their image. Containers without a CachedImage are not
/// counted.
fn containers(state: &State) {
    let mut counts: BTreeMap<(&str, bool), usize> = BTreeMap::new();
    for (image, objects) in state.images.by_image().iter() {
        let mut statuses = objects
            .keys
            .iter()
            .filter_map(|name| state.images.get(name)?.status.as_ref());
        let Some(status) = statuses.next_back() else { continue };
        let key = (
            known_phase(status.phase.as_deref()),
            status.is_cached.unwrap_or_default(),
        );
        let users = state.pods.by_image().of(image);
        *counts.entry(key).or_default() += users.map_or(0, |users| users.n_named);
    }
    for phase in PHASES {
        for cached in [false, true] {
            let count = counts.get(&(phase, cached)).copied().unwrap_or(0);
            // Exact in a double.
            #[expect(clippy::cast_precision_loss)]
            gauge!(CONTAINERS, "status" => phase, "cached" => cached.to_string()).set(count as f64);
        }
    }
}

fn known_phase(phase: Option<&str>) -> &'static str {
    PHASES
        .into_iter()
        .find(|known| Some(*known) == phase)
        .unwrap_or("Synchronizing")
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the label names of a metric in the rendered text.
    fn labels(text: &str, name: &str) -> Option<Vec<String>> {
        let line = text
            .lines()
            .find(|line| line.starts_with(&format!("{name} ")) || line.starts_with(&format!("{name}{{")))?;
        let inside = line.split_once('{').and_then(|(_, rest)| rest.split_once('}'));
        let pairs = inside.map(|(inside, _)| inside.split(',')).into_iter().flatten();
        Some(
            pairs
                .filter_map(|pair| Some(pair.split_once('=')?.0.to_owned()))
                .collect(),
        )
    }

    #[test]
    fn metrics_of_v1_exist_with_their_labels() {
        let metrics = daemon::telemetry::Metrics::install().unwrap();
        started();
        leads(true);
        state(&State::new(7439));
        status_events(
            &[Notice::normal("Cached", ""), Notice::warning("CacheFailed", "")],
            "nginx",
        );
        removed();
        let text = metrics.render();
        // Names and labels are those of v1's documentation. Only the build info has fewer labels, as there is no Go
        // version.
        let v1: [(&str, &[&str]); 9] = [
            ("build_info", &["version"]),
            ("up", &[]),
            ("is_leader", &[]),
            ("cached_images", &["status", "cached", "expiring"]),
            ("containers_with_cached_image", &["status", "cached"]),
            ("repositories", &["status"]),
            ("image_caching_request", &["successful", "upstream_registry"]),
            ("image_put_in_cache_total", &[]),
            ("image_removed_from_cache_total", &[]),
        ];
        for (name, expected) in v1 {
            let found = labels(&text, &format!("kube_image_keeper_controller_{name}"));
            let found = found.unwrap_or_else(|| panic!("no {name} in {text}"));
            assert_eq!(found, expected, "{name}");
        }
        for successful in ["true", "false"] {
            let line = format!("{CACHING_REQUEST}{{successful=\"{successful}\",upstream_registry=\"docker.io\"}} 1");
            assert!(text.contains(&line), "{line}: {text}");
        }
    }
}
