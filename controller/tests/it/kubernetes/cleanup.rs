//! The cleanup of an uninstall, against a real API server.

use crate::kubernetes::pods::{app_waits_side_runs, images, rewritten};
use crate::kubernetes::support::TestCluster;
use controller::crd::CachedImage;
use k8s_openapi::api::admissionregistration::v1::MutatingWebhookConfiguration;
use k8s_openapi::api::coordination::v1::Lease;
use k8s_openapi::api::core::v1::{Event, Pod, Secret};
use kube::ResourceExt;
use kube::api::{Patch, PatchParams};
use serde_json::json;

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs an API server"]
async fn cleanup_starts_no_pod_that_waits_for_a_recalled_image() {
    let cluster = TestCluster::new("recalled").await;
    let error = proto::recall::message(&oci::Digest::sha256(b"app"), "steals tokens");
    for name in ["good", "says-so", "is-silent"] {
        let (mut pod, mut status) = (rewritten(name), app_waits_side_runs());
        pod["metadata"]["annotations"]["original-image-app"] = json!(format!("reg.io/{name}:1"));
        pod["spec"]["containers"][0]["image"] = json!(format!("localhost:7439/reg.io/{name}:1"));
        if name == "says-so" {
            status["containerStatuses"][0]["state"]["waiting"]["message"] = json!(error);
        }
        cluster.create_in::<Pod>(pod).await;
        cluster.pod_status(name, status).await;
    }
    let object = json!({"metadata": {"name": "silent"}, "spec": {"sourceImage": "reg.io/is-silent:1"}});
    cluster.create::<CachedImage>(object).await;
    let ready = json!({"type": "Ready", "status": "False", "reason": "Recalled", "message": error,
        "lastTransitionTime": "2020-01-01T00:00:00Z"});
    let status = Patch::Merge(json!({"status": {"conditions": [ready]}}));
    let objects = cluster.all::<CachedImage>();
    objects
        .patch_status("silent", &PatchParams::default(), &status)
        .await
        .unwrap();

    let report = controller::clean_up(&cluster.controllers, cluster.config())
        .await
        .unwrap();
    assert_eq!(report.restored, [format!("{}/good", cluster.namespace)].into());
    for name in ["says-so", "is-silent"] {
        let pod = cluster.inside::<Pod>().get(name).await.unwrap();
        assert!(images(&pod)[0].starts_with("localhost:7439/"), "{name}");
        assert!(
            report.n_failures == 1 && report.failures[0].contains(name),
            "{report:?}"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs an API server"]
async fn cleanup_leaves_nothing_that_needs_the_install() {
    let mut cluster = TestCluster::new("cleanup").await;
    cluster.node("node").await;
    let configuration = json!({"metadata": {"name": "f-mutating-webhook"}, "webhooks": []});
    cluster.create::<MutatingWebhookConfiguration>(configuration).await;
    cluster.create_in::<Pod>(rewritten("waits")).await;
    cluster.pod_status("waits", app_waits_side_runs()).await;
    cluster.create_in::<Pod>(rewritten("runs")).await;
    cluster.pod_status("runs", json!({"phase": "Running"})).await;
    let finalizers = Patch::Merge(json!({"metadata": {"finalizers": ["pod.kuik.enix.io/finalizer"]}}));
    cluster
        .inside::<Pod>()
        .patch("runs", &PatchParams::default(), &finalizers)
        .await
        .unwrap();
    let shutdown = cluster.start("one");
    cluster
        .until("secrets", async || {
            cluster.inside::<Secret>().get_opt("f-webhook-tls").await.unwrap()
        })
        .await;
    shutdown.begin(daemon::shutdown::Cause::Requested("the deployment is deleted"));
    shutdown.run(std::time::Duration::from_secs(5)).await;
    let cleanup = controller::clean_up(&cluster.controllers, cluster.config())
        .await
        .unwrap();
    assert_eq!(cleanup.restored, [format!("{}/waits", cluster.namespace)].into());
    assert_eq!(cleanup.running, [format!("{}/runs", cluster.namespace)].into());
    assert_eq!(cleanup.failures, Vec::<String>::new());
    let events = cluster.inside::<Event>().list(&Default::default()).await.unwrap();
    let received = events.iter().find(|event| event.reason.as_deref() == Some("CleanedUp"));
    let received = received.unwrap().message.as_deref().unwrap();
    assert!(received.contains(&format!("{}/runs", cluster.namespace)), "{received}");
    let waits = cluster.inside::<Pod>().get("waits").await.unwrap();
    assert_eq!(images(&waits), ["reg.io:5000/app:1", "localhost:7439/busybox"]);
    assert_eq!(
        cluster.inside::<Pod>().get("runs").await.unwrap().finalizers(),
        Vec::<String>::new()
    );
    assert!(
        cluster
            .all::<MutatingWebhookConfiguration>()
            .get_opt("f-mutating-webhook")
            .await
            .unwrap()
            .is_none()
    );
    let secrets = cluster.inside::<Secret>().list(&Default::default()).await.unwrap();
    let kept: Vec<String> = secrets.iter().map(ResourceExt::name_any).collect();
    assert_eq!(kept, ["f-kek"], "it is deleted with the volumes");
    assert!(
        cluster
            .inside::<Lease>()
            .get_opt("f-controllers")
            .await
            .unwrap()
            .is_none()
    );
    cluster.end().await;
}
