use proto::pod::{ANNOTATION_NOT_REWRITTEN, ANNOTATION_RESTORED, LABEL_CACHING_POLICY};
use serde_json::{Value, json};

use super::*;
use crate::kubernetes::pod::{Proxies, reduce};

/// Returns a pod whose container `app` names nginx without the proxy.
fn pod(namespace: &str, name: &str) -> Value {
    let containers = json!([{"name": "app", "image": "nginx"}]);
    json!({"metadata": {"namespace": namespace, "name": name}, "spec": {"containers": containers}})
}

fn annotated(name: &str, annotation: &str, text: &str) -> Value {
    let mut pod = pod("n", name);
    pod["metadata"]["annotations"] = json!({annotation: json!({"app": text}).to_string()});
    pod
}

fn refused(name: &str, text: &str) -> Value {
    annotated(name, ANNOTATION_NOT_REWRITTEN, text)
}

fn rewritten(name: &str) -> Value {
    let mut pod = pod("n", name);
    pod["spec"]["containers"][0]["image"] = json!("localhost:7439/nginx");
    pod
}

impl Cluster {
    fn with_pods(mut self, pods: impl IntoIterator<Item = Value>) -> Self {
        let proxies = Proxies {
            namespace: "kuik".to_owned(),
            release_namespace: "kuik".to_owned(),
            port: 7439,
        };
        for pod in pods {
            let (key, facts) = reduce(&serde_json::from_value(pod).unwrap(), &proxies).unwrap();
            self.0.apply(Change::Pod(WatchEvent::Changed(key, facts)));
        }
        self
    }

    /// Stores the planned status, as if it had been written so many seconds ago.
    fn written_ago(self, seconds: i64) -> Self {
        let status = self.status("i").unwrap().0;
        let mut cluster = self.image_with("i", "nginx", |object| object.status = Some(status));
        let written = now() - seconds.seconds();
        cluster.0.status_written_at.insert("i".to_owned(), written);
        cluster
    }
}

fn with(pods: impl IntoIterator<Item = Value>) -> Cluster {
    Cluster::new().image("i", "nginx").with_pods(pods)
}

fn shown(cluster: &Cluster) -> Value {
    json!(cluster.status("i").unwrap().0)["notRewritten"].clone()
}

#[test]
fn pods_are_counted_by_reason_and_three_are_named() {
    let private = (1..=4).map(|n| refused(&format!("web-{n}"), "NoGrant: it is private"));
    let others = [refused("a", "Ignored: it matches \"x: y\""), rewritten("b")];
    let named = |name: &str| json!({"namespacedName": format!("n/{name}")});
    let expected = json!({"count": 5, "reasons": [
        {"reason": "NoGrant", "message": "it is private", "count": 4, "pods": (["web-1", "web-2", "web-3"].map(named))},
        {"reason": "Ignored", "message": "it matches \"x: y\"", "count": 1, "pods": [named("a")]},
    ]});
    assert_eq!(shown(&with(private.chain(others))), expected);
}

#[test]
fn only_five_reasons_are_listed_but_all_pods_are_counted() {
    let once = (1..=7).map(|n| refused(&format!("p{n}"), &format!("R{n}: why")));
    let shown = shown(&with(once.chain([refused("q", "R7: why")])));
    let reasons = shown["reasons"].as_array().unwrap().iter();
    let codes: Vec<&Value> = reasons.map(|reason| &reason["reason"]).collect();
    assert_eq!(
        json!([shown["count"], codes]),
        json!([8, ["R7", "R1", "R2", "R3", "R4"]])
    );
}

#[test]
fn every_pod_has_a_reason() {
    let mut opted_out = pod("n", "p");
    opted_out["metadata"]["labels"] = json!({LABEL_CACHING_POLICY: "ignore"});
    let mut volume = pod("n", "p");
    volume["spec"] = json!({"volumes": [{"name": "app", "image": {"reference": "nginx"}}]});
    let reasons = json!({"app": "Ignored: a container", "volume/app": "NotEveryNode: a volume"});
    volume["metadata"]["annotations"] = json!({ANNOTATION_NOT_REWRITTEN: reasons.to_string()});
    let table = [
        (
            annotated("p", ANNOTATION_RESTORED, "no proxy is ready"),
            "Restored",
            "no proxy is ready",
        ),
        (
            annotated("p", "kubernetes.io/config.mirror", ""),
            "StaticPod",
            "from a file",
        ),
        (opted_out, "OptedOut", "image-caching-policy=ignore"),
        (volume, "NotEveryNode", "a volume"),
        (pod("kube-system", "p"), "SystemNamespace", "kube-system"),
        (pod("n", "p"), "NotReviewed", "older than kuik"),
        (refused("p", "not a code: text"), "NotReviewed", "older than kuik"),
        (
            refused("p", &format!("{}: text", "A".repeat(41))),
            "NotReviewed",
            "older than kuik",
        ),
        (refused("p", &format!("Long: a\n{}", "é".repeat(9000))), "Long", "a é"),
    ];
    for (pod, code, words) in table {
        let reason = &shown(&with([pod]))["reasons"][0];
        let message = reason["message"].as_str().unwrap();
        assert_eq!(reason["reason"], code);
        assert!(message.contains(words) && message.chars().count() <= 420, "{message}");
    }
}

#[test]
fn pod_counts_once_if_any_of_its_containers_pulls_directly() {
    let mut mixed = refused("p", "Ignored: why");
    mixed["spec"]["containers"] = json!([
        {"name": "cached", "image": "localhost:7439/nginx"},
        {"name": "app", "image": "nginx"},
        {"name": "injected", "image": "docker.io/library/nginx:latest"},
    ]);
    let shown = shown(&with([mixed]));
    assert_eq!(
        json!([shown["count"], shown["reasons"][0]["reason"]]),
        json!([1, "Ignored"])
    );
}

#[test]
fn finished_pods_and_ignored_namespaces_do_not_count() {
    let mut finished = pod("n", "done");
    finished["status"] = json!({"phase": "Succeeded"});
    let cluster = with([finished, pod("ignored", "p"), rewritten("q")]);
    let count = |ignored: &str| {
        let image = Image::parse("nginx").unwrap();
        let found = crate::plan::not_rewritten::not_rewritten(&cluster.0.pods, &image, &[ignored.to_owned()].into());
        found.map(|found| found.count)
    };
    assert_eq!((count("ignored"), count("other")), (None, Some(1)));
}

#[test]
fn field_is_removed_with_the_last_such_pod() {
    let cluster = with([pod("n", "p")]).written_ago(60);
    assert_eq!(cluster.status("i"), None);
    assert_eq!(shown(&cluster.with_pods([rewritten("p")])), Value::Null);
}

#[test]
fn new_reason_shows_within_a_minute_and_a_new_count_within_ten() {
    let many = || with((0..20).map(|n| refused(&n.to_string(), "NoGrant: why")));
    let is_written = |seconds, text| {
        let cluster = many().written_ago(seconds).with_pods([refused("new", text)]);
        cluster.status("i").is_some()
    };
    assert!(!is_written(59, "NoProxy: why") && is_written(60, "NoProxy: why"));
    assert!(!is_written(599, "NoGrant: why") && is_written(600, "NoGrant: why"));
}

// The API server drops the field if the CRD is that of an earlier release.
#[test]
fn field_that_is_not_stored_is_not_written_in_a_loop() {
    let cluster = with([pod("n", "p")]);
    let stored = CachedImageStatus {
        not_rewritten: None,
        ..cluster.status("i").unwrap().0
    };
    let cluster = cluster.written_ago(1);
    let cluster = cluster.image_with("i", "nginx", |object| object.status = Some(stored));
    assert_eq!(cluster.status("i"), None);
}
