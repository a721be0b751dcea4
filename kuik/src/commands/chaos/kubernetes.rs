//! A drill on Kubernetes, through the caller's `kubectl`.
//!
//! | module | job |
//! |---|---|
//! | [`release`] | finds kuik's objects |
//! | [`permissions`] | names the permissions that the caller lacks |
//! | [`journal`] | records each change before it is made, and undoes the changes |
//! | [`probes`], [`pods`] | run the probes, and start real pods |
//! | [`faults`] | injects the faults |

mod faults;
mod journal;
mod permissions;
mod pods;
mod probes;
mod release;

use std::convert::Infallible;
use std::time::Duration;

use daemon::runtime::Failure;
use drill::install::Kubernetes;
use drill::plan::Step;

use super::probe::Sample;
use super::recorder::Recorder;
use super::site::{Injection, Site};
use crate::args::ClusterArguments;
use crate::target::installation::Installation;
use crate::target::kubectl::Kubectl;
use crate::target::query::{Origin, RunningCluster};
use faults::Faults;
use journal::Journal;
use pods::Pods;
use probes::Probes;
use release::Release;

/// More than the steps of any drill, with its beginning and its end.
const STEPS_MAX: u32 = 14;

/// The options of a drill on Kubernetes.
pub(super) struct Settings {
    pub(super) n_probes: usize,
    /// `None` if no real pods start.
    pub(super) pod_namespace: Option<String>,
    pub(super) optional_steps: Vec<Step>,
    pub(super) step_timeout: Duration,
}

pub(super) struct KubernetesSite {
    cluster: reports::Cluster,
    kubectl: Kubectl,
    release: Release,
    journal: Journal,
    settings: Settings,
}

/// Undoes what an earlier drill has left, and returns whether there was anything.
///
/// # Errors
/// If that drill is still running, or those of `confirm`.
pub(super) async fn repair_earlier_drill(
    arguments: &ClusterArguments,
    confirm: impl FnOnce() -> Result<(), Failure>,
) -> Result<bool, Failure> {
    let installation = Installation::find(arguments).await.map_err(Failure::failed)?;
    let kubectl = Kubectl::new(arguments).quiet();
    let Some(journal) = Journal::find_abandoned(&kubectl, &installation.namespace).await? else {
        return Ok(false);
    };
    eprintln!("a drill was killed; the repair will {}", journal.describe_repair());
    confirm()?;
    journal.repair().await.map(|()| true)
}

impl KubernetesSite {
    /// Finds the installation's objects, and checks the caller's permissions.
    pub(super) async fn find(cluster: &RunningCluster, settings: Settings) -> Result<Self, Failure> {
        let (Origin::Kubernetes(nodes), Some(installation)) = (cluster.origin(), cluster.installation()) else {
            return Err(Failure::failed("the cluster is not on Kubernetes"));
        };
        let kubectl = Kubectl::new(&nodes.arguments).quiet();
        let release = Release::find(&kubectl, &installation, settings.n_probes).await?;
        permissions::check(
            &kubectl,
            &release,
            settings.pod_namespace.as_deref(),
            &settings.optional_steps,
        )
        .await?;
        Ok(Self {
            cluster: (**cluster).clone(),
            journal: Journal::new(&kubectl, &release, settings.pod_namespace.clone()),
            kubectl,
            release,
            settings,
        })
    }

    pub(super) fn facts(&self) -> Kubernetes {
        self.release.facts.clone()
    }

    fn probes(&self) -> Probes<'_> {
        Probes {
            kubectl: &self.kubectl,
            release: &self.release,
            id: self.journal.id(),
        }
    }

    fn pods<'a>(&'a self, samples: &'a [Sample]) -> Option<Pods<'a>> {
        let namespace = self.settings.pod_namespace.as_deref()?;
        Pods::new(&self.kubectl, &self.release, (namespace, self.journal.id()), samples)
    }
}

impl Site for KubernetesSite {
    fn name(&self) -> String {
        let Release {
            instance, namespace, ..
        } = &self.release;
        let context = self
            .kubectl
            .arguments
            .context
            .as_ref()
            .map(|context| format!(", context {context}"));
        format!(
            "the release {instance} (namespace {namespace}{})",
            context.unwrap_or_default()
        )
    }

    fn describe(&self, samples: &[Sample]) -> Vec<String> {
        let nodes: Vec<&str> = self.release.probe_nodes.iter().map(|node| node.name.as_str()).collect();
        let pods = match (&self.settings.pod_namespace, self.starts_pods(samples)) {
            (Some(namespace), true) => format!(
                "Pods with these images start there, in the namespace {namespace}, and run no code of the images."
            ),
            (Some(_), false) => {
                "No pods start, because none of these images is known to run on these nodes.".to_owned()
            }
            (None, _) => "No other pods start.".to_owned(),
        };
        let mut sentences = vec![format!("The probes run on {}.", nodes.join(", ")), pods];
        if self.release.is_mirror() {
            sentences.push(
                "The drill cannot see whether a container runtime uses its mirror: run kubectl kuik preflight."
                    .to_owned(),
            );
        }
        sentences
    }

    fn n_probes(&self) -> usize {
        self.release.probe_nodes.len()
    }

    fn starts_pods(&self, samples: &[Sample]) -> bool {
        self.pods(samples).is_some()
    }

    async fn prepare(&self, samples: &[Sample]) -> Result<(), Failure> {
        self.journal.create(&self.release.owner).await?;
        let create = async {
            self.probes()
                .create(samples, self.settings.step_timeout.saturating_mul(STEPS_MAX))
                .await?;
            match self.pods(samples) {
                Some(pods) => pods.create_program().await,
                None => Ok(()),
            }
        };
        self.journal.renewing(create).await
    }

    async fn observe(&self, samples: &[Sample], recorder: &Recorder) -> Result<Infallible, Failure> {
        let pods = async {
            match self.pods(samples) {
                Some(pods) => pods.start_forever(recorder).await,
                None => std::future::pending().await,
            }
        };
        let probes = self.probes();
        let observe = async {
            tokio::select! {
                never = probes.follow(recorder) => match never {},
                never = pods => match never {},
            }
        };
        self.journal.renewing(observe).await
    }

    async fn inject(&self, step: Step, victims: &[String], recorder: &Recorder) -> Result<Injection, Failure> {
        let faults = Faults {
            kubectl: &self.kubectl,
            release: &self.release,
            journal: &self.journal,
            cluster: &self.cluster,
            recorder,
        };
        faults.inject(step, victims).await
    }

    async fn check_ready(&self) -> Result<(), String> {
        self.release
            .check_ready(&self.kubectl, self.release.n_cache_nodes)
            .await
    }

    async fn repair(&self) -> Result<(), Failure> {
        self.journal.repair().await
    }
}
