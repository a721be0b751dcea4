//! Decides which backend to query next, as a pure function of the backends tried, their failures and the elapsed time.
//!
//! Guarantees:
//! - The search ends: each call returns an untried backend, or the answer.
//! - A cache node with an open breaker is queried only after all cache nodes with a closed breaker.
//! - A refusal of the cache nodes leads to one request to the source registry, unless they ask for a login or
//!   the image is recalled.
//! - The source registry is queried before any answer that says "unavailable", unless its breaker is open and the
//!   client has a next host.
//! - No answer is "too many requests".

use std::time::Duration;

use crate::failure::Failure;
use crate::refusal::Refusal;

/// The state of one backend, for one request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum BackendState {
    /// Not queried yet. `suspect` while its breaker is not closed.
    Untried { suspect: bool },
    /// Queried, without an answer for the client.
    Failed(Failure),
}

/// Everything that decides the next step of one request.
#[derive(Debug, Clone)]
pub(crate) struct SearchState {
    /// The cache nodes, in the order of preference for the content.
    pub(crate) nodes: Vec<BackendState>,
    /// The state of the source registry.
    pub(crate) upstream: BackendState,
    /// Whether the client has a next host, and so prefers a quick error to a slow answer.
    pub(crate) next_host: bool,
    /// Time since the request arrived.
    pub(crate) elapsed: Duration,
    /// When to stop; `None` waits as long as the backends' own timeouts.
    pub(crate) limit: Option<Duration>,
}

/// The next step of a search.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Step {
    /// Query the cache node at this position of [`SearchState::nodes`].
    Node(usize),
    /// Query the source registry.
    Upstream,
    /// Stop, and answer with this refusal.
    Answer(Refusal),
}

/// Returns the next step.
pub(crate) fn next(state: &SearchState) -> Step {
    if state.any(Failure::Recalled) {
        return Step::Answer(Refusal::Recalled);
    }
    if state.any(Failure::LoginNeeded) {
        return Step::Answer(Refusal::LoginNeeded);
    }
    let is_not_found = state.any(Failure::NotFound);
    // If a source fails and then says that it has no such content, a cache node may still have the content.
    if is_not_found && !(state.any(Failure::SourceFailed) && state.untried_node(false).is_some()) {
        return Step::Answer(Refusal::NotFound);
    }
    if state.limit.is_some_and(|limit| state.elapsed >= limit) {
        return Step::Answer(match verdict(state) {
            _ if is_not_found => Refusal::NotFound,
            Refusal::Denied => Refusal::Denied,
            _ => Refusal::TimedOut,
        });
    }
    // All cache nodes would refuse too. The source registry may know this node by other credentials, so it is queried
    // once.
    if state.nodes.contains(&BackendState::Failed(Failure::Denied)) {
        return match state.upstream {
            BackendState::Untried { suspect } if !(suspect && state.next_host) => Step::Upstream,
            _ => Step::Answer(verdict(state)),
        };
    }
    let may_ask_upstream = state.upstream == (BackendState::Untried { suspect: false });
    // The other cache nodes would only query the same source registry, so the registry comes next. They are still
    // queried afterwards, since one of them may have the content.
    let is_upstream_next = may_ask_upstream && (state.any(Failure::CacheMiss) || state.any(Failure::SourceFailed));
    if let Some(position) = state.untried_node(false).filter(|_| !is_upstream_next) {
        return Step::Node(position);
    }
    if may_ask_upstream {
        return Step::Upstream;
    }
    // No backend with a closed breaker is left. A breaker saves time; it must not be the reason that a pull fails.
    if let Some(position) = state.untried_node(true) {
        return Step::Node(position);
    }
    if state.upstream == (BackendState::Untried { suspect: true }) && !state.next_host {
        return Step::Upstream;
    }
    Step::Answer(verdict(state))
}

/// Returns the refusal after every backend has failed. The source registry's answer takes precedence over a cache
/// node's.
fn verdict(state: &SearchState) -> Refusal {
    match state.upstream {
        _ if state.any(Failure::NotFound) => Refusal::NotFound,
        // If one cache node denies access, all of them would.
        _ if state.nodes.contains(&BackendState::Failed(Failure::Denied)) => Refusal::Denied,
        // Cache nodes may have credentials that this proxy does not have.
        BackendState::Failed(Failure::Denied) if state.any(Failure::CacheMiss) => Refusal::NotFound,
        BackendState::Failed(Failure::Denied) => Refusal::Denied,
        BackendState::Failed(Failure::SourceTimedOut) => Refusal::TimedOut,
        BackendState::Failed(Failure::Forbidden) if state.any(Failure::CacheMiss) => Refusal::NotFound,
        BackendState::Failed(Failure::Forbidden) if state.nodes.is_empty() => Refusal::Denied,
        _ if state.any(Failure::SourceTimedOut) => Refusal::TimedOut,
        _ => Refusal::Unavailable,
    }
}

impl SearchState {
    fn any(&self, failure: Failure) -> bool {
        let failed = BackendState::Failed(failure);
        self.upstream == failed || self.nodes.contains(&failed)
    }

    fn untried_node(&self, suspect: bool) -> Option<usize> {
        if self.nodes.contains(&BackendState::Failed(Failure::SourceTimedOut)) {
            return None;
        }
        self.nodes
            .iter()
            .position(|node| *node == BackendState::Untried { suspect })
    }
}

#[cfg(test)]
mod tests;
