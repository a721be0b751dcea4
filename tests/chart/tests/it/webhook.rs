//! Tests of the webhook configuration, which must never prevent the creation of a pod.

use serde_json::{Value, json};

use super::chart;
use super::helm::Chart;

/// The first webhook checks pods that already have images of the proxy, the second one rewrites images. A further one would
/// break a rollback with server-side apply, because the controllers own its `caBundle`.
const WEBHOOKS: [&str; 2] = ["behind-proxy.kuik.enix.io", "pods.kuik.enix.io"];

fn registrations(chart: &Chart) -> [Value; 2] {
    let objects = chart.render();
    let configuration = objects
        .of("MutatingWebhookConfiguration")
        .next()
        .expect("a registration");
    let webhooks = configuration["webhooks"].as_array().expect("webhooks");
    let names: Vec<&str> = webhooks
        .iter()
        .map(|webhook| webhook["name"].as_str().unwrap())
        .collect();
    assert_eq!(names, WEBHOOKS);
    [webhooks[0].clone(), webhooks[1].clone()]
}

fn registration(chart: &Chart) -> Value {
    let [_behind_proxy, pods] = registrations(chart);
    pods
}

#[test]
#[ignore = "needs Helm"]
fn pods_are_created_while_the_webhook_is_down() {
    let chart = chart();
    for (webhook, reinvocation) in registrations(&chart).iter().zip(["Never", "IfNeeded"]) {
        let expected = json!({
            "failurePolicy": "Ignore", "timeoutSeconds": 3, "sideEffects": "None",
            "matchPolicy": "Equivalent", "reinvocationPolicy": reinvocation,
        });
        for (key, value) in expected.as_object().unwrap() {
            assert_eq!(&webhook[key], value, "{key}");
        }
        let rules = webhook["rules"].as_array().unwrap().iter();
        let rules: Vec<Value> = rules
            .map(|rule| json!([rule["resources"], rule["operations"]]))
            .collect();
        let mut operations = vec!["CREATE", "UPDATE"];
        operations.extend((webhook["name"] == "pods.kuik.enix.io").then_some("DELETE"));
        assert_eq!(
            rules,
            [
                json!([["pods"], operations]),
                json!([["pods/ephemeralcontainers"], ["UPDATE"]])
            ]
        );
    }
}

/// A label or an ignored namespace must not give access to cached private images.
#[test]
#[ignore = "needs Helm"]
fn pods_with_images_of_the_proxy_are_checked_even_if_they_opt_out() {
    let chart = chart();
    let chart = chart.file("ci/kuik-v1-values.yaml").set("proxy.hostPort=7555");
    let [behind_proxy, pods] = registrations(&chart);
    let ignored = |webhook: &Value| webhook["namespaceSelector"]["matchExpressions"][0]["values"].clone();
    assert_eq!(
        ignored(&behind_proxy),
        json!(["kube-system", "kuik-system", "kuik-system-proxy"])
    );
    assert!(ignored(&pods).as_array().unwrap().len() > 3, "{pods}");
    assert_eq!(behind_proxy["objectSelector"], Value::Null);
    assert_eq!(
        behind_proxy["clientConfig"]["service"]["path"],
        "/behind-proxy-core-v1-pod"
    );
    let condition = behind_proxy["matchConditions"]
        .as_array()
        .unwrap()
        .iter()
        .find(|condition| condition["name"] == "names-the-proxy");
    let expression = condition.unwrap()["expression"].as_str().unwrap();
    for list in ["containers", "initContainers", "ephemeralContainers", "volumes"] {
        let check = format!("has(object.spec.{list}) && object.spec.{list}.exists(");
        assert!(expression.contains(&check), "{list}: {expression}");
    }
    assert_eq!(
        expression.matches(".matches('^[^/]+:0*7555/')").count(),
        4,
        "{expression}"
    );
}

#[test]
#[ignore = "needs Helm"]
fn fallback_namespaces_are_cached_but_only_dry_runs_wait_for_the_webhook_there() {
    let chart = chart().set("controllers.webhook.fallbackNamespaces={kube-system,cni,kuik-system}");
    let chart = chart.set("controllers.webhook.ignoredNamespaces={batch},registry.persistence.s3.bucket=images");
    let objects = chart.render();
    let configurations = objects.of("MutatingWebhookConfiguration");
    let webhooks: Vec<_> = configurations
        .flat_map(|one| one["webhooks"].as_array().unwrap())
        .collect();
    assert_eq!(webhooks[2]["name"], "fallback.kuik.enix.io");
    let ignored = |at: usize| &webhooks[at]["namespaceSelector"]["matchExpressions"][0]["values"];
    let not_rewritten = json!(["kube-system", "kuik-system", "kuik-system-proxy", "batch", "cni"]);
    let not_cached = json!(["kuik-system", "kuik-system-proxy", "batch"]);
    assert_eq!((ignored(1), ignored(2)), (&not_rewritten, &not_cached));
    let expressions = |at: usize| webhooks[at]["objectSelector"]["matchExpressions"].as_array().unwrap();
    let trial = json!({"key": "kuik.enix.io/fallback-trial", "operator": "Exists"});
    assert_eq!(*expressions(2), [&expressions(1)[..], &[trial]].concat());
    assert_eq!(webhooks[2]["failurePolicy"], "Ignore");
    let controller = &objects.get("ConfigMap", "kuik-kube-image-keeper-config-4")["data"]["controller.toml"];
    let controller: Value = toml::from_str(controller.as_str().unwrap()).unwrap();
    assert_eq!(controller["ignored_namespaces"], not_cached);
    assert_eq!(controller["bootstrap_namespaces"], json!(["kube-system", "cni"]));
    let note = "their pods never use the cache";
    assert!(!chart.notes().contains(note));
    assert!(chart.set("controllers.restoreImages=false").notes().contains(note));
}

#[test]
#[ignore = "needs Helm"]
fn api_servers_without_match_conditions_send_all_pods() {
    let chart = chart();
    let [behind_proxy, pods] = registrations(&chart.kubernetes("1.24.0"));
    assert_eq!(behind_proxy["matchConditions"], Value::Null);
    assert_eq!(behind_proxy["objectSelector"], Value::Null);
    assert!(pods["objectSelector"].is_object());
}

#[test]
#[ignore = "needs Helm"]
fn ca_bundle_is_only_set_for_provided_certificates() {
    let chart = chart();
    // Otherwise upgrades and GitOps tools would remove the bundle that the controllers have set.
    for webhook in registrations(&chart) {
        assert_eq!(webhook["clientConfig"].get("caBundle"), None);
    }
    for webhook in registrations(&chart.clone().file("ci/own-certificates-values.yaml")) {
        assert!(webhook["clientConfig"]["caBundle"].is_string());
    }
    let objects = chart.file("ci/cert-manager-values.yaml").render();
    let configuration = objects.of("MutatingWebhookConfiguration").next().unwrap();
    assert!(configuration["metadata"]["annotations"]["cert-manager.io/inject-ca-from"].is_string());
    assert_eq!(configuration["webhooks"][0]["clientConfig"].get("caBundle"), None);
}

/// Otherwise AKS adds expressions to the selectors and owns the fields, so Helm 4 and Argo CD cannot change them.
#[test]
#[ignore = "needs Helm"]
fn aks_does_not_change_the_selectors() {
    let chart = chart();
    for values in ["values.yaml", "ci/cert-manager-values.yaml"] {
        let objects = chart.clone().file(values).render();
        let annotations = &objects.of("MutatingWebhookConfiguration").next().unwrap()["metadata"]["annotations"];
        assert_eq!(annotations["admissions.enforcer/disabled"], "true", "{values}");
    }
    let [behind_proxy, pods] = registrations(&chart);
    let keys = |webhook: &Value| {
        let expressions = webhook["namespaceSelector"]["matchExpressions"]
            .as_array()
            .unwrap()
            .iter();
        expressions.map(|one| one["key"].clone()).collect::<Vec<_>>()
    };
    let name = "kubernetes.io/metadata.name";
    let opt_out = "kube-image-keeper.enix.io/image-caching-policy";
    assert_eq!(
        keys(&pods),
        [name, opt_out, "control-plane", "kubernetes.azure.com/managedby"]
    );
    // Permission to label a namespace must not give access to cached private images.
    assert_eq!(keys(&behind_proxy), [name]);
}

#[test]
#[ignore = "needs Helm"]
fn match_conditions_need_kubernetes_1_30() {
    let chart = chart();
    let has = |version: &str| registration(&chart.clone().kubernetes(version))["matchConditions"].is_array();
    assert_eq!(
        [
            has("1.24.0"),
            has("1.29.9"),
            has("1.30.0"),
            has("1.37.1"),
            has("1.33.5-gke.1000")
        ],
        [false, false, true, true, true]
    );
    let old = registration(&chart.clone().set("kubeVersion=1.28.0"));
    assert!(
        old["matchConditions"].is_null(),
        "kubeVersion overrides the cluster's version"
    );
}

#[test]
#[ignore = "needs Helm"]
fn pods_can_opt_out_by_label_and_by_expressions_in_the_values() {
    let chart = chart();
    let opt_out =
        json!({ "key": "kube-image-keeper.enix.io/image-caching-policy", "operator": "NotIn", "values": ["ignore"] });
    assert_eq!(
        registration(&chart)["objectSelector"]["matchExpressions"],
        json!([opt_out])
    );
    let with_own = registration(&chart.file("ci/kuik-v1-values.yaml"));
    let own = json!({ "key": "team", "operator": "NotIn", "values": ["games"] });
    assert_eq!(with_own["objectSelector"]["matchExpressions"], json!([opt_out, own]));
}

// Each pod uses ports of its node. With a surge, the new pod may find no free node, and the upgrade would hang.
#[test]
#[ignore = "needs Helm"]
fn upgrade_stops_the_old_webhook_first_on_the_host_network() {
    let chart = chart();
    let strategy = |chart: Chart| {
        let objects = chart.render();
        objects.get("Deployment", "kuik-kube-image-keeper-webhook")["spec"]["strategy"].clone()
    };
    let rolling = |surge: u32, unavailable: u32| json!({ "type": "RollingUpdate", "rollingUpdate": { "maxSurge": surge, "maxUnavailable": unavailable } });
    assert_eq!(strategy(chart.clone()), rolling(1, 0));
    let on_host = chart.set("webhook.hostNetwork=true");
    assert_eq!(strategy(on_host), rolling(0, 1));
}
