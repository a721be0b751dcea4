//! Finds lost volumes through the API server, and deletes their claims and pods.

use std::collections::BTreeSet;
use std::fmt::Debug;
use std::time::Duration;

use k8s_openapi::api::core::v1::{Node, NodeSelectorTerm, PersistentVolume, PersistentVolumeClaim, Pod};
use kube::api::{DeleteParams, ListParams, Preconditions};
use kube::core::{Expression, Selector};
use kube::{Api, Client, ResourceExt};
use serde::de::DeserializeOwned;
use tokio::time::sleep;

/// Name of the volume with a cache node's data in the chart's StatefulSet.
const DATA: &str = "kuik-data";
/// Names of the labels that identify one machine, without their domain. A volume on a machine's own disk is bound to
/// such a label. Other volumes are bound to a zone, in which another machine may start at any time.
const MACHINE_LABELS: [&str; 5] = ["hostname", "host", "node", "nodename", "nodeid"];
/// How often to check whether a claim is gone.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// The volume of a cache node that waits for a machine that does not exist.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct LostVolume {
    pub(super) pod: String,
    pub(super) pod_uid: String,
    pub(super) claim: String,
    pub(super) claim_uid: String,
    pub(super) volume: String,
    /// Name of the machine in the volume's node affinity.
    pub(super) machine: String,
}

impl LostVolume {
    /// Reports whether the volume is lost, for an alert. The pod's label is `cache_pod`, because `pod` is the pod that
    /// exports the metric.
    pub(super) fn set_metric(&self, is_lost: bool) {
        let gauge = metrics::gauge!(
            "kube_image_keeper_controller_cache_volume_lost",
            "cache_pod" => self.pod.clone(),
            "claim" => self.claim.clone(),
            "volume" => self.volume.clone(),
            "machine" => self.machine.clone(),
        );
        gauge.set(f64::from(u8::from(is_lost)));
    }
}

/// The result of one scan for lost volumes.
pub(super) struct Findings {
    pub(super) lost: Vec<LostVolume>,
    /// Number of cache nodes that are ready.
    pub(super) n_ready: usize,
}

/// API clients for the kinds of objects that a scan for lost volumes reads.
pub(super) struct Search {
    pods: Api<Pod>,
    claims: Api<PersistentVolumeClaim>,
    volumes: Api<PersistentVolume>,
    nodes: Api<Node>,
}

impl Search {
    pub(super) fn new(client: &Client, namespace: &str) -> Self {
        Self {
            pods: Api::namespaced(client.clone(), namespace),
            claims: Api::namespaced(client.clone(), namespace),
            volumes: Api::all(client.clone()),
            nodes: Api::all(client.clone()),
        }
    }

    /// Looks at the pods of the cache nodes. Volumes are read only for pods that cannot be scheduled.
    pub(super) async fn run(&self, pods: &Selector) -> Result<Findings, kube::Error> {
        let pods = self.pods.list(&ListParams::default().labels_from(pods)).await?;
        let mut lost = Vec::new();
        for pod in pods.iter().filter(|pod| has_condition(pod, "PodScheduled", "False")) {
            lost.extend(self.lost_volume(pod).await?);
        }
        let n_ready = pods.iter().filter(|pod| has_condition(pod, "Ready", "True")).count();
        Ok(Findings { lost, n_ready })
    }

    async fn lost_volume(&self, pod: &Pod) -> Result<Option<LostVolume>, kube::Error> {
        let Some(name) = data_claim(pod) else { return Ok(None) };
        let Some(claim) = self.claims.get_opt(name).await? else {
            return Ok(None);
        };
        let volume = claim.spec.as_ref().and_then(|spec| spec.volume_name.as_deref());
        let Some(volume) = volume.filter(|name| !name.is_empty()) else {
            return Ok(None);
        };
        let Some(volume) = self.volumes.get_opt(volume).await? else {
            return Ok(None);
        };
        let machines = machines(&volume);
        if machines.is_empty() || self.has_any(&machines).await? {
            return Ok(None);
        }
        let names: BTreeSet<&str> = machines
            .iter()
            .flat_map(|machine| &machine.names)
            .map(String::as_str)
            .collect();
        Ok(Some(LostVolume {
            pod: pod.name_any(),
            pod_uid: pod.uid().unwrap_or_default(),
            claim: claim.name_any(),
            claim_uid: claim.uid().unwrap_or_default(),
            volume: volume.name_any(),
            machine: Vec::from_iter(names).join(" or "),
        }))
    }

    async fn has_any(&self, machines: &[Machines]) -> Result<bool, kube::Error> {
        for machines in machines {
            let label = Expression::In(machines.label.clone(), machines.names.clone());
            let parameters = ListParams::default().labels_from(&Selector::from(label)).limit(1);
            if !self.nodes.list_metadata(&parameters).await?.items.is_empty() {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Deletes the claim and then the pod, so that the StatefulSet recreates both. Skips an object whose UID differs
    /// from the UID in `lost`. If this is interrupted, the StatefulSet creates the missing claim for the old pod.
    pub(super) async fn replace(&self, lost: &LostVolume) -> Result<(), kube::Error> {
        delete(&self.claims, &lost.claim, &lost.claim_uid).await?;
        // While the old claim exists, the new pod would use it.
        let is_old = |claim: PersistentVolumeClaim| claim.uid().as_ref() == Some(&lost.claim_uid);
        while self.claims.get_opt(&lost.claim).await?.is_some_and(is_old) {
            sleep(POLL_INTERVAL).await;
        }
        delete(&self.pods, &lost.pod, &lost.pod_uid).await
    }
}

/// Deletes an object, unless it was already deleted or replaced by another one with this name.
async fn delete<K>(api: &Api<K>, name: &str, uid: &str) -> Result<(), kube::Error>
where
    K: Clone + DeserializeOwned + Debug,
{
    let preconditions = Preconditions {
        uid: Some(uid.to_owned()),
        resource_version: None,
    };
    let parameters = DeleteParams {
        preconditions: Some(preconditions),
        ..DeleteParams::default()
    };
    match api.delete(name, &parameters).await {
        Err(kube::Error::Api(status)) if status.is_not_found() || status.is_conflict() => Ok(()),
        deleted => deleted.map(drop),
    }
}

fn has_condition(pod: &Pod, kind: &str, status: &str) -> bool {
    let conditions = pod.status.iter().flat_map(|status| status.conditions.iter().flatten());
    let mut conditions = conditions.filter(|condition| condition.type_ == kind);
    pod.metadata.deletion_timestamp.is_none() && conditions.any(|condition| condition.status == status)
}

/// Returns the name of the claim for the pod's data. `None` if it has an emptyDir.
fn data_claim(pod: &Pod) -> Option<&str> {
    let mut volumes = pod.spec.iter().flat_map(|spec| spec.volumes.iter().flatten());
    let data = volumes.find(|volume| volume.name == DATA)?;
    Some(&data.persistent_volume_claim.as_ref()?.claim_name)
}

/// Machines that have one of these names in a label.
#[derive(Debug, PartialEq, Eq)]
struct Machines {
    label: String,
    names: BTreeSet<String>,
}

/// Returns the machines that can mount a volume, for each term of its node affinity. Empty if the volume is not bound
/// to machines.
fn machines(volume: &PersistentVolume) -> Vec<Machines> {
    let affinity = volume.spec.as_ref().and_then(|spec| spec.node_affinity.as_ref());
    let terms = affinity.and_then(|affinity| affinity.required.as_ref());
    let machines = terms.map(|terms| {
        terms
            .node_selector_terms
            .iter()
            .map(machines_of_term)
            .collect::<Option<_>>()
    });
    machines.flatten().unwrap_or_default()
}

fn machines_of_term(term: &NodeSelectorTerm) -> Option<Machines> {
    let mut expressions = term.match_expressions.iter().flatten();
    let expression = expressions.find(|expression| {
        let name = expression.key.rsplit('/').next().unwrap_or_default();
        expression.operator == "In" && MACHINE_LABELS.contains(&name)
    })?;
    Some(Machines {
        label: expression.key.clone(),
        names: expression.values.iter().flatten().cloned().collect(),
    })
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    /// Returns the names of the machines that can mount a volume with these alternatives in its node affinity.
    fn names(terms: &[Value]) -> Vec<String> {
        let terms: Vec<Value> = terms
            .iter()
            .map(|expressions| json!({"matchExpressions": expressions}))
            .collect();
        let affinity = json!({"required": {"nodeSelectorTerms": terms}});
        let volume = json!({"metadata": {"name": "v"}, "spec": {"nodeAffinity": affinity}});
        let machines = machines(&serde_json::from_value(volume).unwrap());
        machines.into_iter().flat_map(|machines| machines.names).collect()
    }

    #[test]
    fn only_volumes_on_a_disk_of_a_machine_are_bound_to_it() {
        let on = |key: &str, value: &str| json!({"key": key, "operator": "In", "values": [value]});
        let (host, topolvm) = (on("kubernetes.io/hostname", "n1"), on("topology.topolvm.io/node", "n2"));
        let zone = on("topology.kubernetes.io/zone", "a");
        assert_eq!(names(&[json!([zone, host])]), ["n1"]);
        assert_eq!(names(&[json!([host]), json!([topolvm])]), ["n1", "n2"]);
        assert_eq!(names(&[json!([zone])]), [""; 0], "another machine may start there");
        assert_eq!(names(&[json!([host]), json!([zone])]), [""; 0]);
        assert_eq!(names(&[]), [""; 0]);
        let excluded = json!([{"key": "kubernetes.io/hostname", "operator": "NotIn", "values": ["n1"]}]);
        assert_eq!(names(&[excluded]), [""; 0]);
    }
}
