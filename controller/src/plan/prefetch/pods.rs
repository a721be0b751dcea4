//! Decides which prefetch pods are created and deleted. A node has at most one.

use std::collections::BTreeSet;

use super::lack::{NodeView, PrefetchView, may_be_unlisted, obstacle};
use super::survey::Survey;
use crate::kubernetes::prefetch_pod::{PrefetchPod, PullPolicy, Step, Task};
use crate::plan::action::{Action, PrefetchAction};
use crate::state::State;
use crate::state::prefetch::Presence;

/// Maximum number of images in one pod.
const STEPS_MAX: usize = 20;
/// The number of nodes with which a Prefetch begins, unless it sets its own.
const FIRST_NODES: usize = 5;
/// Maximum number of pods that one plan creates, so that their creation ends within the deadline of an action.
const NEW_PODS_MAX: usize = 50;

/// Returns the actions that delete the pods which are over, or should stop.
pub(in crate::plan) fn deletions(state: &State) -> Vec<Action> {
    let prefetches = &state.prefetches;
    // The results of the pods should be recorded first, which a new leader cannot do without the cache.
    let may_delete = prefetches.wanted().is_some() || state.image_states.is_unreachable;
    let runs = prefetches.runs().filter(|_| may_delete);
    let deletions = runs.filter_map(|run| {
        let pod = &run.pod;
        let force = run.has_timed_out
            || prefetches
                .nodes()
                .get(&pod.task.node)
                .is_none_or(|node| !node.facts.is_ready);
        (force && !pod.is_forced || !pod.is_deleting && (pod.is_over || must_stop(state, pod))).then(|| {
            PrefetchAction::DeletePod {
                name: pod.name.clone(),
                uid: pod.uid.clone(),
                force,
            }
        })
    });
    deletions.map(Action::Prefetch).collect()
}

fn must_stop(state: &State, pod: &PrefetchPod) -> bool {
    let (prefetches, task) = (&state.prefetches, &pod.task);
    let mut all = prefetches.wanted().unwrap_or_default().iter();
    let Some(number) = all.position(|wanted| wanted.name == task.prefetch) else {
        return true;
    };
    let is_selected = prefetches
        .nodes()
        .get(&task.node)
        .is_some_and(|node| node.is_selected(number));
    if !is_selected
        || prefetches
            .settings(&task.prefetch)
            .is_none_or(|settings| settings.is_paused)
    {
        return true;
    }
    if task.pull_policy == PullPolicy::Never {
        return false;
    }
    let can_pull = |step: &Step| {
        let image = prefetches.image_of(&task.prefetch, &step.name);
        image.is_some_and(|(wanted, image)| obstacle(state, wanted, image).is_none())
    };
    // A kubelet pulls in the order of the requests, so a pod with one image waits for at most one prefetched image
    // anyway. A pod with more images would wait again for each.
    let delays_a_pod = prefetches.starting_pods.n_images_on(&task.node) > 1 && pod.pending().count() > 1;
    delays_a_pod || !pod.pending().all(can_pull)
}

/// Returns how many nodes may pull for a Prefetch at once. By default, as many as have its images: those nodes can serve
/// their peers, and a Prefetch whose pulls fail stays slow.
pub(super) fn pace(view: &PrefetchView<'_>, survey: &Survey) -> usize {
    let available = view
        .images
        .iter()
        .zip(&survey.images)
        .filter(|(image, _)| image.obstacle.is_none());
    let n_done = available
        .filter_map(|(_, status)| usize::try_from(status.nodes).ok())
        .min();
    view.wanted
        .settings
        .nodes_at_once
        .unwrap_or(FIRST_NODES.max(n_done.unwrap_or(0)))
}

/// Returns the tasks for new pods, given each Prefetch with its [`pace`]. The Prefetches take turns, and so do the nodes.
pub(super) fn tasks(views: &[(&PrefetchView<'_>, usize)], nodes: &[NodeView<'_>], nodes_at_once: usize) -> Vec<Task> {
    let Some(now) = views.first().map(|(view, _)| view.now) else {
        return Vec::new();
    };
    let running: Vec<&PrefetchPod> = nodes.iter().filter_map(|node| node.pod).collect();
    let n_free = nodes_at_once.saturating_sub(running.len()).min(NEW_PODS_MAX);
    let mut free: Vec<&NodeView<'_>> = nodes.iter().filter(|node| n_free > 0 && node.is_free(now)).collect();
    free.sort_by_key(|node| node.state.next_turn);
    let queue = |view: &&'_ PrefetchView<'_>| {
        running
            .iter()
            .filter(|pod| pod.task.prefetch == view.wanted.name)
            .count()
    };
    let mut queues: Vec<_> = views
        .iter()
        .filter(|(view, _)| view.refusal.is_none_or(|refusal| refusal.retry_at <= now))
        .map(|(view, pace)| (queue(view), *pace, *view, free.iter()))
        .collect();
    let (mut tasks, mut taken) = (Vec::new(), BTreeSet::new());
    while tasks.len() < n_free {
        queues.retain(|(n_pods, pace, _, nodes)| n_pods < pace && nodes.len() > 0);
        let Some((n_pods, _, view, nodes)) = queues.iter_mut().min_by_key(|(n_pods, ..)| *n_pods) else {
            break;
        };
        let is_deferred = |node: &NodeView<'_>| view.state.defers_prefetch(node.name, &view.wanted.name);
        let mut candidates =
            nodes.filter(|node| view.selects(node) && !taken.contains(node.name) && !is_deferred(node));
        if let Some((node, task)) = candidates.find_map(|node| Some((node.name, task(view, node)?))) {
            *n_pods += 1;
            taken.insert(node);
            tasks.push(task);
        }
    }
    tasks
}

/// Returns what a node should do next for a Prefetch: pull the images that fit, or else check whether it has others.
fn task(view: &PrefetchView<'_>, node: &NodeView<'_>) -> Option<Task> {
    let settings = &view.wanted.settings;
    let disk = node.state.recent_full_disk(view.now);
    let (mut pulls, mut checks, mut bytes) = (Vec::new(), Vec::new(), 0_u64);
    // A pod ends at its first failure, so images that have failed come last, the most recent failure at the end.
    let mut images: Vec<_> = view.images.iter().collect();
    images.sort_by_cached_key(|image| {
        let failures = image
            .wanted
            .targets
            .iter()
            .filter_map(|target| view.pull_failure(node, *target));
        failures.map(|failure| failure.retry_at).max()
    });
    for image in images {
        let is_due = |target: &&usize| {
            view.pull_failure(node, **target)
                .is_none_or(|failure| failure.retry_at <= view.now)
        };
        let due = || image.wanted.targets.iter().filter(is_due).copied();
        checks.extend(due().filter(|target| node.state.presence(*target) == Presence::Unverified));
        let missing = || due().filter(|target| !view.has(node, *target));
        if image.obstacle.is_some() || pulls.len() >= STEPS_MAX || missing().next().is_none() {
            continue;
        }
        let total = match image.bytes_on(node) {
            0 => {
                pulls.extend(missing());
                continue;
            }
            more => bytes.saturating_add(more),
        };
        if disk.is_none_or(|disk| disk.fits(total, settings.max_disk_percent)) {
            pulls.extend(missing());
            bytes = total;
        } else {
            checks.extend(missing().filter(|target| may_be_unlisted(node, *target)))
        }
    }
    let (targets, pull_policy) = match (pulls.is_empty(), settings.refresh_interval) {
        (true, _) => (checks, PullPolicy::Never),
        (false, Some(_)) => (pulls, PullPolicy::Always),
        (false, None) => (pulls, PullPolicy::IfNotPresent),
    };
    let step = |at: &usize| {
        let target = &view.state.prefetches.targets()[*at];
        Step {
            name: target.name.to_string(),
            digest: target.digest.clone(),
        }
    };
    (!targets.is_empty()).then(|| Task {
        prefetch: view.wanted.name.clone(),
        node: node.name.to_owned(),
        pull_policy,
        steps: targets.iter().take(STEPS_MAX).map(step).collect(),
        bytes,
        max_disk_percent: settings.max_disk_percent,
    })
}
