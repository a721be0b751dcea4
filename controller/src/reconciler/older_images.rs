//! Tells a pod that one of its containers has started from an older image than its registry has, or may have. Pure.

use std::collections::VecDeque;
use std::time::Duration;

use jiff::Timestamp;
use proto::v1::ImageState;
use reports::text::short_digest;
use tokio::time::Instant;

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
    let image = named
        .image
        .as_ref()
        .filter(|image| image.is_tag() && state.may_know(&key.namespace, image))?;
    Some(PodEvent {
        notice: notice(named, state.image_states.get(image)?)?,
        pod: key.clone(),
        uid: pod.uid.clone(),
        subject: named.original.clone(),
        at: now,
    })
}

fn notice(named: &PodImage, cached: &ImageState) -> Option<Notice> {
    let runs = |digest: &str| named.image_id == ShortDigest::of(digest);
    // A container that is not rewritten may have pulled directly. A rewritten one may report the digest of its platform.
    if !(runs(&cached.digest) || named.rewritten) || cached.digest.is_empty() {
        return None;
    }
    let (image, served, newest) = (
        &named.original,
        short_digest(&cached.digest),
        short_digest(&cached.source_digest),
    );
    if cached.held_back && !runs(&cached.source_digest) {
        let why = match time(cached.held_back_until_ms) {
            Some(end) if !cached.frozen => format!("until its cool-down ends, at {end} or later"),
            _ => "because the tag is frozen".to_owned(),
        };
        let text = format!(
            "the pod got an older image of {image}: its registry has {newest}, but the cache serves {served} {why}"
        );
        return Some(Notice::normal("ImageHeldBack", text));
    }
    // Nobody expects an update from an offline registry, or of a frozen tag.
    (cached.stale && !cached.offline && !cached.frozen).then(|| {
        let confirmed = time(cached.seen_at_source_ms).map(|at| format!(" since {at}"));
        let text = format!(
            "the pod may have got an older image of {image}: the cache serves {served}, which its registry has not confirmed{}: {}",
            confirmed.unwrap_or_default(),
            cached.error
        );
        Notice::warning("ImageStale", text)
    })
}

fn time(ms: u64) -> Option<Timestamp> {
    Timestamp::from_second(i64::try_from(ms / 1000).ok().filter(|seconds| *seconds > 0)?).ok()
}
