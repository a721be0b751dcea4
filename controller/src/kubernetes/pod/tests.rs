use serde_json::{Value, json};

use super::*;

fn proxies() -> Proxies {
    Proxies {
        namespace: "kuik".to_owned(),
        release_namespace: "release".to_owned(),
        port: 7439,
    }
}

fn facts(pod: Value) -> PodFacts {
    let pod: Pod = serde_json::from_value(pod).unwrap();
    reduce(&pod, &proxies()).unwrap().1
}

fn originals(facts: &PodFacts) -> Vec<(&str, &str, bool)> {
    let all = facts.images.iter();
    all.map(|image| (image.name.as_str(), image.original.as_str(), image.rewritten))
        .collect()
}

#[test]
fn only_rewritten_images_use_the_annotation() {
    let facts = facts(json!({
        "metadata": {"name": "p", "namespace": "n", "annotations": {
            "original-image-app": "reg.io:5000/app:1",
            "original-init-image-app": "busybox",
            "original-image-changed": "old:1",
            "original-ephemeral-image-debug": "debug:1",
            "original-volume-image-model": "models/m:1",
        }},
        "spec": {
            "initContainers": [{"name": "app", "image": "localhost:7439/busybox"}],
            "containers": [
                {"name": "app", "image": "localhost:7439/reg.io-5000/app:1"},
                {"name": "changed", "image": "new:2"},
                {"name": "bare", "image": "localhost:7439/quay.io/a/b:1"},
                {"name": "plain", "image": "nginx"},
            ],
            "ephemeralContainers": [{"name": "debug", "image": "localhost:7439/debug:1"}],
            "volumes": [{"name": "model", "image": {"reference": "localhost:7439/models/m:1"}}, {"name": "other"}],
        },
    }));
    let expected = [
        ("app", "busybox", true),
        ("app", "reg.io:5000/app:1", true),
        ("changed", "new:2", false),
        ("bare", "quay.io/a/b:1", true),
        ("plain", "nginx", false),
        ("debug", "debug:1", true),
        ("model", "models/m:1", true),
    ];
    assert_eq!(originals(&facts), expected);
}

// As on microk8s, kind and k3d. If it were mistaken for Docker Hub's image of that name, it would be pulled from there.
#[test]
fn images_of_a_registry_on_the_node_are_not_translated() {
    let written = "localhost:32000/team/app:1";
    let facts = facts(json!({
        "metadata": {"name": "p", "namespace": "n"},
        "spec": {"containers": [{"name": "app", "image": written}]},
    }));
    assert_eq!(originals(&facts), [("app", written, false)]);
    assert_eq!(facts.images[0].image, None, "the cache cannot fetch it");
}

#[test]
fn images_rewritten_for_an_old_proxy_port_are_recognised_by_their_annotation() {
    let facts = facts(json!({
        "metadata": {"name": "p", "namespace": "n", "annotations": {"original-image-app": "nginx:1"}},
        "spec": {"containers": [{"name": "app", "image": "localhost:5555/nginx:1"}]},
    }));
    assert_eq!(originals(&facts), [("app", "nginx:1", true)]);
}

#[test]
fn outdated_annotation_is_ignored() {
    let facts = facts(json!({
        "metadata": {"name": "p", "namespace": "n", "annotations": {"original-image-app": "reg.io:5000/app:1"}},
        "spec": {"containers": [{"name": "app", "image": "localhost:7439/reg.io-5000/app:2"}]},
    }));
    assert_eq!(originals(&facts), [("app", "reg.io:5000/app:2", true)]);
}

#[test]
fn pull_secrets_without_a_name_are_ignored() {
    let facts = facts(json!({
        "metadata": {"name": "p", "namespace": "n"},
        "spec": {"containers": [], "imagePullSecrets": [{"name": ""}, {"name": "s"}, {}]},
    }));
    assert_eq!(facts.secret_refs.pull_secrets, ["s"]);
}

#[test]
fn only_containers_without_their_image_wait_for_it() {
    let status = |name: &str, image_id: &str, state: Value| json!({"name": name, "image": "x", "imageID": image_id, "ready": false, "restartCount": 0, "state": state});
    let waits = |reason: &str| json!({"waiting": {"reason": reason}});
    let containers = ["a", "b", "c", "d", "e"].map(|name| json!({"name": name, "image": "localhost:7439/x"}));
    let facts = facts(json!({
        "metadata": {"name": "p", "namespace": "n"},
        "spec": {"containers": containers},
        "status": {"phase": "Running", "containerStatuses": [
            status("a", "", waits("ImagePullBackOff")),
            status("b", "", waits("ContainerCreating")),
            status("c", "sha256:1", waits("CrashLoopBackOff")),
            status("d", "sha256:1", json!({"running": {}})),
        ]},
    }));
    let waiting: Vec<Waiting> = facts.images.iter().map(|image| image.waiting).collect();
    assert_eq!(
        waiting,
        [
            Waiting::PullFailed,
            Waiting::Creating,
            Waiting::No,
            Waiting::No,
            Waiting::No
        ]
    );
}

#[test]
fn containers_of_a_pod_that_has_not_started_wait() {
    let facts = facts(json!({
        "metadata": {"name": "p", "namespace": "n"},
        "spec": {"containers": [{"name": "a", "image": "localhost:7439/x"}]},
        "status": {"phase": "Pending"},
    }));
    assert_eq!(facts.images[0].waiting, Waiting::Creating);
}

#[test]
fn static_pods_never_wait_because_their_image_cannot_be_changed() {
    let facts = facts(json!({
        "metadata": {"name": "p", "namespace": "n", "annotations": {"kubernetes.io/config.mirror": "hash"}},
        "spec": {"containers": [{"name": "a", "image": "localhost:7439/x"}]},
        "status": {"phase": "Pending"},
    }));
    assert_eq!(facts.images[0].waiting, Waiting::No);
}

#[test]
fn finished_pods_and_ready_proxies_are_recognised() {
    let pod = |namespace: &str, phase: &str, ready: &str| {
        facts(json!({
            "metadata": {"name": "p", "namespace": namespace, "labels": {"app.kubernetes.io/component": "proxy"},
                "finalizers": ["pod.kuik.enix.io/finalizer", "other"]},
            "spec": {"nodeName": "node", "containers": [], "imagePullSecrets": [{"name": "s"}], "serviceAccountName": "sa"},
            "status": {"phase": phase, "conditions": [{"type": "Ready", "status": ready}]},
        }))
    };
    let running = pod("kuik", "Running", "True");
    assert!(running.is_ready_proxy && !running.finished);
    assert_eq!(
        (&*running.node, running.secret_refs.service_account.as_str()),
        ("node", "sa")
    );
    assert_eq!(running.secret_refs.pull_secrets, ["s"]);
    assert_eq!(running.rare.finalizers.len(), 2);
    assert!(!pod("kuik", "Running", "False").is_ready_proxy);
    assert!(!pod("other", "Running", "True").is_ready_proxy);
    assert!(pod("other", "Succeeded", "False").finished);
}

#[test]
fn earlier_restorations_are_read_from_the_pod() {
    let noted = |text: &str| {
        let facts = facts(json!({
            "metadata": {"name": "p", "namespace": "n", "annotations": {"kuik.enix.io/restored": text}},
            "spec": {"containers": []},
        }));
        facts.rare.restored.clone().into_iter().collect::<Vec<_>>()
    };
    let expected = ("app".to_owned(), "no proxy".to_owned());
    assert_eq!(noted(r#"{"app": "no proxy"}"#), [expected]);
    for text in ["", "app", "[1]"] {
        assert_eq!(noted(text), [], "{text}");
    }
}

#[test]
fn pod_of_a_drill_uses_its_tag_although_it_names_the_digest() {
    let by_digest = format!("a.test:5000/app@sha256:{}", "a".repeat(64));
    let with_tag = by_digest.replace('@', ":1@");
    for (label, written, used) in [
        (LABEL_DRILL, &with_tag, "a.test:5000/app:1"),
        (LABEL_DRILL, &by_digest, by_digest.as_str()),
        ("app", &with_tag, by_digest.as_str()),
    ] {
        let facts = facts(json!({
            "metadata": {"name": "p", "namespace": "n", "labels": {label: "1"}},
            "spec": {"containers": [{"name": "app", "image": written, "imagePullPolicy": "Always"}]},
        }));
        let named = &facts.images[0];
        assert_eq!((&named.original, &named.image), (written, &Image::parse(used).ok()));
        assert!(named.is_always_pulled);
    }
}
