//! Pull secrets and the grants that they lead to, against a real API server.

use crate::kubernetes::pods::rewritten;
use crate::kubernetes::support::TestCluster;
use k8s_openapi::api::apps::v1::Deployment;
use k8s_openapi::api::core::v1::{Event, Pod, Secret, ServiceAccount};
use serde_json::json;
use testkit::fake_cache_node::Received;

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs an API server"]
async fn pull_secret_leads_to_a_grant_and_node_access() {
    let mut cluster = TestCluster::new("grants").await;
    cluster.node("node").await;
    let config = json!({"auths": {"reg.io:5000": {"username": "user", "password": "canary-password"}}}).to_string();
    cluster
        .create_in::<Secret>(
            json!({"metadata": {"name": "pull"}, "type": "kubernetes.io/dockerconfigjson",
            "stringData": {".dockerconfigjson": config}}),
        )
        .await;
    let mut pod = rewritten("p");
    pod["spec"]["imagePullSecrets"] = json!([{"name": "pull"}, {"name": "missing"}]);
    cluster.create_in::<Pod>(pod).await;
    cluster.start("one");
    cluster
        .until("the node gets access", async || {
            cluster
                .cache_node
                .received(|received| (received.node_access.get("node")? == &["reg.io:5000/app"]).then_some(()))
        })
        .await;
    let granted = cluster.cache_node.received(|received| received.grants.clone());
    let [request] = granted.as_slice() else {
        panic!("expected one grant, for the secret's repository")
    };
    assert_eq!(
        (request.namespace.as_str(), request.reference.as_str()),
        (cluster.namespace.as_str(), "reg.io:5000/app:1")
    );
    let [credential] = request.credentials.as_slice() else {
        panic!("one credential")
    };
    assert_eq!(
        (credential.username.as_str(), credential.password.as_str()),
        ("user", "canary-password")
    );
    assert_eq!(credential.origin, format!("{}/pull", cluster.namespace));
    // A node can get its access before the complete list is sent.
    let sent = |received: &Received| (received.n_complete_node_access > 0).then_some(());
    cluster
        .until("the first leader sends all node access", async || {
            cluster.cache_node.received(sent)
        })
        .await;
    cluster.switch_leader().await;
    let sent_again = async || {
        cluster
            .cache_node
            .received(|received| (received.n_complete_node_access > 1).then_some(()))
    };
    cluster.until("the next leader sends all node access", sent_again).await;
    assert_eq!(
        cluster.cache_node.received(|received| received.grants.len()),
        1,
        "it knows existing grants"
    );
    cluster.cache_node.set_quorum(false);
    // The controller sends the same once more, to every node. With a quorum by then, there would be nothing to send again.
    let kept = async || {
        cluster
            .cache_node
            .received(|received| (received.n_in_memory > 1).then_some(()))
    };
    cluster.until("the cache node keeps node access in memory", kept).await;
    let n_complete_node_access = cluster.cache_node.received(|received| received.n_complete_node_access);
    cluster.cache_node.set_quorum(true);
    let sent_again = async || {
        cluster
            .cache_node
            .received(|received| (received.n_complete_node_access > n_complete_node_access).then_some(()))
    };
    cluster
        .until("all node access is sent again once there is a quorum", sent_again)
        .await;
    cluster
        .inside::<Pod>()
        .delete("p", &kube::api::DeleteParams::default().grace_period(0))
        .await
        .unwrap();
    cluster
        .until("the node loses its access", async || {
            cluster
                .cache_node
                .received(|received| received.node_access.get("node")?.is_empty().then_some(()))
        })
        .await;
    cluster.end().await;
}

async fn pull_secret(cluster: &TestCluster, name: &str) {
    let config = json!({"auths": {"reg.io:5000": {"username": "user", "password": "p"}}}).to_string();
    let secret = json!({"metadata": {"name": name}, "type": "kubernetes.io/dockerconfigjson",
        "stringData": {".dockerconfigjson": config}});
    cluster.create_in::<Secret>(secret).await;
}

// The API server accepts any text as the name of a pull secret.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs an API server"]
async fn invalid_secret_names_do_not_affect_valid_ones() {
    let mut cluster = TestCluster::new("names").await;
    cluster.node("node").await;
    pull_secret(&cluster, "pull").await;
    let mut pod = rewritten("p");
    pod["spec"]["imagePullSecrets"] = json!([{"name": ""}, {"name": "No name"}, {"name": "a/b"}, {"name": "pull"}]);
    cluster.create_in::<Pod>(pod).await;
    cluster.start("one");
    cluster
        .until("complete node access is sent", async || {
            let received = |received: &Received| {
                (received.n_complete_node_access > 0 && received.node_access.contains_key("node")).then_some(())
            };
            cluster.cache_node.received(received)
        })
        .await;
    let granted = cluster.cache_node.received(|received| received.grants.clone());
    let origins: Vec<&str> = granted[0].credentials.iter().map(|one| one.origin.as_str()).collect();
    assert_eq!(origins, [format!("{}/pull", cluster.namespace)]);
    cluster.end().await;
}

// Most pods name no secret themselves, but run under a service account that does. The API server of these tests does
// not copy the secrets into pods, which is also the case for pods that are older than their account's secrets.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs an API server"]
async fn secrets_of_service_accounts_are_tried_for_pods_and_templates_that_name_none() {
    let mut cluster = TestCluster::new("accounts").await;
    cluster.node("node").await;
    pull_secret(&cluster, "pull").await;
    for name in ["puller", "default"] {
        let secrets = json!([{"name": ""}, {"name": "missing"}, {"name": "pull"}]);
        cluster
            .create_in::<ServiceAccount>(json!({"metadata": {"name": name}, "imagePullSecrets": secrets}))
            .await;
    }
    let mut pod = rewritten("p");
    pod["spec"]["serviceAccountName"] = json!("puller");
    cluster.create_in::<Pod>(pod).await;
    let labels = json!({"app": "night"});
    let containers = json!([{"name": "app", "image": "reg.io:5000/night:1"}]);
    let template = json!({"metadata": {"labels": labels}, "spec": {"containers": containers}});
    let spec = json!({"replicas": 0, "selector": {"matchLabels": labels}, "template": template});
    cluster
        .create_in::<Deployment>(json!({"metadata": {"name": "night"}, "spec": spec}))
        .await;
    cluster.start("one");
    let origin = format!("{}/pull", cluster.namespace);
    for repository in ["reg.io:5000/app", "reg.io:5000/night"] {
        let grants_in_cache = cluster.until(repository, async || {
            let key = (repository.to_owned(), cluster.namespace.clone());
            cluster
                .cache_node
                .received(|received| received.grants_in_cache.get(&key).cloned())
        });
        assert_eq!(grants_in_cache.await.origin, origin, "{repository}");
    }
    let placed = |received: &Received| (received.node_access.get("node")? == &["reg.io:5000/app"]).then_some(());
    cluster
        .until("the node gets access", async || cluster.cache_node.received(placed))
        .await;
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs an API server"]
async fn misspelt_tag_does_not_prevent_a_grant() {
    let mut cluster = TestCluster::new("typo").await;
    cluster.node("node").await;
    pull_secret(&cluster, "pull").await;
    for (name, tag) in [("wrong", "0-typo"), ("right", "1")] {
        let containers = json!([{"name": "app", "image": format!("reg.io:5000/app:{tag}")}]);
        let spec = json!({"nodeName": "node", "containers": containers, "imagePullSecrets": [{"name": "pull"}]});
        cluster
            .create_in::<Pod>(json!({"metadata": {"name": name}, "spec": spec}))
            .await;
    }
    cluster.start("one");
    let received = cluster
        .until("the event is written", async || {
            let events: kube::Api<Event> = kube::Api::default_namespaced(cluster.client.clone());
            let events = events.list(&Default::default()).await.unwrap();
            let about_it = |event: &Event| {
                event
                    .message
                    .as_deref()
                    .unwrap_or_default()
                    .contains(&cluster.namespace)
            };
            let reasons = events
                .items
                .into_iter()
                .filter(about_it)
                .filter_map(|event| event.reason);
            let reasons: Vec<String> = reasons.collect();
            (!reasons.is_empty()).then_some(reasons)
        })
        .await;
    assert_eq!(received, ["CredentialsAccepted"]);
    let tried = cluster.cache_node.received(|received| received.grants.clone());
    let tried: Vec<&str> = tried.iter().map(|request| request.reference.as_str()).collect();
    assert_eq!(tried, ["reg.io:5000/app:0-typo", "reg.io:5000/app:1"]);
    cluster.end().await;
}
