//! Queries one backend after the other, and hedges slow requests: if a cache node does not respond, the source
//! registry is queried as well.
//!
//! A healthy node gets as much time as its source may take. But a firewall, or the registry itself, may drop the
//! requests of cache nodes and answer this node. So after the hedge delay, this proxy queries the source registry as
//! well, and uses the first useful answer.

use std::future::{Future, pending, ready};
use std::pin::pin;
use std::time::Duration;

use daemon::patience::lengthened;
use futures::future::try_join;
use futures::stream::FuturesUnordered;
use futures::{FutureExt, Stream, StreamExt, TryFutureExt};
use node_client::CONNECT_TIMEOUT;
use tokio::time::{Instant, sleep, sleep_until, timeout};
use upstream::liveness::DOWN_AFTER;

use super::Pull;
use super::node_queries::{TOKEN_DEADLINE_IN_PULL, TokenReply};
use super::search::{Next, SHORT_SOURCE_TIMEOUT, Search};
use crate::backend_client::{Backend, BackendClient, BackendFuture, Ordinal};
use crate::breakers::{HEDGE_DELAY, Winner};
use crate::failure::Failure;
use crate::refusal::Refusal;

/// How long a cache node may still answer after the source registry has answered this proxy. A registry that was slow
/// for everybody answers the cache node at about the same time, and should not have to send the same layer to every
/// node.
pub(crate) const GRACE_AFTER_SOURCE: Duration = Duration::from_secs(2);

/// Sends the request to any backend.
type Query<'a, 'b, T> = &'b (dyn Fn(Backend) -> BackendFuture<'a, T> + Sync);

impl<S: BackendClient> Pull<S> {
    /// Queries one backend after the other until one has the content.
    pub(super) async fn find<'a, T: Send + 'a>(
        &'a self,
        search: &mut Search,
        query: Query<'a, '_, T>,
    ) -> Result<(Backend, T), Refusal> {
        // A request to the source registry that continues while cache nodes are queried.
        let mut hedge = None;
        loop {
            self.ping_remaining_nodes(search, &mut hedge, query).await;
            let (chosen, limit) = match search.next() {
                Next::Query(backend, limit) => (backend, limit),
                Next::Answer(refusal) => {
                    if search.deadline().is_some_and(|deadline| deadline <= Instant::now()) {
                        self.breakers.slow_sources.insert(search.repository(), Instant::now());
                    }
                    return Err(refusal);
                }
            };
            let mut outcome = match chosen {
                Backend::Node(_) => {
                    let node = within(limit, query(chosen)).map_ok(|content| (chosen, content));
                    self.node_or_source(node, &mut hedge, search, query).await
                }
                Backend::Upstream => {
                    let answer = hedge.take().unwrap_or_else(|| query(chosen));
                    match self.source_or_recovered_node(within(limit, answer), search).await {
                        Ok(result) => result.map(|content| (chosen, content)),
                        Err(node) => {
                            search.set_suspect(Backend::Node(node), false);
                            continue;
                        }
                    }
                }
            };
            if let Err(failure) = outcome
                && self.has_other_credentials(chosen, failure, search).await
            {
                outcome = within(limit, query(chosen)).await.map(|content| (chosen, content));
            }
            match outcome {
                Ok((backend, content)) => {
                    self.breakers.answered(backend, search.host());
                    let is_race = chosen != backend || search.source_timed_out();
                    // After a body that broke off, the source may be slow for everybody, so the race does not count.
                    if backend == Backend::Upstream && is_race && !search.is_for_rest() {
                        let hedge_delays = &self.breakers.hedge_delays;
                        hedge_delays.record_race(search.target(), Winner::Source, Instant::now());
                    }
                    return Ok((backend, content));
                }
                Err(failure) => self.failed(chosen, failure, search),
            }
        }
    }

    /// Waits for `source`, the request to the source registry. If a cache node that was skipped as down turns out to be
    /// up, returns that node as the error instead.
    async fn source_or_recovered_node<T>(
        &self,
        source: impl Future<Output = T>,
        search: &Search,
    ) -> Result<T, Ordinal> {
        let recheck = async {
            match timeout(
                lengthened(CONNECT_TIMEOUT),
                self.ping_all(&search.nodes_to_recheck()).next(),
            )
            .await
            {
                Ok(Some(node)) => Err(node),
                Ok(None) | Err(_) => Ok(()),
            }
        };
        let answer = async {
            tokio::select! {
                biased;
                answer = source => Ok(answer),
                node = self.recovered_node(search.skipped_nodes()) => Err(node),
            }
        };
        try_join(recheck, answer).await.map(|((), answer)| answer)
    }

    /// Pings `nodes` together, and yields each node that answers.
    fn ping_all(&self, nodes: &[Ordinal]) -> impl Stream<Item = Ordinal> + Unpin {
        let ping = |&node| self.backends.ping(node).map(move |is_alive| is_alive.then_some(node));
        let pings: FuturesUnordered<_> = nodes.iter().map(ping).collect();
        pings.filter_map(ready)
    }

    /// Pings `nodes` repeatedly, and returns the first that is up. Waiting for its breaker to close could take seconds
    /// longer, and the source registry, which is queried meanwhile, may hang for minutes.
    async fn recovered_node(&self, nodes: Vec<Ordinal>) -> Ordinal {
        let recovery = |node| async move {
            loop {
                sleep(DOWN_AFTER).await;
                if self.backends.ping(node).await {
                    return node;
                }
            }
        };
        let mut recoveries: FuturesUnordered<_> = nodes.into_iter().map(recovery).collect();
        match recoveries.next().await {
            Some(node) => node,
            None => pending().await,
        }
    }

    /// After a cache node was unreachable, pings all remaining cache nodes at once, and prefers those that answer
    /// quickly. If this proxy is cut off from all cache nodes, a pull then waits for one timeout instead of one per
    /// node. And a node that has just recovered is used before the source registry, which does not apply kuik's rules
    /// for tags, such as a freeze.
    ///
    /// If no node answers quickly, all may just be busy. The pings then race the source registry. Unless a node wins, the
    /// request to the source registry, or its answer, stays in `hedge`.
    async fn ping_remaining_nodes<'a, T: Send + 'a>(
        &'a self,
        search: &mut Search,
        hedge: &mut Option<BackendFuture<'a, T>>,
        query: Query<'a, '_, T>,
    ) {
        let nodes = search.take_nodes_to_ping();
        if nodes.is_empty() {
            return;
        }
        let mut answers = self.ping_all(&nodes);
        let mut alive: Vec<Ordinal> = answers
            .by_ref()
            .take_until(sleep(lengthened(CONNECT_TIMEOUT)))
            .collect()
            .await;
        if alive.is_empty() {
            let was_hedged = hedge.is_some();
            let source = async {
                hedge_succeeds(hedge.get_or_insert_with(|| query(Backend::Upstream))).await;
            };
            let deadline = search.deadline();
            tokio::select! {
                biased;
                node = answers.next() => alive.extend(node),
                () = sleep_until(deadline.unwrap_or_else(Instant::now)), if deadline.is_some() => {}
                () = source, if search.can_query_source() => {}
            }
            hedge.take_if(|_| !was_hedged && !alive.is_empty());
        }
        for &node in &nodes {
            let (backend, is_alive) = (Backend::Node(node), alive.contains(&node));
            if !is_alive {
                self.breakers.doubt(node, Instant::now());
            } else if self.breakers.suspects_node(node) {
                self.breakers.answered(backend, search.host());
            }
            search.set_suspect(backend, !is_alive);
        }
    }

    /// Waits for `node`, the request to a cache node. After the hedge delay, it sends a hedged request to the source
    /// registry as well. A returned failure is the cache node's; a hedged request that is still running then stays in
    /// `hedge`. A failure of the hedged request counts only after the cache node has answered: if the cache node dies,
    /// another cache node may have the content that the registry refuses to this proxy.
    async fn node_or_source<'a, T>(
        &'a self,
        node: impl Future<Output = Result<(Backend, T), Failure>>,
        hedge: &mut Option<BackendFuture<'a, T>>,
        search: &mut Search,
        query: Query<'a, '_, T>,
    ) -> Result<(Backend, T), Failure> {
        let hedge_delays = &self.breakers.hedge_delays;
        let mut node = pin!(node);
        if hedge.is_none() {
            // The time already waited does not count for the rest of a body: that search began long ago, and the client
            // already has the headers.
            let waited = if search.is_for_rest() {
                Duration::ZERO
            } else {
                search.elapsed()
            };
            let hedge_delay = hedge_delays.hedge_delay(search.target(), waited, Instant::now());
            if let Ok(from_node) = timeout(hedge_delay, &mut node).await {
                return from_node;
            }
            *hedge = search.can_query_source().then(|| query(Backend::Upstream));
        }
        while let Some(source) = hedge {
            let from_source = tokio::select! {
                biased;
                from_node = &mut node => return from_node.inspect(|_| self.node_won(search)),
                from_source = source => from_source,
            };
            let is_direct = hedge_delays.is_direct(search.target(), Instant::now());
            let failure = match from_source {
                Ok(content) if is_direct => return Ok((Backend::Upstream, content)),
                Ok(content) => {
                    let from_node = within(Some(GRACE_AFTER_SOURCE), node).await;
                    let from_node = from_node.inspect(|_| self.node_won(search));
                    return from_node.or(Ok((Backend::Upstream, content)));
                }
                Err(failure) => failure,
            };
            let may_retry = self.has_other_credentials(Backend::Upstream, failure, search).await;
            *hedge = may_retry.then(|| query(Backend::Upstream));
            if may_retry {
                continue;
            }
            tracing::debug!(?failure, "hedged request to the source failed");
            let breakers = &self.breakers;
            breakers.failed(Backend::Upstream, search.host(), failure, Instant::now());
            let limit = match failure {
                Failure::NotFound if is_direct => Some(SHORT_SOURCE_TIMEOUT),
                // The cache nodes have no further credentials for this proxy, so the "not found" is probably final, and
                // the wait is limited. Until that is known, the image may be a private one that the cache node is about
                // to get.
                Failure::NotFound if search.has_token_reply() => Some(HEDGE_DELAY),
                _ => None,
            };
            let from_node = within(limit, node).await;
            if from_node.as_ref().is_err_and(|from_node| !from_node.is_of_node()) {
                search.failed(Backend::Upstream, failure);
            }
            return from_node;
        }
        node.await
    }

    fn node_won(&self, search: &Search) {
        let hedge_delays = &self.breakers.hedge_delays;
        hedge_delays.record_race(search.target(), Winner::Node, Instant::now());
    }

    fn failed(&self, backend: Backend, failure: Failure, search: &mut Search) {
        tracing::debug!(supplier = ?backend, ?failure, "backend failed");
        self.breakers.failed(backend, search.host(), failure, Instant::now());
        search.failed(backend, failure);
    }

    /// Returns whether to repeat a refused request with a delegated token. If a cache node refused it, the token for
    /// the repository is dropped.
    async fn has_other_credentials(&self, backend: Backend, failure: Failure, search: &mut Search) -> bool {
        if !failure.may_lack_credentials(backend) || !search.uses_tokens() {
            return false;
        }
        match backend {
            Backend::Node(_) => {
                self.delegated_tokens.revoke(search.repository(), Instant::now());
                false
            }
            Backend::Upstream
                if failure == Failure::NotFound
                    && self.delegated_tokens.has_valid(search.repository(), Instant::now()) =>
            {
                search.set_token_reply(TokenReply::Refused);
                false
            }
            Backend::Upstream if search.may_fetch_token() => {
                let reply = self.fetch_token(search.repository(), TOKEN_DEADLINE_IN_PULL).await;
                search.set_token_reply(reply);
                reply == TokenReply::Granted
            }
            Backend::Upstream => false,
        }
    }
}

/// Returns once the hedged request has succeeded. Its result, a failure too, stays in `hedge`.
async fn hedge_succeeds<'a, T: Send + 'a>(hedge: &mut BackendFuture<'a, T>) {
    let result = hedge.as_mut().await;
    let has_failed = result.is_err();
    *hedge = ready(result).boxed();
    if has_failed {
        pending().await
    }
}

async fn within<T>(limit: Option<Duration>, answer: impl Future<Output = Result<T, Failure>>) -> Result<T, Failure> {
    match limit {
        None => answer.await,
        Some(limit) => timeout(limit, answer).await.unwrap_or(Err(Failure::SourceTimedOut)),
    }
}
