//! The registry hosts that the cache nodes know. They tell whether `host-port` in a path stands for `host:port`, or for
//! a host whose own name has that form.
//!
//! The proxy queries a healthy node every few seconds, and keeps the last answer while none responds. If the path of a
//! pull may name an unknown host, the pull waits briefly for a new answer, because its pod may be the first to use that
//! host. No other pull waits.

use std::collections::HashSet;
use std::convert::Infallible;
use std::sync::{PoisonError, RwLock};
use std::time::Duration;

use http::HeaderValue;
use oci::{Repository, SourceHost};
use proto::access::TierFacts;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, timeout};

use crate::backend_client::BackendClient;
use crate::pace;
use crate::pull::Pull;

/// Interval between queries. The proxy learns of a host that a pod names for the first time within this interval.
const QUERY_INTERVAL: Duration = Duration::from_secs(5);
/// An answer counts as fresh for this long: no pod is admitted, scheduled and pulled faster.
const FRESH_FOR: Duration = Duration::from_millis(300);
/// Maximum time that a pull waits for a new answer.
const REFRESH_TIMEOUT: Duration = Duration::from_millis(500);

/// Maximum time that a pull waits for the first query. Unresponsive nodes take a second or so to time out, and then all
/// nodes get a ping. Only the first pull of a proxy waits for this.
const FIRST_QUERY_TIMEOUT: Duration = Duration::from_secs(4);

/// The newest known hosts.
#[derive(Debug, Default)]
pub(crate) struct ClusterFacts {
    /// The name of this node, which decides which cache node is queried first.
    node_name: Vec<u8>,
    hosts: RwLock<Hosts>,
    /// Start and outcome of the last query.
    last_query: watch::Sender<Option<(Instant, QueryOutcome)>>,
    query_now: Notify,
}

/// The outcome of a query to the cache nodes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum QueryOutcome {
    Answered,
    /// No answer, but a node is up, and it may know more than this proxy.
    NoAnswer,
    AllNodesDown,
}

#[derive(Debug, Default)]
struct Hosts {
    with_port: HashSet<SourceHost>,
    like_port: LikePort,
    /// The private repositories that this node may pull, as `host/name`.
    private_repositories: HashSet<String>,
}

/// The known hosts whose own names look like `host-port`.
#[derive(Debug)]
enum LikePort {
    These(HashSet<SourceHost>),
    /// An older cache node does not report these hosts, so every `host-port` in a path is taken as a host name.
    Any,
}

impl Default for LikePort {
    fn default() -> Self {
        Self::These(HashSet::new())
    }
}

impl ClusterFacts {
    /// Creates the state for the proxy on the node `name`; no hosts are known yet.
    pub(crate) fn for_node(name: Option<&HeaderValue>) -> Self {
        Self {
            node_name: name.map(|name| name.as_bytes().to_vec()).unwrap_or_default(),
            ..Self::default()
        }
    }

    /// Returns whether the cache nodes know this `host:port`, or this host whose own name looks like `host-port`.
    pub(crate) fn knows(&self, host: &SourceHost) -> bool {
        let hosts = self.hosts.read().unwrap_or_else(PoisonError::into_inner);
        match (&hosts.like_port, host.port()) {
            (_, Some(_)) => hosts.with_port.contains(host),
            (LikePort::These(these), None) => these.contains(host),
            (LikePort::Any, None) => true,
        }
    }

    /// Returns whether the cache nodes have named `repository` as a private repository of this node's pods.
    pub(crate) fn is_private(&self, repository: &Repository) -> bool {
        let hosts = self.hosts.read().unwrap_or_else(PoisonError::into_inner);
        hosts.private_repositories.contains(&repository.to_string())
    }

    /// Replaces the known hosts, and ignores entries that are not valid hosts. Their number is not limited here, since
    /// the cache nodes limit how many they learn.
    pub(crate) fn replace(&self, facts: &TierFacts) {
        let hosts =
            |texts: &[String]| -> HashSet<SourceHost> { texts.iter().filter_map(|host| host.parse().ok()).collect() };
        let known = Hosts {
            with_port: hosts(&facts.hosts_with_port),
            like_port: match &facts.hosts_like_port {
                Some(these) => LikePort::These(hosts(these)),
                None => LikePort::Any,
            },
            private_repositories: facts.private_repositories.iter().flatten().cloned().collect(),
        };
        *self.hosts.write().unwrap_or_else(PoisonError::into_inner) = known;
    }

    /// Queries the cache nodes if the last answer is not new enough. Returns `false` if they do not answer within
    /// `REFRESH_TIMEOUT`.
    pub(crate) async fn refresh(&self) -> bool {
        let now = Instant::now();
        let oldest = now.checked_sub(FRESH_FOR).unwrap_or(now);
        let is_fresh = |query: &Option<(Instant, QueryOutcome)>| query.is_some_and(|(at, _)| at >= oldest);
        let mut query = self.last_query.subscribe();
        if !is_fresh(&query.borrow_and_update()) {
            self.query_now.notify_one();
        }
        let newer = timeout(REFRESH_TIMEOUT, query.wait_for(is_fresh)).await;
        matches!(newer, Ok(Ok(query)) if query.is_some_and(|(_, outcome)| outcome == QueryOutcome::Answered))
    }

    /// Returns whether no cache node was up at the last query.
    pub(crate) fn are_all_nodes_down(&self) -> bool {
        self.last_query
            .borrow()
            .is_some_and(|(_, outcome)| outcome == QueryOutcome::AllNodesDown)
    }

    /// Waits until the first query to the cache nodes has ended, for at most `FIRST_QUERY_TIMEOUT`.
    pub(crate) async fn first_query(&self) {
        let mut query = self.last_query.subscribe();
        let _unknown = timeout(FIRST_QUERY_TIMEOUT, query.wait_for(Option::is_some)).await;
    }

    /// Queries the cache nodes regularly, until dropped. `on_facts` gets each answer.
    pub(crate) async fn run<S: BackendClient>(&self, pull: &Pull<S>, on_facts: impl Fn(&TierFacts)) -> Infallible {
        let started = Instant::now();
        loop {
            let began = Instant::now();
            let facts = pull.facts(&self.node_name).await;
            let outcome = match &facts {
                Some(facts) => {
                    self.replace(facts);
                    pull.learn_nodes(facts);
                    on_facts(facts);
                    if let Some(allowed) = &facts.private_repositories {
                        pull.delegated_tokens.allow_only(allowed);
                    }
                    QueryOutcome::Answered
                }
                None if pull.is_any_node_alive().await => QueryOutcome::NoAnswer,
                None => {
                    pull.use_seeds();
                    QueryOutcome::AllNodesDown
                }
            };
            self.last_query.send_replace(Some((began, outcome)));
            let pause = if facts.is_some() {
                QUERY_INTERVAL
            } else {
                pace::pause(started, QUERY_INTERVAL)
            };
            let _elapsed = timeout(pause, self.query_now.notified()).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use proto::access::LEARNED_HOSTS_MAX;

    use super::*;

    #[test]
    fn newer_hosts_replace_older_and_need_a_port() {
        let cluster_facts = ClusterFacts::default();
        let known = |host: &str| cluster_facts.knows(&host.parse().unwrap());
        cluster_facts.replace(&TierFacts {
            hosts_with_port: ["reg.corp:5000", "quay.io", "not a host", ""]
                .map(str::to_owned)
                .to_vec(),
            hosts_like_port: Some(vec!["old.corp-5000".to_owned()]),
            ..TierFacts::default()
        });
        assert!(known("reg.corp:5000") && !known("quay.io") && !known("reg.corp:5001"));
        assert!(known("old.corp-5000") && !known("new.corp-5000"));
        cluster_facts.replace(&TierFacts {
            hosts_like_port: Some(Vec::new()),
            ..TierFacts::default()
        });
        assert!(!known("reg.corp:5000") && !known("old.corp-5000"));
    }

    #[test]
    fn older_cache_nodes_keep_their_reading_of_paths() {
        let cluster_facts = ClusterFacts::default();
        let host = "reg.corp-5000".parse().unwrap();
        assert!(!cluster_facts.knows(&host), "no cache node has answered yet");
        cluster_facts.replace(&serde_json::from_str(r#"{"hosts_with_port":[]}"#).unwrap());
        assert!(cluster_facts.knows(&host));
    }

    #[test]
    fn number_of_known_hosts_is_not_limited() {
        let learned = (0..LEARNED_HOSTS_MAX).map(|number| format!("a{number}.example:5000"));
        let cluster_facts = ClusterFacts::default();
        cluster_facts.replace(&TierFacts {
            hosts_with_port: learned.chain(["reg.corp:5000".to_owned()]).collect(),
            ..TierFacts::default()
        });
        assert!(cluster_facts.knows(&"reg.corp:5000".parse().unwrap()));
    }
}
