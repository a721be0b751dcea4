//! A running cluster: its cache nodes, which are all asked at the same time, and its CachedImages.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use async_trait::async_trait;
use futures::future::join_all;
use proto::report::ExtendedNodeStatus;
use serde::de::DeserializeOwned;
use tokio::sync::{Semaphore, watch};
use tokio::time::{Instant, sleep, timeout};

use crate::answer::Answer;
use crate::cached_images::{Api, CachedImages};
use crate::client::{self, ASK_TIMEOUT, RequestError};
use crate::error::ReportError;
use crate::platform::PlatformFilter;
use crate::prefetches::Prefetch;
use crate::status::{self, ClusterStatus, Proxies};
use crate::text::Environment;

/// Timeout of a request that may go through the API server of a remote cluster.
const KUBERNETES_TIMEOUT: Duration = Duration::from_secs(30);
/// Maximum number of concurrent requests to a node. Its admin port has few connections, and probes need them too.
const REQUESTS_MAX: usize = 16;
/// A node that has hung may take twice as long as another node, and this much more.
const HANGING_GRACE: Duration = Duration::from_millis(300);

/// Finds the cache nodes of a cluster.
#[async_trait]
pub trait Nodes: Send + Sync {
    /// Returns all cache nodes in the order of their ordinals, also those that are down. It is called before every
    /// request to the nodes, so it should return a remembered list.
    async fn list(&self) -> Result<Vec<Node>, ReportError>;

    /// Returns the name of the cluster for people, such as its context and namespace.
    fn name(&self) -> String {
        String::new()
    }

    /// Returns the error for a cluster in which no node responds.
    fn none_responds(&self, reason: RequestError) -> ReportError {
        ReportError::new(format!(
            "no cache node responds ({reason}): check their pods with kubectl get pods"
        ))
    }

    /// Adds what the nodes do not know about themselves, such as their machines.
    async fn complete(&self, _status: &mut ClusterStatus) {}

    /// Counts the proxies. `None` if the caller does not look for them.
    async fn proxies(&self) -> Option<Proxies> {
        None
    }

    /// Returns the addresses of the proxy on this machine, with which users may begin the name of an image.
    fn proxy(&self) -> &[SocketAddr] {
        &[]
    }
}

/// A cache node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Node {
    /// The name of its pod or process.
    pub name: String,
    /// The address of its admin port, or why it has none now.
    pub admin: Result<SocketAddr, RequestError>,
}

/// A running cluster. Clones share it.
#[derive(Clone)]
pub struct Cluster {
    nodes: Arc<dyn Nodes>,
    /// `None` on one machine.
    api: Option<Arc<dyn Api>>,
    timeout: Duration,
    requests: Arc<Semaphore>,
    /// The nodes whose last request timed out.
    hanging: Arc<Mutex<BTreeSet<String>>>,
}

impl Cluster {
    /// Creates a cluster of processes on this machine.
    pub fn on_machine(nodes: Arc<dyn Nodes>) -> Self {
        Self {
            nodes,
            api: None,
            timeout: ASK_TIMEOUT,
            requests: Arc::new(Semaphore::new(REQUESTS_MAX)),
            hanging: Arc::default(),
        }
    }

    /// Creates a cluster of pods.
    pub fn on_kubernetes(nodes: Arc<dyn Nodes>, api: Arc<dyn Api>) -> Self {
        Self {
            api: Some(api),
            timeout: KUBERNETES_TIMEOUT,
            ..Self::on_machine(nodes)
        }
    }

    /// Limits the time after which a node counts as unreachable.
    pub fn waiting_at_most(mut self, timeout: Duration) -> Self {
        self.timeout = self.timeout.min(timeout);
        self
    }

    pub fn environment(&self) -> Environment {
        match self.api {
            Some(_) => Environment::Kubernetes,
            None => Environment::Machine,
        }
    }

    /// Returns the platform that clients need. `None` on Kubernetes, where the controllers check the nodes' platforms.
    pub(crate) fn platform(&self) -> Option<PlatformFilter> {
        self.api.is_none().then(PlatformFilter::of_this_machine)
    }

    pub fn nodes(&self) -> &dyn Nodes {
        &*self.nodes
    }

    /// Returns the API of the CachedImages; `None` on one machine.
    pub fn api(&self) -> Option<&Arc<dyn Api>> {
        self.api.as_ref()
    }

    /// Asks all nodes for their status.
    ///
    /// # Errors
    /// If no node responds.
    pub async fn status(&self) -> Result<ClusterStatus, ReportError> {
        Ok(self.extended_status().await?.0)
    }

    /// Returns the status, and the time that is left of an open rollback window.
    pub(crate) async fn extended_status(&self) -> Result<(ClusterStatus, Option<Duration>), ReportError> {
        let (answers, proxies) = tokio::join!(self.ask::<ExtendedNodeStatus>("/status"), self.nodes.proxies());
        let answers = answers?;
        // Each node counts for itself, and any node may become the leader, which ends the window.
        let windows = answers
            .iter()
            .filter_map(|answer| answer.result.as_ref().ok()?.rollback_window_left_ms);
        let rollback_time_left = windows.min().map(Duration::from_millis);
        let released = answers.into_iter().map(|Answer { node, result }| Answer {
            node,
            result: result.map(|extended| extended.status),
        });
        let mut status = status::merge(released.collect());
        status.proxies = proxies;
        status.environment = self.environment();
        self.nodes.complete(&mut status).await;
        Ok((status, rollback_time_left))
    }

    /// Lists the CachedImages, which describe pods and private images. `None` on one machine, whose nodes do report
    /// private images, and if the list fails, as when the caller lacks the permission.
    pub async fn cached_images(&self) -> Option<CachedImages> {
        CachedImages::list(Arc::clone(self.api()?)).await.ok()
    }

    /// Lists the Prefetches by name.
    ///
    /// # Errors
    /// On one machine, and if the API server refuses or does not respond.
    pub async fn prefetches(&self) -> Result<Vec<Prefetch>, ReportError> {
        let api = self
            .api()
            .ok_or_else(|| ReportError::new("Prefetches exist only on Kubernetes"))?;
        let listed = timeout(KUBERNETES_TIMEOUT, api.list_prefetches()).await;
        listed.map_err(|_elapsed| ReportError::new("the API server has not responded in time"))?
    }

    /// Does the same as [`ask`](Self::ask) for a document about images, which a node has only once it is a member.
    ///
    /// # Errors
    /// If no node has answered the question, so that an empty result would mean nothing.
    pub(crate) async fn ask_members<T: DeserializeOwned>(&self, path: &str) -> Result<Vec<Answer<T>>, ReportError> {
        let answers = self.ask(path).await?;
        let has_answered = |answer: &Answer<T>| matches!(answer.result, Ok(_) | Err(RequestError::NotFound));
        match answers.iter().find(|answer| answer.is_reachable()) {
            Some(Answer {
                node,
                result: Err(reason),
            }) if !answers.iter().any(has_answered) => Err(ReportError::new(format!(
                "no cache node is ready ({node}: {reason}): check them with kuik status"
            ))),
            _ => Ok(answers),
        }
    }

    /// Requests `path` from every node. Answers are in the order of ordinals.
    ///
    /// # Errors
    /// If no node is reachable; one is enough.
    pub async fn ask<T: DeserializeOwned>(&self, path: &str) -> Result<Vec<Answer<T>>, ReportError> {
        let _request = self.requests.acquire().await;
        let (nodes, hanging) = (self.nodes.list().await?, self.lock_hanging().clone());
        let responded = watch::Sender::new(false);
        let requests = nodes.into_iter().map(|node| {
            let (has_hung, responded) = (hanging.contains(&node.name), &responded);
            async move {
                Answer {
                    result: self.ask_one(&node, path, has_hung, responded).await,
                    node: node.name,
                }
            }
        });
        let answers = join_all(requests).await;
        if answers.iter().any(Answer::is_reachable) {
            return Ok(answers);
        }
        let reason = answers.into_iter().find_map(|answer| answer.result.err());
        let no_nodes = || RequestError::Unreachable("there are none".to_owned());
        Err(self.nodes.none_responds(reason.unwrap_or_else(no_nodes)))
    }

    /// Asks one node. A node that `has_hung` at the last request gets little more time than the first node that has
    /// `responded`, so that it does not slow down every request.
    async fn ask_one<T: DeserializeOwned>(
        &self,
        node: &Node,
        path: &str,
        has_hung: bool,
        responded: &watch::Sender<bool>,
    ) -> Result<T, RequestError> {
        let (began_at, mut others) = (Instant::now(), responded.subscribe());
        let giving_up = async {
            others.wait_for(|has_responded| *has_responded).await.ok();
            sleep(began_at.elapsed() + HANGING_GRACE).await;
        };
        let (result, hangs) = tokio::select! {
            result = node.ask(self.timeout, path) => (result, began_at.elapsed() >= self.timeout),
            () = giving_up, if has_hung => (Err(RequestError::Unreachable("no response".to_owned())), true),
        };
        responded.send_modify(|has_responded| *has_responded |= !matches!(result, Err(RequestError::Unreachable(_))));
        if hangs {
            self.lock_hanging().insert(node.name.clone())
        } else {
            self.lock_hanging().remove(&node.name)
        };
        result
    }

    fn lock_hanging(&self) -> MutexGuard<'_, BTreeSet<String>> {
        self.hanging.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Node {
    pub(crate) async fn ask<T: DeserializeOwned>(&self, timeout: Duration, path: &str) -> Result<T, RequestError> {
        client::ask_within(timeout, self.admin.clone()?, path).await
    }
}

#[cfg(test)]
mod tests {
    use daemon::admin::{Admin, AdminError};
    use daemon::readiness::Readiness;
    use daemon::shutdown::{Phase, Shutdown};
    use daemon::telemetry::Metrics;
    use tokio::net::TcpListener;

    use super::*;

    #[async_trait]
    impl Nodes for Vec<SocketAddr> {
        async fn list(&self) -> Result<Vec<Node>, ReportError> {
            let node = |address: &SocketAddr| Node {
                name: address.to_string(),
                admin: Ok(*address),
            };
            Ok(self.iter().map(node).collect())
        }
    }

    #[tokio::test]
    async fn hanging_node_is_waited_for_once_and_a_starting_node_is_no_answer() {
        let open = async || TcpListener::bind("127.0.0.1:0").await.unwrap();
        let (shutdown, starting, hanging) = (Shutdown::new(), open().await, open().await);
        let addresses = vec![starting.local_addr().unwrap(), hanging.local_addr().unwrap()];
        Admin::new(Readiness::new(&shutdown), Metrics::install().unwrap())
            .json("/removals", async |_| {
                Err::<(), _>(AdminError::Unavailable("not a member".to_owned()))
            })
            .start(starting, shutdown.tasks(Phase::Flush));
        let cluster = Cluster::on_machine(Arc::new(addresses));
        let reason = async || {
            cluster
                .ask::<()>("/removals")
                .await
                .unwrap()
                .remove(1)
                .result
                .unwrap_err()
                .to_string()
        };
        assert_eq!([reason().await, reason().await], ["no response in 2s", "no response"]);
        let error = cluster.ask_members::<()>("/removals").await.unwrap_err().to_string();
        assert!(error.contains("not a member"), "{error}");
    }
}
