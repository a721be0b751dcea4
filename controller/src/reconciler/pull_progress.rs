//! Tells a pod that waits for an image how far its node's pull has come (ADR 56). Pure.

use std::collections::BTreeMap;
use std::time::Duration;

use jiff::Timestamp;
use proto::progress::{ProxyStates, RunningPull};
use proto::recall::SYNC_INTERVAL;
use reports::running_pulls::progress;
use reports::text::size;
use tokio::time::Instant;

use crate::kubernetes::events::Notice;
use crate::kubernetes::pod::{PodFacts, PodImage, PodKey, Waiting};
use crate::kubernetes::pod_events::PodEvent;
use crate::state::State;

/// A pod gets its event once both the pod and the pull have lasted this long.
const EVENT_AFTER: Duration = Duration::from_secs(10);

/// The scheduled pods that wait for an image.
#[derive(Default)]
pub(super) struct PullProgress(BTreeMap<PodKey, Wait>);

struct Wait {
    since: Instant,
    /// When the pod's event was last written, and whether its pull was idle.
    written: Option<(Instant, bool)>,
}

impl PullProgress {
    pub(super) fn observe(&mut self, key: &PodKey, pod: &PodFacts, now: Instant) {
        if !is_waiting(pod) {
            self.0.remove(key);
        } else if !self.0.contains_key(key) {
            self.0.insert(
                key.clone(),
                Wait {
                    since: now,
                    written: None,
                },
            );
        }
    }

    /// Returns the nodes of the pods that are about to need an event.
    pub(super) fn nodes<'a>(&self, state: &'a State, now: Instant) -> impl Iterator<Item = &'a str> {
        let long = self
            .0
            .iter()
            .filter(move |(_, wait)| now - wait.since >= EVENT_AFTER / 2);
        long.filter_map(|(key, _)| Some(&*state.pods.get(key)?.node))
    }

    /// Returns up to `n_max` events: first for the pods that have none, then for the pods whose events are the oldest.
    pub(super) fn events(
        &mut self,
        state: &State,
        proxies: &ProxyStates,
        n_max: usize,
        (now, time): (Instant, Timestamp),
    ) -> Vec<PodEvent> {
        if state.pods.is_synced() {
            self.0.retain(|key, _| state.pods.get(key).is_some());
        }
        let mut due: Vec<_> = self.0.iter_mut().filter(|(_, wait)| wait.is_due(now)).collect();
        due.sort_by_key(|(_, wait)| (wait.written, wait.since));
        let event = |(key, wait): (&PodKey, &mut Wait)| {
            let pod = state.pods.get(key)?;
            let (image, pull) = awaited_pull(state, key, pod, &proxies.get(&*pod.node)?.running)?;
            if pull.is_idle && matches!(wait.written, Some((_, true))) {
                return None;
            }
            wait.written = Some((now, pull.is_idle));
            Some(PodEvent {
                pod: key.clone(),
                uid: pod.uid.clone(),
                subject: String::new(),
                notice: Notice::normal("PullProgress", text(&image.original, pull)),
                at: time.checked_sub(Duration::from_millis(pull.age_ms)).unwrap_or(time),
            })
        };
        due.into_iter().filter_map(event).take(n_max).collect()
    }
}

impl Wait {
    fn is_due(&self, now: Instant) -> bool {
        now - self.since >= EVENT_AFTER && self.written.is_none_or(|(at, _)| now - at >= SYNC_INTERVAL)
    }
}

fn is_waiting(pod: &PodFacts) -> bool {
    !pod.node.is_empty() && !pod.finished && pod.images.iter().any(|image| image.waiting != Waiting::No)
}

/// Returns the pull that the pod waits for. A kubelet pulls the images of a pod one after the other.
fn awaited_pull<'a>(
    state: &State,
    key: &PodKey,
    pod: &'a PodFacts,
    pulls: &'a [RunningPull],
) -> Option<(&'a PodImage, &'a RunningPull)> {
    let pull_of = |named: &'a PodImage| {
        let image = named.image.as_ref().filter(|_| named.waiting != Waiting::No)?;
        let name = image.to_string();
        let pull = pulls.iter().find(|pull| pull.image == name)?;
        // A container also waits for a volume, or while an init container runs. With `Always`, another pod may run an earlier
        // image of the tag.
        let runs_it = |pod: &PodFacts| {
            pod.images
                .iter()
                .any(|other| other.image == named.image && other.image_id.is_some())
        };
        let has_arrived =
            || runs_it(pod) || !named.is_always_pulled && state.pods.on_node(&pod.node).any(|(_, pod)| runs_it(pod));
        let is_over = pull.is_idle && (named.waiting == Waiting::PullFailed || has_arrived());
        let is_long = Duration::from_millis(pull.running_ms.saturating_add(pull.age_ms)) >= EVENT_AFTER;
        (is_long && !is_over && state.may_know(&key.namespace, image)).then_some((named, pull))
    };
    pod.images
        .iter()
        .filter_map(pull_of)
        .min_by_key(|(_, pull)| (pull.is_idle, pull.running_ms))
}

fn text(image: &str, pull: &RunningPull) -> String {
    if pull.is_idle {
        let received = size(pull.bytes_done);
        format!(
            "{image}: {received} received; the node is the limit: it requests no more, and may be unpacking the image"
        )
    } else {
        format!("{image}: {}", progress(pull))
    }
}
