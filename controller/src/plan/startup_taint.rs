//! Removes the startup taint from a node once kuik works there, or when its time is up (ADR 56).

use std::time::Duration;

use reports::text::age;

use super::View;
use super::action::Action;
use super::prefetch::Awaited;
use super::restoring::has_lasted;
use crate::kubernetes::events::Notice;
use crate::kubernetes::tainted_node::TaintedNode;

/// The time that a controller takes to learn the state of a proxy. It matters if the timeout has passed when the controller first
/// sees the taint.
const LEARNING_TIME: Duration = Duration::from_secs(15);

pub(super) fn plan(view: &View<'_>) -> Vec<Action> {
    let mut nodes = view.state.startup.nodes().peekable();
    if nodes.peek().is_none() {
        return Vec::new();
    }
    let prefetches = Awaited::new(view.state, view.now);
    let untaint = |node: &TaintedNode| {
        let notice = notice(view, node, &prefetches)?;
        let node = Box::new(node.clone());
        Some(Action::Untaint { node, notice })
    };
    nodes.filter_map(untaint).collect()
}

/// Returns the event for the removal of the taint; `None` if the taint stays.
fn notice(view: &View<'_>, node: &TaintedNode, prefetches: &Awaited<'_>) -> Option<Notice> {
    let (state, startup) = (view.state, &view.state.startup);
    let node_age = Duration::try_from(view.now.duration_since(node.created_at)).unwrap_or_default();
    let removed = format!(
        "the startup taint is removed {} after the node's creation",
        age(node_age)
    );
    let problem = state.proxy_problem(&node.name).map(str::to_owned);
    if problem.is_none() && state.image_states.is_unreachable {
        let text = format!("{removed}, although no cache node responds: the proxy pulls from the registries");
        return Some(Notice::warning("StartupIncomplete", text));
    }
    let Some(problem) = problem.or_else(|| prefetches.problem(&node.name)) else {
        if let Some(problem) = prefetches.hopeless(&node.name) {
            let text = format!("{removed}, although {problem}: see kubectl get prefetches");
            return Some(Notice::warning("StartupIncomplete", text));
        }
        let text = format!(
            "{removed}: pods pull through the cache{}",
            prefetches.remark(&node.name)
        );
        return Some(Notice::normal("StartupComplete", text));
    };
    let is_due = node_age >= startup.settings.timeout && has_lasted(view, startup.seen_at(node), LEARNING_TIME);
    is_due.then(|| Notice::warning("StartupIncomplete", format!("{removed}, although {problem}")))
}
