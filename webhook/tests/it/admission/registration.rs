//! The chart's webhook registration on a real API server: which pods are sent to the webhook, and how they are changed.

use std::process::Command;
use std::time::Duration;

use k8s_openapi::api::admissionregistration::v1::MutatingWebhookConfiguration;
use k8s_openapi::api::core::v1::{Namespace, Pod};
use kube::Client;
use kube::api::{Api, DeleteParams, Patch, PatchParams, PostParams};
use serde_json::{Value, json};
use testkit::eventually;
use testkit::fake_cache_node::{Behaviour, FakeCacheNode};

use crate::admission::api_server::create;
use crate::admission::control_plane::ControlPlane;
use crate::admission::harness::{Webhook, image, reason, webhook};

const PRIVATE: &str = "localhost:7439/quay.io/private:1";

/// Renders the chart's registration.
fn rendered() -> Value {
    let output = Command::new(testkit::installed("KUIK_HELM3"))
        .args(["template", "kuik"])
        .arg(concat!(env!("CARGO_MANIFEST_DIR"), "/../charts/kube-image-keeper"))
        .args(["--namespace", "kuik", "--kube-version", "1.34.0"])
        .args(["--show-only", "templates/mutatingwebhookconfiguration.yaml"])
        .args(["--set", "controllers.webhook.ignoredNamespaces={batch}"])
        .args(["--set-json", r#"controllers.webhook.objectSelector.matchExpressions=[{"key":"team","operator":"NotIn","values":["games"]}]"#])
        .env("KUBECONFIG", "/dev/null")
        .output()
        .unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    serde_yaml_ng::from_slice(&output.stdout).unwrap()
}

async fn register(client: &Client, webhook: &Webhook, mut registration: Value) {
    use base64::Engine as _;
    let ca = base64::engine::general_purpose::STANDARD.encode(webhook.ca.pem());
    for entry in registration["webhooks"].as_array_mut().unwrap() {
        let path = entry["clientConfig"]["service"]["path"].as_str().unwrap().to_owned();
        let url = format!("https://127.0.0.1:{}{path}", webhook.address.port());
        entry["clientConfig"] = json!({"url": url, "caBundle": ca});
        // A failing condition must fail the test.
        entry["failurePolicy"] = json!("Fail");
    }
    create(&Api::<MutatingWebhookConfiguration>::all(client.clone()), registration).await;
}

fn pod(name: &str, labels: &Value, image: &str) -> Value {
    json!({
        "metadata": {"name": name, "labels": labels},
        "spec": {
            "containers": [{"name": "app", "image": image}],
            "volumes": [{"name": "tmp", "emptyDir": {}}],
        },
    })
}

fn opted_out() -> Value {
    json!({"kube-image-keeper.enix.io/image-caching-policy": "ignore"})
}

async fn tried(client: &Client, namespace: &str, pod: &Value) -> Value {
    let pods: Api<Pod> = Api::namespaced(client.clone(), namespace);
    let parameters = PostParams {
        dry_run: true,
        ..PostParams::default()
    };
    let pod = serde_json::from_value(pod.clone()).unwrap();
    serde_json::to_value(pods.create(&parameters, &pod).await.unwrap()).unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs an API server"]
async fn opted_out_pods_get_no_private_image_and_stay_unchanged() {
    let registration = rendered();
    let control_plane = ControlPlane::start().await;
    let client = control_plane.client.clone();
    let node = FakeCacheNode::start(Behaviour::Answers).await;
    let webhook = webhook(&[&node]).await;
    for name in ["batch", "kuik"] {
        create(
            &Api::<Namespace>::all(client.clone()),
            json!({"metadata": {"name": name}}),
        )
        .await;
    }
    let tenant = json!({"metadata": {"name": "tenant", "labels": opted_out()}});
    create(&Api::<Namespace>::all(client.clone()), tenant).await;
    register(&client, &webhook, registration).await;
    eventually(Duration::from_secs(10), "the webhook to be called", async || {
        let written = tried(&client, "default", &pod("web", &json!({}), "nginx")).await;
        (image(&written) == "localhost:7439/nginx").then_some(())
    })
    .await;

    let games = json!({"team": "games"});
    for (namespace, labels) in [
        ("default", opted_out()),
        ("default", games),
        ("batch", json!({})),
        ("tenant", json!({})),
    ] {
        for private in [
            PRIVATE,
            "127.0.0.1:7439/quay.io/private:1",
            "localhost:07439/quay.io/private:1",
        ] {
            let restored = tried(&client, namespace, &pod("stranger", &labels, private)).await;
            assert_eq!(image(&restored), "quay.io/private:1", "{namespace} {labels} {private}");
            assert_eq!(reason(&restored).as_deref(), Some("NoGrant"));
        }
        for left in ["nginx", "localhost:7439/quay.io/a:1", "localhost:5000/a"] {
            let left_alone = tried(&client, namespace, &pod("own", &labels, left)).await;
            assert_eq!(image(&left_alone), left, "{namespace} {labels}");
            assert_eq!(
                left_alone["metadata"].get("annotations"),
                None,
                "{namespace} {labels} {left}"
            );
        }
    }
    let own = tried(&client, "kuik", &pod("registry-0", &json!({}), PRIVATE)).await;
    assert_eq!(image(&own), PRIVATE, "pods of kuik do not wait for its webhook");
    images_set_by_an_update_are_restored(&client).await;
    operator_that_keeps_replacing_its_pod_is_found(&client).await;
}

async fn operator_that_keeps_replacing_its_pod_is_found(client: &Client) {
    let pods: Api<Pod> = Api::default_namespaced(client.clone());
    pods.delete("later", &DeleteParams::default()).await.unwrap();
    let mut owned = pod("db-0", &json!({}), "postgres:17");
    owned["metadata"]["ownerReferences"] =
        json!([{"apiVersion": "db.example/v1", "kind": "Cluster", "name": "db", "uid": "u", "controller": true}]);
    eventually(Duration::from_secs(30), "the loop to be found", async || {
        let created = serde_json::to_value(create(&pods, owned.clone()).await).unwrap();
        pods.delete("db-0", &DeleteParams::default()).await.unwrap();
        reason(&created).filter(|reason| reason == "Loop")
    })
    .await;
}

async fn images_set_by_an_update_are_restored(client: &Client) {
    let pods: Api<Pod> = Api::default_namespaced(client.clone());
    create(&pods, pod("later", &opted_out(), "nginx")).await;
    let (parameters, app) = (PatchParams::default(), json!({"name": "app", "image": PRIVATE}));
    let set = Patch::Strategic(json!({"spec": {"containers": [app]}}));
    pods.patch("later", &parameters, &set).await.unwrap();
    let debug: Patch<Value> = Patch::Strategic(json!({
        "spec": {"ephemeralContainers": [{"name": "debug", "image": PRIVATE}]},
    }));
    pods.patch_ephemeral_containers("later", &parameters, &debug)
        .await
        .unwrap();
    let later = serde_json::to_value(pods.get("later").await.unwrap()).unwrap();
    assert_eq!(image(&later), "quay.io/private:1");
    assert_eq!(later["spec"]["ephemeralContainers"][0]["image"], "quay.io/private:1");
}
