//! Tests of the cache nodes' volumes and quotas.

use serde_json::{Value, json};

use super::cluster::Cluster;
use super::helm::helms;
use super::{Chart, chart};

const GIB: i64 = 1 << 30;

fn claims(chart: &Chart) -> Value {
    let objects = chart.render();
    let set = objects.of("StatefulSet").next().unwrap();
    let volumes = set["spec"]["template"]["spec"]["volumes"].as_array().unwrap();
    let has_empty_dir = volumes.iter().any(|volume| volume["name"] == "kuik-data");
    let claims = set["spec"]["volumeClaimTemplates"].clone();
    assert_ne!(has_empty_dir, claims.is_array(), "either an emptyDir or a claim");
    if let Some(claim) = claims.get(0) {
        // Argo CD reports a difference without these.
        assert_eq!(claim["apiVersion"], "v1");
        assert_eq!(claim["kind"], "PersistentVolumeClaim");
    }
    let keeps_disk = objects.configuration("cache-node.toml")["keeps_disk"].as_bool();
    assert_eq!(keeps_disk, Some(claims.is_array()));
    claims
}

#[test]
#[ignore = "needs Helm"]
fn volumes_are_not_claimed_by_default_without_a_cluster() {
    let chart = chart();
    assert_eq!(claims(&chart), Value::Null);
    assert_eq!(claims(&chart.set("registry.persistence.enabled=false")), Value::Null);
}

#[test]
#[ignore = "needs Helm"]
fn volumes_are_claimed_if_the_values_enable_it() {
    let chart = chart();
    let claims = claims(&chart.clone().set("registry.persistence.enabled=true"));
    let spec = json!({ "accessModes": ["ReadWriteOnce"], "resources": { "requests": { "storage": "20Gi" } } });
    assert_eq!(claims[0]["spec"], spec);
    let class = |value: &str| {
        self::claims(
            &chart
                .clone()
                .set("registry.persistence.enabled=true")
                .set(&format!("registry.persistence.storageClass={value}")),
        )[0]["spec"]["storageClassName"]
            .clone()
    };
    assert_eq!((class("fast"), class("-")), (json!("fast"), json!("")));
    assert!(
        self::claims(&chart.clone().set("registry.persistence.storageClass=fast")).is_array(),
        "a named storage class enables volumes"
    );
    let v1 = chart
        .set("registry.persistence.enabled=true")
        .set("registry.persistence.accessModes=ReadWriteMany");
    assert_eq!(self::claims(&v1)[0]["spec"]["accessModes"], json!(["ReadWriteMany"]));
}

#[test]
#[ignore = "needs Helm"]
fn quota_is_below_the_limit_at_which_pods_are_evicted() {
    let chart = chart();
    let quota = |values: &[&str]| {
        let chart = values.iter().fold(chart.clone(), |chart, value| chart.set(value));
        let configuration = chart.render().configuration("cache-node.toml");
        let storage = configuration.get("storage")?;
        storage.get("quota_bytes")?.as_integer()
    };
    let persistent = "registry.persistence.enabled=true";
    for (values, expected) in [
        (vec![], Some(18 * GIB)),
        (vec!["registry.persistence.size=1.5Gi"], Some(1_449_551_462)),
        (vec!["registry.persistence.size=30G"], Some(27_000_000_000)),
        (vec![persistent], Some(20 * GIB)),
        (vec![persistent, "registry.persistence.quota=1Ti"], Some(1024 * GIB)),
        (vec![persistent, "registry.persistence.quota=none"], None),
    ] {
        assert_eq!(quota(&values), expected, "{values:?}");
    }
    let tiny = chart.clone().set("registry.persistence.size=70Mi").text().unwrap_err();
    assert!(tiny.contains("raise size or quota"), "{tiny}");
    let invalid = chart.clone().set("registry.persistence.quota=lots").text().unwrap_err();
    assert!(invalid.contains("quota"), "{invalid}");
}

#[test]
#[ignore = "needs Helm"]
fn rate_of_copies_is_a_quantity_and_left_to_the_programs_by_default() {
    let chart = chart();
    let chart = chart.set("registry.persistence.enabled=true");
    let storage = |values: &[&str]| {
        let chart = values.iter().fold(chart.clone(), |chart, value| chart.set(value));
        let storage = chart.render().configuration("cache-node.toml")["storage"].clone();
        let bytes = |key: &str| storage.get(key).map(|bytes| bytes.as_integer().unwrap());
        (bytes("quota_bytes"), bytes("copy_bytes_per_second"))
    };
    let quota = Some(20 * GIB);
    assert_eq!(storage(&[]), (quota, None));
    for (value, expected) in [
        ("50M", 50_000_000),
        ("50Mi", 52_428_800),
        ("1.5G", 1_500_000_000),
        ("20000000", 20_000_000),
    ] {
        let rate = format!("registry.copyBytesPerSecond={value}");
        assert_eq!(storage(&[&rate]), (quota, Some(expected)), "{value}");
        let without_quota = storage(&[&rate, "registry.persistence.quota=none"]);
        assert_eq!(without_quota, (None, Some(expected)), "{value}");
    }
    for (value, reason) in [
        ("50k", "at least 1M"),
        ("fast", "copyBytesPerSecond"),
        ("50MB", "copyBytesPerSecond"),
    ] {
        let chart = chart.clone().set(&format!("registry.copyBytesPerSecond={value}"));
        let error = chart.text().unwrap_err();
        assert!(error.contains(reason), "{error}");
    }
}

#[test]
#[ignore = "needs Helm"]
fn unused_images_stay_for_the_configured_time() {
    let chart = chart();
    let storage = |values: &[&str]| {
        let chart = values.iter().fold(chart.clone(), |chart, value| chart.set(value));
        let storage = chart.render().configuration("cache-node.toml")["storage"].clone();
        ["unused_grace_seconds", "unused_expiry_seconds", "versions_kept"].map(|key| storage[key].as_integer().unwrap())
    };
    const DAY: i64 = 86_400;
    assert_eq!(storage(&[]), [3600, 30 * DAY, 2]);
    let values = ["registry.unusedGrace=7d", "registry.versionsKept=0"];
    assert_eq!(storage(&values), [7 * DAY, 30 * DAY, 0]);
    // An upgrade with the values of an earlier chart.
    let values = ["registry.unusedGrace=null", "registry.versionsKept=null"];
    assert_eq!(storage(&values), [3600, 30 * DAY, 2]);
    for value in ["1 hour", "60", "1w"] {
        let error = chart
            .clone()
            .set(&format!("registry.unusedGrace={value}"))
            .text()
            .unwrap_err();
        assert!(error.contains("unusedGrace"), "{error}");
    }
}

#[test]
#[ignore = "needs Helm"]
fn blobs_are_checked_as_often_as_the_programs_do_by_default() {
    let chart = chart();
    let seconds = |days: &str| {
        let chart = chart.clone().set(&format!("registry.scrubDays={days}"));
        let configuration = chart.render().configuration("cache-node.toml");
        let seconds = configuration["storage"].get("scrub_interval_seconds")?;
        seconds.as_integer()
    };
    assert_eq!(["null", "0", "7"].map(seconds), [None, Some(0), Some(7 * 86400)]);
    let error = chart.clone().set("registry.scrubDays=400").text().unwrap_err();
    assert!(error.contains("scrubDays"), "{error}");
}

// Kubernetes does not allow changes of the claims, and would refuse the whole upgrade.
#[test]
#[ignore = "needs Helm"]
fn quota_can_be_raised_for_enlarged_volumes_without_changing_the_claims() {
    let chart = chart();
    let chart = chart.set("registry.persistence.enabled=true");
    let enlarged = chart.clone().set("registry.persistence.quota=50Gi");
    assert_eq!(claims(&enlarged), claims(&chart));
    let quota = |chart: &Chart| chart.render().configuration("cache-node.toml")["storage"]["quota_bytes"].as_integer();
    assert_eq!((quota(&chart), quota(&enlarged)), (Some(20 * GIB), Some(50 * GIB)));
}

/// GitOps tools do not show the notes, and cannot add volumes later.
#[test]
#[ignore = "needs Helm"]
fn annotation_warns_about_missing_volumes_unless_they_are_disabled() {
    let annotation = |chart: Chart| {
        let objects = chart.render();
        let annotations = &objects.of("StatefulSet").next().unwrap()["metadata"]["annotations"];
        annotations["kuik.enix.io/no-volumes"].as_str().map(str::to_owned)
    };
    for chart in helms().into_iter().map(Chart::by) {
        let warning = annotation(chart.clone()).expect("an annotation");
        assert!(warning.contains("registry.persistence.enabled"), "{warning}");
        assert_eq!(
            annotation(chart.clone().set("registry.persistence.enabled=false")),
            None
        );
        assert_eq!(annotation(chart.clone().set("registry.persistence.enabled=true")), None);
        assert_eq!(annotation(chart.with_cluster(&Cluster::new("1.34.0", []))), None);
    }
}

/// A cache node that loses its emptyDir is a new node. If this happens to two of three, the quorum is lost.
#[test]
#[ignore = "needs Helm"]
fn autoscalers_may_not_remove_nodes_with_cache_nodes_without_volumes() {
    let chart = chart();
    let key = "cluster-autoscaler.kubernetes.io/safe-to-evict-local-volumes";
    let evictable = |chart: &Chart| {
        let objects = chart.render();
        let pod = &objects.of("StatefulSet").next().unwrap()["spec"]["template"];
        let volumes = pod["spec"]["volumes"].as_array().unwrap().iter();
        let local = volumes.filter(|volume| volume["emptyDir"].is_object()).count();
        (pod["metadata"]["annotations"][key].clone(), local)
    };
    let persistent = chart.clone().set("registry.persistence.enabled=true");
    assert_eq!(evictable(&persistent), (json!("tmp"), 1));
    assert_eq!(evictable(&chart), (Value::Null, 2));
    let objects = chart.render();
    for (object, pod) in objects.pods() {
        let values = [
            "cluster-autoscaler.kubernetes.io/safe-to-evict",
            "karpenter.sh/do-not-disrupt",
        ]
        .map(|key| pod["metadata"]["annotations"][key].as_str());
        let is_cache_node = object["kind"] == "StatefulSet";
        assert_eq!(
            values,
            [is_cache_node.then_some("false"), None],
            "{}",
            object["metadata"]["name"]
        );
    }
    let own = persistent.set_json(&format!(r#"registry.podAnnotations={{"{key}":"tmp,extra"}}"#));
    assert_eq!(evictable(&own).0, "tmp,extra");
}

#[test]
#[ignore = "needs Helm"]
fn volumes_are_retained_on_versions_that_support_the_policy() {
    let chart = chart();
    let policy = |version: &str| {
        let objects = chart
            .clone()
            .set("registry.persistence.enabled=true")
            .kubernetes(version)
            .render();
        objects.of("StatefulSet").next().unwrap()["spec"]["persistentVolumeClaimRetentionPolicy"].clone()
    };
    assert_eq!(policy("1.26.0"), Value::Null);
    assert_eq!(
        policy("1.27.0"),
        json!({ "whenDeleted": "Retain", "whenScaled": "Retain" })
    );
}
