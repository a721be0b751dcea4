//! Follows the prefetch pods, and records their results for their nodes.

use std::sync::Arc;
use std::time::Duration;

use jiff::{SignedDuration, Timestamp};

use super::wanted::position;
use super::{Failure, NodeState, Prefetches, Presence, Reason, Target};
use crate::kubernetes::prefetch_pod::{PodProblem, PrefetchPod, PullPolicy, Step, StepResult};
use crate::state::{Touched, WatchEvent};

/// Timeout until a pod's first container has run.
const START_TIMEOUT: SignedDuration = SignedDuration::from_mins(5);
/// Timeout for one image: enough for 30 GB at 10 MB/s.
const PULL_TIMEOUT: SignedDuration = SignedDuration::from_hours(1);
/// The pause on a node after a pod that has achieved nothing, for example because somebody deleted it.
const PAUSE: SignedDuration = SignedDuration::from_secs(5);

/// A pod, and how much of it is recorded.
#[derive(Debug)]
pub(crate) struct Run {
    pub(crate) pod: Arc<PrefetchPod>,
    /// The pod as it was last recorded; `None` before the first time.
    recorded: Option<Arc<PrefetchPod>>,
    /// When this controller first saw the pod, and when the pod last made progress.
    seen_at: Timestamp,
    progress_at: Timestamp,
    pub(crate) has_timed_out: bool,
    is_gone: bool,
}

/// What has ended since the last call, for the metrics.
#[derive(Debug, Default)]
pub(crate) struct Ended {
    pub(crate) n_pulled: u64,
    pub(crate) n_failed: u64,
    /// The lifetime of each pod that is gone.
    pub(crate) pods: Vec<Duration>,
}

impl Prefetches {
    pub(in crate::state) fn apply_pod(&mut self, event: WatchEvent<String, PrefetchPod>, touched: &mut Touched) {
        self.has_changed = true;
        self.pods.apply(event.map(Arc::new), |name, before, after| {
            touched.nodes.extend(after.or(before).map(|pod| pod.task.node.clone()));
            match (self.runs.get_mut(name), after) {
                (Some(run), None) => run.is_gone = true,
                (Some(run), Some(pod)) if run.pod.uid == pod.uid => run.pod = Arc::clone(pod),
                (_, Some(pod)) => drop(self.runs.insert(name.clone(), Run::of(Arc::clone(pod)))),
                (None, None) => {}
            }
        });
    }

    /// Whether the watch has delivered a pod of this name. That is at least as new as the response to its creation.
    pub(crate) fn has_pod(&self, name: &str) -> bool {
        self.runs.contains_key(name)
    }

    /// Returns the pods that exist.
    pub(crate) fn runs(&self) -> impl Iterator<Item = &Run> {
        self.runs.values().filter(|run| !run.is_gone)
    }

    /// Records the new results of all pods, and forgets the pods that are gone.
    pub(crate) fn record_pods(&mut self, now: Timestamp) -> Ended {
        let mut ended = Ended::default();
        for run in self.runs.values_mut().filter(|_| self.has_taken_over) {
            if let Some(node) = self.nodes.get_mut(&run.pod.task.node) {
                let n_failed = ended.n_failed;
                self.has_changed |= run.record(node, &self.targets, now, &mut ended);
                if ended.n_failed > n_failed {
                    node.pull_failures
                        .values_mut()
                        .for_each(|failure| self.messages.share(&mut failure.message));
                }
            }
        }
        self.runs.retain(|_, run| !run.is_gone);
        ended
    }
}

impl Run {
    fn of(pod: Arc<PrefetchPod>) -> Self {
        Self {
            pod,
            recorded: None,
            seen_at: Timestamp::MIN,
            progress_at: Timestamp::MIN,
            has_timed_out: false,
            is_gone: false,
        }
    }

    /// Returns whether the pod has just timed out.
    fn record(&mut self, node: &mut NodeState, targets: &[Target], now: Timestamp, ended: &mut Ended) -> bool {
        let (pod, before) = (Arc::clone(&self.pod), self.recorded.replace(Arc::clone(&self.pod)));
        if before.is_none() {
            (self.seen_at, self.progress_at) = (now, now);
        }
        if let Some(disk) = pod
            .disk
            .filter(|_| before.as_ref().is_none_or(|before| before.disk.is_none()))
        {
            self.progress_at = now;
            if pod.problem == Some(PodProblem::NoRoom) || node.full_disk.is_some() {
                node.full_disk = Some((disk, now));
            }
        }
        for (at, (step, result)) in pod.task.steps.iter().zip(&pod.results).enumerate() {
            let is_new = before
                .as_ref()
                .is_none_or(|before| before.results.get(at) == Some(&StepResult::Pending));
            if is_new && *result != StepResult::Pending {
                (self.progress_at, node.pod_failure) = (now, None);
                record_step(node, targets, (pod.task.pull_policy, step, result), now, ended);
            }
        }
        match pod
            .problem
            .as_ref()
            .filter(|_| before.is_none_or(|before| before.problem.is_none()))
        {
            Some(PodProblem::Unschedulable(message)) => fail_pod(node, Reason::NoPodSlot, message, now),
            Some(PodProblem::Failed(message)) => fail_pod(node, Reason::PodFailed, message, now),
            Some(PodProblem::NoRoom) => {
                node.pod_failure = None;
                node.n_full_checks = node.n_full_checks.saturating_add(1);
            }
            None => {}
        }
        if self.is_gone {
            ended.pods.push(now.duration_since(self.seen_at).unsigned_abs());
            let has_result = pod.problem.is_some() || pod.pending().count() < pod.task.steps.len();
            node.next_turn = if has_result { now } else { now + PAUSE };
        }
        let timeout = if pod.disk.is_some() {
            PULL_TIMEOUT
        } else {
            START_TIMEOUT
        };
        if self.is_gone || self.has_timed_out || now.duration_since(self.progress_at) < timeout {
            return false;
        }
        self.has_timed_out = true;
        match pod.pending().next() {
            Some(step) if pod.disk.is_some() => {
                let result = StepResult::Failed(format!("the pull has not ended in {timeout:#}"));
                record_step(node, targets, (pod.task.pull_policy, step, &result), now, ended);
            }
            Some(_) => {
                let message = format!(
                    "the prefetch pod has not started in {timeout:#}; see the events of pod {}",
                    pod.name
                );
                fail_pod(node, Reason::PodFailed, &message, now);
            }
            None => {}
        }
        true
    }
}

fn record_step(
    node: &mut NodeState,
    targets: &[Target],
    (policy, step, result): (PullPolicy, &Step, &StepResult),
    now: Timestamp,
    ended: &mut Ended,
) {
    let Some(at) = position(targets, &step.name) else {
        return;
    };
    let target = &targets[at];
    match result {
        StepResult::Pending => {}
        StepResult::Absent => node.record(at, target, Presence::Absent),
        StepResult::Present(digest) => {
            ended.n_pulled += u64::from(policy != PullPolicy::Never);
            // The reported digest cannot prove the opposite: CRI-O may report that of the platform's manifest.
            let is_pulled = policy == PullPolicy::Always || node.presence(at) == Presence::Unverified;
            let is_current =
                *digest == target.digest || !target.image.is_tag() || is_pulled && step.digest == target.digest;
            node.record(
                at,
                target,
                if is_current {
                    Presence::Pulled
                } else {
                    Presence::Outdated
                },
            );
        }
        StepResult::Failed(message) => {
            ended.n_failed += 1;
            // The words of containerd, and of CRI-O.
            let is_other_platform = message.contains("no match for platform") || message.contains("no image found in");
            let reason = if is_other_platform {
                Reason::OtherPlatform
            } else {
                Reason::PullFailed
            };
            let failure = Failure::after(node.pull_failures.get(&target.name), reason, message, now);
            node.pull_failures.insert(Arc::clone(&target.name), failure);
        }
    }
}

fn fail_pod(node: &mut NodeState, reason: Reason, message: &str, now: Timestamp) {
    node.pod_failure = Some(Failure::after(node.pod_failure.as_ref(), reason, message, now));
}
