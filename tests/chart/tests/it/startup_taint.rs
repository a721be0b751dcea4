//! The startup taint: its permission, its tolerations and its values.

use serde_json::json;

use crate::{Objects, chart};

const KEY: &str = "startup-taint.cluster-autoscaler.kubernetes.io/kuik";

fn may_patch_nodes(objects: &Objects) -> bool {
    let mut rules = objects
        .of("ClusterRole")
        .flat_map(|role| role["rules"].as_array().unwrap());
    rules.any(|rule| rule["resources"] == json!(["nodes"]) && rule["verbs"].to_string().contains("patch"))
}

#[test]
#[ignore = "needs Helm"]
fn taint_is_off_by_default_and_all_pods_of_kuik_tolerate_it() {
    let default = chart().render();
    assert!(!may_patch_nodes(&default) && !chart().text().unwrap().contains(KEY));

    // As after `helm upgrade --reuse-values` from a chart without these values.
    let objects = chart()
        .set("startupTaint.enabled=true,startupTaint.key=null,startupTaint.timeout=null,startupTaint.prefetches={models}")
        .set("prefetch.enabled=true,cleanup.enabled=true,tests.enabled=true,registryUI.enabled=true")
        .set("registry.backup.schedule=@daily")
        .set_json("proxy.tolerations=[]")
        .set_json("prefetch.tolerations=[]")
        .render();
    assert!(may_patch_nodes(&objects));
    let prefetch = objects.of("PodTemplate").map(|object| (object, &object["template"]));
    for (object, pod) in objects.pods().chain(prefetch) {
        assert_eq!(
            pod["spec"]["tolerations"],
            json!([{"key": KEY, "operator": "Exists"}]),
            "{}",
            object["metadata"]["name"]
        );
    }
    let controllers = objects
        .get("Deployment", "kuik-kube-image-keeper-controllers")
        .to_string();
    let taint = format!("--startup-taint={KEY}");
    for argument in [&taint, "--startup-timeout=5m", "--startup-prefetch=models"] {
        assert!(controllers.contains(argument), "{argument}");
    }
    assert!(
        objects
            .get("Job", "kuik-kube-image-keeper-cleanup")
            .to_string()
            .contains(&taint)
    );
}

#[test]
#[ignore = "needs Helm"]
fn values_that_cannot_work_are_refused() {
    for (value, advice) in [
        ("key=example.com/kuik:NoSchedule", "without a value or an effect"),
        ("key=node.kubernetes.io/not-ready", "Kubernetes itself manages"),
        ("timeout=5 minutes", "such as 90s or 5m"),
        ("timeout=300", "such as 90s or 5m"),
        ("timeout=0s", "above zero"),
        ("prefetches={models}", "set prefetch.enabled"),
    ] {
        let values = format!("startupTaint.enabled=true,startupTaint.{value}");
        let refusal = chart().set(&values).text().unwrap_err();
        assert!(refusal.contains(advice), "{refusal}");
    }
}
