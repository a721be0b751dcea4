//! Tells a pod that one of its containers has started from an older image than its registry has, or may have. Pure.

use std::collections::VecDeque;
use std::time::Duration;

use jiff::Timestamp;
use proto::report::OnlyCopyReason;
use proto::v1::ImageState;
use reports::text::short_digest;
use tokio::time::Instant;

use crate::image::Image;
use crate::kubernetes::events::Notice;
use crate::kubernetes::pod::{PodFacts, PodImage, PodKey, ShortDigest};
use crate::kubernetes::pod_events::PodEvent;
use crate::metrics;
use crate::state::State;

/// How long a started container is checked. Its own pull may have found that the tag is stale, and that news can arrive later.
const CHECKED_FOR: Duration = Duration::from_secs(5);
/// Maximum number of events that wait for the budget: those of ten minutes at least.
const EVENTS_MAX: usize = 5000;

#[derive(Default)]
pub(super) struct OlderImages {
    /// The containers that have just started, by their pods and positions.
    started: Vec<(PodKey, usize, Instant)>,
    events: VecDeque<PodEvent>,
}

impl OlderImages {
    /// A pod without `before` may have run for months.
    pub(super) fn observe(&mut self, key: &PodKey, before: Option<&PodFacts>, after: &PodFacts, now: Instant) {
        let pairs = before
            .into_iter()
            .flat_map(|before| before.images.iter().zip(&after.images));
        for (at, (before, after)) in pairs.enumerate() {
            if after.image_id.is_some() && after.image_id != before.image_id {
                self.started.push((key.clone(), at, now));
            }
        }
    }

    /// Checks the started containers, and returns the number of waiting events.
    pub(super) fn check(&mut self, state: &State, (now, time): (Instant, Timestamp)) -> usize {
        self.started.retain(|(key, at, since)| {
            let Some(event) = event(state, key, *at, time) else {
                return now - *since < CHECKED_FOR;
            };
            if self.events.len() == EVENTS_MAX {
                self.events.pop_front();
                metrics::event_dropped();
            }
            self.events.push_back(event);
            false
        });
        self.events.len()
    }

    pub(super) fn take(&mut self, n_max: usize) -> impl Iterator<Item = PodEvent> {
        self.events.drain(..n_max.min(self.events.len()))
    }
}

fn event(state: &State, key: &PodKey, at: usize, now: Timestamp) -> Option<PodEvent> {
    let pod = state.pods.get(key)?;
    let named = pod.images.get(at)?;
    // The webhook appends the digest of a frozen tag. Any other digest is the user's choice.
    let (tagged, pinned) = named.original.split_once('@').unzip();
    let name = tagged.unwrap_or(&named.original);
    let image = Image::parse(name)
        .ok()
        .filter(|image| state.may_know(&key.namespace, image))?;
    let cached = state.image_states.get(&image)?;
    if pinned.is_some_and(|digest| !cached.frozen || digest != cached.digest) {
        return None;
    }
    Some(PodEvent {
        notice: notice(name, named, cached)?,
        pod: key.clone(),
        uid: pod.uid.clone(),
        subject: name.to_owned(),
        at: now,
    })
}

fn notice(image: &str, named: &PodImage, cached: &ImageState) -> Option<Notice> {
    let runs = |digest: &str| named.image_id == ShortDigest::of(digest);
    // A container that is not rewritten may have pulled directly. A rewritten one may report the digest of its platform, or
    // have found the newest image on its node.
    let is_served = runs(&cached.digest) || (named.rewritten && !runs(&cached.source_digest));
    if !is_served || cached.digest.is_empty() {
        return None;
    }
    let (served, newest) = (short_digest(&cached.digest), short_digest(&cached.source_digest));
    let held_back = |text: String| Some(Notice::normal("ImageHeldBack", text));
    let (older, perhaps_older) = (
        format!("the pod got an older image of {image}"),
        format!("the pod may have got an older image of {image}"),
    );
    match cached {
        ImageState {
            frozen: true,
            held_back: true,
            ..
        } => held_back(format!(
            "{older}: the tag is frozen at {served}, and its registry has {newest}"
        )),
        ImageState { frozen: true, .. } => held_back(format!("{perhaps_older}: the tag is frozen at {served}")),
        ImageState { held_back: true, .. } => {
            let end = time(cached.held_back_until_ms).map(|end| format!(", at {end} or later"));
            let end = end.unwrap_or_default();
            held_back(format!(
                "{older}: its registry has {newest}, but the cache serves {served} until the cool-down ends{end}"
            ))
        }
        // Nobody expects an update from an offline registry, or from one that has deleted the tag.
        _ if cached.only_copy() == Some(OnlyCopyReason::Gone) => None,
        ImageState {
            stale: true,
            offline: false,
            error,
            ..
        } => {
            let since = time(cached.seen_at_source_ms).map(|at| format!(" since {at}"));
            let since = since.unwrap_or_default();
            let text = format!(
                "{perhaps_older}: the cache serves {served}, which its registry has not confirmed{since}: {error}"
            );
            Some(Notice::warning("ImageStale", text))
        }
        _ => None,
    }
}

fn time(ms: u64) -> Option<Timestamp> {
    Timestamp::from_second(i64::try_from(ms / 1000).ok().filter(|seconds| *seconds > 0)?).ok()
}
