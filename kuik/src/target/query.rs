//! The common part of the commands that query a running cluster: they find it, and print the result as text or JSON.

use std::fmt::Display;
use std::ops::Deref;
use std::sync::Arc;

use daemon::runtime::Failure;
use daemon::shutdown::{Cause, Ended};
use daemon::task::TaskSet;
use reports::ReportError;
use serde::Serialize;

use crate::args::{ClusterArguments, Output};
use crate::local::cluster::Cluster;
use crate::local::data_dir::DataDir;
use crate::output::{console, screen};
use crate::target::forwarded_nodes::ForwardedNodes;
use crate::target::installation::Installation;
use crate::target::kubectl::Kubectl;
use crate::target::local_nodes::LocalNodes;
use crate::target::remote_nodes;

/// A running cluster, and how it was found. Clones share it.
#[derive(Clone)]
pub(crate) struct RunningCluster {
    reports: reports::Cluster,
    origin: Origin,
}

/// How the nodes are reached.
#[derive(Clone)]
pub(crate) enum Origin {
    Machine(Arc<LocalNodes>),
    Kubernetes(Arc<ForwardedNodes>),
    AdminPorts,
}

impl RunningCluster {
    /// Finds the cluster that `arguments` select: from its data directory, or on Kubernetes through `kubectl`.
    pub(crate) async fn find(arguments: &ClusterArguments) -> Result<Self, ReportError> {
        Self::open(arguments, arguments.clone()).await
    }

    /// Finds the cluster for a view that stays open, and follows the changes of its pods in `tasks`.
    pub(crate) async fn follow(arguments: &ClusterArguments, tasks: &TaskSet) -> Result<Self, ReportError> {
        let mut quiet = ClusterArguments {
            is_quiet: true,
            ..arguments.clone()
        };
        // The view and its actions stay with this cluster if the user switches to another context meanwhile.
        if quiet.is_on_kubernetes() && quiet.context.is_none() {
            quiet.context = Kubectl::new(&quiet).current_context().await;
        }
        let running = Self::open(arguments, quiet).await?;
        if let Origin::Kubernetes(nodes) = &running.origin {
            Arc::clone(nodes).follow(tasks);
        }
        Ok(running)
    }

    /// Only the `first` call of `kubectl` may have to prompt for a login.
    async fn open(first: &ClusterArguments, later: ClusterArguments) -> Result<Self, ReportError> {
        if !later.admin.is_empty() {
            return Ok(Self {
                reports: remote_nodes::open(later.admin).await?,
                origin: Origin::AdminPorts,
            });
        }
        if !first.is_on_kubernetes() {
            return Self::in_directory(DataDir::find(later.data).map_err(ReportError::new)?);
        }
        let installation = Installation::find(first).await.map_err(ReportError::new)?;
        let nodes = Arc::new(ForwardedNodes::open(installation, later.clone()).await);
        Ok(Self {
            reports: reports::Cluster::on_kubernetes(
                Arc::<ForwardedNodes>::clone(&nodes),
                Arc::new(Kubectl::new(&later)),
            ),
            origin: Origin::Kubernetes(nodes),
        })
    }

    /// Returns the cluster of `kuik up` in a data directory.
    pub(crate) fn in_directory(data: DataDir) -> Result<Self, ReportError> {
        let cluster = Cluster::load_existing(&data).map_err(ReportError::new)?;
        let nodes = Arc::new(LocalNodes { cluster, data });
        Ok(Self {
            reports: reports::Cluster::on_machine(Arc::<LocalNodes>::clone(&nodes)),
            origin: Origin::Machine(nodes),
        })
    }

    pub(crate) fn origin(&self) -> &Origin {
        &self.origin
    }

    /// The cluster in its data directory; `None` on Kubernetes.
    pub(crate) fn local(&self) -> Option<(&Cluster, &DataDir)> {
        match &self.origin {
            Origin::Machine(nodes) => Some((&nodes.cluster, &nodes.data)),
            Origin::Kubernetes(_) | Origin::AdminPorts => None,
        }
    }

    /// The cache nodes on Kubernetes; `None` on one machine.
    pub(crate) fn installation(&self) -> Option<Installation> {
        match &self.origin {
            Origin::Machine(_) | Origin::AdminPorts => None,
            Origin::Kubernetes(nodes) => Some(nodes.installation()),
        }
    }
}

impl Deref for RunningCluster {
    type Target = reports::Cluster;

    fn deref(&self) -> &reports::Cluster {
        &self.reports
    }
}

/// Prints `document` in the requested format; its `Display` is the text output.
pub(crate) fn print<T: Serialize + Display>(document: &T, output: Output) -> Result<Ended, Failure> {
    if output != Output::Json {
        return print_text(document, output);
    }
    let json = serde_json::to_string_pretty(document).map_err(Failure::failed)?;
    console::print(&(json + "\n")).map_err(Failure::failed)?;
    Ok(done())
}

/// Prints a document that has no JSON form.
pub(crate) fn print_text(document: &impl Display, output: Output) -> Result<Ended, Failure> {
    let text = match output {
        Output::Wide => screen::wide(document),
        Output::Text | Output::Json => screen::fitted(document),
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
