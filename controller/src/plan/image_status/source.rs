//! The parts of a CachedImage's status about its source registry: whether the cache serves the registry's image, which
//! rules hold a newer image back, and whether the cache has the only copy.

use proto::irreplaceable::MAY_BE_MALICIOUS;
use proto::report::OnlyCopyReason;
use proto::tag_rules::{OVERDUE, REASON_OVERDUE};
use proto::v1::{ImageState, ServedDigest};

use super::{one_line, time};
use crate::crd::{CachedImageStatus, TagStatus, TagVersion};
use crate::image::Image;
use crate::kubernetes::events::Notice;
use crate::plan::condition::Finding;

/// Returns the history and the rules of a tag, if there is more to say than its digest.
pub(super) fn tag_status(state: &ImageState) -> Option<TagStatus> {
    let text = |text: &String| (!text.is_empty()).then(|| text.clone());
    let version = |served: &ServedDigest| TagVersion {
        digest: served.digest.clone(),
        since: time(served.since_ms),
        cached: served.cached,
    };
    let tag = TagStatus {
        versions: state.served.iter().map(version).collect(),
        frozen: state.frozen,
        freshness: text(&state.freshness),
        cool_down: text(&state.cool_down),
        held_back: text(&state.source_digest).filter(|_| state.held_back),
        held_back_until: time(state.held_back_until_ms),
    };
    (tag.versions.len() > 1 || tag.frozen || tag.freshness.is_some() || tag.cool_down.is_some()).then_some(tag)
}

pub(super) fn up_to_date(status: &CachedImageStatus, state: Option<&ImageState>) -> Finding {
    let (holds, reason, message) = match (state, status.up_to_date) {
        (Some(state), _) if state.frozen => (None, "Frozen", "kubectl kuik unfreeze ends the freeze".to_owned()),
        (Some(state), _) if state.offline => (None, "Offline", "kuik never contacts its registry".to_owned()),
        (Some(state), _) if state.overdue => (Some(false), REASON_OVERDUE, OVERDUE.to_owned()),
        (Some(state), _) if state.stale => match state.only_copy() {
            Some(reason) => (None, reason.name(), reason.explanation().to_owned()),
            None => (None, "SourceUnavailable", one_line(&state.error)),
        },
        (Some(state), _) if state.held_back => (Some(false), "CoolingDown", cooling_down(state)),
        (_, Some(true)) => (Some(true), "UpToDate", String::new()),
        (_, Some(false)) => {
            let message = "the source registry has a different digest, which is being pulled";
            (Some(false), "Outdated", message.to_owned())
        }
        (_, None) => (None, "NotChecked", String::new()),
    };
    Finding {
        kind: "UpToDate",
        holds,
        reason,
        message,
    }
}

fn cooling_down(state: &ImageState) -> String {
    let until = time(state.held_back_until_ms).map_or_else(|| "its cool-down".to_owned(), |until| until.0.to_string());
    let digest = &state.source_digest;
    format!("the tag has moved to {digest}, which is served if the source registry still has it after {until}")
}

/// Returns the condition that the cache has the only copy, while it has.
pub(super) fn only_copy(state: Option<&ImageState>) -> Option<Finding> {
    let reason = state?.only_copy()?;
    Some(Finding {
        kind: OnlyCopyReason::CONDITION,
        holds: Some(true),
        reason: reason.name(),
        message: format!("the cache has the only copy: {}", reason.explanation()),
    })
}

/// Reports that the cache has the only copy, that it no longer has, and what the rules do to the tag.
pub(super) fn notices(image: &Image, before: &CachedImageStatus, after: &CachedImageStatus) -> Vec<Notice> {
    let mut notices = Vec::new();
    match (before.only_copy(), after.only_copy()) {
        (before, Some(reason)) if before != Some(reason) => {
            let why = reason.explanation();
            let text = format!(
                "the cache has the only copy of {image}: {why}. {MAY_BE_MALICIOUS}. Otherwise push it again, or use another image"
            );
            notices.push(Notice::warning(reason.name(), text));
        }
        (Some(_), None) if after.available_upstream != Some(false) && after.is_cached == Some(true) => {
            notices.push(Notice::normal(
                "BackAtSource",
                format!("the source registry provides {image} again"),
            ));
        }
        _ => {}
    }
    // A status without this field may also come from a CRD of an earlier release, which drops the field.
    let (Some(before), after) = (&before.tag, after.tag.clone().unwrap_or_default()) else {
        return notices;
    };
    if let Some(digest) = after
        .held_back
        .filter(|digest| !after.frozen && before.held_back.as_ref() != Some(digest))
    {
        let text = format!("{image} has moved to {digest}, which is held back until its cool-down ends");
        notices.push(Notice::normal("CoolingDown", text));
    }
    notices
}
