//! Tests with a real API server.

use std::time::{Duration, Instant};

use k8s_openapi::api::admissionregistration::v1::MutatingWebhookConfiguration;
use k8s_openapi::api::apps::v1::DaemonSet;
use k8s_openapi::api::core::v1::{Namespace, Pod};
use kube::api::{Api, DeleteParams, Patch, PatchParams, PostParams};
use kube::{Client, Resource};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use testkit::eventually;
use testkit::fake_cache_node::{Behaviour, FakeCacheNode};

use crate::admission::control_plane::ControlPlane;
use crate::admission::harness::{ATTEMPTS_MAX, STALL, Webhook, image, reason, watching};

const DIGEST: &str = "sha256:e3b0c44298fc1c149afbf4c8996fb92427ae41e4649b934ca495991b7852b855";

pub async fn create<K>(api: &Api<K>, object: Value) -> K
where
    K: Resource + Clone + DeserializeOwned + Serialize + std::fmt::Debug,
    K::DynamicType: Default,
{
    let object = serde_json::from_value(object).unwrap();
    api.create(&PostParams::default(), &object).await.unwrap()
}

async fn register(client: &Client, webhook: &Webhook) {
    use base64::Engine as _;
    let ca = base64::engine::general_purpose::STANDARD.encode(webhook.ca.pem());
    let configuration = json!({
        "apiVersion": "admissionregistration.k8s.io/v1", "kind": "MutatingWebhookConfiguration",
        "metadata": {"name": "kuik-mutating-webhook"},
        "webhooks": [{
            "name": "pods.kuik.enix.io", "admissionReviewVersions": ["v1"], "sideEffects": "None",
            "clientConfig": {
                "url": format!("https://127.0.0.1:{}/mutate-core-v1-pod", webhook.address.port()),
                "caBundle": ca,
            },
            // An invalid answer must fail the test.
            "failurePolicy": "Fail", "reinvocationPolicy": "IfNeeded", "timeoutSeconds": 3,
            "rules": [
                {"apiGroups": [""], "apiVersions": ["v1"], "operations": ["CREATE", "UPDATE"], "resources": ["pods"]},
                {"apiGroups": [""], "apiVersions": ["v1"], "operations": ["UPDATE"],
                 "resources": ["pods/ephemeralcontainers"]},
            ],
        }],
    });
    create(&Api::<MutatingWebhookConfiguration>::all(client.clone()), configuration).await;
}

async fn proxies_ready(client: &Client, number: i32) {
    let daemonsets: Api<DaemonSet> = Api::namespaced(client.clone(), "kuik-proxy");
    let status = json!({"status": {
        "numberReady": number, "currentNumberScheduled": 1, "numberMisscheduled": 0, "desiredNumberScheduled": 1,
    }});
    let parameters = PatchParams::default();
    daemonsets
        .patch_status("kuik-proxy", &parameters, &Patch::Merge(status))
        .await
        .unwrap();
}

async fn create_proxies(client: &Client) {
    let namespaces: Api<Namespace> = Api::all(client.clone());
    create(&namespaces, json!({"metadata": {"name": "kuik-proxy"}})).await;
    let labels = json!({"app": "proxy"});
    let daemonset = json!({
        "metadata": {"name": "kuik-proxy"},
        "spec": {
            "selector": {"matchLabels": labels},
            "template": {
                "metadata": {"labels": labels},
                "spec": {"containers": [{"name": "proxy", "image": "kuik"}], "tolerations": [{"operator": "Exists"}]},
            },
        },
    });
    create(&Api::<DaemonSet>::namespaced(client.clone(), "kuik-proxy"), daemonset).await;
}

fn pod(name: &str) -> Value {
    json!({
        "metadata": {"name": name},
        "spec": {
            "initContainers": [{"name": "setup", "image": format!("busybox@{DIGEST}")}],
            "containers": [{"name": "app", "image": "reg.io:5000/a:1"}, {"name": "secret", "image": "quay.io/private:1"}],
            "volumes": [{"name": "data", "image": {"reference": "quay.io/data:1"}}],
        },
    })
}

/// Changes a pod, and repeats the change if it took so long that the cache nodes may have timed out. `change` gets the
/// number of the attempt.
async fn changed(mut change: impl AsyncFnMut(usize) -> Pod) -> Value {
    let mut attempt = 1;
    loop {
        let began = Instant::now();
        let pod = change(attempt).await;
        if began.elapsed() < STALL || attempt == ATTEMPTS_MAX {
            return serde_json::to_value(pod).unwrap();
        }
        attempt += 1;
    }
}

async fn stored(pods: &Api<Pod>, name: &str) -> Value {
    serde_json::to_value(pods.get(name).await.unwrap()).unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs an API server"]
async fn api_server_accepts_the_patches() {
    let mut control_plane = ControlPlane::start().await;
    let client = control_plane.client.clone();
    let node = FakeCacheNode::start(Behaviour::Answers).await;
    create_proxies(&client).await;
    let webhook = watching(&client, &node).await;
    register(&client, &webhook).await;
    let pods: Api<Pod> = Api::default_namespaced(client.clone());

    let try_out = PostParams {
        dry_run: true,
        ..PostParams::default()
    };
    let dry_run = async || {
        let tried = serde_json::from_value(pod("tried")).unwrap();
        let tried = pods.create(&try_out, &tried).await.ok()?;
        serde_json::to_value(tried).ok()
    };
    eventually(Duration::from_secs(10), "the webhook to be called", async || {
        reason(&dry_run().await?).filter(|reason| reason == "NoProxy")
    })
    .await;
    proxies_ready(&client, 1).await;
    eventually(Duration::from_secs(10), "the proxies to be noticed", async || {
        let tried = dry_run().await?;
        image(&tried).starts_with("localhost:7439/").then_some(())
    })
    .await;

    policy_against_rewritten_images_refuses_no_pod(&client).await;
    let name = all_images_of_a_created_pod_are_rewritten(&pods).await;
    changed_image_is_rewritten_but_not_for_a_changed_label(&pods, &name).await;
    original_image_volume_can_be_applied_again(&pods, &name).await;
    ephemeral_container_is_rewritten(&pods, &name).await;
    rewriting_stops_without_proxies_but_not_without_an_api_server(&mut control_plane, &webhook).await;
}

/// Creates a policy that allows only `reg.io` and `quay.io` in one namespace.
async fn refuse_other_registries(client: &Client, namespace: &str) {
    let kinds = "/apis/admissionregistration.k8s.io/v1";
    let expression = "object.spec.containers.all(c, c.image.startsWith('reg.io') || c.image.startsWith('quay.io/'))";
    let policy = json!({
        "apiVersion": "admissionregistration.k8s.io/v1", "kind": "ValidatingAdmissionPolicy",
        "metadata": {"name": "registries"},
        "spec": {
            "matchConstraints": {"resourceRules": [
                {"apiGroups": [""], "apiVersions": ["v1"], "operations": ["CREATE"], "resources": ["pods"]},
            ]},
            "validations": [{"expression": expression, "message": "images of other registries are not allowed"}],
        },
    });
    let binding = json!({
        "apiVersion": "admissionregistration.k8s.io/v1", "kind": "ValidatingAdmissionPolicyBinding",
        "metadata": {"name": "registries"},
        "spec": {
            "policyName": "registries", "validationActions": ["Deny"],
            "matchResources": {"namespaceSelector": {"matchLabels": {"kubernetes.io/metadata.name": namespace}}},
        },
    });
    for (kind, object) in [
        ("validatingadmissionpolicies", policy),
        ("validatingadmissionpolicybindings", binding),
    ] {
        let request = kube::core::Request::new(format!("{kinds}/{kind}"));
        let request = request.create(&PostParams::default(), object.to_string().into_bytes());
        client.request::<Value>(request.unwrap()).await.unwrap();
    }
}

async fn policy_against_rewritten_images_refuses_no_pod(client: &Client) {
    let namespaces: Api<Namespace> = Api::all(client.clone());
    create(&namespaces, json!({"metadata": {"name": "strict"}})).await;
    refuse_other_registries(client, "strict").await;
    let pods: Api<Pod> = Api::namespaced(client.clone(), "strict");
    let other =
        json!({"metadata": {"name": "other"}, "spec": {"containers": [{"name": "app", "image": "other.io/a"}]}});
    let other: Pod = serde_json::from_value(other).unwrap();
    eventually(Duration::from_secs(30), "the policy to be in force", async || {
        let tried = pods
            .create(
                &PostParams {
                    dry_run: true,
                    ..PostParams::default()
                },
                &other,
            )
            .await;
        tried.err().filter(|error| error.to_string().contains("not allowed"))
    })
    .await;
    let strict = changed(async |attempt| create(&pods, pod(&format!("strict-{attempt}"))).await).await;
    assert_eq!(image(&strict), "reg.io:5000/a:1");
    assert_eq!(reason(&strict).as_deref(), Some("ImagePolicy"), "{strict}");
    let reasons = strict["metadata"]["annotations"]["kuik.enix.io/not-rewritten"].as_str();
    assert!(
        reasons.unwrap().contains("images of other registries are not allowed"),
        "{strict}"
    );
}

/// Returns the name of the pod.
async fn all_images_of_a_created_pod_are_rewritten(pods: &Api<Pod>) -> String {
    let web = changed(async |attempt| create(pods, pod(&format!("web-{attempt}"))).await).await;
    let spec = &web["spec"];
    assert_eq!(image(&web), "localhost:7439/reg.io-5000/a:1");
    assert_eq!(spec["containers"][1]["image"], "quay.io/private:1");
    assert_eq!(
        spec["initContainers"][0]["image"],
        format!("localhost:7439/busybox@{DIGEST}")
    );
    assert_eq!(
        spec["volumes"][0]["image"]["reference"],
        "localhost:7439/quay.io/data:1"
    );
    let annotations = &web["metadata"]["annotations"];
    assert_eq!(annotations["original-image-app"], "reg.io:5000/a:1");
    assert!(
        annotations["kuik.enix.io/not-rewritten"]
            .as_str()
            .unwrap()
            .contains("NoGrant")
    );
    web["metadata"]["name"].as_str().unwrap().to_owned()
}

async fn changed_image_is_rewritten_but_not_for_a_changed_label(pods: &Api<Pod>, name: &str) {
    let parameters = PatchParams::default();
    let before = stored(pods, name).await;
    let label = json!({"metadata": {"labels": {"a": "b"}}});
    pods.patch(name, &parameters, &Patch::Merge(label)).await.unwrap();
    let after = stored(pods, name).await;
    assert_eq!(after["spec"], before["spec"]);
    assert_eq!(after["metadata"]["annotations"], before["metadata"]["annotations"]);
    let mut tag = String::new();
    let after = changed(async |attempt| {
        tag = format!("changed-{attempt}");
        let set = json!({"spec": {"containers": [{"name": "app", "image": format!("reg.io:5000/a:{tag}")}]}});
        pods.patch(name, &parameters, &Patch::Strategic(set)).await.unwrap()
    })
    .await;
    assert_eq!(image(&after), format!("localhost:7439/reg.io-5000/a:{tag}"));
    assert_eq!(
        after["metadata"]["annotations"]["original-image-app"],
        format!("reg.io:5000/a:{tag}")
    );
}

async fn original_image_volume_can_be_applied_again(pods: &Api<Pod>, name: &str) {
    let before = stored(pods, name).await;
    let volumes = Patch::Strategic(json!({"spec": {"volumes": pod(name)["spec"]["volumes"]}}));
    pods.patch(name, &PatchParams::default(), &volumes).await.unwrap();
    assert_eq!(stored(pods, name).await["spec"], before["spec"]);
}

async fn ephemeral_container_is_rewritten(pods: &Api<Pod>, name: &str) {
    let web = changed(async |attempt| {
        let debug = json!({"name": format!("debug-{attempt}"), "image": "busybox:1"});
        let debug: Patch<Value> = Patch::Strategic(json!({"spec": {"ephemeralContainers": [debug]}}));
        pods.patch_ephemeral_containers(name, &PatchParams::default(), &debug)
            .await
            .unwrap()
    })
    .await;
    let containers = web["spec"]["ephemeralContainers"].as_array().unwrap();
    let is_rewritten = |container: &Value| container["image"] == "localhost:7439/busybox:1";
    assert!(containers.iter().any(is_rewritten), "{containers:?}");
}

async fn rewriting_stops_without_proxies_but_not_without_an_api_server(
    control_plane: &mut ControlPlane,
    webhook: &Webhook,
) {
    let client = control_plane.client.clone();
    let simple = json!({"metadata": {"name": "p"}, "spec": {"containers": [{"name": "app", "image": "nginx"}]}});
    assert_eq!(
        image(&webhook.create("default", &simple).await.0),
        "localhost:7439/nginx"
    );
    control_plane.kill_apiserver();
    tokio::time::sleep(Duration::from_secs(3)).await;
    let (created, _took) = webhook.create("default", &simple).await;
    assert_eq!(
        image(&created),
        "localhost:7439/nginx",
        "the last state of the proxies and the last trial apply"
    );
    let (untried, _took) = webhook.create("strict", &simple).await;
    assert_eq!(reason(&untried).as_deref(), Some("ImagePolicy"));
    let mut applied_again = created.clone();
    applied_again["spec"] = simple["spec"].clone();
    assert_eq!(webhook.update(&created, &applied_again).await, created, "no restart");

    control_plane.restart_apiserver().await;
    let daemonsets: Api<DaemonSet> = Api::namespaced(client, "kuik-proxy");
    daemonsets.delete("kuik-proxy", &DeleteParams::default()).await.unwrap();
    eventually(Duration::from_secs(60), "the deletion to be noticed", async || {
        let (created, _took) = webhook.create("default", &simple).await;
        reason(&created).filter(|reason| reason == "NoProxy")
    })
    .await;
}
