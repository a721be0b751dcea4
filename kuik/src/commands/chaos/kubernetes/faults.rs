//! Injects the faults of a drill on Kubernetes, and checks that each has happened.

use std::time::Duration;

use daemon::runtime::{Failure, one_line};
use drill::install;
use drill::plan::Step;
use proto::report::NodeStatus;
use serde_json::json;
use tokio::time::{Instant, sleep};

use super::journal::{Journal, LABEL, Scaling};
use super::release::{CACHE_NODES, CONTROLLERS, Release, WEBHOOK};
use crate::commands::chaos::recorder::{POLL_INTERVAL, Recorder};
use crate::commands::chaos::site::Injection;
use crate::target::kubectl::Kubectl;
use crate::target::objects::{Node, Object, Pod};

/// The shortest grace period. It is too short for cache nodes to hand over their replicas, or to stop in turn.
const KILL: &str = "--grace-period=1";
/// A cache node that reaches the leader knows it within a second or two.
const ISOLATION: Duration = Duration::from_secs(15);

pub(super) struct Faults<'a> {
    pub(super) kubectl: &'a Kubectl,
    pub(super) release: &'a Release,
    pub(super) journal: &'a Journal,
    pub(super) cluster: &'a reports::Cluster,
    pub(super) recorder: &'a Recorder,
}

impl Faults<'_> {
    pub(super) async fn inject(&self, step: Step, victims: &[String]) -> Result<Injection, Failure> {
        let victim = victims.first().map_or("", String::as_str);
        let evidence = match step {
            Step::Follower | Step::Leader | Step::Majority | Step::All => {
                self.delete_pods(victims, &[KILL]).await?;
                format!("killed {}", victims.join(", "))
            }
            Step::Proxies => self.restart_proxies().await?,
            Step::Webhook => self.restart(WEBHOOK).await?,
            Step::Controllers => self.restart(CONTROLLERS).await?,
            Step::Network => return self.cut_network(victim).await,
            Step::Drain => return self.drain(victim).await,
            Step::Scale => self.scale().await?,
            Step::Volume => self.replace_volume(victim).await?,
        };
        Ok(Injection::Happened(evidence))
    }

    /// Deletes pods of the release's namespace at the same time, and waits until they are gone.
    async fn delete_pods(&self, names: &[String], options: &[&str]) -> Result<(), Failure> {
        let namespace = &self.release.namespace;
        let selector = self.release.selector(None);
        let list = async || {
            self.kubectl
                .list::<Pod>(Some(namespace), &["pods", "--selector", &selector])
                .await
        };
        let mut old = list().await?;
        old.retain(|pod| names.contains(&pod.metadata.name));
        let names = names.iter().map(String::as_str);
        let words: Vec<&str> = ["pods"]
            .into_iter()
            .chain(names)
            .chain(options.iter().copied())
            .collect();
        self.kubectl.begin_deletion(namespace, &words).await?;
        let are_gone = async || {
            let pods = list().await.map_err(|failure| one_line(&failure))?;
            let left = old
                .iter()
                .find(|old| pods.iter().any(|pod| pod.metadata.uid == old.metadata.uid));
            left.map_or(Ok(()), |pod| Err(format!("{} is stopping", pod.metadata.name)))
        };
        self.recorder.until(are_gone).await;
        Ok(())
    }

    async fn restart(&self, component: &str) -> Result<String, Failure> {
        let pods = self.release.pods(self.kubectl, component).await?;
        let names: Vec<String> = pods.iter().map(|pod| pod.metadata.name.clone()).collect();
        self.delete_pods(&names, &[]).await?;
        Ok(format!("deleted {}", names.join(", ")))
    }

    /// Deletes the proxies on the nodes with probes, one after the other.
    async fn restart_proxies(&self) -> Result<String, Failure> {
        let (namespace, selector) = (&self.release.proxy_namespace, self.release.selector(Some("proxy")));
        for node in &self.release.probe_nodes {
            let on_node = format!("--field-selector=spec.nodeName={}", node.name);
            let which = ["pods", "--selector", &selector, &on_node];
            self.kubectl.begin_deletion(namespace, &which).await?;
            let is_replaced = async || {
                let pods = self
                    .kubectl
                    .list::<Pod>(Some(namespace), &which)
                    .await
                    .map_err(|failure| one_line(&failure))?;
                pods.iter()
                    .any(Pod::is_ready)
                    .then_some(())
                    .ok_or_else(|| format!("no proxy is ready on {}", node.name))
            };
            self.recorder.until(is_replaced).await;
        }
        let nodes: Vec<&str> = self.release.probe_nodes.iter().map(|node| node.name.as_str()).collect();
        Ok(format!("deleted the proxies on {}", nodes.join(", ")))
    }

    /// The pod restarts behind the policy, because many network plugins do not cut established connections.
    async fn cut_network(&self, pod: &str) -> Result<Injection, Failure> {
        let (namespace, id) = (&self.release.namespace, self.journal.id());
        let policy = json!({
            "apiVersion": "networking.k8s.io/v1",
            "kind": "NetworkPolicy",
            "metadata": {"name": Journal::object_name(id), "namespace": namespace, "labels": {LABEL: id}, "ownerReferences": [self.release.owner]},
            "spec": {
                "podSelector": {"matchLabels": {"statefulset.kubernetes.io/pod-name": pod}},
                "policyTypes": ["Ingress", "Egress"],
            },
        });
        self.journal.record(|changes| changes.has_network_policy = true).await?;
        self.kubectl.create::<Object>(&policy).await?;
        self.delete_pods(&[pod.to_owned()], &[KILL]).await?;
        self.recorder.until(async || self.status_of(pod).await).await;
        self.recorder.wait_for(format!("checking that {pod} reaches no leader"));
        let (deadline, mut has_quorum) = (Instant::now() + ISOLATION, false);
        while Instant::now() < deadline && !has_quorum {
            sleep(POLL_INTERVAL).await;
            has_quorum = self.status_of(pod).await.is_ok_and(|status| status.has_quorum());
        }
        // Only a node that runs shows that the policy, and nothing else, keeps it from the leader.
        has_quorum |= self
            .recorder
            .until(async || self.status_of(pod).await)
            .await
            .has_quorum();
        self.journal.end_faults().await?;
        Ok(if has_quorum {
            Injection::Impossible(
                "the network plugin does not enforce NetworkPolicies, or another policy admits the traffic".to_owned(),
            )
        } else {
            Injection::Happened(format!("{pod} reached no leader for {ISOLATION:?}"))
        })
    }

    async fn drain(&self, pod: &str) -> Result<Injection, Failure> {
        let (kubectl, namespace) = (self.kubectl, &self.release.namespace);
        let Some(node) = kubectl.get::<Pod>(Some(namespace), "pod", pod).await?.spec.node_name else {
            return Ok(Injection::Impossible(format!("{pod} is not on a node")));
        };
        if kubectl.get::<Node>(None, "node", &node).await?.spec.unschedulable {
            return Ok(Injection::Impossible(format!("{node} is cordoned already")));
        }
        self.journal
            .record(|changes| changes.cordoned_node = Some(node.clone()))
            .await?;
        self.recorder.wait_for(format!("draining {node}"));
        let own_pods = format!("--pod-selector={}", self.release.selector(None));
        kubectl
            .run(
                None,
                &["drain", &node, &own_pods, "--delete-emptydir-data", "--timeout=110s"],
            )
            .await?;
        self.journal.end_faults().await?;
        self.recorder
            .until(async || self.release.check_ready(kubectl, self.release.n_cache_nodes).await)
            .await;
        // If no other machine was free, the pod has moved next to another cache node. It must not stay there.
        let pods = self.release.pods(kubectl, CACHE_NODES).await?;
        let machine = pods
            .iter()
            .find(|found| found.metadata.name == pod)
            .and_then(|found| found.spec.node_name.as_ref());
        let n_neighbours = pods
            .iter()
            .filter(|found| found.spec.node_name.as_ref() == machine)
            .count();
        if n_neighbours > 1 && machine.is_some_and(|machine| *machine != node) {
            self.delete_pods(&[pod.to_owned()], &[]).await?;
        }
        Ok(Injection::Happened(format!("evicted kuik's pods from {node}")))
    }

    async fn scale(&self) -> Result<String, Failure> {
        let (kubectl, release) = (self.kubectl, self.release);
        let (namespace, name, replicas) = (&release.namespace, &release.stateful_set, release.n_cache_nodes);
        let mut new_claim = release
            .claim_prefix
            .as_ref()
            .map(|prefix| format!("{prefix}{name}-{replicas}"));
        if let Some(claim) = &new_claim
            && kubectl
                .find::<Object>(Some(namespace), "persistentvolumeclaim", claim)
                .await?
                .is_some()
        {
            new_claim = None;
        }
        let managed_fields = kubectl
            .get::<Object>(Some(namespace), "statefulset", name)
            .await?
            .metadata
            .managed_fields;
        let scaling = Scaling {
            replicas,
            managed_fields,
            new_claim,
        };
        self.journal.record(|changes| changes.scaling = Some(scaling)).await?;
        kubectl
            .patch::<Object>(
                Some(namespace),
                &["statefulset", name],
                &json!({"spec": {"replicas": replicas + 1}}),
            )
            .await?;
        let has_joined = async || {
            release.check_ready(kubectl, replicas + 1).await?;
            let mut status = self.cluster.status().await.map_err(|error| one_line(&error))?;
            // The added cache node may have to share a machine, and the cache may then tolerate no loss.
            (status.shared_machine, status.failure_tolerance) = (None, Some(1));
            let is_missing = (status.nodes.len() <= replicas).then(|| format!("{name}-{replicas} has not joined"));
            is_missing.or_else(|| install::weakness(&status)).map_or(Ok(()), Err)
        };
        self.recorder.until(has_joined).await;
        self.journal.end_faults().await?;
        Ok(format!("{name}-{replicas} joined, got its replicas, and left"))
    }

    async fn replace_volume(&self, pod: &str) -> Result<String, Failure> {
        let (kubectl, namespace) = (self.kubectl, &self.release.namespace);
        let claim = format!("{}{pod}", self.release.claim_prefix.as_deref().unwrap_or_default());
        let old: Object = kubectl.get(Some(namespace), "persistentvolumeclaim", &claim).await?;
        self.journal
            .record(|changes| changes.deleted_claim = Some((claim.clone(), pod.to_owned())))
            .await?;
        kubectl
            .begin_deletion(
                namespace,
                &[&format!("persistentvolumeclaim/{claim}"), &format!("pod/{pod}"), KILL],
            )
            .await?;
        let is_replaced = async || {
            let new = kubectl
                .find::<Object>(Some(namespace), "persistentvolumeclaim", &claim)
                .await
                .map_err(|failure| one_line(&failure))?;
            let is_new = new.is_some_and(|new| new.metadata.uid != old.metadata.uid);
            is_new
                .then_some(())
                .ok_or_else(|| format!("{claim} is not replaced yet; if {pod} is Pending, delete it"))
        };
        self.recorder.until(is_replaced).await;
        self.journal.end_faults().await?;
        Ok(format!("deleted {claim}"))
    }

    async fn status_of(&self, pod: &str) -> Result<NodeStatus, String> {
        let answers = self.cluster.ask::<NodeStatus>("/status").await.unwrap_or_default();
        let answer = answers.into_iter().find(|answer| answer.node == pod);
        answer
            .and_then(|answer| answer.result.ok())
            .ok_or_else(|| format!("{pod} does not respond"))
    }
}
