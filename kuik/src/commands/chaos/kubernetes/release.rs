//! The objects of the installation that a drill disturbs.

use std::collections::{BTreeMap, BTreeSet};

use daemon::runtime::{Failure, one_line};
use drill::install::Kubernetes;
use proto::chart::ANNOTATION_PROXY_PORT;
use proto::mirror::ANNOTATION_ADMIN_PORT;
use serde_json::Value;

use crate::target::installation::Installation;
use crate::target::kubectl::{Kubectl, KubectlError};
use crate::target::objects::{Phase, Pod, Workload};
use crate::target::proxies::{self, Node};

pub(super) const CACHE_NODES: &str = "registry";
pub(super) const WEBHOOK: &str = "webhook";
pub(super) const CONTROLLERS: &str = "controllers";
const COMPONENT: &str = "app.kubernetes.io/component";
const INSTANCE: &str = "app.kubernetes.io/instance";

/// One Helm release of kuik.
pub(super) struct Release {
    pub(super) instance: String,
    pub(super) namespace: String,
    pub(super) stateful_set: String,
    /// The owner reference to the StatefulSet, with which an uninstall deletes an object of the drill.
    pub(super) owner: Value,
    pub(super) n_cache_nodes: usize,
    /// The name of a cache node's volume claim, without the name of its pod; `None` without volumes.
    pub(super) claim_prefix: Option<String>,
    /// The proxies' DaemonSet.
    pub(super) daemon_set: Workload,
    pub(super) proxy_namespace: String,
    pub(super) proxy_port: u16,
    /// The nodes that get a probe.
    pub(super) probe_nodes: Vec<Node>,
    /// Whether all nodes have the same architecture.
    pub(super) has_one_architecture: bool,
    pub(super) facts: Kubernetes,
}

impl Release {
    pub(super) async fn find(kubectl: &Kubectl, installation: &Installation, n_probes: usize) -> Result<Self, Failure> {
        let namespace = &installation.namespace;
        let name = installation.pods.first().and_then(|pod| pod.strip_suffix("-0"));
        let name = name.ok_or_else(|| Failure::failed("the cache nodes are scaled to 0"))?;
        let set: Workload = kubectl.get(Some(namespace), "statefulset", name).await?;
        if set.is_being_updated() {
            return Err(Failure::failed(
                "the cache nodes are being updated: run the drill when that has ended",
            ));
        }
        let daemon_set = proxies::daemon_set(kubectl, installation).await?;
        let Some(proxy_port) = daemon_set.metadata.port(ANNOTATION_PROXY_PORT) else {
            return Err(Failure::failed(
                "the installed version of kuik has no probe for a drill: upgrade it first",
            ));
        };
        let claim = set.spec.volume_claim_templates.first();
        let mut release = Self {
            instance: set.metadata.label(INSTANCE).unwrap_or_default().to_owned(),
            namespace: namespace.clone(),
            stateful_set: name.to_owned(),
            owner: set.owner_reference(),
            n_cache_nodes: installation.pods.len(),
            claim_prefix: claim.map(|claim| format!("{}-", claim.metadata.name)),
            proxy_namespace: daemon_set.metadata.namespace.clone(),
            proxy_port,
            daemon_set,
            probe_nodes: Vec::new(),
            has_one_architecture: false,
            facts: Kubernetes::default(),
        };
        let nodes = proxies::nodes(kubectl, &release.daemon_set, None).await?;
        release.facts = release.read_facts(kubectl, &nodes).await?;
        release.has_one_architecture = nodes.iter().all(|node| node.architecture == nodes[0].architecture);
        release.probe_nodes = spread_over_zones(nodes, n_probes);
        if release.probe_nodes.is_empty() {
            Err(Failure::failed("no node has a ready proxy"))
        } else {
            Ok(release)
        }
    }

    async fn read_facts(&self, kubectl: &Kubectl, nodes: &[Node]) -> Result<Kubernetes, Failure> {
        let deployments: Vec<Workload> = kubectl
            .list(
                Some(&self.namespace),
                &["deployments", "--selector", &self.selector(None)],
            )
            .await?;
        let replicas = |component: &str| {
            let found = deployments
                .iter()
                .find(|found| found.metadata.label(COMPONENT) == Some(component));
            found.map_or(0, |found| found.spec.replicas)
        };
        let zone_of = |pod: &Pod| {
            nodes
                .iter()
                .find(|node| pod.spec.node_name.as_ref() == Some(&node.name))?
                .zone
                .clone()
        };
        let zones: BTreeSet<&String> = nodes.iter().filter_map(|node| node.zone.as_ref()).collect();
        let without_proxy = nodes.iter().filter(|node| node.proxy.is_none());
        Ok(Kubernetes {
            has_volumes: self.claim_prefix.is_some(),
            zones: self
                .pods(kubectl, CACHE_NODES)
                .await?
                .iter()
                .filter_map(zone_of)
                .collect(),
            n_zones: zones.len(),
            n_webhooks: replicas(WEBHOOK),
            n_controllers: replicas(CONTROLLERS),
            nodes_without_proxy: without_proxy.map(|node| node.name.clone()).collect(),
        })
    }

    /// Whether the container runtimes use the proxies as mirrors, so that pods need not be rewritten.
    pub(super) fn is_mirror(&self) -> bool {
        self.daemon_set.metadata.port(ANNOTATION_ADMIN_PORT).is_some()
    }

    /// Returns the label selector for the objects of one component, or of the three components with several replicas.
    pub(super) fn selector(&self, component: Option<&str>) -> String {
        let all = [CACHE_NODES, WEBHOOK, CONTROLLERS].join(",");
        let labels = &self.daemon_set.spec.selector.match_labels;
        let name = labels.get("app.kubernetes.io/name").map_or("", String::as_str);
        let (instance, components) = (&self.instance, component.unwrap_or(&all));
        format!("app.kubernetes.io/name={name},{INSTANCE}={instance},{COMPONENT} in ({components})")
    }

    pub(super) async fn pods(&self, kubectl: &Kubectl, component: &str) -> Result<Vec<Pod>, KubectlError> {
        kubectl
            .list(
                Some(&self.namespace),
                &["pods", "--selector", &self.selector(Some(component))],
            )
            .await
    }

    /// Checks that exactly `n_cache_nodes` are ready, and the pods of the webhook and the controllers.
    pub(super) async fn check_ready(&self, kubectl: &Kubectl, n_cache_nodes: usize) -> Result<(), String> {
        let pods = kubectl
            .list(Some(&self.namespace), &["pods", "--selector", &self.selector(None)])
            .await;
        let mut pods: Vec<Pod> = pods.map_err(|failure| one_line(&failure))?;
        // An evicted pod of a Deployment may stay for days.
        pods.retain(|pod| !matches!(pod.status.phase, Phase::Failed | Phase::Succeeded));
        if let Some(pod) = pods.iter().find(|pod| !pod.is_ready()) {
            return Err(format!("{} is {}", pod.metadata.name, pod.why_not_ready()));
        }
        let wanted = [
            (CACHE_NODES, n_cache_nodes),
            (WEBHOOK, self.facts.n_webhooks),
            (CONTROLLERS, self.facts.n_controllers),
        ];
        for (component, n_wanted) in wanted {
            let n_ready = pods
                .iter()
                .filter(|pod| pod.metadata.label(COMPONENT) == Some(component))
                .count();
            if n_ready != n_wanted {
                return Err(format!("{component} has {n_ready} ready pods instead of {n_wanted}"));
            }
        }
        Ok(())
    }
}

/// Returns up to `n_nodes` nodes with a ready proxy, one of each zone first.
fn spread_over_zones(nodes: Vec<Node>, n_nodes: usize) -> Vec<Node> {
    let mut n_seen: BTreeMap<Option<String>, usize> = BTreeMap::new();
    let rank = |node: Node| {
        let seen = n_seen.entry(node.zone.clone()).or_default();
        *seen += 1;
        (*seen, node)
    };
    let mut ranked: Vec<_> = nodes
        .into_iter()
        .filter(|node| node.proxy.is_some())
        .map(rank)
        .collect();
    ranked.sort_by_key(|(rank, _)| *rank);
    ranked.into_iter().take(n_nodes).map(|(_, node)| node).collect()
}
