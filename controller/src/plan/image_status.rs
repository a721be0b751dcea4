//! The status of a CachedImage: the state of its image in the cache, its users and its expiry.

mod outlook;
mod source;

use std::collections::BTreeSet;
use std::time::Duration;

use jiff::Timestamp;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{Condition, Time};
use kube::{Resource, ResourceExt};
use proto::reason::Reason;
use proto::v1::{ImagePhase, ImageState};
use reports::images::{Cause, Outlook};

use super::View;
use super::action::Action;
use super::condition::{Finding, condition};
use super::expiry::Expiry;
use super::not_rewritten::not_rewritten;
use super::usage::{ImageUse, PODS_NAMED_MAX};
use crate::crd::{CachedImage, CachedImageStatus, PodName, Prefetch, UsedBy, WorkloadName};
use crate::image::Image;
use crate::kubernetes::events::Notice;
use crate::state::is_deleting;

/// Minimum time between two writes if only timestamps changed: every pull may change them.
const TIMES_INTERVAL: Duration = Duration::from_secs(10 * 60);
/// Minimum time between two writes if only the pods changed, unless the first pod is added or the last one removed.
const PODS_INTERVAL: Duration = Duration::from_secs(60);
/// Replaces `PODS_INTERVAL` if an image has more pods than a status names, because then often only the count changes.
const COUNT_INTERVAL: Duration = Duration::from_secs(10 * 60);

pub(super) fn plan(view: &View<'_>) -> Vec<Action> {
    let readable = view.objects().filter_map(|(image, object)| one(view, image, object));
    let unreadable = view
        .state
        .images
        .unreadable()
        .filter_map(|object| unreadable(view, object));
    readable.chain(unreadable).collect()
}

fn one(view: &View<'_>, image: &Image, object: &CachedImage) -> Option<Action> {
    let before = object.status.clone().unwrap_or_default();
    let mut after = before.clone();
    if view.state.pods.is_synced() {
        after.used_by = Some(used_by(view.usage.get(image)));
        let not_rewritten = || not_rewritten(&view.state.pods, image, &view.policy.ignored_namespaces);
        after.not_rewritten = view.policy.rewrites.then(not_rewritten).flatten();
    }
    if let Some(expiry) = Expiry::of(view, image, object) {
        after.unused_since = expiry.unused_since.map(Time);
        after.expires_at = expiry.at.map(Time);
    }
    if view.state.image_states.is_synced() {
        match view.state.image_states.get(image) {
            Some(state) => copy_image_state(state, &mut after),
            None => clear_image_state(&mut after),
        }
        let findings = findings(image, view.state.image_states.get(image), &after);
        after.conditions = conditions(findings, &before, object, view.now);
    }
    let outlook = match outlook::finding(view, image, &after) {
        Some(finding) => Some(condition(
            finding,
            &before.conditions,
            object.meta().generation,
            view.now,
        )),
        None => before.conditions.iter().find(|one| is_outlook(one)).cloned(),
    };
    after.conditions.retain(|one| !is_outlook(one));
    after.conditions.extend(outlook);
    after.is_cached.get_or_insert(false);
    let is_current = view.state.image_states.is_synced();
    if is_current || is_deleting(object) || after.phase.is_none() {
        after.phase = Some(phase(object, view.state.image_states.get(image)).to_owned());
    }
    let last_write = view.state.status_written_at.get(&object.name_any());
    let count = after.used_by.as_ref().map_or(0, |users| users.count);
    let has_many_pods = usize::try_from(count).is_ok_and(|count| count > PODS_NAMED_MAX);
    let interval = if has_many_pods && reasons(&before) == reasons(&after) {
        COUNT_INTERVAL
    } else {
        PODS_INTERVAL
    };
    let is_recent = last_write.is_some_and(|last_write| view.now.duration_since(*last_write).unsigned_abs() < interval);
    let is_due = worth_writing(&before, &after) && !(is_recent && can_wait(&before, &after));
    is_due.then(|| Action::ImageStatus {
        name: object.name_any(),
        uid: object.uid().unwrap_or_default(),
        notices: notices(image, &before, &after, view.state.image_states.get(image)),
        status: Box::new(after),
    })
}

fn unreadable(view: &View<'_>, object: &CachedImage) -> Option<Action> {
    let before = object.status.clone().unwrap_or_default();
    let ready = Finding {
        kind: "Ready",
        holds: Some(false),
        reason: "InvalidImage",
        message: format!(
            "{:?} is not a valid image reference; correct spec.sourceImage",
            object.spec.source_image
        ),
    };
    let after = CachedImageStatus {
        phase: Some("ErrImagePull".to_owned()),
        is_cached: Some(false),
        used_by: Some(UsedBy::default()),
        conditions: conditions(vec![ready], &before, object, view.now),
        ..CachedImageStatus::default()
    };
    (before != after).then(|| Action::ImageStatus {
        name: object.name_any(),
        uid: object.uid().unwrap_or_default(),
        status: Box::new(after),
        notices: Vec::new(),
    })
}

fn used_by(used: Option<&ImageUse>) -> UsedBy {
    let Some(used) = used else { return UsedBy::default() };
    let pods = used.pods.iter().map(|pod| PodName {
        namespaced_name: pod.to_string(),
    });
    let workloads = used.workloads.iter().map(|workload| WorkloadName {
        kind: workload.kind.as_str().to_owned(),
        namespaced_name: format!("{}/{}", workload.namespace, workload.name),
    });
    let prefetches = used.prefetches.iter().map(|name| WorkloadName {
        kind: Prefetch::kind(&()).into_owned(),
        namespaced_name: name.clone(),
    });
    UsedBy {
        pods: pods.collect(),
        workloads: workloads.chain(prefetches).collect(),
        count: i64::try_from(used.count).unwrap_or(i64::MAX),
    }
}

fn copy_image_state(state: &ImageState, status: &mut CachedImageStatus) {
    status.is_cached = Some(is_cached(state));
    status.digest = hexadecimal(&state.digest);
    status.upstream_digest = hexadecimal(&state.source_digest);
    let digests = status.digest.as_ref().zip(status.upstream_digest.as_ref());
    // A digest from before the source became unavailable does not describe its present state.
    let is_current = digests.filter(|_| !state.stale && !state.frozen);
    status.up_to_date = is_current.map(|(served, source)| served == source);
    status.available_upstream = (state.checked_at_ms > 0 || state.stale).then_some(!state.stale);
    status.tag = source::tag_status(state);
    status.last_sync = time(state.checked_at_ms);
    status.last_seen_upstream = time(state.seen_at_source_ms);
    status.last_successful_pull = time(state.completed_at_ms);
    status.copies =
        (state.copies_wanted > 0).then(|| format!("{}/{}", state.copies.min(state.copies_wanted), state.copies_wanted));
}

/// Marks the image as not cached, because the cache does not have it. v1 continued to report such images as cached.
fn clear_image_state(status: &mut CachedImageStatus) {
    status.is_cached = Some(false);
    status.digest = None;
    status.up_to_date = None;
    status.copies = None;
    status.tag = None;
}

pub(super) fn is_cached(state: &ImageState) -> bool {
    matches!(state.phase(), ImagePhase::Complete | ImagePhase::Ready)
}

fn phase(object: &CachedImage, state: Option<&ImageState>) -> &'static str {
    if is_deleting(object) {
        return "Terminating";
    }
    match state.map(ImageState::phase) {
        None | Some(ImagePhase::Unspecified | ImagePhase::Known | ImagePhase::Complete) => "Synchronizing",
        Some(ImagePhase::Filling | ImagePhase::Lost) => "Pulling",
        Some(ImagePhase::Ready) => "Ready",
        Some(ImagePhase::Failed) => "ErrImagePull",
    }
}

fn findings(image: &Image, state: Option<&ImageState>, status: &CachedImageStatus) -> Vec<Finding> {
    let (ready, cached) = match state {
        None => (
            ("Synchronizing", format!("the cache does not know {image} yet")),
            "NotCached",
        ),
        Some(state) => (
            ready_reason(state, status),
            if is_cached(state) { "Cached" } else { "NotCached" },
        ),
    };
    let finding = |kind, holds, reason, message| Finding {
        kind,
        holds,
        reason,
        message,
    };
    let is_ready = state.is_some_and(|state| state.phase() == ImagePhase::Ready);
    let is_cached = status.is_cached.unwrap_or_default();
    let served = status
        .digest
        .as_deref()
        .filter(|_| ready.0 != Cause::Recalled.name())
        .map_or(String::new(), |digest| format!("sha256:{digest} is served"));
    let always = [
        finding("Ready", Some(is_ready), ready.0, ready.1),
        finding("Cached", Some(is_cached), cached, served),
        source::up_to_date(status, state),
    ];
    always.into_iter().chain(source::only_copy(state)).collect()
}

fn ready_reason(state: &ImageState, status: &CachedImageStatus) -> (&'static str, String) {
    let has_other_remedy = [
        Reason::NoSpace,
        Reason::NoCredentials,
        Reason::UnusableCredentials,
        Reason::ObjectStoreDown,
    ]
    .iter()
    .any(|reason| reason.is_in(&state.error));
    let has_pods = status.used_by.as_ref().is_some_and(|users| users.count > 0);
    let copies = format!("{} of {} replicas", state.copies, state.copies_wanted);
    match state.phase() {
        ImagePhase::Unspecified | ImagePhase::Known => ("Synchronizing", "waiting to be pulled".to_owned()),
        ImagePhase::Filling => ("Pulling", "being pulled".to_owned()),
        ImagePhase::Complete => ("Copying", copies),
        ImagePhase::Ready => ("Ready", copies),
        ImagePhase::Lost => ("Lost", "some blobs were lost and are being pulled again".to_owned()),
        ImagePhase::Failed if Reason::Recalled.is_in(&state.error) => (Cause::Recalled.name(), one_line(&state.error)),
        ImagePhase::Failed if has_pods && !has_other_remedy => (
            "ErrImagePull",
            format!(
                "{}; if a node still has it, see kubectl kuik rescue",
                one_line(&state.error)
            ),
        ),
        ImagePhase::Failed => ("ErrImagePull", one_line(&state.error)),
    }
}

fn conditions(
    findings: Vec<Finding>,
    before: &CachedImageStatus,
    object: &CachedImage,
    now: Timestamp,
) -> Vec<Condition> {
    let generation = object.meta().generation;
    let conditions = findings
        .into_iter()
        .map(|finding| condition(finding, &before.conditions, generation, now));
    conditions.collect()
}

fn notices(
    image: &Image,
    before: &CachedImageStatus,
    after: &CachedImageStatus,
    state: Option<&ImageState>,
) -> Vec<Notice> {
    let mut notices = Vec::new();
    let phase = after.phase.as_deref().filter(|_| before.phase != after.phase);
    let error = state.map(|state| one_line(&state.error)).unwrap_or_default();
    if Reason::Recalled.is_in(&error) {
        let is_new = !before.conditions.iter().any(|one| one.reason == Cause::Recalled.name());
        return Vec::from_iter(is_new.then(|| Notice::warning("Recalled", format!("{image}: {error}"))));
    }
    match phase {
        Some("Pulling") => notices.push(Notice::normal("Caching", format!("pulling {image} into the cache"))),
        Some("ErrImagePull") => notices.push(Notice::warning(
            "CacheFailed",
            format!("{image} cannot be pulled: {error}"),
        )),
        _ => {}
    }
    if after.is_cached == Some(true) && before.is_cached != Some(true) {
        notices.push(Notice::normal("Cached", format!("{image} is in the cache")));
    }
    if after.is_cached == Some(false) && before.is_cached == Some(true) && !Reason::ObjectStoreDown.is_in(&error) {
        notices.push(Notice::warning(
            "Lost",
            format!("{image} is no longer in the cache and is being pulled again"),
        ));
    }
    if let Some(expires) = after.expires_at.as_ref().filter(|_| before.expires_at.is_none()) {
        let text = format!("{image} is unused and expires at {}", expires.0);
        notices.push(Notice::normal("Expiring", text));
    }
    notices.extend(serving(image, before, after, &error));
    notices.extend(source::notices(image, before, after));
    notices
}

/// Reports the served digest of a tag, when it changes, becomes stale or is current again.
fn serving(image: &Image, before: &CachedImageStatus, after: &CachedImageStatus, error: &str) -> Option<Notice> {
    let digest = after.digest.as_ref()?;
    let stale = after.available_upstream == Some(false);
    let was_stale = before.available_upstream == Some(false);
    if (before.digest == after.digest && stale == was_stale) || after.only_copy().is_some() {
        return None;
    }
    Some(if stale {
        let why = if error.is_empty() {
            "its source registry is unavailable"
        } else {
            error
        };
        Notice::warning(
            "ServingStale",
            format!("{image} serves sha256:{digest}, which may be stale: {why}"),
        )
    } else {
        Notice::normal("Serving", format!("{image} serves sha256:{digest}"))
    })
}

/// Returns the reasons for which pods do not pull the image through the cache.
fn reasons(status: &CachedImageStatus) -> BTreeSet<&str> {
    let reasons = status.not_rewritten.iter().flat_map(|pods| &pods.reasons);
    reasons.map(|reason| reason.reason.as_str()).collect()
}

/// Whether a change may wait for the interval between two writes. The CRD of an earlier release drops the field `tag`,
/// which would otherwise be written again and again.
fn can_wait(before: &CachedImageStatus, after: &CachedImageStatus) -> bool {
    let after = CachedImageStatus {
        tag: after.tag.clone().filter(|_| before.tag.is_some()),
        ..after.clone()
    };
    !worth_writing(before, &after) || is_about_other_pods(before, &after)
}

fn is_outlook(condition: &Condition) -> bool {
    condition.type_ == Outlook::CONDITION
}

/// Whether only the pods that use the image changed.
fn is_about_other_pods(before: &CachedImageStatus, after: &CachedImageStatus) -> bool {
    let (Some(users_before), Some(users_after)) = (&before.used_by, &after.used_by) else {
        return false;
    };
    let mut with_pods_of_before = CachedImageStatus {
        used_by: Some(UsedBy {
            pods: users_before.pods.clone(),
            count: users_before.count,
            ..users_after.clone()
        }),
        not_rewritten: before.not_rewritten.clone(),
        ..after.clone()
    };
    // Short-lived pods may change the outlook all the time. A warning is written at once, but its end can wait.
    let is_of_pods = |one: &&Condition| is_outlook(one) && one.reason == Cause::NotRewritten.name();
    let mut conditions = with_pods_of_before.conditions.iter_mut();
    if let Some(warning) = before.conditions.iter().find(is_of_pods)
        && let Some(served) = conditions.find(|one| is_outlook(one) && one.status == "True")
    {
        served.clone_from(warning);
    }
    users_before.count > 0 && users_after.count > 0 && !worth_writing(before, &with_pods_of_before)
}

fn worth_writing(before: &CachedImageStatus, after: &CachedImageStatus) -> bool {
    let without_times = |status: &CachedImageStatus| CachedImageStatus {
        last_sync: None,
        last_seen_upstream: None,
        ..status.clone()
    };
    if without_times(before) != without_times(after) {
        return true;
    }
    let moved = |before: &Option<Time>, after: &Option<Time>| match (before, after) {
        (Some(before), Some(after)) => after.0.duration_since(before.0).unsigned_abs() >= TIMES_INTERVAL,
        (before, after) => before.is_some() != after.is_some(),
    };
    moved(&before.last_sync, &after.last_sync) || moved(&before.last_seen_upstream, &after.last_seen_upstream)
}

fn hexadecimal(digest: &str) -> Option<String> {
    let hexadecimal = digest.split_once(':').map_or(digest, |(_, hexadecimal)| hexadecimal);
    (!hexadecimal.is_empty()).then(|| hexadecimal.to_owned())
}

/// Converts to whole seconds, as Kubernetes stores times.
fn time(milliseconds: u64) -> Option<Time> {
    let seconds = i64::try_from(milliseconds / 1000).ok().filter(|seconds| *seconds > 0)?;
    Timestamp::from_second(seconds).ok().map(Time)
}

/// Makes one line of a source's error message, and limits its length.
fn one_line(text: &str) -> String {
    const CHARS_MAX: usize = 300;
    text.chars()
        .map(|c| if c.is_control() { ' ' } else { c })
        .take(CHARS_MAX)
        .collect()
}
