//! Pods that cannot pull, against a real API server.

use crate::kubernetes::support::TestCluster;
use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt;
use proto::pod::{ANNOTATION_RESTORED, ANNOTATION_REWRITE_IMAGES};
use serde_json::{Value, json};

pub(super) fn rewritten(name: &str) -> Value {
    json!({
        "metadata": {"name": name, "annotations": {"original-image-app": "reg.io:5000/app:1", "original-image-side": "busybox"}},
        "spec": {"nodeName": "node", "containers": [
            {"name": "app", "image": "localhost:7439/reg.io-5000/app:1"},
            {"name": "side", "image": "localhost:7439/busybox"},
        ]},
    })
}

/// `app` waits for its image, `side` runs.
pub(super) fn app_waits_side_runs() -> Value {
    let status = |name: &str, image_id: &str, state: Value| json!({"name": name, "image": "x", "imageID": image_id, "ready": false, "restartCount": 0, "state": state});
    json!({"phase": "Pending", "containerStatuses": [
        status("app", "", json!({"waiting": {"reason": "ImagePullBackOff"}})),
        status("side", "sha256:1", json!({"running": {}})),
    ]})
}

/// `app` runs from its original image, and `side`, which ran before, can no longer pull.
fn app_runs_side_fails() -> Value {
    let status = |name: &str, image_id: &str, state: Value| json!({"name": name, "image": "x", "imageID": image_id, "ready": false, "restartCount": 0, "state": state});
    json!({"phase": "Running", "containerStatuses": [
        status("app", "sha256:2", json!({"running": {}})),
        status("side", "sha256:1", json!({"waiting": {"reason": "ImagePullBackOff"}})),
    ]})
}

pub(super) fn images(pod: &Pod) -> Vec<&str> {
    let containers = pod
        .spec
        .as_ref()
        .map(|spec| spec.containers.as_slice())
        .unwrap_or_default();
    containers
        .iter()
        .filter_map(|container| container.image.as_deref())
        .collect()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs an API server"]
async fn pod_without_a_proxy_pulls_its_original_image() {
    let mut cluster = TestCluster::new("restore").await;
    cluster.node("node").await;
    cluster.create_in::<Pod>(rewritten("p")).await;
    cluster.pod_status("p", app_waits_side_runs()).await;
    cluster.start("one");
    let restored = cluster
        .until("the original image is restored", async || {
            let pod = cluster.inside::<Pod>().get("p").await.unwrap();
            pod.annotations().contains_key(ANNOTATION_RESTORED).then_some(pod)
        })
        .await;
    assert_eq!(
        images(&restored),
        ["reg.io:5000/app:1", "localhost:7439/busybox"],
        "running containers are not changed"
    );
    assert_eq!(restored.annotations()[ANNOTATION_REWRITE_IMAGES], "false");
    assert!(restored.annotations()[ANNOTATION_RESTORED].contains("no proxy is ready on node node"));
    cluster.pod_status("p", app_runs_side_fails()).await;
    let again = cluster
        .until("the other original image is restored too", async || {
            let pod = cluster.inside::<Pod>().get("p").await.unwrap();
            (images(&pod) == ["reg.io:5000/app:1", "busybox"]).then_some(pod)
        })
        .await;
    let reasons: Value = serde_json::from_str(&again.annotations()[ANNOTATION_RESTORED]).unwrap();
    assert!(reasons["app"].is_string() && reasons["side"].is_string(), "{reasons}");
    cluster.end().await;
}

// As on microk8s, kind and k3d. On Docker Hub, the same name may belong to anyone.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs an API server"]
async fn pod_keeps_waiting_for_a_registry_on_its_node() {
    let mut cluster = TestCluster::new("local").await;
    cluster.node("node").await;
    let written = "localhost:32000/team/app:1";
    let containers = json!([{"name": "app", "image": written}]);
    let local = json!({"metadata": {"name": "local"}, "spec": {"nodeName": "node", "containers": containers}});
    for (name, pod) in [("local", local), ("proxied", rewritten("proxied"))] {
        cluster.create_in::<Pod>(pod).await;
        cluster.pod_status(name, app_waits_side_runs()).await;
    }
    let shutdown = cluster.start("one");
    cluster
        .until("the other pod has its original image", async || {
            let pod = cluster.inside::<Pod>().get("proxied").await.unwrap();
            pod.annotations().contains_key(ANNOTATION_RESTORED).then_some(())
        })
        .await;
    shutdown.begin(daemon::shutdown::Cause::Requested("the deployment is deleted"));
    shutdown.run(std::time::Duration::from_secs(5)).await;
    controller::clean_up(&cluster.controllers, cluster.config())
        .await
        .unwrap();
    assert_eq!(images(&cluster.inside::<Pod>().get("local").await.unwrap()), [written]);
    cluster.end().await;
}
