//! Connections to the API server that die silently, as when its machine loses power.

use controller::crd::CachedImage;
use k8s_openapi::api::core::v1::Pod;
use serde_json::json;

use crate::kubernetes::support::{Relay, TestCluster};

/// A pod of 200 KB.
async fn create_large_pod(cluster: &TestCluster, name: &str) {
    let annotations = json!({"notes": "x".repeat(200_000)});
    let spec = json!({"nodeName": "node", "containers": [{"name": "app", "image": format!("{name}:1")}]});
    let pod = json!({"metadata": {"name": name, "annotations": annotations}, "spec": spec});
    cluster.create_in::<Pod>(pod).await;
}

async fn wait_until_seen(cluster: &TestCluster, name: &str) {
    let object = format!("docker.io-library-{name}-1");
    cluster
        .until(&object, async || {
            cluster.all::<CachedImage>().get_opt(&object).await.unwrap().map(drop)
        })
        .await;
}

async fn wait_for_cuts(cluster: &TestCluster, relay: &Relay, n_cut: usize) {
    cluster
        .until("a connection has died", async || (relay.n_cut() == n_cut).then_some(()))
        .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs an API server"]
async fn pods_are_seen_after_the_watch_connection_died() {
    let mut cluster = TestCluster::new("silence").await;
    cluster.node("node").await;
    let relay = cluster.relay().await;
    cluster.start_behind(&relay, "one").await;
    create_large_pod(&cluster, "first").await;
    wait_until_seen(&cluster, "first").await;
    relay.cut_next_large_answer();
    create_large_pod(&cluster, "second").await;
    wait_for_cuts(&cluster, &relay, 1).await;
    wait_until_seen(&cluster, "second").await;
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs an API server"]
async fn pods_are_seen_after_the_list_connection_died() {
    let mut cluster = TestCluster::new("silent-list").await;
    cluster.node("node").await;
    create_large_pod(&cluster, "listed").await;
    let relay = cluster.relay().await;
    relay.cut_next_large_answer();
    cluster.start_behind(&relay, "one").await;
    wait_for_cuts(&cluster, &relay, 1).await;
    wait_until_seen(&cluster, "listed").await;
    cluster.end().await;
}
