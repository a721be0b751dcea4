//! The one rule for when a cache node counts as down, for proxies and for cache nodes.
//!
//! A node is down if it refuses a ping, or sends no byte on any connection until the ping's timeout. Nothing else makes
//! it so: neither a slow response, nor a slow handshake, nor one connection that breaks.
//!
//! All callers share one ping per node, which has a connection of its own and outlives its callers. So the pings cost a
//! node the same whether one request waits for it, or hundreds.

use std::collections::HashMap;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use futures::FutureExt;
use futures::future::{BoxFuture, Shared};
use http::Method;
use oci::Endpoint;
use tokio::runtime::Handle;
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::timeout;
use upstream::Connector;
use upstream::low_level::{Arrivals, Outgoing, Transport, USER_AGENT_DEFAULT, body};

use super::{NodeUrl, is_attempt_dropped};

/// `false` if a ping has shown that its node is down.
type Verdict = Shared<BoxFuture<'static, bool>>;

/// Judges the cache nodes of one client.
#[derive(Debug)]
pub(super) struct Liveness {
    arrivals: Arrivals,
    transport: Transport,
    ping_deadline: Duration,
    /// The runtime that created the client. The runtime of a caller may be busy with data.
    runtime: Option<Handle>,
    pings: Mutex<HashMap<NodeUrl, (AbortHandle, Verdict)>>,
}

impl Liveness {
    /// `connector` is that of the client's requests, and reports to `arrivals`.
    pub(super) fn new(connector: &Connector, arrivals: Arrivals, ping_deadline: Duration) -> Self {
        Self {
            arrivals,
            transport: Transport::new(connector.with_timeout(ping_deadline), 1, USER_AGENT_DEFAULT),
            ping_deadline,
            runtime: Handle::try_current().ok(),
            pings: Mutex::default(),
        }
    }

    /// Returns whether `node` is up: at its next byte, and at the latest after the timeout of a ping.
    pub(super) async fn is_up(&self, node: &NodeUrl) -> bool {
        let mut arrivals = self.arrivals.from_server(node.origin());
        // A shared ping may have been answered just before this call, which shows nothing about the present.
        let silence = async { while self.shared_ping(node).await {} };
        tokio::select! {
            biased;
            _ = arrivals.changed() => true,
            _ = timeout(self.ping_deadline, silence) => arrivals.has_changed().unwrap_or(false),
        }
    }

    fn shared_ping(&self, node: &NodeUrl) -> Verdict {
        let mut pings = self.pings.lock().unwrap_or_else(PoisonError::into_inner);
        pings.retain(|_, (task, _)| !task.is_finished());
        let (_, verdict) = pings.entry(node.clone()).or_insert_with(|| {
            let mut owner = JoinSet::new();
            let runtime = self.runtime.clone().unwrap_or_else(Handle::current);
            let task = owner.spawn_on(self.ping(node.clone()), &runtime);
            let verdict = async move { matches!(owner.join_next().await, Some(Ok(true))) };
            (task, verdict.boxed().shared())
        });
        verdict.clone()
    }

    fn ping(&self, node: NodeUrl) -> impl Future<Output = bool> + use<> {
        let arrivals = self.arrivals.from_server(node.origin());
        let transport = self.transport.clone();
        let deadline = self.ping_deadline;
        async move {
            let Ok(uri) = node.uri(&Endpoint::Base.path()) else {
                return false;
            };
            let request = Outgoing::new(Method::GET, uri);
            match transport.send(&request, &node.target("API".to_owned()), deadline).await {
                Ok(response) => {
                    body::discard(response.into_body()).await;
                    true
                }
                Err(error) => is_attempt_dropped(&error) || arrivals.has_changed().unwrap_or(false),
            }
        }
    }
}
