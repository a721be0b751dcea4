//! The status of a Prefetch, and the events about its changes.

use std::time::Duration;

use jiff::Timestamp;
use kube::ResourceExt;
use proto::prefetch::{
    IMAGES_MAX, PHASE_DISABLED, PHASE_INCOMPLETE, PHASE_INVALID_SPEC, PHASE_PAUSED, PHASE_PULLING, PHASE_READY,
    REASON_NO_NODES, REASON_PREFETCHED,
};
use reports::prefetches::REASON_LAYERS_ONLY;
use reports::text::count;

use super::lack::PrefetchView;
use super::survey::Survey;
use crate::crd::{Prefetch, PrefetchStatus, PrefetchedImage};
use crate::image::Image;
use crate::kubernetes::events::Notice;
use crate::plan::action::{Action, PrefetchAction};
use crate::plan::condition::{Finding, condition};
use crate::state::State;
use crate::state::prefetch::{PREFETCHES_MAX, Reason};

/// Maximum number of invalid fields in a message.
const PROBLEMS_NAMED_MAX: usize = 5;
/// If only the progress has changed, a status is written at most once a second, plus a second for this many nodes.
const NODES_PER_SECOND: u64 = 500;

/// Returns the action that writes the status of a valid Prefetch, if that is due.
pub(super) fn of_active(view: &PrefetchView<'_>, survey: Survey) -> Option<Action> {
    let (phase, reason, message) = verdict(view, &survey);
    let status = PrefetchStatus {
        ready: Some(format!("{}/{}", survey.n_ready, survey.n_nodes)),
        image_count: survey.images.len().try_into().ok(),
        images: survey.images,
        ..base(view.object, phase, reason, message.clone(), view.now)
    };
    let before = view.object.status.clone().unwrap_or_default();
    let has_new_verdict = headline(&before) != headline(&status);
    let was_named = |reason: Reason| {
        let mut missing = before.images.iter().flat_map(|image| &image.missing);
        missing.any(|missing| missing.reason == reason.name()) || headline(&before).2 == Some(reason.name())
    };
    let is_named = |reason: Reason| {
        status
            .images
            .iter()
            .flat_map(|image| &image.missing)
            .any(|one| one.reason == reason.name())
    };
    let problems = survey
        .reasons
        .iter()
        .filter(|(reason, _)| reason.is_problem() && is_named(**reason) && !was_named(**reason));
    let mut notices: Vec<Notice> = problems
        .map(|(reason, (n_nodes, example))| problem_notice(*reason, *n_nodes, example))
        .collect();
    if before.phase.as_deref() != Some(phase) {
        let work = format!(
            "{} on {}",
            count(status.images.len() as u64, "image"),
            count(survey.n_nodes, "node")
        );
        match phase {
            PHASE_PULLING => notices.insert(0, Notice::normal("Prefetching", format!("prefetching {work}"))),
            PHASE_READY => notices.push(Notice::normal("Prefetched", format!("prefetched {work}"))),
            _ => {}
        }
    }
    let written_at = view.state.prefetches.status_written_at.get(&view.wanted.name);
    let pause = Duration::from_secs(1 + survey.n_nodes / NODES_PER_SECOND);
    let is_recent = written_at.is_some_and(|at| view.now.duration_since(*at).unsigned_abs() < pause);
    write(view.object, status, notices).filter(|_| has_new_verdict || !is_recent)
}

/// Returns the actions that write the statuses of the Prefetches for which nothing can be done.
pub(super) fn of_inactive(state: &State, now: Timestamp) -> impl Iterator<Item = Action> {
    state.prefetches.objects().filter_map(move |(object, settings)| {
        let is_current = object.status.as_ref().is_some_and(|status| {
            status.observed_generation == object.metadata.generation && status.phase.as_deref() != Some(PHASE_DISABLED)
        });
        let (phase, reason, message) = match settings {
            Err(problems) => {
                let problems: Vec<String> = problems
                    .iter()
                    .take(PROBLEMS_NAMED_MAX)
                    .map(ToString::to_string)
                    .collect();
                (PHASE_INVALID_SPEC, PHASE_INVALID_SPEC, problems.join("; "))
            }
            Ok(_) if !state.prefetches.is_enabled => {
                let message = "prefetching is off: set prefetch.enabled=true in your values (docs/guides/upgrade.md)";
                (PHASE_DISABLED, PHASE_DISABLED, message.to_owned())
            }
            Ok(_) if state.prefetches.excess.contains(&object.name_any()) => {
                let message = format!("only the oldest {PREFETCHES_MAX} Prefetches are executed: delete or merge some");
                (PHASE_INCOMPLETE, "TooManyPrefetches", message)
            }
            // The status of a previous leader stays until this leader knows better.
            Ok(_) if state.is_synced() || is_current => return None,
            Ok(_) => (
                PHASE_PULLING,
                Reason::Queued.name(),
                "waiting for the cache nodes and the API server".to_owned(),
            ),
        };
        let notices = (phase != PHASE_PULLING).then(|| Notice::warning(reason, &message));
        let mut status = base(object, phase, reason, message, now);
        if phase == PHASE_INVALID_SPEC && state.prefetches.is_enabled {
            // The webhook needs them while the cache is down.
            let images = object.status.iter().flat_map(|before| &before.images);
            status.images = images.filter(|image| is_still_served(state, image)).cloned().collect();
        }
        write(object, status, notices.into_iter().collect())
    })
}

/// Whether the cache still serves an image to all namespaces as an earlier status says, as far as is known.
fn is_still_served(state: &State, before: &PrefetchedImage) -> bool {
    let Ok(image) = Image::parse(&before.image) else {
        return false;
    };
    let cached = state.image_states.get(&image);
    !state.is_private(&image)
        && cached.is_none_or(|cached| cached.frozen == before.frozen && Some(&cached.digest) == before.digest.as_ref())
}

/// Returns the phase, and the reason and the message of the condition Ready.
fn verdict(view: &PrefetchView<'_>, survey: &Survey) -> (&'static str, &'static str, String) {
    let (n_images, n_left_out) = (survey.images.len(), view.wanted.n_left_out);
    let lacking = |reason: Reason, example: &str| {
        let message = match survey.n_nodes - survey.n_ready {
            0 => example.to_owned(),
            n => format!(
                "images are missing on {n} of {}; {example}",
                count(survey.n_nodes, "node")
            ),
        };
        (reason.name(), message)
    };
    let all_keep_their_names = || view.wanted.images.iter().all(|one| view.state.keeps_name(&one.image));
    let (reason, message) = match survey.reasons.first_key_value() {
        _ if n_images == 0 => (
            "NoImages",
            "no workload is selected, except in ignored namespaces".to_owned(),
        ),
        _ if survey.n_nodes == 0 => (REASON_NO_NODES, "no schedulable Linux node is selected".to_owned()),
        Some((reason, (_, example))) => lacking(*reason, example),
        None if n_left_out > 0 => {
            let message = format!(
                "{n_left_out} more than {IMAGES_MAX} images are selected, and not prefetched: split the Prefetch"
            );
            ("TooManyImages", message)
        }
        None if view.state.prefetches.is_mirror_mode && !all_keep_their_names() => (
            REASON_LAYERS_ONLY,
            "all nodes have all layers, but in mirror mode a pod does not find an image that is private or may \
             bypass the mirror: it pulls the manifest, or starts the image that its node had before; set mode to both"
                .to_owned(),
        ),
        None => (REASON_PREFETCHED, "all nodes have all images".to_owned()),
    };
    let phase = match reason {
        _ if view.wanted.settings.is_paused => PHASE_PAUSED,
        REASON_PREFETCHED => PHASE_READY,
        _ if survey.is_in_progress => PHASE_PULLING,
        _ => PHASE_INCOMPLETE,
    };
    (phase, reason, message)
}

fn problem_notice(reason: Reason, n_nodes: u64, example: &str) -> Notice {
    let event = if reason == Reason::NoRoom {
        "NoRoom"
    } else {
        "PrefetchFailed"
    };
    Notice::warning(
        event,
        format!("{} for {}; {example}", reason.name(), count(n_nodes, "node")),
    )
}

/// Returns the parts of a status whose change is written at once.
fn headline(status: &PrefetchStatus) -> (Option<i64>, Option<&str>, Option<&str>) {
    let reason = status.conditions.first().map(|condition| condition.reason.as_str());
    // Nodes alternate between these two all the time.
    let reason = reason.filter(|reason| ![Reason::Pulling.name(), Reason::Queued.name()].contains(reason));
    (status.observed_generation, status.phase.as_deref(), reason)
}

/// Returns a status with only its phase and its condition.
fn base(object: &Prefetch, phase: &str, reason: &'static str, message: String, now: Timestamp) -> PrefetchStatus {
    let before = object.status.as_ref();
    let ready = Finding {
        kind: "Ready",
        holds: Some(reason == REASON_PREFETCHED),
        reason,
        message,
    };
    let conditions = before.map_or(&[][..], |before| &before.conditions);
    PrefetchStatus {
        phase: Some(phase.to_owned()),
        observed_generation: object.metadata.generation,
        last_refresh: before.and_then(|before| before.last_refresh.clone()),
        conditions: vec![condition(ready, conditions, object.metadata.generation, now)],
        ..PrefetchStatus::default()
    }
}

fn write(object: &Prefetch, status: PrefetchStatus, notices: Vec<Notice>) -> Option<Action> {
    (object.status.as_ref() != Some(&status)).then(|| {
        Action::Prefetch(PrefetchAction::Status {
            name: object.name_any(),
            uid: object.uid().unwrap_or_default(),
            status: Box::new(PrefetchStatus {
                last_refresh: None,
                ..status
            }),
            notices,
        })
    })
}
