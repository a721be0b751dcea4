//! The status of a Repository: the number and state of its images, the invalid settings in its specification, and
//! whether the cache nodes have its rules for tags.

use std::collections::BTreeMap;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition;
use kube::Resource;
use proto::reason::Reason;
use proto::tag_rules::{CONDITION_APPLIED, ONLY_FOR_PULLS};

use super::View;
use super::action::Action;
use super::condition::{Finding, condition};
use super::repository_spec::{problems, tag_problems};
use crate::crd::{CachedImage, Problem, Repository, RepositoryStatus};
use crate::kubernetes::events::Notice;
use crate::state::{RuleList, is_deleting};

/// Maximum number of invalid settings in one message.
const PROBLEMS_MAX: usize = 5;

pub(super) fn plan(view: &View<'_>) -> Vec<Action> {
    if !view.state.images.is_synced() {
        return Vec::new();
    }
    let mut images: BTreeMap<String, Vec<&CachedImage>> = BTreeMap::new();
    for (image, object) in view.objects() {
        images.entry(image.repository().to_string()).or_default().push(object);
    }
    let has_rules = view.repositories().any(|(_, object)| object.has_or_had_rules());
    let rules = has_rules.then(|| view.state.tag_rules()).flatten().unwrap_or_default();
    let repositories = view.repositories();
    let actions = repositories.filter_map(|(name, object)| {
        let of_it = images.get(&object.spec.name).map(Vec::as_slice).unwrap_or_default();
        let before = RepositoryStatus {
            last_update: None,
            ..object.status.clone().unwrap_or_default()
        };
        let mut after = status(view, object, &before, of_it);
        after.conditions.extend(rules_applied(view, object, &before, &rules));
        (before != after).then(|| Action::RepositoryStatus {
            name: name.clone(),
            notices: notice(&before, &after).into_iter().collect(),
            status: Box::new(after),
        })
    });
    actions.collect()
}

fn status(
    view: &View<'_>,
    object: &Repository,
    before: &RepositoryStatus,
    images: &[&CachedImage],
) -> RepositoryStatus {
    let in_phase = |phase: &str| {
        let matching = images.iter().filter(|image| {
            let status = image.status.as_ref();
            status.and_then(|status| status.phase.as_deref()) == Some(phase)
        });
        matching.count()
    };
    let (failed, ready) = (in_phase("ErrImagePull"), in_phase("Ready"));
    let problems = problems(&object.spec);
    let (reason, message) = if is_deleting(object) {
        ("Terminating", "being deleted".to_owned())
    } else if !problems.is_empty() {
        ("InvalidSpec", join(&problems))
    } else if failed > 0 {
        (
            "ErrImagePull",
            format!("{failed} of {} images cannot be pulled", images.len()),
        )
    } else if ready < images.len() {
        ("Pulling", format!("{ready} of {} images are ready", images.len()))
    } else {
        ("UpToDate", format!("{ready} images are ready"))
    };
    let finding = Finding {
        kind: "Ready",
        holds: Some(reason == "UpToDate"),
        reason,
        message,
    };
    let phase = if reason == "UpToDate" { "Ready" } else { reason };
    RepositoryStatus {
        images: Some(i64::try_from(images.len()).unwrap_or(i64::MAX)),
        phase: Some(phase.to_owned()),
        last_update: None,
        conditions: vec![condition(
            finding,
            &before.conditions,
            object.meta().generation,
            view.now,
        )],
    }
}

/// Returns the condition about the rules for tags. While new rules are on their way, that is the previous condition,
/// which names the previous generation.
fn rules_applied(
    view: &View<'_>,
    object: &Repository,
    before: &RepositoryStatus,
    wanted: &RuleList,
) -> Option<Condition> {
    if !object.has_or_had_rules() {
        return None;
    }
    let (sent, problems) = (&view.state.sent_rules, tag_problems(&object.spec));
    let is_applied = view.state.repositories.is_synced() && sent.is_applied(object, wanted);
    let (reason, mut message) = match &sent.error {
        _ if is_applied && problems.is_empty() => ("Applied", String::new()),
        _ if is_applied => ("InvalidSpec", format!("the other settings apply: {}", join(&problems))),
        Some(error) => ("NotAccepted", error.clone()),
        None => {
            return before
                .conditions
                .iter()
                .find(|one| one.type_ == CONDITION_APPLIED)
                .cloned();
        }
    };
    if is_applied && !view.policy.rewrites {
        let separator = if message.is_empty() { "" } else { "; " };
        message += &format!("{separator}{ONLY_FOR_PULLS} {}", Reason::OnlyForPulls);
    }
    let finding = Finding {
        kind: CONDITION_APPLIED,
        holds: Some(reason == "Applied"),
        reason,
        message,
    };
    Some(condition(
        finding,
        &before.conditions,
        object.meta().generation,
        view.now,
    ))
}

/// Reports changes of the phase, as v1 did, and invalid settings.
fn notice(before: &RepositoryStatus, after: &RepositoryStatus) -> Option<Notice> {
    let (before, (reason, message)) = (ready_condition(before), ready_condition(after)?);
    let is_new = before.is_none_or(|(before, _)| before != reason);
    match reason {
        "UpToDate" if is_new => Some(Notice::normal("UpToDate", message)),
        "Terminating" if is_new => Some(Notice::normal("Terminating", message)),
        // A different invalid value is also reported.
        "InvalidSpec" if before != Some((reason, message)) => Some(Notice::warning("InvalidSpec", message)),
        _ => None,
    }
}

/// Returns reason and message of the condition `Ready`.
fn ready_condition(status: &RepositoryStatus) -> Option<(&str, &str)> {
    let ready = status.conditions.iter().find(|one| one.type_ == "Ready")?;
    Some((ready.reason.as_str(), ready.message.as_str()))
}

fn join(problems: &[Problem]) -> String {
    let texts: Vec<String> = problems.iter().take(PROBLEMS_MAX).map(Problem::to_string).collect();
    texts.join("; ")
}
