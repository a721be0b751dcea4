//! A running cluster: its cache nodes, which are all asked at the same time, and its CachedImages.

use std::error::Error;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use futures::future::join_all;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::sync::Semaphore;

use crate::cached_images::{Api, CachedImages};
use crate::client::{self, ASK_TIMEOUT, RequestError};
use crate::status::ClusterStatus;

/// Timeout of a request that may go through the API server of a remote cluster.
const KUBERNETES_TIMEOUT: Duration = Duration::from_secs(30);
/// Maximum number of concurrent requests to a node. Its admin port has few connections, and probes need them too.
const REQUESTS_MAX: usize = 16;

/// Why a cluster cannot be queried or changed. The text names the way out.
#[derive(Debug, thiserror::Error)]
#[error(transparent)]
pub struct ReportError(Box<dyn Error + Send + Sync>);

impl ReportError {
    /// Wraps an error or a text.
    pub fn new(error: impl Into<Box<dyn Error + Send + Sync>>) -> Self {
        Self(error.into())
    }
}

/// Finds the cache nodes of a cluster.
#[async_trait]
pub trait Nodes: Send + Sync {
    /// Returns all cache nodes in the order of their ordinals, also those that are down. It is called before every
    /// request to the nodes, so it should return a remembered list.
    async fn list(&self) -> Result<Vec<Node>, ReportError>;

    /// Returns the error for a cluster in which no node responds.
    fn none_responds(&self, reason: RequestError) -> ReportError {
        ReportError::new(format!(
            "no cache node responds ({reason}): check their pods with kubectl get pods"
        ))
    }

    /// Adds what the nodes do not know about themselves, such as their machines.
    async fn complete(&self, _status: &mut ClusterStatus) {}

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

/// The answer of one node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Answer<T> {
    /// The node's name.
    pub node: String,
    pub result: Result<T, RequestError>,
}

impl<T> Answer<T> {
    /// Whether the node responded, even if with an error.
    pub fn is_reachable(&self) -> bool {
        !matches!(self.result, Err(RequestError::Unreachable(_)))
    }
}

/// Where the cluster runs, which decides what advice is given.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Environment {
    /// Processes of `kuik up`.
    #[default]
    Machine,
    /// Pods of the chart.
    Kubernetes,
}

/// A running cluster. Clones share it.
#[derive(Clone)]
pub struct Cluster {
    nodes: Arc<dyn Nodes>,
    /// `None` on one machine.
    api: Option<Arc<dyn Api>>,
    timeout: Duration,
    requests: Arc<Semaphore>,
}

impl Cluster {
    /// Creates a cluster of processes on this machine.
    pub fn on_machine(nodes: Arc<dyn Nodes>) -> Self {
        Self {
            nodes,
            api: None,
            timeout: ASK_TIMEOUT,
            requests: Arc::new(Semaphore::new(REQUESTS_MAX)),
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
    pub(crate) fn waiting_at_most(mut self, timeout: Duration) -> Self {
        self.timeout = self.timeout.min(timeout);
        self
    }

    pub fn environment(&self) -> Environment {
        match self.api {
            Some(_) => Environment::Kubernetes,
            None => Environment::Machine,
        }
    }

    pub fn nodes(&self) -> &dyn Nodes {
        &*self.nodes
    }

    /// Returns the API of the CachedImages; `None` on one machine.
    pub fn api(&self) -> Option<&Arc<dyn Api>> {
        self.api.as_ref()
    }

    /// Lists the CachedImages, which describe pods and private images. `None` on one machine, whose nodes do report
    /// private images, and if the caller may not list CachedImages.
    pub async fn cached_images(&self) -> Option<CachedImages> {
        CachedImages::list(Arc::clone(self.api()?)).await.ok()
    }

    /// Requests `path` from every node. Answers are in the order of ordinals.
    ///
    /// # Errors
    /// If no node is reachable; one is enough.
    pub async fn ask<T: DeserializeOwned>(&self, path: &str) -> Result<Vec<Answer<T>>, ReportError> {
        let _request = self.requests.acquire().await;
        let requests = self.nodes.list().await?.into_iter().map(|node| async move {
            Answer {
                result: node.ask(self.timeout, path).await,
                node: node.name,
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
}

impl Node {
    pub(crate) async fn ask<T: DeserializeOwned>(&self, timeout: Duration, path: &str) -> Result<T, RequestError> {
        client::ask_within(timeout, self.admin.clone()?, path).await
    }
}

/// Returns the function that says whether an epoch is the latest of `epochs`. The log restarts in each epoch, so terms
/// and indexes only count within it. A node of an earlier release, which reports none, may be in the latest.
pub(crate) fn is_latest_epoch(epochs: &mut dyn Iterator<Item = Option<u64>>) -> impl Fn(Option<u64>) -> bool + use<> {
    let latest = epochs.flatten().max();
    move |epoch| epoch.is_none() || epoch == latest
}
