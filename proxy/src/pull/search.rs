//! The search of one request for a backend: which were tried, in what order, and since when.

use std::time::Duration;

use tokio::time::Instant;

use super::next_backend::{self, BackendState, SearchState, Step};
use super::node_queries::TokenReply;
use crate::backend_client::{Backend, Ordinal};
use crate::breakers::{Breakers, Content, Target};
use crate::failure::Failure;
use crate::refusal::Refusal;

/// Maximum number of cache nodes per request: all nodes of a five-node cluster. Any node can serve or relay anything,
/// so trying more would only delay the request to the source registry.
pub(crate) const NODES_MAX: usize = 5;
/// Timeout of the source registry after a cache node waited for it in vain: enough for a registry that answers this
/// node but not the cache node, and little compared to the time already spent. Also used after the cache nodes refused
/// the request.
pub(crate) const SHORT_SOURCE_TIMEOUT: Duration = Duration::from_secs(5);

/// The state of one request's search.
#[derive(Debug, Clone)]
pub(crate) struct Search {
    state: SearchState,
    /// The cache node for each position of the state.
    nodes: Vec<Ordinal>,
    repository: oci::Repository,
    content: Content,
    is_for_tag: bool,
    uses_tokens: bool,
    uses_source: bool,
    /// The cache nodes' answer to the request for a delegated token; `None` before it.
    token_reply: Option<TokenReply>,
    started: Instant,
    /// Timeout of each further cache node, once a body has broken off.
    rest_limit: Option<Duration>,
    /// Whether a cache node was lost, and the remaining nodes have not been pinged since.
    has_lost_node: bool,
    /// Whether the cache nodes were pinged since the search began or a body broke off.
    has_pinged: bool,
    /// The backend whose body broke off last. It stays a last resort even if it answers pings.
    broken_off: Option<Backend>,
}

/// The next step of the search.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Next {
    /// Query this backend, with this timeout if there is one.
    Query(Backend, Option<Duration>),
    /// Stop, and answer with this refusal.
    Answer(Refusal),
}

impl Search {
    /// Starts a search over `order`, the cache nodes by preference. `limit` is the timeout of a client with a next
    /// host.
    pub(crate) fn new(
        order: &[Ordinal],
        repository: &oci::Repository,
        breakers: &Breakers,
        limit: Option<Duration>,
    ) -> Self {
        let (good, suspect): (Vec<Ordinal>, Vec<Ordinal>) =
            order.iter().partition(|node| !breakers.suspects_node(**node));
        let nodes: Vec<Ordinal> = good.into_iter().chain(suspect).take(NODES_MAX).collect();
        let state = SearchState {
            nodes: Vec::new(),
            upstream: BackendState::Untried { suspect: false },
            next_host: limit.is_some(),
            elapsed: Duration::ZERO,
            limit,
        };
        let mut search = Self {
            state,
            nodes,
            repository: repository.clone(),
            content: Content::Document,
            is_for_tag: false,
            uses_tokens: true,
            uses_source: true,
            token_reply: None,
            started: Instant::now(),
            rest_limit: None,
            has_lost_node: false,
            has_pinged: false,
            broken_off: None,
        };
        search.reset(breakers);
        search
    }

    /// Makes this the search for a blob.
    pub(crate) fn for_blob(self) -> Self {
        Self {
            content: Content::Blob,
            ..self
        }
    }

    /// Makes this the search for a tag.
    pub(crate) fn for_tag(self) -> Self {
        Self {
            is_for_tag: true,
            ..self
        }
    }

    /// Makes this the search of a mirror request, which neither uses nor revokes a delegated token.
    pub(crate) fn without_tokens(self) -> Self {
        Self {
            uses_tokens: false,
            token_reply: Some(TokenReply::Refused),
            ..self
        }
    }

    /// Makes this the search of a probe, which never queries the source registry.
    pub(crate) fn without_source(mut self) -> Self {
        self.uses_source = false;
        self.failed(Backend::Upstream, Failure::Forbidden);
        self
    }

    /// Whether the request has the access of this node, with its delegated tokens.
    pub(crate) fn uses_tokens(&self) -> bool {
        self.uses_tokens
    }

    /// Returns the cache nodes in the order of preference.
    pub(crate) fn nodes(&self) -> &[Ordinal] {
        &self.nodes
    }

    /// Resets every backend to untried, with the current state of its breaker.
    pub(crate) fn reset(&mut self, breakers: &Breakers) {
        let state = |node: &Ordinal| BackendState::Untried {
            suspect: breakers.suspects_node(*node),
        };
        self.state.nodes = self.nodes.iter().map(state).collect();
        let suspect = breakers.suspects_upstream(&self.repository.host, self.started + self.elapsed());
        if self.uses_source {
            self.state.upstream = BackendState::Untried { suspect };
        }
    }

    /// Returns the next step.
    pub(crate) fn next(&mut self) -> Next {
        self.state.elapsed = self.elapsed();
        let backend = match next_backend::next(&self.state) {
            Step::Node(position) => Backend::Node(self.nodes[position]),
            Step::Upstream => Backend::Upstream,
            Step::Answer(refusal) => return Next::Answer(refusal),
        };
        let left = self.state.limit.map(|limit| limit.saturating_sub(self.state.elapsed));
        let short = backend == Backend::Upstream && (self.source_timed_out() || self.is_refused());
        let short = short.then_some(SHORT_SOURCE_TIMEOUT);
        let rest = self.rest_limit.filter(|_| backend != Backend::Upstream);
        Next::Query(backend, left.into_iter().chain(short).chain(rest).min())
    }

    /// Limits the wait for cache nodes that are to continue a body: its client has already been waiting, and may
    /// request the rest itself.
    pub(crate) fn limit_rest(&mut self, limit: Duration) {
        self.rest_limit = Some(limit);
    }

    /// Returns whether the search is for the rest of a body that has broken off.
    pub(crate) fn is_for_rest(&self) -> bool {
        self.rest_limit.is_some()
    }

    /// Records a failure.
    pub(crate) fn failed(&mut self, backend: Backend, failure: Failure) {
        self.has_lost_node |= backend != Backend::Upstream && failure == Failure::Unreachable;
        self.set(backend, BackendState::Failed(failure));
    }

    /// Returns the untried cache nodes, after the first loss of a cache node and after a body broke off.
    pub(crate) fn take_nodes_to_ping(&mut self) -> Vec<Ordinal> {
        if !std::mem::take(&mut self.has_lost_node) || std::mem::replace(&mut self.has_pinged, true) {
            return Vec::new();
        }
        let nodes = self.nodes.iter().zip(&self.state.nodes);
        let untried = nodes.filter(|(node, state)| {
            self.broken_off != Some(Backend::Node(**node)) && matches!(state, BackendState::Untried { .. })
        });
        untried.map(|(node, _)| *node).collect()
    }

    /// Returns the cache nodes that were skipped as down, unless some cache node has answered.
    pub(crate) fn skipped_nodes(&self) -> Vec<Ordinal> {
        let mut skipped = Vec::new();
        for (node, state) in self.nodes.iter().zip(&self.state.nodes) {
            match state {
                BackendState::Untried { suspect: true } => skipped.push(*node),
                BackendState::Failed(failure) if failure.is_of_node() => {}
                _ => return Vec::new(),
            }
        }
        skipped
    }

    /// Returns the skipped cache nodes that must fail a ping before the source registry's answer counts. The source
    /// registry does not apply kuik's rules for tags, such as a freeze, so an open breaker is not reason enough to let
    /// it resolve a tag.
    pub(crate) fn nodes_to_recheck(&self) -> Vec<Ordinal> {
        if self.is_for_tag && !self.has_pinged {
            self.skipped_nodes()
        } else {
            Vec::new()
        }
    }

    /// Makes a backend a last resort: it broke off, but only after it had sent something.
    pub(crate) fn broke_off(&mut self, backend: Backend) {
        self.has_lost_node |= backend != Backend::Upstream;
        self.has_pinged = false;
        self.broken_off = Some(backend);
        self.set_suspect(backend, true);
    }

    /// Makes a backend untried, and sets whether it is a last resort.
    pub(crate) fn set_suspect(&mut self, backend: Backend, suspect: bool) {
        self.set(backend, BackendState::Untried { suspect });
    }

    fn set(&mut self, backend: Backend, state: BackendState) {
        match backend {
            Backend::Upstream => self.state.upstream = state,
            Backend::Node(node) => {
                for (position, _) in self
                    .nodes
                    .iter()
                    .enumerate()
                    .filter(|(_, candidate)| **candidate == node)
                {
                    self.state.nodes[position] = state;
                }
            }
        }
    }

    /// Returns the repository of the requested content.
    pub(crate) fn repository(&self) -> &oci::Repository {
        &self.repository
    }

    /// Returns whether the cache nodes may be asked for a delegated token: once, and not if they have already refused.
    pub(crate) fn may_fetch_token(&self) -> bool {
        !self.is_refused() && self.token_reply.is_none()
    }

    /// Records the cache nodes' answer to the request for a delegated token.
    pub(crate) fn set_token_reply(&mut self, reply: TokenReply) {
        self.token_reply = Some(reply);
    }

    /// Returns whether the source registry was queried with all credentials that the cache nodes have for this node.
    pub(crate) fn has_token_reply(&self) -> bool {
        self.token_reply.is_some_and(|reply| reply != TokenReply::Unknown)
    }

    /// Returns the source registry of the requested content.
    pub(crate) fn host(&self) -> &oci::SourceHost {
        &self.repository.host
    }

    /// Returns the source registry and the kind of content, which determine the hedge delay.
    pub(crate) fn target(&self) -> Target<'_> {
        (self.host(), self.content)
    }

    /// Returns whether the source registry is untried and may be queried.
    pub(crate) fn can_query_source(&self) -> bool {
        match self.state.upstream {
            BackendState::Untried { suspect } => !(suspect && self.state.next_host),
            BackendState::Failed(_) => false,
        }
    }

    /// Returns the time since the request arrived.
    pub(crate) fn elapsed(&self) -> Duration {
        self.started.elapsed()
    }

    /// Returns when a client with a next host gets its error; `None` for other clients.
    pub(crate) fn deadline(&self) -> Option<Instant> {
        self.state.limit.map(|limit| self.started + limit)
    }

    /// Removes the time limit: the client has bytes, and cannot continue elsewhere.
    pub(crate) fn drop_limit(&mut self) {
        self.state.limit = None;
        self.state.next_host = false;
    }

    fn is_refused(&self) -> bool {
        self.state.nodes.contains(&BackendState::Failed(Failure::Denied))
    }

    /// Returns whether a cache node's source did not respond within the node's timeout.
    pub(crate) fn source_timed_out(&self) -> bool {
        self.state
            .nodes
            .contains(&BackendState::Failed(Failure::SourceTimedOut))
    }
}
