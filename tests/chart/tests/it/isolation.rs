//! Tests of permissions: security contexts, RBAC rules and network policies, and that kuik's own pods do not depend on
//! its webhook.

use std::collections::BTreeSet;

use serde_json::{Value, json};

use super::helm::{NAMESPACE, Objects};
use super::{Chart, chart};

fn texts(value: &Value) -> Vec<String> {
    let items = value.as_array().into_iter().flatten();
    items.map(|item| item.as_str().unwrap_or_default().to_owned()).collect()
}

#[test]
#[ignore = "needs Helm"]
fn pods_comply_with_the_restricted_pod_security_standard() {
    let chart = chart();
    let objects = chart.set("cleanup.enabled=true,registryUI.enabled=true").render();
    assert_eq!(objects.pods().count(), 6);
    for (object, pod) in objects.pods() {
        let name = &object["metadata"]["name"];
        let (pod, container) = (&pod["spec"], &pod["spec"]["containers"][0]);
        assert_eq!(pod["securityContext"]["runAsNonRoot"], true, "{name}");
        assert_eq!(
            pod["securityContext"]["seccompProfile"]["type"], "RuntimeDefault",
            "{name}"
        );
        let expected = json!({ "allowPrivilegeEscalation": false, "readOnlyRootFilesystem": true, "capabilities": { "drop": ["ALL"] } });
        assert_eq!(container["securityContext"], expected, "{name}");
        let volumes = pod["volumes"].as_array().unwrap();
        assert!(volumes.iter().all(|volume| volume["hostPath"].is_null()), "{name}");
        assert_eq!(pod["hostNetwork"] == true, object["kind"] == "DaemonSet", "{name}");
    }
}

#[test]
#[ignore = "needs Helm"]
fn only_the_namespace_of_the_proxies_is_privileged() {
    let chart = chart();
    let objects = chart.clone().render();
    let namespaces: Vec<&Value> = objects.of("Namespace").collect();
    assert_eq!(namespaces.len(), 1);
    assert_eq!(namespaces[0]["metadata"]["name"], "kuik-system-proxy");
    assert_eq!(
        namespaces[0]["metadata"]["labels"]["pod-security.kubernetes.io/enforce"],
        "privileged"
    );
    let none = |chart: Chart| assert_eq!(chart.render().of("Namespace").count(), 0);
    none(chart.clone().set("proxy.createNamespace=false"));
    none(chart.set(&format!("proxy.namespaceOverride={NAMESPACE}")));
}

#[test]
#[ignore = "needs Helm"]
fn webhook_ignores_kuiks_own_pods() {
    let chart = chart();
    let objects = chart.set("controllers.webhook.ignoredNamespaces={other}").render();
    let registration = objects.of("MutatingWebhookConfiguration").next().unwrap();
    let selector = &registration["webhooks"][1]["namespaceSelector"]["matchExpressions"][0];
    assert_eq!(selector["operator"], "NotIn");
    let ignored: BTreeSet<String> = texts(&selector["values"]).into_iter().collect();
    assert_eq!(
        ignored,
        ["kube-system", NAMESPACE, "kuik-system-proxy", "other"]
            .map(str::to_owned)
            .into()
    );
    for (object, pod) in objects.pods() {
        let name = &object["metadata"]["name"];
        assert!(
            ignored.contains(object["metadata"]["namespace"].as_str().unwrap()),
            "{name}"
        );
        assert_eq!(
            pod["metadata"]["labels"]["kube-image-keeper.enix.io/image-caching-policy"], "ignore",
            "{name}"
        );
        assert!(
            pod["spec"]["priorityClassName"]
                .as_str()
                .unwrap()
                .starts_with("system-"),
            "{name}"
        );
    }
    for file in ["policy.toml", "controller.toml"] {
        let configured = objects.configuration(file)["ignored_namespaces"]
            .as_array()
            .unwrap()
            .clone();
        let configured: BTreeSet<String> = configured
            .iter()
            .map(|name| name.as_str().unwrap().to_owned())
            .collect();
        assert_eq!(configured, ignored, "{file}");
    }
}

/// Returns the RBAC rules of a service account, each with its namespace (`*` for all).
fn rules_of(objects: &Objects, account: &str) -> Vec<(String, Value)> {
    let mut rules = Vec::new();
    let bindings = objects.of("ClusterRoleBinding").chain(objects.of("RoleBinding"));
    for binding in bindings.filter(|binding| binding["subjects"][0]["name"] == account) {
        let role = objects.get(
            binding["roleRef"]["kind"].as_str().unwrap(),
            binding["roleRef"]["name"].as_str().unwrap(),
        );
        let namespace = binding["metadata"]["namespace"].as_str().unwrap_or("*");
        rules.extend(
            role["rules"]
                .as_array()
                .unwrap()
                .iter()
                .map(|rule| (namespace.to_owned(), rule.clone())),
        );
    }
    rules
}

/// Formats the rules as `namespace group/resource name,name: verb,verb`, a line for each resource.
fn printed(rules: &[(String, Value)]) -> BTreeSet<String> {
    let mut lines = BTreeSet::new();
    for (namespace, rule) in rules {
        let names = texts(&rule["resourceNames"])
            .join(",")
            .replace("kuik-kube-image-keeper", "F");
        for (group, resource) in texts(&rule["apiGroups"]).iter().flat_map(|group| {
            texts(&rule["resources"])
                .into_iter()
                .map(move |resource| (group, resource))
        }) {
            let line = format!(
                "{namespace} {group}/{resource} {names}: {}",
                texts(&rule["verbs"]).join(",")
            );
            assert!(lines.insert(line), "duplicate rule: {rule}");
        }
    }
    lines
}

// The tests in controller/tests/it/kubernetes run with these permissions, which shows that they are sufficient. Each line
// is for a request in controller/src. The controllers of v1 had full access to pods and could list all secrets.
#[test]
#[ignore = "needs Helm"]
fn controllers_have_only_the_permissions_they_need() {
    let chart = chart();
    let account = "kuik-kube-image-keeper-controllers";
    let cache_nodes = |prefix: &str| {
        [0, 1, 2, 3, 4, 5, 6, 7, 8]
            .map(|n| format!("{prefix}F-registry-{n}"))
            .join(",")
    };
    let claims = format!("kuik-system /persistentvolumeclaims {}: get", cache_nodes("kuik-data-"));
    let pods = format!("kuik-system /pods {}: delete", cache_nodes(""));
    let expected = [
        "* /pods : get,list,watch,patch",
        "* /serviceaccounts : get",
        "* /secrets : get",
        "* apps/daemonsets : list,watch",
        "* apps/deployments : list,watch",
        "* apps/statefulsets : list,watch",
        "* batch/cronjobs : list,watch",
        "* batch/jobs : list,watch",
        "* /nodes : list,watch",
        "* /namespaces : list,watch",
        "* /persistentvolumes : get",
        "* events.k8s.io/events : get,create,patch",
        "* /events : create,patch",
        "* kuik.enix.io/cachedimages : get,list,watch,create,patch",
        "* kuik.enix.io/repositories : get,list,watch,create,patch",
        "* kuik.enix.io/cachedimages : delete",
        "* kuik.enix.io/cachedimages/status : patch",
        "* kuik.enix.io/repositories/status : patch",
        "* kuik.enix.io/prefetches/status : patch",
        "* kuik.enix.io/prefetches : list,watch",
        "* kuik.enix.io/recalls : list,watch",
        "* kuik.enix.io/recalls/status : patch",
        "kuik-system-proxy /configmaps F-recalls: patch",
        "* admissionregistration.k8s.io/mutatingwebhookconfigurations F-mutating-webhook,F-mutating-webhook-fallback: get,patch,delete",
        "kuik-system coordination.k8s.io/leases : create",
        "kuik-system coordination.k8s.io/leases F-controllers: get,update,delete",
        "kuik-system apps/deployments F-controllers: get,delete",
        "kuik-system /pods F-test: delete",
        "kuik-system /pods/status : patch",
        &claims,
        &pods,
        "kuik-system /secrets : create",
        "kuik-system /secrets F-kek: get",
        "kuik-system /secrets F-ca,F-registry-tls,F-webhook-tls: get,update,delete",
        "kuik-system-proxy /secrets : create",
        "kuik-system-proxy /secrets F-proxy-tls: get,update,delete",
    ];
    let expected: BTreeSet<String> = expected.map(str::to_owned).into();
    assert_eq!(printed(&rules_of(&chart.clone().render(), account)), expected);

    let without = chart.clone().set("rbac.pullSecrets=false").render();
    let rules = printed(&rules_of(&without, account));
    assert_eq!(
        expected.difference(&rules).collect::<Vec<_>>(),
        ["* /secrets : get"],
        "without pull secrets, only one permission must be missing"
    );

    // Claims of the cache nodes can only be deleted if the controllers should do that.
    let replacing = chart.clone().set("registry.persistence.replaceLost=true").render();
    let rules = printed(&rules_of(&replacing, account));
    let added = [format!(
        "kuik-system /persistentvolumeclaims {}: get,delete",
        cache_nodes("kuik-data-")
    )];
    assert_eq!(rules.difference(&expected).cloned().collect::<Vec<_>>(), added);

    let rules = printed(&rules_of(&chart.clone().set("prefetch.enabled=true").render(), account));
    let added = [
        "kuik-system /pods : create,delete",
        "kuik-system /podtemplates F-prefetch: get",
    ];
    assert_eq!(rules.difference(&expected).collect::<Vec<_>>(), added);

    // With provided certificates, the controllers only create the key that encrypts credentials.
    let provided = chart.file("ci/own-certificates-values.yaml").render();
    let secrets = printed(&rules_of(&provided, account));
    let secrets: Vec<&String> = secrets.iter().filter(|line| line.contains("/secrets")).collect();
    assert_eq!(
        secrets,
        [
            "* /secrets : get",
            "kuik-system /secrets : create",
            "kuik-system /secrets F-kek: get"
        ]
    );
}

#[test]
#[ignore = "needs Helm"]
fn proxies_and_cache_nodes_have_no_rights_and_no_token() {
    let chart = chart();
    let objects = chart.render();
    for part in ["proxy", "registry"] {
        let name = format!("kuik-kube-image-keeper-{part}");
        assert!(rules_of(&objects, &name).is_empty(), "{part}");
        assert_eq!(
            objects.get("ServiceAccount", &name)["automountServiceAccountToken"],
            false,
            "{part}"
        );
        let (_, pod) = objects
            .pods()
            .find(|(object, _)| object["metadata"]["name"] == name.as_str())
            .unwrap();
        assert_eq!(
            (
                &pod["spec"]["serviceAccountName"],
                &pod["spec"]["automountServiceAccountToken"]
            ),
            (&json!(name), &json!(false))
        );
    }
}

#[test]
#[ignore = "needs Helm"]
fn webhook_may_only_watch_one_daemonset_and_try_pods() {
    let chart = chart();
    let rules = |chart: Chart| rules_of(&chart.render(), "kuik-kube-image-keeper-webhook");
    let daemon_set = json!({
        "apiGroups": ["apps"], "resources": ["daemonsets"], "resourceNames": ["kuik-kube-image-keeper-proxy"], "verbs": ["list", "watch"],
    });
    let daemon_set = ("kuik-system-proxy".to_owned(), daemon_set);
    let [pods, ephemeral] = [
        ("pods", json!(["create", "update"])),
        ("pods/ephemeralcontainers", json!(["update"])),
    ]
    .map(|(resource, verbs)| {
        (
            "*".to_owned(),
            json!({"apiGroups": [""], "resources": [resource], "verbs": verbs}),
        )
    });
    assert_eq!(rules(chart.clone()), [pods, ephemeral, daemon_set.clone()]);
    assert_eq!(rules(chart.set("rbac.imagePolicies=false")), [daemon_set]);
}

#[test]
#[ignore = "needs Helm"]
fn policy_limits_only_the_webhooks_own_account_to_dry_runs() {
    let chart = chart().with_api("admissionregistration.k8s.io/v1/ValidatingAdmissionPolicy");
    let policies = |values: &str| {
        chart
            .clone()
            .set(values)
            .render()
            .of("ValidatingAdmissionPolicy")
            .count()
    };
    assert_eq!(policies("rbac.imagePolicies=true"), 1);
    assert_eq!(policies("rbac.imagePolicies=false"), 0);
    assert_eq!(
        policies("serviceAccount.name=shared,webhook.serviceAccount.name=shared"),
        0
    );
    assert_eq!(policies("webhook.serviceAccount.create=false"), 0);
}

#[test]
#[ignore = "needs Helm"]
fn web_page_may_only_change_its_own_resources_and_find_the_cache_nodes() {
    let objects = chart().set("registryUI.enabled=true").render();
    let expected = [
        "* kuik.enix.io/cachedimages : get,list,create,patch,delete",
        "* kuik.enix.io/cachedimages/status : patch",
        "* kuik.enix.io/repositories : get,list,create,patch",
        "* kuik.enix.io/prefetches : list",
        "* apps/daemonsets F-proxy: list,watch",
        "kuik-system apps/statefulsets F-registry: list,watch",
        "kuik-system discovery.k8s.io/endpointslices : list,watch",
    ];
    let rules = printed(&rules_of(&objects, "kuik-kube-image-keeper-registry-ui"));
    assert_eq!(rules, expected.map(str::to_owned).into());
    let controllers = printed(&rules_of(&objects, "kuik-kube-image-keeper-controllers"));
    assert!(controllers.contains("kuik-system /secrets F-registry-ui-basic-auth: get,update"));
    assert_eq!(open_ports(&objects, "registry-ui"), [(80, true), (8080, true)]);
}

/// Returns the ports that a network policy opens, each with whether all clients may connect.
fn open_ports(objects: &Objects, part: &str) -> Vec<(i64, bool)> {
    let policy = objects.get("NetworkPolicy", &format!("kuik-kube-image-keeper-{part}"));
    assert_eq!(policy["spec"]["policyTypes"], json!(["Ingress"]), "{part}");
    let ingress = policy["spec"]["ingress"].as_array().unwrap().iter();
    let port = |rule: &Value| (rule["ports"][0]["port"].as_i64().unwrap(), rule["from"].is_null());
    ingress.map(port).collect()
}

#[test]
#[ignore = "needs Helm"]
fn control_port_is_closed_and_other_ports_are_open() {
    let chart = chart();
    let objects = chart.render();
    for (part, ports) in [
        ("registry", vec![(5000, true), (5001, false), (8080, true)]),
        ("webhook", vec![(9443, true), (8080, true)]),
        ("controllers", vec![(8080, true)]),
    ] {
        assert_eq!(open_ports(&objects, part), ports, "{part}");
    }
    assert_eq!(objects.of("NetworkPolicy").count(), 3);
}

// A policy cannot allow the cluster's nodes with every CNI plugin: with Cilium not even 0.0.0.0/0 includes them.
#[test]
#[ignore = "needs Helm"]
fn control_port_is_open_for_a_webhook_on_the_host_network() {
    let chart = chart();
    let objects = chart.set("webhook.hostNetwork=true").render();
    assert_eq!(
        open_ports(&objects, "registry"),
        [(5000, true), (5001, true), (8080, true)]
    );
}
