//! The StatefulSet of the cache nodes.

use controller::crd::CachedImage;
use daemon::telemetry::Metrics;
use jiff::Timestamp;
use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::core::v1::{Event, PersistentVolume, PersistentVolumeClaim, Pod};
use kube::Api;
use kube::api::{Patch, PatchParams};
use serde_json::json;

use crate::kubernetes::support::TestCluster;

/// Creates the StatefulSet of the cache nodes. No pod runs, since there is no controller manager.
async fn create_set(cluster: &TestCluster, replicas: u32) -> StatefulSet {
    let labels = json!({"app": "registry"});
    let pod =
        json!({"metadata": {"labels": labels}, "spec": {"containers": [{"name": "registry", "image": "kuik:1"}]}});
    let spec =
        json!({"replicas": replicas, "selector": {"matchLabels": labels}, "serviceName": "peers", "template": pod});
    cluster
        .create_in(json!({"metadata": {"name": "f-registry"}, "spec": spec}))
        .await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs an API server"]
async fn cache_nodes_are_told_their_number_when_the_stateful_set_is_scaled() {
    let mut cluster = TestCluster::new("scaling").await;
    let set = create_set(&cluster, 3).await;
    cluster.start("one");
    let told = async |replicas| {
        let size = async || {
            cluster
                .cache_node
                .received(|received| received.sizes.last().cloned())
                .filter(|size| size.replicas == replicas)
        };
        cluster.until("the number of cache nodes", size).await
    };
    let first = told(3).await;
    let created_at = set.metadata.creation_timestamp.unwrap().0.as_second();
    assert_eq!(i64::try_from(first.created_at), Ok(created_at));

    let scale = Patch::Merge(json!({"spec": {"replicas": 5}}));
    let sets = cluster.inside::<StatefulSet>();
    sets.patch_scale("f-registry", &PatchParams::default(), &scale)
        .await
        .unwrap();
    assert!(told(5).await.generation > first.generation);
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs an API server"]
async fn pods_of_the_cache_nodes_say_whether_the_cache_is_redundant() {
    let mut cluster = TestCluster::new("redundant").await;
    create_set(&cluster, 3).await;
    let containers = json!([{"name": "registry", "image": "kuik:1"}]);
    let metadata = json!({"name": "f-registry-0", "labels": {"app": "registry"}});
    cluster
        .create_in::<Pod>(json!({"metadata": metadata, "spec": {"containers": containers}}))
        .await;
    let ready = json!({"type": "Ready", "status": "True"});
    cluster
        .pod_status("f-registry-0", json!({"phase": "Running", "conditions": [ready]}))
        .await;
    cluster.cache_node.set_availability(true, 1);
    cluster.start("one");
    let pods = cluster.inside::<Pod>();
    for (failure_tolerance, expected) in [(1, "True"), (0, "False")] {
        cluster.cache_node.set_availability(true, failure_tolerance);
        let has_condition = async || {
            let conditions = pods.get("f-registry-0").await.unwrap().status?.conditions?;
            let has = |kind: &str, status: &str| conditions.iter().any(|one| one.type_ == kind && one.status == status);
            (has("kuik.enix.io/Redundant", expected) && has("Ready", "True")).then_some(())
        };
        cluster.until("the condition", has_condition).await;
    }
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs an API server"]
async fn unused_image_expires_early_while_the_disks_are_full() {
    let mut cluster = TestCluster::new("full").await;
    create_set(&cluster, 1).await;
    let images = cluster.all::<CachedImage>();
    for (name, hours) in [("older", 2), ("newer", 1)] {
        let spec = json!({"sourceImage": format!("{name}:1")});
        cluster
            .create::<CachedImage>(json!({"metadata": {"name": name}, "spec": spec}))
            .await;
        let since = Timestamp::from_second(Timestamp::now().as_second() - hours * 3600).unwrap();
        let status = Patch::Merge(json!({"status": {"unusedSince": since.to_string()}}));
        images
            .patch_status(name, &PatchParams::default(), &status)
            .await
            .unwrap();
    }
    cluster.cache_node.set_needs_room(Some(true));
    cluster.start("one");
    let is_gone = async || images.get_opt("older").await.unwrap().is_none().then_some(());
    cluster.until("the image makes room", is_gone).await;
    cluster.cache_node.set_needs_room(Some(false));
    let is_dropped = async || {
        let desired = cluster.cache_node.received(|received| received.desired.clone());
        let has = |image: &str| desired.contains_key(&format!("docker.io/library/{image}:1"));
        (has("newer") && !has("older")).then_some(())
    };
    cluster.until("the cache drops the image", is_dropped).await;
    let event = async || {
        let events: Api<Event> = Api::default_namespaced(cluster.client.clone());
        let events = events.list(&Default::default()).await.unwrap().items.into_iter();
        let mut expired = events.filter(|event| event.reason.as_deref() == Some("Expired"));
        expired
            .find(|event| event.involved_object.name.as_deref() == Some("older"))?
            .message
    };
    let message = cluster.until("the event is written", event).await;
    assert!(message.contains("disks are full"), "{message}");
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs an API server"]
async fn volume_on_a_machine_that_left_the_cluster_is_named_in_the_metrics() {
    let mut cluster = TestCluster::new("lost-volume").await;
    let metrics = Metrics::install().unwrap();
    cluster.node("another").await;
    create_set(&cluster, 3).await;
    let (modes, resources) = (json!(["ReadWriteOnce"]), json!({"requests": {"storage": "1Gi"}}));
    let machine = json!([{"key": "kubernetes.io/hostname", "operator": "In", "values": ["lost"]}]);
    let volume = json!({
        "accessModes": modes, "capacity": {"storage": "1Gi"}, "local": {"path": "/disk"},
        "nodeAffinity": {"required": {"nodeSelectorTerms": [{"matchExpressions": machine}]}},
    });
    cluster
        .create::<PersistentVolume>(json!({"metadata": {"name": "disk-1"}, "spec": volume}))
        .await;
    let claim = json!({"accessModes": modes, "resources": resources, "volumeName": "disk-1"});
    let claim = json!({"metadata": {"name": "kuik-data-f-registry-0"}, "spec": claim});
    cluster.create_in::<PersistentVolumeClaim>(claim).await;
    let volumes = json!([{"name": "kuik-data", "persistentVolumeClaim": {"claimName": "kuik-data-f-registry-0"}}]);
    let pod = json!({"containers": [{"name": "registry", "image": "kuik:1"}], "volumes": volumes});
    let metadata = json!({"name": "f-registry-0", "labels": {"app": "registry"}});
    cluster
        .create_in::<Pod>(json!({"metadata": metadata, "spec": pod}))
        .await;
    let unschedulable = json!({"type": "PodScheduled", "status": "False", "reason": "Unschedulable"});
    cluster
        .pod_status(
            "f-registry-0",
            json!({"phase": "Pending", "conditions": [unschedulable]}),
        )
        .await;

    cluster.start("one");
    let labels = r#"cache_pod="f-registry-0",claim="kuik-data-f-registry-0",volume="disk-1",machine="lost""#;
    let metric = format!("kube_image_keeper_controller_cache_volume_lost{{{labels}}} 1");
    let is_reported = async || metrics.render().contains(&metric).then_some(());
    cluster.until(&metric, is_reported).await;
    cluster.end().await;
}
