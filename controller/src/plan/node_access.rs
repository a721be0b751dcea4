//! Decides which Kubernetes nodes may pull which private repositories. A node has access to a repository while it runs
//! a pod that was admitted to that repository, or a prefetch pod with one of its images.

use std::collections::{BTreeMap, BTreeSet};

use proto::v1::{PlaceRequest, Placement};

use super::action::Action;
use super::{View, grants, prefetch};
use crate::kubernetes::pod::{PodFacts, PodKey};
use crate::state::State;

/// Returns the next change of node access to send, if there is any.
///
/// Only rewritten images count, and only if the pod's namespace has a grant or an access rule names it. A reference to
/// the proxy that someone wrote by hand gives no access.
pub(super) fn plan(view: &View<'_>) -> Option<Action> {
    if !view.state.pods.is_synced() {
        return None;
    }
    let wanted_by_all = || wanted(view.state, view.state.pods.nodes_from(""));
    match &view.state.acknowledged.node_access {
        // A complete list also removes access, so it is sent only once all grants are known.
        None if grants::all_settled(view) => Some(complete_list(wanted_by_all())),
        // Cache nodes of an earlier release would replace the access instead of adding to it.
        None if !view.state.grants.can_be_listed() => None,
        // Until then access is only added, so that no kubelet waits for grants of other pods.
        None => changes(&view.state.acknowledged.early_node_access, wanted_by_all(), true),
        Some(acknowledged) => {
            let touched = || view.touched.nodes.iter();
            let emptied = touched().filter(|node| acknowledged.contains_key(*node));
            let mut wanted_or_emptied: Nodes = emptied.map(|node| (node.clone(), BTreeSet::new())).collect();
            wanted_or_emptied.extend(wanted(view.state, touched()));
            changes(acknowledged, wanted_or_emptied, false)
        }
    }
}

/// Returns the node access to send immediately for pods that have just been scheduled, because a kubelet is already
/// pulling their images.
pub(crate) fn for_new_pods<'pod>(state: &State, pods: impl Iterator<Item = &'pod PodKey>) -> Option<Action> {
    let is_known = state.acknowledged.node_access.is_some();
    // Cache nodes of an earlier release would replace the access instead of adding to it.
    if !state.pods.is_synced() || !(is_known || state.grants.can_be_listed()) {
        return None;
    }
    let mut new = Nodes::new();
    for key in pods {
        let Some(pod) = state.pods.get(key) else { continue };
        for repository in private_repositories(state, key, pod) {
            if !state.acknowledged.has_access(&pod.node, &repository) {
                new.entry(pod.node.to_string()).or_default().insert(repository);
            }
        }
    }
    let acknowledged = state
        .acknowledged
        .node_access
        .as_ref()
        .unwrap_or(&state.acknowledged.early_node_access);
    for (node, repositories) in &mut new {
        repositories.extend(acknowledged.get(node).into_iter().flatten().cloned());
    }
    changes(acknowledged, new, !is_known)
}

/// Private repositories by node.
pub(crate) type Nodes = BTreeMap<String, BTreeSet<String>>;

/// Returns the private repositories that the pods of some nodes need. Nodes that need none are left out.
fn wanted<'a>(state: &State, nodes: impl Iterator<Item = &'a String>) -> Nodes {
    let of_node = |node: &String| -> BTreeSet<String> {
        let pods = state.pods.on_node(node);
        let of_pods = pods.flat_map(|(key, pod)| private_repositories(state, key, pod));
        of_pods.chain(prefetch::private_repositories(state, node)).collect()
    };
    let by_node = nodes.map(|node| (node.clone(), of_node(node)));
    by_node.filter(|(_, repositories)| !repositories.is_empty()).collect()
}

/// Returns the private repositories that a scheduled pod may use through the proxy.
fn private_repositories<'state>(
    state: &'state State,
    key: &'state PodKey,
    pod: &'state PodFacts,
) -> impl Iterator<Item = String> + 'state {
    let is_there = !pod.finished && !pod.node.is_empty();
    let rewritten = pod.images.iter().filter(move |image| is_there && image.rewritten);
    let repositories = rewritten.filter_map(|image| Some(image.image.as_ref()?.repository()));
    repositories
        .filter(|repository| state.has_access(&key.namespace, repository))
        .map(ToString::to_string)
}

fn complete_list(wanted: Nodes) -> Action {
    Action::SetNodeAccess(PlaceRequest {
        placements: wanted.into_iter().map(placement).collect(),
        replace: true,
        ..PlaceRequest::default()
    })
}

/// Returns the nodes whose access differs from what was sent. With `add`, nodes keep the access that they already have.
fn changes(acknowledged: &Nodes, wanted: Nodes, add: bool) -> Option<Action> {
    let changed = wanted
        .into_iter()
        .filter(|(node, repositories)| acknowledged.get(node) != Some(repositories));
    let placements: Vec<Placement> = changed.map(placement).collect();
    (!placements.is_empty()).then_some(Action::SetNodeAccess(PlaceRequest {
        placements,
        add,
        ..PlaceRequest::default()
    }))
}

fn placement((node, repositories): (String, BTreeSet<String>)) -> Placement {
    Placement {
        node,
        repositories: repositories.into_iter().collect(),
    }
}
