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
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::timeout;
use upstream::Connector;
use upstream::low_level::{Arrivals, Outgoing, Transport, USER_AGENT_DEFAULT, body};

use super::NodeUrl;

/// Whether a node has sent anything during a ping.
type Verdict = Shared<BoxFuture<'static, bool>>;

/// Judges the cache nodes of one client.
#[derive(Debug)]
pub(super) struct Liveness {
    arrivals: Arrivals,
    transport: Transport,
    ping_deadline: Duration,
    pings: Mutex<HashMap<NodeUrl, (AbortHandle, Verdict)>>,
}

impl Liveness {
    /// `connector` is that of the client's requests, and reports to `arrivals`.
    pub(super) fn new(connector: &Connector, arrivals: Arrivals, ping_deadline: Duration) -> Self {
        Self {
            arrivals,
            transport: Transport::new(connector.with_timeout(ping_deadline), 1, USER_AGENT_DEFAULT),
            ping_deadline,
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
            let task = owner.spawn(self.ping(node.clone()));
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
            let Ok(response) = transport.send(&request, &node.target("API".to_owned()), deadline).await else {
                return arrivals.has_changed().unwrap_or(false);
            };
            body::discard(response.into_body()).await;
            true
        }
    }
}
