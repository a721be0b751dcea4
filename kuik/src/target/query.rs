//! The common part of the commands that query a running cluster. They query all cache nodes at the same time, list the
//! ones that do not respond, and print the result as text or JSON.

use std::fmt::Display;
use std::net::SocketAddr;
use std::time::Duration;

use daemon::runtime::Failure;
use daemon::shutdown::{Cause, Ended};
use futures::future::join_all;
use proto::prepared_restore;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::admin_client::{self, ASK_TIMEOUT, RequestError};
use crate::args::{ClusterArguments, Output};
use crate::local::cluster::{Cluster, ClusterError, NodeAddresses};
use crate::local::data_dir::{DataDir, DataDirError};
use crate::output::console;
use crate::output::text::Environment;
use crate::target::kubectl::{self, Forward, KubectlError};

/// Timeout of a request that goes through the API server of a remote cluster.
const FORWARDED_TIMEOUT: Duration = Duration::from_secs(30);

/// Why a cluster cannot be queried.
#[derive(Debug, thiserror::Error)]
pub(crate) enum QueryError {
    #[error(transparent)]
    DataDir(#[from] DataDirError),
    #[error(transparent)]
    Cluster(#[from] ClusterError),
    #[error(transparent)]
    Kubectl(#[from] KubectlError),
    #[error("no node of the cluster in {dir} responds ({reason}): start it with kuik up --data {dir}")]
    Stopped { dir: String, reason: RequestError },
    #[error("no cache node responds ({0}): check their pods with kubectl get pods")]
    Unreachable(RequestError),
}

/// The cache nodes of a running cluster.
pub(crate) struct RunningCluster {
    nodes: Vec<Node>,
    origin: Origin,
}

/// A cache node and the address of its admin port.
struct Node {
    name: String,
    admin: Result<SocketAddr, RequestError>,
}

/// How the nodes were found.
enum Origin {
    Machine {
        cluster: Cluster,
        data: DataDir,
    },
    /// The port forwards end when these are dropped.
    Kubernetes {
        _forwards: Vec<Forward>,
        installation: kubectl::Installation,
    },
}

/// The answer of one node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Answer<T> {
    /// The node's name.
    pub(crate) node: String,
    pub(crate) result: Result<T, RequestError>,
}

impl<T> Answer<T> {
    /// Whether the node responded, even if with an error.
    pub(crate) fn is_reachable(&self) -> bool {
        !matches!(self.result, Err(RequestError::Unreachable(_)))
    }
}

impl RunningCluster {
    /// Finds the cluster that `arguments` select: from its data directory, or on Kubernetes through `kubectl`.
    pub(crate) async fn find(arguments: &ClusterArguments) -> Result<Self, QueryError> {
        if arguments.is_on_kubernetes() {
            return Self::on_kubernetes(arguments).await;
        }
        let data = DataDir::find(arguments.data.clone())?;
        let cluster = Cluster::load_existing(&data)?;
        let node = |node: &crate::local::cluster::NodeAddresses| Node {
            name: node.name(),
            admin: Ok(node.listen.admin),
        };
        Ok(Self {
            nodes: cluster.nodes.iter().map(node).collect(),
            origin: Origin::Machine { cluster, data },
        })
    }

    async fn on_kubernetes(arguments: &ClusterArguments) -> Result<Self, QueryError> {
        let found = kubectl::Installation::find(arguments).await?;
        let (mut nodes, mut forwards) = (Vec::new(), Vec::new());
        for (name, forward) in found.pods.iter().zip(found.forward(arguments).await) {
            nodes.push(Node {
                name: name.clone(),
                admin: forward
                    .as_ref()
                    .map(|forward| forward.address)
                    .map_err(RequestError::clone),
            });
            forwards.extend(forward);
        }
        Ok(Self {
            nodes,
            origin: Origin::Kubernetes {
                _forwards: forwards,
                installation: found,
            },
        })
    }

    pub(crate) fn environment(&self) -> Environment {
        match self.origin {
            Origin::Machine { .. } => Environment::Machine,
            Origin::Kubernetes { .. } => Environment::Kubernetes,
        }
    }

    /// The cluster in the data directory; `None` on Kubernetes.
    pub(crate) fn local(&self) -> Option<&Cluster> {
        match &self.origin {
            Origin::Machine { cluster, .. } => Some(cluster),
            Origin::Kubernetes { .. } => None,
        }
    }

    /// The cache nodes on Kubernetes; `None` on one machine.
    pub(crate) fn installation(&self) -> Option<&kubectl::Installation> {
        match &self.origin {
            Origin::Machine { .. } => None,
            Origin::Kubernetes { installation, .. } => Some(installation),
        }
    }

    /// Returns the addresses of the proxy on this machine; none on Kubernetes.
    pub(crate) fn proxy(&self) -> &[SocketAddr] {
        self.local().map_or(&[], |cluster| &cluster.proxy.listen)
    }

    /// Returns a problem that is known without a request to the nodes: settings that `kuik up` rejected, or cache nodes
    /// without volumes.
    pub(crate) fn warning(&self) -> Option<String> {
        match &self.origin {
            Origin::Machine { data, .. } => std::fs::read_to_string(data.refused_file()).ok(),
            Origin::Kubernetes { installation, .. } => installation.warning.clone(),
        }
    }

    /// Returns warnings about restores that wait for a node on this machine, which may be down.
    pub(crate) fn prepared_restores(&self) -> Vec<String> {
        let Origin::Machine { cluster, data } = &self.origin else {
            return Vec::new();
        };
        let has_restore = |node: &&NodeAddresses| prepared_restore::is_waiting(&data.node_data(&node.name()));
        let nodes = cluster.nodes.iter().filter(has_restore);
        nodes.map(|node| prepared_restore::warning(node.ordinal)).collect()
    }

    /// Requests `path` from every node. Answers are in the order of ordinals.
    ///
    /// # Errors
    /// If no node is reachable; one is enough.
    pub(crate) async fn ask<T: DeserializeOwned>(&self, path: &str) -> Result<Vec<Answer<T>>, QueryError> {
        let timeout = match self.origin {
            Origin::Machine { .. } => ASK_TIMEOUT,
            Origin::Kubernetes { .. } => FORWARDED_TIMEOUT,
        };
        let requests = self.nodes.iter().map(async |node| Answer {
            node: node.name.clone(),
            result: match &node.admin {
                Ok(admin) => admin_client::ask_within(timeout, *admin, path).await,
                Err(error) => Err(error.clone()),
            },
        });
        let answers = join_all(requests).await;
        if answers.iter().any(Answer::is_reachable) {
            return Ok(answers);
        }
        let reason = answers.into_iter().find_map(|answer| answer.result.err());
        let reason = reason.unwrap_or(RequestError::NotFound);
        Err(match &self.origin {
            Origin::Machine { data, .. } => QueryError::Stopped {
                dir: data.root().display().to_string(),
                reason,
            },
            Origin::Kubernetes { .. } => QueryError::Unreachable(reason),
        })
    }
}

/// Prints `document` in the requested format; its `Display` is the text output.
pub(crate) fn print<T: Serialize + Display>(document: &T, output: Output) -> Result<Ended, Failure> {
    let text = match output {
        Output::Text => document.to_string(),
        Output::Json => serde_json::to_string_pretty(document).map_err(Failure::failed)? + "\n",
    };
    console::print(&text).map_err(Failure::failed)?;
    Ok(done())
}

/// Returns the result of a command that succeeded.
pub(crate) fn done() -> Ended {
    Ended {
        cause: Cause::Requested("done"),
        still_running: Vec::new(),
    }
}
