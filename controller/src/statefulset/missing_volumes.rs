//! Warns if the cache nodes have no persistent volumes although nobody chose that.
//!
//! `helm template` and Argo CD cannot query the cluster's storage, so the chart uses emptyDirs and marks the
//! StatefulSet with an annotation. Helm's notes would say so, but nobody sees them there.

use std::convert::Infallible;
use std::time::Duration;

use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::core::v1::ObjectReference;
use kube::api::ListParams;
use kube::{Api, Client, Resource, ResourceExt};
use proto::chart::ANNOTATION_NO_VOLUMES;

use crate::config::Install;
use crate::kubernetes::events::{Events, Notice};
use crate::metrics;

/// Interval between checks. An event is deleted after an hour, so the warning is repeated to keep it visible.
const CHECK_INTERVAL: Duration = Duration::from_secs(30 * 60);
/// Pause after the API server did not respond.
const RETRY_AFTER: Duration = Duration::from_secs(30);

/// Checks the StatefulSet periodically, for as long as the future is polled.
pub(crate) async fn watch(client: Client, install: Install) -> Infallible {
    loop {
        let pause = match check(&client, &install).await {
            Ok(()) => CHECK_INTERVAL,
            Err(error) => {
                tracing::debug!(%error, "StatefulSet of cache nodes not readable, retrying");
                RETRY_AFTER
            }
        };
        tokio::time::sleep(pause).await;
    }
}

async fn check(client: &Client, install: &Install) -> Result<(), kube::Error> {
    let sets: Api<StatefulSet> = Api::namespaced(client.clone(), &install.namespace);
    let parameters = ListParams::default().fields(&format!("metadata.name={}", install.name("registry")));
    let stateful_sets = sets.list(&parameters).await?;
    let without_volumes = stateful_sets
        .iter()
        .find_map(|set| Some((set, set.annotations().get(ANNOTATION_NO_VOLUMES)?)));
    metrics::without_volumes(without_volumes.is_some());
    if let Some((set, words)) = without_volumes {
        let about = ObjectReference {
            api_version: Some("apps/v1".to_owned()),
            kind: Some("StatefulSet".to_owned()),
            ..set.object_ref(&())
        };
        let text = format!(
            "a cache node loses its images with its pod, and the cache is empty if the machines of all cache nodes \
             fail together: {words}"
        );
        tracing::warn!(
            statefulset = set.name_any(),
            reason = text,
            "cache nodes have no persistent volumes"
        );
        let notice = Notice::warning("NoVolumes", text);
        Events::new(client.clone()).write(&about, "Storing", &notice).await;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::sync::{Arc, Mutex};

    use axum::routing::{get, post};
    use axum::{Json, Router};
    use serde_json::{Value, json};

    use super::*;

    /// Returns the events that are written for a StatefulSet with these annotations.
    async fn events_for(annotations: Value) -> Vec<Value> {
        let set = json!({
            "apiVersion": "apps/v1", "kind": "StatefulSet",
            "metadata": {"name": "kuik-registry", "namespace": "kuik-system", "uid": "u", "annotations": annotations},
        });
        let list = json!({"apiVersion": "apps/v1", "kind": "StatefulSetList", "metadata": {}, "items": [set]});
        let events = Arc::new(Mutex::new(Vec::new()));
        let written = Arc::clone(&events);
        let write = async move |Json(event): Json<Value>| {
            written.lock().unwrap().push(event.clone());
            Json(event)
        };
        let routes = Router::new()
            .route(
                "/apis/apps/v1/namespaces/kuik-system/statefulsets",
                get(async move || Json(list)),
            )
            .route("/apis/events.k8s.io/v1/namespaces/kuik-system/events", post(write));
        let install = Install {
            namespace: "kuik-system".to_owned(),
            fullname: "kuik".to_owned(),
            proxy_namespace: "kuik-system-proxy".to_owned(),
            cluster_domain: "cluster.local".to_owned(),
        };
        check(&Client::new(routes, "kuik-system"), &install).await.unwrap();
        events.lock().unwrap().clone()
    }

    #[tokio::test]
    async fn missing_volumes_are_reported_on_the_stateful_set() {
        let events = events_for(json!({ANNOTATION_NO_VOLUMES: "set registry.persistence.enabled"})).await;
        assert_eq!(events.len(), 1);
        assert_eq!(events[0]["reason"], "NoVolumes");
        assert_eq!(events[0]["regarding"]["name"], "kuik-registry");
        let note = events[0]["note"].as_str().unwrap();
        assert!(note.ends_with("set registry.persistence.enabled"), "{note}");
        assert_eq!(events_for(json!({"another": "annotation"})).await, Vec::<Value>::new());
    }
}
