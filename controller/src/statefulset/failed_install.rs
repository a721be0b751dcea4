//! Lets an upgrade repair an install whose cache nodes never started, for example because of a mistyped image.
//!
//! Kubernetes replaces one pod and waits until it is ready. But one cache node cannot become ready without a quorum, so
//! the other pods would keep their mistake for ever. This task deletes such pods. They have never served, so they have no
//! images to lose.

use std::convert::Infallible;
use std::time::Duration;

use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::core::v1::Pod;
use kube::api::{DeleteParams, ListParams, Preconditions};
use kube::{Api, ResourceExt};
use tokio::sync::watch;

use super::observed::CacheNodeSet;

const LABEL_REVISION: &str = "controller-revision-hash";
const CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// The condition `Ready` of a pod that was never ready dates from the pod's start, give or take this many seconds.
const START_SECONDS: i64 = 2;

/// Returns the revision that all pods should have, if some lack it and no pod is ready.
pub(super) fn awaited_revision(set: &StatefulSet) -> Option<String> {
    let (strategy, status) = (set.spec.as_ref()?.update_strategy.as_ref()?, set.status.as_ref()?);
    let partition = strategy.rolling_update.as_ref().and_then(|rolling| rolling.partition);
    let replaces_all = strategy.type_.as_deref() != Some("OnDelete") && partition.unwrap_or(0) == 0;
    let is_stalled = status.ready_replicas.unwrap_or(0) == 0 && status.updated_replicas.unwrap_or(0) < status.replicas;
    status.update_revision.clone().filter(|_| replaces_all && is_stalled)
}

/// Deletes the pods that keep an update from going on, for as long as the future is polled.
pub(crate) async fn watch(pods: Api<Pod>, sets: watch::Receiver<Option<CacheNodeSet>>) -> Infallible {
    loop {
        let set = sets.borrow().clone();
        if let Some(set) = set
            && let Err(error) = delete_failed_pods(&pods, &set).await
        {
            tracing::warn!(%error, "cannot replace cache nodes that never started; delete their pods");
        }
        tokio::time::sleep(CHECK_INTERVAL).await;
    }
}

async fn delete_failed_pods(pods: &Api<Pod>, set: &CacheNodeSet) -> Result<(), kube::Error> {
    let Some(revision) = &set.awaited_revision else {
        return Ok(());
    };
    for pod in pods.list(&ListParams::default().labels_from(&set.pods)).await? {
        if pod.labels().get(LABEL_REVISION) != Some(revision) && has_never_started(&pod) {
            tracing::info!(
                pod = pod.name_any(),
                "replacing an outdated cache node that never started"
            );
            let parameters = DeleteParams::default().preconditions(Preconditions {
                uid: pod.uid(),
                resource_version: pod.resource_version(),
            });
            pods.delete(&pod.name_any(), &parameters).await?;
        }
    }
    Ok(())
}

/// Whether the pod was never ready, and runs no container now.
fn has_never_started(pod: &Pod) -> bool {
    let Some(status) = pod
        .status
        .as_ref()
        .filter(|_| pod.metadata.deletion_timestamp.is_none())
    else {
        return false;
    };
    let Some(started) = &status.start_time else {
        return true;
    };
    let mut states = status.container_statuses.iter().flatten().flat_map(|one| &one.state);
    let ready = status.conditions.iter().flatten().find(|one| one.type_ == "Ready");
    let unready_since = ready.filter(|ready| ready.status == "False");
    let unready_since = unready_since.and_then(|ready| ready.last_transition_time.as_ref());
    unready_since.is_some_and(|since| since.0.duration_since(started.0).as_secs() <= START_SECONDS)
        && !states.any(|state| state.running.is_some())
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn only_a_pod_that_was_never_ready_and_does_not_run_is_replaced() {
        let is_replaced = |unready_since: &str, state: Value| {
            let status = json!({
                "startTime": "2026-01-31T10:00:00Z",
                "conditions": [{"type": "Ready", "status": "False", "lastTransitionTime": unready_since}],
                "containerStatuses": [
                    {"name": "registry", "image": "i", "imageID": "", "ready": false, "restartCount": 0, "state": state},
                ],
            });
            has_never_started(&serde_json::from_value(json!({"status": status})).unwrap())
        };
        assert!(is_replaced("2026-01-31T10:00:00Z", json!({"waiting": {}})));
        assert!(!is_replaced("2026-01-31T10:00:00Z", json!({"running": {}})));
        assert!(
            !is_replaced("2026-01-31T11:00:00Z", json!({"waiting": {}})),
            "it may have images"
        );
    }

    #[test]
    fn update_is_helped_only_while_no_pod_is_ready_and_none_is_held_back() {
        let awaited = |strategy: Value, n_ready: i32, n_updated: i32| {
            let status =
                json!({"replicas": 3, "readyReplicas": n_ready, "updatedReplicas": n_updated, "updateRevision": "new"});
            let spec = json!({"selector": {}, "template": {}, "updateStrategy": strategy});
            awaited_revision(&serde_json::from_value(json!({"spec": spec, "status": status})).unwrap())
        };
        let rolling = |partition| json!({"type": "RollingUpdate", "rollingUpdate": {"partition": partition}});
        assert_eq!(awaited(rolling(0), 0, 1).as_deref(), Some("new"));
        assert_eq!(awaited(rolling(0), 2, 1), None);
        assert_eq!(awaited(rolling(0), 0, 3), None);
        assert_eq!(awaited(rolling(3), 0, 0), None);
        assert_eq!(awaited(json!({"type": "OnDelete"}), 0, 0), None);
    }
}
