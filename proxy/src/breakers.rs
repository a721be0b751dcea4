//! Circuit breakers: one per cache node, and one per failing source registry.
//!
//! Guarantees that a backend with an open breaker is queried only after all other backends. To find out whether a
//! cache node has recovered, [`Breakers::run_probes`] pings it in the background.
//! Source registries are not pinged, since the proxy may not need them any more. Instead one request per pause is let
//! through.

mod breaker;
mod hedge_delays;
mod slow_sources;

use std::collections::{BTreeMap, HashMap};
use std::future::{Future, pending};
use std::sync::{Mutex, MutexGuard, PoisonError};

use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use oci::SourceHost;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep_until};

use crate::backend::{Backend, Ordinal};
use crate::failure::Failure;
use crate::metrics::{BreakerChange, Metrics};
use breaker::{Breaker, Fault};
#[cfg(test)]
pub(crate) use hedge_delays::HEDGE_DELAY_SHORT;
pub(crate) use hedge_delays::{Content, HEDGE_DELAY, HedgeDelays, Target, Winner};
use slow_sources::SlowSources;

/// Maximum number of source registries with a breaker; a node pulls from a dozen.
const UPSTREAMS_MAX: usize = 256;

/// The circuit breakers of all backends.
#[derive(Debug)]
pub(crate) struct Breakers {
    state: Mutex<State>,
    /// Notified when a node's breaker opens.
    opened: Notify,
    metrics: Metrics,
    /// How long to wait for a node before the source registry is queried as well.
    pub(crate) hedge_delays: HedgeDelays,
    /// The source registries that mirror requests do not wait for.
    pub(crate) slow_sources: SlowSources,
}

#[derive(Debug, Default)]
struct State {
    /// All cache nodes that the proxy knows.
    nodes: BTreeMap<Ordinal, Breaker>,
    /// Only source registries with a recorded fault.
    upstreams: HashMap<SourceHost, Breaker>,
}

impl Breakers {
    /// Creates the breakers of these cache nodes, all closed.
    pub(crate) fn new(nodes: &[Ordinal], metrics: Metrics) -> Self {
        let breakers = Self {
            state: Mutex::default(),
            opened: Notify::new(),
            metrics,
            hedge_delays: HedgeDelays::default(),
            slow_sources: SlowSources::default(),
        };
        breakers.set_nodes(nodes);
        breakers
    }

    /// Replaces the set of cache nodes. Nodes that remain in it keep their breaker.
    pub(crate) fn set_nodes(&self, nodes: &[Ordinal]) {
        let mut state = self.lock();
        for node in nodes {
            state.nodes.entry(*node).or_insert_with(|| {
                self.metrics.breaker(Backend::Node(*node), BreakerChange::Closed);
                Breaker::default()
            });
        }
        state.nodes.retain(|node, _| {
            let stays = nodes.contains(node);
            if !stays {
                self.metrics.breaker(Backend::Node(*node), BreakerChange::Closed);
            }
            stays
        });
    }

    /// Returns whether a node should be queried only if nothing better is left.
    pub(crate) fn suspects_node(&self, node: Ordinal) -> bool {
        self.lock().nodes.get(&node).is_some_and(|breaker| !breaker.is_closed())
    }

    /// Returns whether no node has a closed breaker.
    pub(crate) fn suspects_all_nodes(&self) -> bool {
        self.lock().nodes.values().all(|breaker| !breaker.is_closed())
    }

    /// Returns whether a source registry should be queried only if nothing better is left.
    ///
    /// Returns `false` once per pause while the breaker is open, so that a recovered registry is noticed.
    pub(crate) fn suspects_upstream(&self, host: &SourceHost, now: Instant) -> bool {
        let mut state = self.lock();
        state
            .upstreams
            .get_mut(host)
            .is_some_and(|breaker| !breaker.is_closed() && !breaker.admit_one(now))
    }

    /// Records that a backend answered.
    pub(crate) fn answered(&self, backend: Backend, host: &SourceHost) {
        let mut state = self.lock();
        match backend {
            Backend::Node(node) => {
                let Some(breaker) = state.nodes.get_mut(&node) else {
                    return;
                };
                if !breaker.is_closed() {
                    self.metrics.breaker(backend, BreakerChange::Closed);
                }
                breaker.succeeded();
            }
            Backend::Upstream => {
                if state.upstreams.remove(host).is_some_and(|breaker| !breaker.is_closed()) {
                    self.metrics.breaker(backend, BreakerChange::Closed);
                }
            }
        }
    }

    /// Records how a backend failed. A failure that is a valid response, such as "not found", counts as an answer.
    pub(crate) fn failed(&self, backend: Backend, host: &SourceHost, failure: Failure, now: Instant) {
        let fault = match verdict(backend, failure) {
            Verdict::Faulty(fault) => fault,
            Verdict::Answered => return self.answered(backend, host),
            Verdict::Unknown => return,
        };
        let mut state = self.lock();
        let breaker = match backend {
            Backend::Node(node) => match state.nodes.get_mut(&node) {
                Some(breaker) => breaker,
                None => return,
            },
            Backend::Upstream => {
                if state.upstreams.len() >= UPSTREAMS_MAX && !state.upstreams.contains_key(host) {
                    return;
                }
                state.upstreams.entry(host.clone()).or_default()
            }
        };
        let was_closed = breaker.is_closed();
        breaker.failed(fault, now);
        if was_closed && !breaker.is_closed() {
            match backend {
                Backend::Node(node) => self.report_opened(node, failure),
                // The registry client has logged the cause.
                Backend::Upstream => {
                    self.metrics.breaker(backend, BreakerChange::Opened);
                    tracing::debug!(upstream = %host, ?failure, "circuit breaker opened for source registry");
                }
            }
            self.opened.notify_one();
        }
    }

    /// Makes a node that was slow to answer a ping a last resort, until a probe has shown whether it is down.
    pub(crate) fn doubt(&self, node: Ordinal, now: Instant) {
        if let Some(breaker) = self.lock().nodes.get_mut(&node) {
            breaker.doubt(now);
            self.opened.notify_one();
        }
    }

    /// Pings nodes with an open breaker when their probe is due, until dropped.
    pub(crate) async fn run_probes<F: Future<Output = bool>>(&self, ping: impl Fn(Ordinal) -> F) {
        let mut probes = FuturesUnordered::new();
        loop {
            let next = self.lock().nodes.values().filter_map(Breaker::probe_at).min();
            let due = async {
                match next {
                    Some(next) => sleep_until(next).await,
                    None => pending().await,
                }
            };
            tokio::select! {
                () = due => {}
                Some((node, alive)) = probes.next() => self.probed(node, alive),
                // The newly opened breaker may be due for a probe earlier than a node that has been down for a long
                // time.
                () = self.opened.notified() => continue,
            }
            while let Some(node) = self.take_probe() {
                probes.push(ping(node).map(move |alive| (node, alive)));
            }
        }
    }

    fn take_probe(&self) -> Option<Ordinal> {
        let now = Instant::now();
        let mut state = self.lock();
        let mut nodes = state.nodes.iter_mut();
        nodes.find_map(|(node, breaker)| breaker.take_probe(now).then_some(*node))
    }

    fn probed(&self, node: Ordinal, alive: bool) {
        let mut state = self.lock();
        let Some(breaker) = state.nodes.get_mut(&node) else {
            return;
        };
        let was_doubt = breaker.take_doubt();
        if !alive {
            breaker.probe_failed(Instant::now());
            if was_doubt {
                self.report_opened(node, Failure::Unreachable);
            }
            return;
        }
        breaker.succeeded();
        if !was_doubt {
            self.metrics.breaker(Backend::Node(node), BreakerChange::Closed);
            tracing::info!(node, "circuit breaker closed for cache node");
        }
    }

    fn report_opened(&self, node: Ordinal, failure: Failure) {
        self.metrics.breaker(Backend::Node(node), BreakerChange::Opened);
        tracing::warn!(node, ?failure, "circuit breaker opened for cache node");
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The backend's health, judged by a failure.
enum Verdict {
    Faulty(Fault),
    /// The backend is healthy: the failure was a proper answer.
    Answered,
    /// The failure says nothing about the backend.
    Unknown,
}

fn verdict(backend: Backend, failure: Failure) -> Verdict {
    match (backend, failure) {
        (_, Failure::Unreachable) | (Backend::Upstream, Failure::SourceTimedOut) => Verdict::Faulty(Fault::Dead),
        (_, Failure::Unavailable | Failure::Invalid) | (Backend::Upstream, Failure::SourceFailed) => {
            Verdict::Faulty(Fault::Refusing)
        }
        // However many of its sources fail, the node's cached content is available.
        (Backend::Node(_), Failure::SourceFailed) => Verdict::Answered,
        (_, Failure::Redirected(_) | Failure::Recalled) => Verdict::Answered,
        (_, Failure::Outdated | Failure::CacheMiss | Failure::NotFound | Failure::Denied | Failure::LoginNeeded) => {
            Verdict::Answered
        }
        // Either the node correctly waited for its source, or the node hangs and the proxy did not wait long enough to
        // find out.
        (Backend::Node(_), Failure::SourceTimedOut) => Verdict::Unknown,
        (_, Failure::Forbidden) => Verdict::Unknown,
    }
}

#[cfg(test)]
mod tests;
