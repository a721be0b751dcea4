//! The behaviour of the admission port.

use std::time::Duration;

use daemon::shutdown::{Cause, GRACE_DEFAULT};
use k8s_openapi::jiff::{SignedDuration, Timestamp};
use serde_json::json;
use testkit::eventually;
use testkit::fake_cache_node::{Behaviour, FakeCacheNode};
use webhook::ProxyCoverage;

use crate::admission::harness::{configured, image, pod, reason, start, webhook};

#[tokio::test]
async fn pod_is_rewritten_and_otherwise_unchanged() {
    let node = FakeCacheNode::start(Behaviour::Answers).await;
    let webhook = webhook(&[&node]).await;
    let (created, _took) = webhook.create("default", &pod("reg.io:5000/a:1")).await;
    let mut expected = pod("localhost:7439/reg.io-5000/a:1");
    expected["metadata"]["labels"]["kuik.enix.io/managed"] = json!("true");
    expected["metadata"]["annotations"] = json!({
        "kuik.enix.io/rewrite-images": "true",
        "original-image-app": "reg.io:5000/a:1",
    });
    assert_eq!(created, expected);
    let request = &node.admit_requests()[0];
    assert_eq!(request.namespace, "default");
    assert_eq!(request.references, ["reg.io:5000/a:1"]);
}

#[tokio::test]
async fn private_image_without_a_grant_is_not_rewritten() {
    let node = FakeCacheNode::start(Behaviour::Answers).await;
    let webhook = webhook(&[&node]).await;
    let (created, _took) = webhook.create("default", &pod("quay.io/private/a")).await;
    assert_eq!(image(&created), "quay.io/private/a");
    assert_eq!(reason(&created).as_deref(), Some("NoGrant"));
    let behind_proxy = pod("localhost:7439/quay.io/private/a");
    let (created, _took) = webhook.create("default", &behind_proxy).await;
    assert_eq!(image(&created), "quay.io/private/a");
}

/// The label excludes a pod from rewriting; it does not open the cache to it.
#[tokio::test]
async fn pod_that_opts_out_gets_no_private_image_from_the_cache() {
    let node = FakeCacheNode::start(Behaviour::Answers).await;
    let webhook = webhook(&[&node]).await;
    let mut stranger = pod("localhost:7439/quay.io/private/a");
    stranger["metadata"]["labels"]["kube-image-keeper.enix.io/image-caching-policy"] = json!("ignore");
    let (created, _took) = webhook.create("stranger", &stranger).await;
    assert_eq!(image(&created), "quay.io/private/a");
    assert_eq!(reason(&created).as_deref(), Some("NoGrant"));
    assert_eq!(node.admit_requests()[0].namespace, "stranger");
    let mut own = stranger.clone();
    own["spec"]["containers"][0]["image"] = json!("quay.io/private/a");
    let (created, _took) = webhook.create("stranger", &own).await;
    assert_eq!(created, own);
}

#[tokio::test]
async fn pods_that_are_not_rewritten_have_a_path_of_their_own() {
    let node = FakeCacheNode::start(Behaviour::Answers).await;
    let webhook = webhook(&[&node]).await;
    let at = "/behind-proxy-core-v1-pod?timeout=5s";
    for untouched in ["nginx", "localhost:7439/quay.io/a:1"] {
        let (created, _took) = webhook.create_at(at, "default", &pod(untouched)).await;
        assert_eq!(created, pod(untouched), "{untouched}");
    }
    let private = pod("localhost:7439/quay.io/private/a");
    let (created, _took) = webhook.create_at(at, "default", &private).await;
    assert_eq!(image(&created), "quay.io/private/a");
}

#[tokio::test]
async fn dry_run_tells_which_pods_may_fall_back_to_the_cache() {
    let node = FakeCacheNode::start(Behaviour::Answers).await;
    let webhook = webhook(&[&node]).await;
    let mut network = pod("nginx");
    network["spec"]["hostNetwork"] = json!(true);
    network["spec"]["priorityClassName"] = json!("system-node-critical");
    network["metadata"]["annotations"] =
        json!({"kuik.enix.io/fallback": "{}", "kuik.enix.io/restored": r#"{"app":""}"#});
    let mut opted_out = pod("nginx");
    opted_out["metadata"]["labels"]["kube-image-keeper.enix.io/image-caching-policy"] = json!("ignore");
    for (pod, dry_run, expected) in [
        (pod("nginx"), true, "localhost:7439/nginx"),
        (network, true, "localhost:7439/nginx"),
        (pod("nginx"), false, "nginx"),
        (opted_out, true, "nginx"),
        (pod("quay.io/private/a"), true, "quay.io/private/a"),
    ] {
        let answer = webhook.try_fallback("kube-system", &pod, dry_run).await;
        assert_eq!(image(&answer), expected, "{pod}");
    }
}

#[tokio::test]
async fn without_proxies_nothing_is_rewritten_or_queried() {
    let node = FakeCacheNode::start(Behaviour::Answers).await;
    let webhook = webhook(&[&node]).await;
    for absent in [ProxyCoverage::None, ProxyCoverage::Unknown] {
        webhook.proxies.send(absent).unwrap();
        let (created, _took) = webhook.create("default", &pod("nginx")).await;
        assert_eq!(image(&created), "nginx");
        assert_eq!(reason(&created).as_deref(), Some("NoProxy"));
    }
    assert!(node.admit_requests().is_empty());
    webhook.proxies.send(ProxyCoverage::Everywhere).unwrap();
    let (created, _took) = webhook.create("default", &pod("nginx")).await;
    assert_eq!(image(&created), "localhost:7439/nginx");
}

#[tokio::test]
async fn pods_of_kuik_are_not_changed() {
    let node = FakeCacheNode::start(Behaviour::Answers).await;
    let webhook = webhook(&[&node]).await;
    for namespace in ["kuik", "kuik-proxy", "kube-system"] {
        let (created, _took) = webhook.create(namespace, &pod("nginx")).await;
        assert_eq!(created, pod("nginx"), "{namespace}");
    }
}

#[tokio::test]
async fn invalid_reviews_are_refused_with_a_reason() {
    let node = FakeCacheNode::start(Behaviour::Answers).await;
    let webhook = webhook(&[&node]).await;
    let table: [(&str, &[u8], u16); 6] = [
        ("POST /mutate-core-v1-pod", b"", 400),
        ("POST /mutate-core-v1-pod", b"{\"kind\":", 400),
        ("POST /mutate-core-v1-pod", b"{\"kind\": \"Pod\"}", 400),
        ("POST /mutate-core-v1-pod", &vec![b' '; 9 << 20], 413),
        ("GET /mutate-core-v1-pod", b"", 405),
        ("POST /elsewhere", b"", 404),
    ];
    for (head, body, status) in table {
        let answer = webhook.request(head, body).await.unwrap();
        assert_eq!(answer.status, status, "{head} with {} bytes", body.len());
    }
    let answer = webhook.request("POST /mutate-core-v1-pod", b"{}").await.unwrap();
    let text = String::from_utf8(answer.body).unwrap();
    assert!(text.contains("admission.k8s.io/v1 AdmissionReview"), "{text}");
}

#[tokio::test]
async fn policy_is_reloaded_unless_it_is_invalid() {
    let node = FakeCacheNode::start(Behaviour::Answers).await;
    let webhook = webhook(&[&node]).await;
    std::fs::write(webhook.policy_file(), "ignored_images = [\"^nginx\"]").unwrap();
    eventually(Duration::from_secs(10), "the new policy", async || {
        let (created, _took) = webhook.create("default", &pod("nginx")).await;
        reason(&created).filter(|reason| reason == "Ignored")
    })
    .await;
    std::fs::write(webhook.policy_file(), "ignored_images = [\"(\"]").unwrap();
    tokio::time::sleep(Duration::from_secs(5)).await;
    let (created, _took) = webhook.create("default", &pod("nginx")).await;
    assert_eq!(reason(&created).as_deref(), Some("Ignored"));
    assert!(webhook.readiness.is_ready());
}

#[tokio::test]
async fn not_ready_without_a_certificate() {
    let node = FakeCacheNode::start(Behaviour::Answers).await;
    let webhook = start(&node.url()).await;
    let reasons = webhook.readiness.unready_reasons();
    assert!(reasons[0].starts_with("certificate: "), "{reasons:?}");
    assert!(webhook.connect().await.is_err());
    webhook.write_certificate();
    tokio::time::timeout(Duration::from_secs(10), webhook.readiness.ready())
        .await
        .unwrap();
    assert!(webhook.connect().await.is_ok());
}

/// Creates the pods of an operator, and deletes each one in `phase` if that is given. Returns how many pods are rewritten
/// before the first that is not.
async fn rewritten_until_excluded(phase: Option<&str>) -> Option<i64> {
    let node = FakeCacheNode::start(Behaviour::Answers).await;
    let webhook = webhook(&[&node]).await;
    let mut pod = pod("postgres:17");
    pod["metadata"]["ownerReferences"] =
        json!([{"apiVersion": "db.example/v1", "kind": "Cluster", "name": "db", "uid": "u", "controller": true}]);
    for index in 0..12 {
        let (mut created, _took) = webhook.create("default", &pod).await;
        if image(&created) == "postgres:17" {
            assert_eq!(reason(&created).as_deref(), Some("Loop"));
            return Some(index);
        }
        if let Some(phase) = phase {
            // The API server's times have whole seconds, and the test does not wait for the next one.
            let created_at = Timestamp::now() + SignedDuration::from_secs(index);
            created["metadata"]["creationTimestamp"] = json!(created_at.to_string());
            created["status"] = json!({"phase": phase});
            webhook.delete("default", &created).await;
        }
    }
    None
}

#[tokio::test]
async fn operator_that_keeps_replacing_its_pod_gets_the_original_image() {
    assert_eq!(rewritten_until_excluded(Some("Running")).await, Some(4));
}

#[tokio::test]
async fn ci_runner_that_creates_many_pods_is_no_loop() {
    assert_eq!(rewritten_until_excluded(None).await, None);
    assert_eq!(rewritten_until_excluded(Some("Succeeded")).await, None);
}

#[tokio::test]
async fn proxy_port_is_the_port_in_rewritten_images() {
    let node = FakeCacheNode::start(Behaviour::Answers).await;
    let webhook = configured("proxy_port = 7440", &node).await;
    let (created, _took) = webhook.create("default", &pod("nginx")).await;
    assert_eq!(image(&created), "localhost:7440/nginx");
}

#[tokio::test]
async fn webhook_answers_for_a_while_after_sigterm() {
    let node = FakeCacheNode::start(Behaviour::Answers).await;
    let webhook = webhook(&[&node]).await;
    webhook.shutdown.begin(Cause::Signal("SIGTERM"));
    assert!(!webhook.readiness.is_ready());
    let shutdown = webhook.shutdown.clone();
    let ending = tokio::spawn(async move { shutdown.run(GRACE_DEFAULT).await });
    tokio::time::sleep(Duration::from_secs(2)).await;
    let (created, _took) = webhook.create("default", &pod("nginx")).await;
    assert_eq!(image(&created), "localhost:7439/nginx");
    let ended = ending.await.unwrap();
    assert!(ended.still_running.is_empty());
    assert!(webhook.connect().await.is_err());
}
