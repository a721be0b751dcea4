//! Queries to the cache nodes besides pulls: known hosts, delegated tokens, and requests to cache missed manifests.
//!
//! Only a few nodes with closed breakers are queried, and their answers here do not count for their breakers: a node
//! that fails here may serve images well.

use std::convert::Infallible;
use std::future::pending;
use std::time::Duration;

use futures::StreamExt;
use futures::future::join_all;
use futures::stream::FuturesUnordered;
use oci::Repository;
use proto::access::TierFacts;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, timeout};

use super::{Pull, manifest_key};
use crate::backend_client::{BackendClient, Ordinal};
use crate::failure::Failure;
use crate::missed_manifests::{CacheOutcome, ManifestId};

/// Maximum number of nodes per query. If a node has no answer, further nodes are unlikely to have one.
const NODES_MAX: usize = 2;
/// The hedge delay of a query for known hosts. It is short, because a pull may be waiting for the answer.
const HEDGE_AFTER: Duration = Duration::from_millis(100);
/// Timeout of a request for a token while a pull waits for it, which would otherwise fail.
pub(super) const TOKEN_DEADLINE_IN_PULL: Duration = Duration::from_secs(1);
/// Timeout of a request for a token in the background. The cache node itself waits 3 s to learn about a pod that was
/// just scheduled on this Kubernetes node.
const TOKEN_DEADLINE_IN_BACKGROUND: Duration = Duration::from_secs(5);

/// Timeout of a request to cache a manifest.
const CACHE_DEADLINE: Duration = Duration::from_secs(30);
/// Interval between checks whether a node has recovered.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The cache nodes' answer to a request for a delegated token.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum TokenReply {
    /// There is a token.
    Granted,
    /// The cache nodes have no token for this node, or only the one that the source registry has already been sent.
    Refused,
    /// No cache node answered in time.
    Unknown,
}

impl<S: BackendClient> Pull<S> {
    /// Queries the cache nodes for the facts that every proxy needs. Which node gets the query depends on `node_name`: if all proxies
    /// queried the same one, it would have a connection to every node of the cluster.
    pub(crate) async fn facts(&self, node_name: &[u8]) -> Option<TierFacts> {
        let nodes = self.healthy_nodes(node_name).into_iter();
        let turns = std::iter::successors(Some(Duration::ZERO), |turn| Some(*turn + HEDGE_AFTER));
        let mut answers: FuturesUnordered<_> = nodes
            .zip(turns)
            .map(|(node, turn)| async move {
                sleep(turn).await;
                let answer = self.backends.facts(node).await;
                answer.inspect_err(|failure| tracing::debug!(node, ?failure, "no known hosts from cache node"))
            })
            .collect();
        while let Some(answer) = answers.next().await {
            if let Ok(facts) = answer {
                return Some(facts);
            }
        }
        None
    }

    /// Takes this node's zone from the facts, and their list of cache nodes if it is newer than the last one. Cache
    /// nodes of the first release send no list.
    pub(crate) fn learn_nodes(&self, facts: &TierFacts) {
        if let Some(zone) = &facts.zone {
            self.cache_nodes.set_zone(zone);
        }
        if facts
            .cache_nodes
            .as_ref()
            .is_some_and(|list| self.cache_nodes.learn(list))
        {
            self.use_current_nodes();
        }
    }

    /// Looks for cache nodes at the seeds of the configuration, because no known one responds.
    pub(crate) fn use_seeds(&self) {
        if self.cache_nodes.add_seeds() {
            self.use_current_nodes();
        }
    }

    fn use_current_nodes(&self) {
        let nodes = self.cache_nodes.ordinals();
        tracing::info!(?nodes, "cache nodes changed");
        self.breakers.set_nodes(&nodes);
    }

    /// Pings all cache nodes, and returns whether any is up.
    pub(crate) async fn is_any_node_alive(&self) -> bool {
        let nodes = self.cache_nodes.ranked(b"").into_iter();
        join_all(nodes.map(|node| self.backends.ping(node)))
            .await
            .contains(&true)
    }

    /// Sends the queued requests for tokens, one after the other, until dropped.
    pub(crate) async fn run_token_requests(&self, mut wanted: mpsc::Receiver<Repository>) -> Infallible {
        while let Some(repository) = wanted.recv().await {
            self.fetch_token(&repository, TOKEN_DEADLINE_IN_BACKGROUND).await;
        }
        pending().await
    }

    /// Requests a delegated token for a repository from the cache nodes.
    pub(super) async fn fetch_token(&self, repository: &Repository, deadline: Duration) -> TokenReply {
        let give_up = Instant::now() + deadline;
        for node in self.healthy_nodes(repository.to_string().as_bytes()) {
            let left = give_up.saturating_duration_since(Instant::now());
            let answer = self.backends.authorization(node, repository, left).await;
            self.delegated_tokens
                .store(repository, answer.as_ref().map_err(|failure| *failure), Instant::now());
            match answer {
                Ok(answer) if answer.authorization.is_some() => return TokenReply::Granted,
                Ok(_) | Err(Failure::Denied) => return TokenReply::Refused,
                Err(failure) => tracing::debug!(node, ?failure, "no delegated token from a cache node"),
            }
        }
        TokenReply::Unknown
    }

    /// Asks the cache nodes to store missed manifests, one after the other, until dropped.
    pub(crate) async fn run_missed_manifests(&self) -> Infallible {
        loop {
            let manifest = self.missed_manifests.next().await;
            let outcome = self.request_caching(&manifest).await;
            self.missed_manifests.record(&manifest, outcome, Instant::now());
        }
    }

    /// Waits for a healthy node, and asks it to store the manifest.
    async fn request_caching(&self, (repository, reference): &ManifestId) -> CacheOutcome {
        let key = manifest_key(repository, reference);
        while self.healthy_nodes(&key).is_empty() {
            sleep(CHECK_INTERVAL).await;
        }
        for node in self.healthy_nodes(&key) {
            match timeout(CACHE_DEADLINE, self.backends.keep(node, repository, reference)).await {
                Ok(Ok(())) => {
                    self.breakers.slow_sources.remove(&repository.host);
                    return CacheOutcome::Cached;
                }
                Ok(Err(failure)) => tracing::debug!(node, ?failure, "missed manifest not cached yet"),
                Err(_) => {
                    tracing::debug!(node, "request to cache a missed manifest timed out");
                    return CacheOutcome::TimedOut;
                }
            }
        }
        CacheOutcome::Failed
    }

    pub(crate) fn healthy_nodes(&self, key: &[u8]) -> Vec<Ordinal> {
        let nodes = self.cache_nodes.ranked(key).into_iter();
        nodes
            .filter(|node| !self.breakers.suspects_node(*node))
            .take(NODES_MAX)
            .collect()
    }
}
