//! The conditions on the pods of the cache nodes: whether the cache survives the loss of another cache node or of a
//! machine, and whether it is full. `kubectl wait` can wait for these conditions.
//!
//! The conditions are on the pods because Kubernetes' StatefulSet controller deletes foreign conditions from the status
//! of a StatefulSet. The pods themselves are the only record of what was written, so a new leader writes nothing that
//! is already there.

use std::time::Duration;

use daemon::runtime::one_line;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Pod, PodCondition};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use kube::api::{ListParams, Patch, PatchParams};
use kube::{Api, Client, ResourceExt};
use proto::shared_machine::SharedMachine;
use serde_json::json;
use tokio::time::{Instant, timeout};

use super::availability::{Availability, REDUNDANT_FROM};
use super::observed::CacheNodeSet;

const REDUNDANT: &str = "kuik.enix.io/Redundant";
const FULL: &str = "kuik.enix.io/CacheFull";
/// Maximum number of pods to list. No cluster has this many cache nodes.
const PODS_MAX: u32 = 100;
/// Timeout for listing the pods, and for writing to all of them. The next check is soon.
const DEADLINE: Duration = Duration::from_secs(5);
/// How long the cache must have no quorum, or no node that knows its state, before the pods say so. An election takes a
/// second or two, and a new leader of the controllers has to connect first.
const UNAVAILABLE_AFTER: Duration = Duration::from_secs(30);
/// Pause after the API server denied permission to write the conditions. An upgrade of the chart may grant it later.
const RETRY_DENIED_AFTER: Duration = Duration::from_secs(10 * 60);

/// The content of a condition.
#[derive(Debug, PartialEq, Eq)]
struct Finding {
    kind: &'static str,
    status: &'static str,
    reason: &'static str,
    message: String,
}

impl Finding {
    /// `replicas` is the wanted number of cache nodes.
    fn of(availability: Option<Availability>, replicas: u32) -> Self {
        let (status, reason, message) = match availability {
            Some(Availability::Tolerates(0)) if replicas < REDUNDANT_FROM => {
                let message = format!("a cache of fewer than {REDUNDANT_FROM} nodes does not survive the loss of one");
                ("False", "TooFewCacheNodes", message)
            }
            Some(Availability::Tolerates(0)) => {
                let message = "the cache works, but does not survive the loss of another cache node";
                ("False", "NoRedundancy", message.to_owned())
            }
            Some(Availability::Tolerates(tolerance)) => {
                let nodes = if tolerance == 1 { "node" } else { "nodes" };
                let message = format!("the cache survives the loss of {tolerance} more cache {nodes}");
                ("True", "Redundant", message)
            }
            Some(Availability::NoQuorum) => {
                let message = "the cache has no quorum: cached images are served, but no new ones are cached";
                ("False", "NoQuorum", message.to_owned())
            }
            None => {
                let message = "no cache node reports the state of the cache";
                ("Unknown", "NoResponse", message.to_owned())
            }
        };
        Self {
            kind: REDUNDANT,
            status,
            reason,
            message,
        }
    }

    /// Returns the finding for a cache that survives the loss of a cache node, but not the loss of a machine that
    /// several of the `pods` share.
    fn of_machines(availability: Option<Availability>, pods: &[Pod]) -> Option<Self> {
        let Availability::Tolerates(tolerance) = availability? else {
            return None;
        };
        let scheduled = pods
            .iter()
            .filter_map(|pod| Some((pod.metadata.name.as_deref()?, pod.spec.as_ref()?.node_name.as_deref()?)));
        let shared = SharedMachine::find(scheduled, tolerance)?;
        Some(Self {
            kind: REDUNDANT,
            status: "False",
            reason: "SharedMachine",
            message: shared.advice(&pods.first()?.namespace().unwrap_or_default()),
        })
    }

    fn of_space(is_full: bool) -> Self {
        let (status, reason, message) = if is_full {
            (
                "True",
                "ImagesInUse",
                "images that are used or retained fill the disks: new ones are streamed without being stored",
            )
        } else {
            ("False", "HasRoom", "the cache has free space for new images")
        };
        Self {
            kind: FULL,
            status,
            reason,
            message: message.to_owned(),
        }
    }

    /// Returns the condition to write to a pod. `None` if the pod already has it.
    fn missing_on(&self, pod: &Pod, now: Timestamp) -> Option<PodCondition> {
        let mut conditions = pod.status.iter().flat_map(|status| status.conditions.iter().flatten());
        let same_status = conditions.find(|condition| condition.type_ == self.kind && condition.status == self.status);
        let is_written = same_status.is_some_and(|condition| {
            condition.reason.as_deref() == Some(self.reason) && condition.message.as_ref() == Some(&self.message)
        });
        let since = same_status.and_then(|condition| condition.last_transition_time.clone());
        (!is_written).then(|| PodCondition {
            type_: self.kind.to_owned(),
            status: self.status.to_owned(),
            reason: Some(self.reason.to_owned()),
            message: Some(self.message.clone()),
            last_transition_time: Some(since.unwrap_or(Time(now))),
            ..PodCondition::default()
        })
    }
}

/// Keeps the conditions up to date.
pub(super) struct PodConditions {
    client: Client,
    /// Since when every check has found no quorum, or no node that knows the state of the cache.
    unavailable_since: Option<Instant>,
    /// When the API server last denied the permission.
    denied_at: Option<Instant>,
}

impl PodConditions {
    pub(super) fn new(client: Client) -> Self {
        Self {
            client,
            unavailable_since: None,
            denied_at: None,
        }
    }

    /// Returns the pods that can have the conditions. Call it before querying the state of the cache: a replacement pod
    /// that is created after the query must not get a state that is older than the pod.
    pub(super) async fn pods(&self, set: &CacheNodeSet) -> Vec<Pod> {
        let parameters = ListParams::default().labels_from(&set.pods).limit(PODS_MAX);
        match timeout(DEADLINE, self.api(set).list(&parameters)).await {
            Ok(Ok(mut pods)) => {
                pods.items.retain(|pod| pod.metadata.deletion_timestamp.is_none());
                pods.items
            }
            Ok(Err(error)) => {
                tracing::debug!(error = one_line(&error), "cannot list the cache node pods, retrying");
                Vec::new()
            }
            Err(_elapsed) => {
                tracing::debug!("listing the cache node pods timed out, retrying");
                Vec::new()
            }
        }
    }

    /// Writes the conditions to the `pods` on which they are missing or out of date. `is_full` is `None` if the
    /// `CacheFull` condition should stay as it is.
    pub(super) async fn update(
        &mut self,
        set: &CacheNodeSet,
        pods: &[Pod],
        availability: Option<Availability>,
        is_full: Option<bool>,
    ) {
        let now = Instant::now();
        let is_denied = self
            .denied_at
            .is_some_and(|at| now.saturating_duration_since(at) < RETRY_DENIED_AFTER);
        let replicas = set.size.map_or(0, |size| size.replicas);
        let redundancy = self.is_settled(availability, now);
        let redundancy = redundancy
            .then(|| Finding::of_machines(availability, pods).unwrap_or_else(|| Finding::of(availability, replicas)));
        let findings: Vec<Finding> = redundancy.into_iter().chain(is_full.map(Finding::of_space)).collect();
        if is_denied {
            return;
        }
        match timeout(DEADLINE, self.write(set, pods, &findings)).await {
            Ok(Ok(())) => {}
            Ok(Err(kube::Error::Api(status))) if status.is_forbidden() => {
                if self.denied_at.replace(now).is_none() {
                    let error = status.message;
                    tracing::warn!(error, "cannot set conditions on the cache node pods");
                }
            }
            Ok(Err(error)) => {
                let error = one_line(&error);
                tracing::debug!(error, "condition update of the cache node pods failed, retrying");
            }
            Err(_elapsed) => tracing::debug!("condition update of the cache node pods timed out, retrying"),
        }
    }

    /// Whether the state has lasted for long enough to be written.
    fn is_settled(&mut self, availability: Option<Availability>, now: Instant) -> bool {
        if let Some(Availability::Tolerates(_)) = availability {
            self.unavailable_since = None;
            return true;
        }
        let since = *self.unavailable_since.get_or_insert(now);
        now.saturating_duration_since(since) >= UNAVAILABLE_AFTER
    }

    async fn write(&self, set: &CacheNodeSet, pods: &[Pod], findings: &[Finding]) -> Result<(), kube::Error> {
        let api = self.api(set);
        for pod in pods {
            let now = Timestamp::now();
            let missing = findings.iter().filter_map(|finding| finding.missing_on(pod, now));
            let conditions: Vec<PodCondition> = missing.collect();
            if conditions.is_empty() {
                continue;
            }
            // Conditions are merged by type, so other conditions stay. The uid makes the API server refuse the patch
            // for a later pod with the same name.
            let patch = json!({"metadata": {"uid": pod.uid()}, "status": {"conditions": conditions}});
            let patched = api
                .patch_status(&pod.name_any(), &PatchParams::default(), &Patch::Strategic(patch))
                .await;
            match patched {
                Err(kube::Error::Api(status)) if status.is_not_found() || status.is_conflict() => {}
                patched => drop(patched?),
            }
        }
        Ok(())
    }

    fn api(&self, set: &CacheNodeSet) -> Api<Pod> {
        let namespace = set.reference.namespace.as_deref().unwrap_or_default();
        Api::namespaced(self.client.clone(), namespace)
    }
}

#[cfg(test)]
mod tests;
