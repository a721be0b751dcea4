//! A list of all pods that takes long, as in a large cluster.

use daemon::shutdown::Shutdown;
use http::{Request, Response};
use k8s_openapi::api::core::v1::{Pod, Secret};
use kube::Client;
use kube::client::Body;
use serde_json::json;
use tokio_util::sync::CancellationToken;

use crate::kubernetes::pods::rewritten;
use crate::kubernetes::support::TestCluster;

/// Returns a client whose watch of all pods reports nothing until `expiry`. Then the watch expires, and the next list never gets
/// beyond its first pod.
fn with_endless_relist(client: Client, expiry: CancellationToken) -> Client {
    let service = tower::service_fn(move |mut request: Request<Body>| {
        let (client, expiry, uri) = (client.clone(), expiry.clone(), request.uri().to_string());
        async move {
            let is_of_all_pods = uri.starts_with("/api/v1/pods?") && !uri.contains("Selector");
            if is_of_all_pods && uri.contains("watch=true") {
                expiry.cancelled().await;
                let event = json!({"type": "ERROR", "object": {"status": "Failure", "reason": "Expired", "code": 410}});
                return Ok(Response::new(Body::from(format!("{event}\n").into_bytes())));
            }
            if is_of_all_pods && expiry.is_cancelled() {
                if uri.contains("continue=") {
                    std::future::pending::<()>().await;
                }
                *request.uri_mut() = "/api/v1/pods?limit=1".parse().unwrap();
            }
            client.send(request).await
        }
    });
    Client::new(service, "default")
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs an API server"]
async fn node_of_a_new_pod_gets_access_during_a_relist() {
    let mut cluster = TestCluster::new("relist").await;
    let config = json!({"auths": {"reg.io:5000": {"username": "user", "password": "password"}}}).to_string();
    let secret = json!({"metadata": {"name": "pull"}, "type": "kubernetes.io/dockerconfigjson",
        "stringData": {".dockerconfigjson": config}});
    cluster.create_in::<Secret>(secret).await;
    let create_on = async |cluster: &TestCluster, node: &str| {
        let mut pod = rewritten(node);
        (pod["spec"]["nodeName"], pod["spec"]["imagePullSecrets"]) = (json!(node), json!([{"name": "pull"}]));
        cluster.node(node).await;
        cluster.create_in::<Pod>(pod).await;
    };
    let wait_for_access = async |cluster: &TestCluster, node: &str| {
        let has_access = async || {
            cluster
                .cache_node
                .received(|received| received.node_access.get(node).map(drop))
        };
        cluster.until(&format!("access for {node}"), has_access).await;
    };
    create_on(&cluster, "old").await;
    let expiry = CancellationToken::new();
    let client = with_endless_relist(cluster.controllers.clone(), expiry.clone());
    cluster.start_as(client, "one", &Shutdown::new());
    wait_for_access(&cluster, "old").await;

    create_on(&cluster, "unseen-before-the-list").await;
    expiry.cancel();
    wait_for_access(&cluster, "unseen-before-the-list").await;
    create_on(&cluster, "during-the-list").await;
    wait_for_access(&cluster, "during-the-list").await;
    cluster.end().await;
}
