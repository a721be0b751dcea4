//! Tests of the objects that the chart installs.

use serde_json::{Value, json};

use super::chart;
use super::files::{read, workspace_root};
use super::helm::NAMESPACE;

#[test]
#[ignore = "needs Helm"]
fn release_with_the_charts_name_has_the_object_names_of_v1() {
    let chart = chart();
    let objects = chart.release("kube-image-keeper").render();
    let names = objects.names();
    for name in [
        "StatefulSet/kube-image-keeper-registry",
        "DaemonSet/kube-image-keeper-proxy",
        "Deployment/kube-image-keeper-controllers",
        "Deployment/kube-image-keeper-webhook",
        "Service/kube-image-keeper-registry",
        "Service/kube-image-keeper-registry-peers",
        "Service/kube-image-keeper-webhook",
        "MutatingWebhookConfiguration/kube-image-keeper-mutating-webhook",
        "MutatingWebhookConfiguration/kube-image-keeper-mutating-webhook-fallback",
        "ConfigMap/kube-image-keeper-config-3",
        "ConfigMap/kube-image-keeper-config-4",
        "CustomResourceDefinition/cachedimages.kuik.enix.io",
        "CustomResourceDefinition/prefetches.kuik.enix.io",
        "CustomResourceDefinition/recalls.kuik.enix.io",
        "CustomResourceDefinition/repositories.kuik.enix.io",
        "Namespace/kuik-system-proxy",
    ] {
        assert!(names.iter().any(|found| found == name), "no {name} among {names:?}");
    }
    assert_eq!(
        objects.get("Service", "kube-image-keeper-registry")["spec"]["ports"][0]["port"],
        5000
    );
}

#[test]
#[ignore = "needs Helm"]
fn names_follow_the_release_and_the_overrides() {
    let chart = chart();
    let long = "a".repeat(53);
    let table = [
        (chart.clone(), "kuik-kube-image-keeper"),
        (
            chart.clone().release("my-kube-image-keeper-2"),
            "my-kube-image-keeper-2",
        ),
        (chart.clone().set("nameOverride=kuik"), "kuik"),
        (chart.clone().set("fullnameOverride=cache"), "cache"),
        (chart.clone().release(&long), &long[..43]),
    ];
    for (chart, expected) in table {
        let objects = chart.render();
        let found = objects.of("StatefulSet").next().expect("a StatefulSet");
        assert_eq!(found["metadata"]["name"], format!("{expected}-registry"));
    }
}

/// Collects the paths of values that are empty or false by default.
fn empty_values(values: &Value, path: &str, found: &mut Vec<String>) {
    match values {
        Value::Object(values) if !values.is_empty() => {
            for (key, value) in values {
                empty_values(value, &format!("{path}{key}."), found);
            }
        }
        Value::Object(_) | Value::Bool(false) => found.push(path.trim_end_matches('.').to_owned()),
        Value::Array(values) if values.is_empty() => found.push(path.trim_end_matches('.').to_owned()),
        Value::String(text) if text.is_empty() => found.push(path.trim_end_matches('.').to_owned()),
        _ => {}
    }
}

/// Users may comment out all values below a key, but not the key itself.
#[test]
#[ignore = "needs Helm"]
fn key_without_a_value_has_its_default() {
    let chart = chart();
    let values: Value = serde_yaml_ng::from_str(&read("values.yaml")).unwrap();
    let mut keys = Vec::new();
    empty_values(&values, "", &mut keys);
    assert!(keys.contains(&"registry.podAnnotations".to_owned()), "{keys:?}");
    keys.retain(|key| !key.contains("serviceAccount."));
    keys.extend(["", "registry.", "proxy.", "webhook."].map(|parent| format!("{parent}serviceAccount")));
    let without = keys
        .iter()
        .fold(chart.clone(), |chart, key| chart.set(&format!("{key}=null")));
    assert_eq!(without.render(), chart.render());
}

#[test]
fn chart_has_the_version_of_the_workspace() {
    let manifest = std::fs::read_to_string(workspace_root().join("Cargo.toml")).unwrap();
    let manifest: toml::Table = manifest.parse().unwrap();
    let version = manifest["workspace"]["package"]["version"].as_str().unwrap();
    let chart: Value = serde_yaml_ng::from_str(&read("Chart.yaml")).unwrap();
    assert_eq!(
        (&chart["version"], &chart["appVersion"]),
        (&json!(version), &json!(version))
    );
}

#[test]
#[ignore = "needs Helm"]
fn cache_nodes_start_in_parallel_and_reach_each_other_before_they_are_ready() {
    let chart = chart();
    let objects = chart.render();
    let set = objects.get("StatefulSet", "kuik-kube-image-keeper-registry");
    assert_eq!(set["spec"]["podManagementPolicy"], "Parallel");
    assert_eq!(set["spec"]["replicas"], 3);
    let peers = objects.get("Service", set["spec"]["serviceName"].as_str().unwrap());
    assert_eq!(
        (&peers["spec"]["clusterIP"], &peers["spec"]["publishNotReadyAddresses"]),
        (&json!("None"), &json!(true))
    );
    let budget = objects.get("PodDisruptionBudget", "kuik-kube-image-keeper-registry");
    assert_eq!(budget["spec"]["maxUnavailable"], 1);
    let spread = &set["spec"]["template"]["spec"]["topologySpreadConstraints"];
    assert!(
        spread
            .as_array()
            .unwrap()
            .iter()
            .all(|one| one["whenUnsatisfiable"] == "ScheduleAnyway"),
        "{spread}"
    );
}

#[test]
#[ignore = "needs Helm"]
fn new_proxy_starts_on_a_node_before_the_old_one_stops() {
    let chart = chart();
    let objects = chart.render();
    let set = objects.get("DaemonSet", "kuik-kube-image-keeper-proxy");
    let pod = &set["spec"]["template"]["spec"];
    let container = &pod["containers"][0];
    assert_eq!(set["metadata"]["namespace"], "kuik-system-proxy");
    assert_eq!(
        set["spec"]["updateStrategy"]["rollingUpdate"],
        json!({ "maxSurge": "10%", "maxUnavailable": 0 }),
        "updating one node at a time takes hours in a large cluster"
    );
    assert_eq!(
        (&pod["hostNetwork"], &pod["dnsPolicy"]),
        (&json!(true), &json!("ClusterFirstWithHostNet"))
    );
    // With a declared port, the new pod could not be scheduled while the old one uses the port.
    assert_eq!(container["ports"], Value::Null);
    assert_eq!(pod["tolerations"], json!([{ "operator": "Exists" }]));
    assert_eq!(pod["priorityClassName"], "system-node-critical");
    for probe in ["startupProbe", "livenessProbe", "readinessProbe"] {
        assert_eq!(container[probe]["exec"]["command"][1], "check", "{probe}");
    }
    let configuration = objects.configuration("proxy.toml");
    assert_eq!(configuration["reuse_port"].as_bool(), Some(true));
    let drain = configuration["limits"]["drain_seconds"].as_integer().unwrap();
    assert!(
        drain < pod["terminationGracePeriodSeconds"].as_i64().unwrap(),
        "{drain}"
    );
}

/// Helm merges a value with the chart's default, which must not give a strategy that the API server refuses.
#[test]
#[ignore = "needs Helm"]
fn update_strategy_in_the_values_is_valid_with_the_defaults() {
    let chart = chart();
    let strategy = |value: &str| {
        let (part, _) = value.split_once('.').unwrap();
        let name = format!("kuik-kube-image-keeper-{part}");
        let objects = chart.clone().set(value).render();
        let found = objects.pods().find(|(object, _)| object["metadata"]["name"] == *name);
        let spec = &found.unwrap().0["spec"];
        spec.get("strategy").or(spec.get("updateStrategy")).cloned()
    };
    let only = |kind: &str| Some(json!({ "type": kind }));
    let rolling = |surge: u32, unavailable: u32| {
        let bounds = json!({ "maxSurge": surge, "maxUnavailable": unavailable });
        Some(json!({ "type": "RollingUpdate", "rollingUpdate": bounds }))
    };
    for (value, expected) in [
        ("controllers.strategy.type=Recreate", only("Recreate")),
        ("webhook.strategy.type=Recreate", only("Recreate")),
        ("webhook.strategy.rollingUpdate.maxUnavailable=1", rolling(1, 1)),
        ("webhook.strategy.rollingUpdate.maxSurge=0", rolling(0, 1)),
        ("proxy.updateStrategy.type=OnDelete", only("OnDelete")),
        ("proxy.updateStrategy.rollingUpdate.maxUnavailable=1", rolling(0, 1)),
        ("proxy.updateStrategy.rollingUpdate.maxSurge=2", rolling(2, 0)),
    ] {
        assert_eq!(strategy(value), expected, "{value}");
    }
}

#[test]
#[ignore = "needs Helm"]
fn pods_restart_for_a_new_configuration_but_not_for_a_new_policy() {
    let chart = chart();
    let checksums = |value: &str| {
        let objects = chart.clone().set(value).render();
        let annotations = objects.pods().map(|(object, pod)| {
            (
                object["metadata"]["name"].as_str().unwrap().to_owned(),
                pod["metadata"]["annotations"]["checksum/config"].to_string(),
            )
        });
        annotations.collect::<std::collections::BTreeMap<_, _>>()
    };
    let before = checksums("logFormat=json");
    let after = checksums("controllers.webhook.ignoredImages={^x}");
    assert_eq!(before, after);
    // The programs reload these settings, so a new registry needs no restart.
    assert_eq!(before, checksums("insecureRegistries={registry.test}"));
    let changed = |after: std::collections::BTreeMap<String, String>| {
        after
            .into_iter()
            .filter(|(name, sum)| before[name] != *sum)
            .map(|(name, _)| name)
            .collect::<Vec<_>>()
    };
    assert_eq!(
        changed(checksums("registry.copies=2")),
        ["kuik-kube-image-keeper-registry"]
    );
    assert_eq!(
        changed(checksums("controllers.webhook.ignoredNamespaces={a}")),
        ["kuik-kube-image-keeper-controllers"]
    );
}

#[test]
#[ignore = "needs Helm"]
fn plain_yaml_has_no_hooks_by_default() {
    let chart = chart();
    let hooks = |chart: super::Chart| {
        let rendered = chart.render();
        let hooked = rendered
            .0
            .iter()
            .filter(|object| object["metadata"]["annotations"]["helm.sh/hook"].is_string());
        hooked
            .map(|object| {
                object["metadata"]["annotations"]["helm.sh/hook"]
                    .as_str()
                    .unwrap()
                    .to_owned()
            })
            .collect::<Vec<_>>()
    };
    assert_eq!(hooks(chart.clone()), Vec::<String>::new());
    assert_eq!(hooks(chart.clone().set("cleanup.enabled=true")), ["pre-delete"]);
    assert_eq!(hooks(chart.set("tests.enabled=true")), ["test"; 3]);
}

#[test]
#[ignore = "needs Helm"]
fn crds_are_kept_after_an_uninstall_by_default() {
    let chart = chart();
    let policy = |chart: super::Chart| {
        let objects = chart.render();
        objects
            .of("CustomResourceDefinition")
            .map(|object| object["metadata"]["annotations"]["helm.sh/resource-policy"].clone())
            .collect::<Vec<_>>()
    };
    assert_eq!(policy(chart.clone()), ["keep"; 4]);
    assert_eq!(policy(chart.clone().set("crds.keep=false")), vec![Value::Null; 4]);
    assert!(policy(chart.clone().set("crds.install=false")).is_empty());
    let rules = |version: &str| {
        chart
            .clone()
            .kubernetes(version)
            .text()
            .unwrap()
            .matches("x-kubernetes-validations")
            .count()
    };
    assert_eq!((rules("1.24.0"), rules("1.25.0")), (0, 3));
}

/// Cache nodes of one release must run on different nodes, also if the names of the objects are overridden.
#[test]
#[ignore = "needs Helm"]
fn cache_nodes_of_values_ha_run_on_different_nodes_with_any_name() {
    let chart = chart();
    for name in ["nameOverride=", "nameOverride=images", "fullnameOverride=images"] {
        let objects = chart.clone().file("values-ha.yaml").set(name).render();
        let pod = &objects.of("StatefulSet").next().unwrap()["spec"]["template"];
        let affinity = &pod["spec"]["affinity"]["podAntiAffinity"]["requiredDuringSchedulingIgnoredDuringExecution"];
        let expressions = affinity[0]["labelSelector"]["matchExpressions"].as_array().unwrap();
        assert_eq!(expressions.len(), 2);
        for expression in expressions {
            let label = &pod["metadata"]["labels"][expression["key"].as_str().unwrap()];
            assert!(
                expression["values"].as_array().unwrap().contains(label),
                "{name}: {expression}"
            );
        }
    }
}

#[test]
#[ignore = "needs Helm"]
fn unknown_keys_and_invalid_values_are_refused() {
    let chart = chart();
    for key in [
        "replicas",
        "registry.replica",
        "proxy.port",
        "webhook.ignoredNamespaces",
        "controllers.pdb.enabled",
        "image.name",
        "persistence.enabled",
    ] {
        let error = chart.clone().set(&format!("{key}=1")).text().unwrap_err();
        assert!(error.contains("not allowed"), "{key}: {error}");
    }
    for wrong in [
        "registry.replicas=0",
        "registry.persistence.enabled=maybe",
        "proxy.hostPort=70000",
        "freshness.default=sometimes",
        "architectures={auto,arm64}",
        "architectures={amd64/}",
        "architectures={/amd64}",
        "architectures={linux//arm64}",
        "architectures={linux/arm/v7/x}",
        "webhook.timeoutSeconds=6",
    ] {
        assert!(chart.clone().set(wrong).text().is_err(), "{wrong}");
    }
    for right in [
        "architectures={auto}",
        "architectures={arm64,linux/arm64,linux/arm/v7}",
        "webhook.timeoutSeconds=5",
    ] {
        chart
            .clone()
            .set(right)
            .text()
            .unwrap_or_else(|error| panic!("{right}: {error}"));
    }
}

#[test]
#[ignore = "needs Helm"]
fn image_name_is_built_from_registry_repository_tag_and_digest() {
    let chart = chart();
    let image = |values: &[&str]| {
        let chart = values.iter().fold(chart.clone(), |chart, value| chart.set(value));
        let rendered = chart.render();
        let (_, pod) = rendered
            .pods()
            .find(|(object, _)| object["kind"] == "StatefulSet")
            .unwrap();
        pod["spec"]["containers"][0]["image"].as_str().unwrap().to_owned()
    };
    let digest = format!("sha256:{}", "0".repeat(64));
    let own = "kuik.invalid/kube-image-keeper/kube-image-keeper-ha";
    let version = env!("CARGO_PKG_VERSION");
    assert_eq!(image(&[]), format!("{own}:{version}"));
    assert_eq!(image(&["image.tag=2"]), format!("{own}:2"));
    assert_eq!(image(&[&format!("image.digest={digest}")]), format!("{own}@{digest}"));
    assert_eq!(
        image(&["image.tag=2", &format!("registry.image.digest={digest}")]),
        format!("{own}:2@{digest}")
    );
    assert_eq!(
        image(&["image.registry=", "image.repository=corp:5000/kuik"]),
        format!("corp:5000/kuik:{version}")
    );
    assert_eq!(
        image(&["image.repository=corp:5000/kuik"]),
        format!("corp:5000/kuik:{version}")
    );
    assert_eq!(
        image(&["global.imageRegistry=corp:5000"]),
        format!("corp:5000/kube-image-keeper/kube-image-keeper-ha:{version}")
    );
    assert_eq!(
        image(&["registry.image.repository=team/kuik", "registry.image.tag=3"]),
        "ghcr.io/team/kuik:3"
    );
    assert_eq!(
        image(&["image.repository=team/kuik"]),
        format!("ghcr.io/team/kuik:{version}")
    );
    assert_eq!(
        image(&["image.registry=ghcr.io", "image.tag=2"]),
        "ghcr.io/kube-image-keeper/kube-image-keeper-ha:2"
    );
}

#[test]
#[ignore = "needs Helm"]
fn install_with_docker_runs_the_image_that_its_guide_loads() {
    let guide = std::fs::read_to_string(workspace_root().join("docs/start/install.md")).unwrap();
    let after = |start: &str| guide.split_once(start).unwrap().1.lines().next().unwrap();
    let objects = chart().set(after("--set ").trim_matches('"')).text().unwrap();
    assert!(objects.contains(after("kind load docker-image ")));
}

#[test]
#[ignore = "needs Helm"]
fn upgrade_to_the_default_image_is_refused() {
    let chart = chart().upgrade().set("image.registry=kuik.invalid");
    for chart in [chart.clone(), chart.set("image.tag=mine")] {
        let error = chart.text().unwrap_err();
        assert!(error.contains("set image.registry"), "{error}");
    }
}

#[test]
#[ignore = "needs Helm"]
fn notes_say_how_to_get_an_image_unless_one_is_named() {
    assert!(chart().notes().contains("make install REGISTRY="));
    for named in [
        "image.registry=registry.test",
        "image.repository=team/kuik",
        "global.imageRegistry=registry.test",
    ] {
        assert!(!chart().set(named).notes().contains("make install"), "{named}");
    }
}

#[test]
#[ignore = "needs Helm"]
fn notes_warn_about_the_image_of_another_version() {
    let warns = |tag: &str| {
        chart()
            .set(&format!("image.tag={tag}"))
            .warnings()
            .contains("this chart is for")
    };
    assert!(warns("0.2.0"));
    assert!(!warns(concat!(env!("CARGO_PKG_VERSION"), "-0a1b2c")));
    assert!(!warns("1"));
}

#[test]
#[ignore = "needs Helm"]
fn notes_warn_about_unsafe_values() {
    let chart = chart();
    let table = [
        ("registry.replicas=1", "registry.replicas"),
        ("registry.replicas=4", "registry.replicas"),
        ("registry.persistence.enabled=false", "--timeout 30m"),
        (
            "registry.persistence.enabled=false,registry.copies=1",
            "set registry.copies",
        ),
        ("rbac.pullSecrets=false", "rbac.pullSecrets"),
        ("webhook.hostNetwork=true", "webhook.hostNetwork"),
        ("registry.pdb.minAvailable=3", "registry.pdb.minAvailable"),
        (
            &format!("proxy.namespaceOverride={NAMESPACE}"),
            "proxy.namespaceOverride",
        ),
    ];
    let quiet = chart
        .clone()
        .set("registry.persistence.enabled=true,image.registry=registry.test");
    assert!(!quiet.notes().contains("Please note"));
    for (value, named) in table {
        let notes = quiet.clone().set(value).notes();
        let (_, warnings) = notes
            .split_once("Please note")
            .unwrap_or_else(|| panic!("{value}: no warning in {notes}"));
        assert!(warnings.contains(named), "{value}: {warnings}");
    }
}
