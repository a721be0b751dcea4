//! Plans the statuses, pods and refreshes of all Prefetches. Pure.
//!
//! This plan visits every pair of a node and an image, so the reconciler makes it less often than other plans. Only
//! [`deletions`] is part of every plan: a starting pod may wait for it.

mod awaited;
mod lack;
mod pods;
mod status;
mod survey;

use jiff::Timestamp;
use kube::ResourceExt;

use self::lack::{NodeView, PrefetchView};
use super::action::{Action, PrefetchAction};
use crate::state::State;

pub(super) use awaited::Awaited;
pub(super) use pods::deletions;
pub(crate) use survey::Pairs;

#[derive(Debug, Default)]
pub(crate) struct PrefetchPlan {
    pub(crate) actions: Vec<Action>,
    pub(crate) pairs: Pairs,
    /// Whether changes of pods or of the cache can lead to other actions soon.
    pub(crate) is_in_progress: bool,
}

/// Plans for all Prefetches, of which at most `nodes_at_once` nodes pull at the same time.
pub(crate) fn plan(state: &State, nodes_at_once: usize, now: Timestamp) -> PrefetchPlan {
    let mut plan = PrefetchPlan::default();
    plan.actions.extend(status::of_inactive(state, now));
    let Some(wanted) = state
        .prefetches
        .wanted()
        .filter(|wanted| !wanted.is_empty() && state.is_synced())
    else {
        plan.is_in_progress = state.prefetches.is_enabled && !state.is_synced();
        return plan;
    };
    let nodes = NodeView::all(state);
    let views = wanted.iter().enumerate();
    let views: Vec<PrefetchView<'_>> = views
        .filter_map(|wanted| PrefetchView::new(state, wanted, now))
        .collect();
    let mut with_work = Vec::new();
    for view in &views {
        let survey = survey::survey(view, &nodes, &mut plan.pairs);
        plan.is_in_progress |= survey.is_in_progress;
        with_work.extend(survey.has_work.then(|| (view, pods::pace(view, &survey))));
        plan.actions.extend(status::of_active(view, survey));
        plan.actions.extend(refresh(view));
    }
    let tasks = pods::tasks(&with_work, &nodes, nodes_at_once);
    if !tasks.is_empty() {
        plan.actions
            .insert(0, Action::Prefetch(PrefetchAction::CreatePods(tasks)));
    }
    plan
}

/// Returns the private repositories that the prefetch pod of a node pulls.
pub(super) fn private_repositories<'a>(state: &'a State, node: &'a str) -> impl Iterator<Item = String> + 'a {
    let prefetches = &state.prefetches;
    let tasks = prefetches
        .runs()
        .map(|run| &run.pod.task)
        .filter(move |task| task.node == node);
    let images = tasks.flat_map(|task| {
        task.steps
            .iter()
            .filter_map(|step| prefetches.image_of(&task.prefetch, &step.name))
    });
    let private =
        images.filter(|(wanted, image)| state.is_private(&image.image) && state.may_prefetch(wanted, &image.image));
    private.map(|(_, image)| image.image.repository().to_string())
}

fn refresh(view: &PrefetchView<'_>) -> Option<Action> {
    let settings = &view.wanted.settings;
    let interval = settings.refresh_interval.filter(|_| !settings.is_paused)?;
    let is_due = view
        .last_refresh()
        .is_none_or(|last| view.now.duration_since(last).unsigned_abs() >= interval);
    let tags = view
        .images
        .iter()
        .map(|image| &image.wanted.image)
        .filter(|image| image.is_tag());
    let images: Vec<String> = tags.filter(|_| is_due).map(ToString::to_string).collect();
    (!images.is_empty() && !view.state.image_states.is_unreachable).then(|| {
        Action::Prefetch(PrefetchAction::Refresh {
            name: view.wanted.name.clone(),
            uid: view.object.uid().unwrap_or_default(),
            images,
        })
    })
}
