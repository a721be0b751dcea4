//! Pods that cannot pull, pull secrets, leader election and cleanup, against a real API server.

use crate::kubernetes::support::TestCluster;
use controller::crd::CachedImage;
use controller::lease::Election;
use daemon::shutdown::Shutdown;
use k8s_openapi::api::admissionregistration::v1::MutatingWebhookConfiguration;
use k8s_openapi::api::apps::v1::Deployment;
use k8s_openapi::api::coordination::v1::Lease;
use k8s_openapi::api::core::v1::{Event, Pod, Secret, ServiceAccount};
use kube::ResourceExt;
use kube::api::{Patch, PatchParams};
use proto::pod::{ANNOTATION_RESTORED, ANNOTATION_REWRITE_IMAGES};
use serde_json::{Value, json};
use testkit::fake_cache_node::Received;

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
fn app_waits_side_runs() -> Value {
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

fn images(pod: &Pod) -> Vec<&str> {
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

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs an API server"]
async fn next_leader_takes_over_as_soon_as_the_leader_stops() {
    let mut cluster = TestCluster::new("lease").await;
    let first = cluster.start("first");
    let holder = async || {
        let lease = cluster.inside::<Lease>().get_opt("f-controllers").await.unwrap()?;
        lease.spec?.holder_identity
    };
    cluster
        .until("the first controller leads", async || {
            (holder().await? == "first").then_some(())
        })
        .await;
    let mut second = Election::new(
        cluster.controllers.clone(),
        &cluster.namespace,
        "f-controllers",
        "second",
    );
    let waits = tokio::time::timeout(std::time::Duration::from_secs(3), second.win()).await;
    assert!(waits.is_err(), "no other controller leads while the first one runs");
    first.begin(daemon::shutdown::Cause::Requested("the first controller stops"));
    first.run(std::time::Duration::from_secs(5)).await;
    let began = tokio::time::Instant::now();
    second.win().await;
    assert!(
        began.elapsed() < std::time::Duration::from_secs(5),
        "{:?}",
        began.elapsed()
    );
    second.release().await;
    cluster.end().await;
}

// The controllers compare their clock with this time. If it stood still, no image would ever expire.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs an API server"]
async fn api_server_dates_each_renewal_of_the_lease() {
    let mut cluster = TestCluster::new("dated").await;
    cluster.start("one");
    let renewed_at = async || {
        let lease = cluster.inside::<Lease>().get_opt("f-controllers").await.unwrap()?;
        let mut managers = lease.metadata.managed_fields?.into_iter();
        let own = managers.find(|manager| manager.manager.as_deref() == Some("kube-image-keeper"))?;
        Some(own.time?.0)
    };
    let mut last = cluster.until("the lease has a time", renewed_at).await;
    for _ in 0..2 {
        let later = async || renewed_at().await.filter(|time| *time > last);
        last = cluster.until("the lease has a later time", later).await;
    }
    cluster.end().await;
}

// In v1, its health endpoints always returned 200.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs an API server"]
async fn a_controller_is_ready_only_while_the_api_server_lets_it_work() {
    let mut cluster = TestCluster::new("ready").await;
    let nobody = cluster.nobody().await;
    let without_rights = cluster.start_as(nobody, "nobody", &Shutdown::new());
    assert!(!without_rights.is_ready(), "nothing is known yet");
    cluster
        .until("readiness reports the reason", async || {
            let reasons = without_rights.unready_reasons();
            (reasons.len() == 1 && reasons[0].contains("forbidden")).then_some(())
        })
        .await;
    let (leads, waits) = (Shutdown::new(), Shutdown::new());
    let leads = cluster.start_as(cluster.controllers.clone(), "leads", &leads);
    let waits = cluster.start_as(cluster.controllers.clone(), "waits", &waits);
    cluster
        .until(
            "controllers with permissions are ready, also the one that waits to lead",
            async || (leads.is_ready() && waits.is_ready()).then_some(()),
        )
        .await;
    assert!(!without_rights.is_ready());
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs an API server"]
async fn only_one_of_many_simultaneous_candidates_leads() {
    let cluster = TestCluster::new("claims").await;
    let names = ["a", "b", "c", "d", "e", "f"];
    let claims = names.map(|name| {
        let mut election = Election::new(cluster.controllers.clone(), &cluster.namespace, "f-controllers", name);
        async move {
            tokio::time::timeout(std::time::Duration::from_secs(6), election.win())
                .await
                .is_ok()
        }
    });
    let won = futures::future::join_all(claims).await;
    assert_eq!(won.into_iter().filter(|won| *won).count(), 1);
    cluster.end().await;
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
