//! Mirror mode and peer exchange: what the proxies' pods may touch on their nodes.

use serde_json::{Value, json};

use crate::chart;
use crate::helm::Objects;

const PROXY: &str = "kuik-kube-image-keeper-proxy";

fn pod(objects: &Objects) -> &Value {
    &objects.get("DaemonSet", PROXY)["spec"]["template"]["spec"]
}

fn host_paths(objects: &Objects) -> Vec<&str> {
    let volumes = pod(objects)["volumes"].as_array().unwrap().iter();
    volumes
        .filter_map(|volume| volume["hostPath"]["path"].as_str())
        .collect()
}

fn rewrites(objects: &Objects) -> bool {
    let configuration = objects.get(
        "MutatingWebhookConfiguration",
        "kuik-kube-image-keeper-mutating-webhook",
    );
    assert_ne!(configuration["webhooks"][0]["rules"], json!([]), "behind-proxy");
    configuration["webhooks"][1]["rules"] != json!([])
}

#[test]
#[ignore = "needs Helm"]
fn default_values_add_no_mount_port_or_container() {
    let objects = chart().render();
    assert_eq!(pod(&objects)["containers"].as_array().unwrap().len(), 1);
    assert!(host_paths(&objects).is_empty() && rewrites(&objects));
    let proxy = objects.configuration("proxy.toml");
    assert!(
        ["mirror", "peers", "zone_reads"]
            .iter()
            .all(|key| !proxy.contains_key(*key))
    );
}

#[test]
#[ignore = "needs Helm"]
fn only_the_container_without_a_certificate_runs_as_root_and_writes_to_the_node() {
    // As after `helm upgrade --reuse-values` from a chart without these values.
    let without_defaults = "mirror=null,zones=null,peers.port=null,peers.fanOut=null,peers.contentStore=null";
    let objects = chart()
        .set("mode=mirror,peers.enabled=true")
        .set(without_defaults)
        .render();
    let store = "/var/lib/containerd/io.containerd.content.v1.content";
    assert_eq!(host_paths(&objects), ["/etc/containerd", "/etc/docker", store]);
    let (proxy, writer) = (&pod(&objects)["containers"][0], &pod(&objects)["containers"][1]);
    let mounts = |container: &Value| -> Vec<String> {
        let all = container["volumeMounts"].as_array().unwrap().iter();
        all.map(|mount| format!("{} {}", mount["name"].as_str().unwrap(), mount["readOnly"] == true))
            .collect()
    };
    assert_eq!(
        mounts(proxy),
        [
            "config true",
            "tls true",
            "run false",
            "recalls true",
            "content-store true"
        ]
    );
    assert_eq!(mounts(writer), ["run false", "runtime-0 false", "runtime-1 false"]);
    assert!(proxy["securityContext"]["runAsUser"].is_null());
    let context = &writer["securityContext"];
    assert_eq!(
        (&context["runAsUser"], &context["runAsNonRoot"]),
        (&json!(0), &json!(false))
    );
    assert_eq!(context["capabilities"], json!({"drop": ["ALL"]}));
    assert_eq!(
        objects.configuration("proxy.toml")["peers"]["listen"].as_str(),
        Some("[::]:7442")
    );
}

#[test]
#[ignore = "needs Helm"]
fn switch_between_both_and_mirror_restarts_no_proxy_and_caches_kube_system() {
    let [both, mirror] = ["mode=both", "mode=mirror"].map(|mode| chart().set(mode).render());
    assert!(rewrites(&both) && !rewrites(&mirror));
    assert_eq!(both.get("DaemonSet", PROXY), mirror.get("DaemonSet", PROXY));
    let ignores_system = |objects: &Objects| {
        objects.configuration("controller.toml")["ignored_namespaces"]
            .to_string()
            .contains("kube-system")
    };
    assert!(!ignores_system(&both) && !ignores_system(&mirror));
    assert!(ignores_system(
        &chart()
            .set("mode=mirror,controllers.webhook.ignoredNamespaces={kube-system}")
            .render()
    ));
}

#[test]
#[ignore = "needs Helm"]
fn platform_that_configures_its_runtime_gets_no_writer() {
    let objects = chart()
        .set("mode=mirror,mirror.write=false,mirror.skip={https://Quay.io}")
        .render();
    assert!(host_paths(&objects).is_empty() && pod(&objects)["containers"][1].is_null());
    assert!(
        objects
            .configuration_text("proxy.toml")
            .contains(r#"skip = ["quay.io"]"#)
    );
}

#[test]
#[ignore = "needs Helm"]
fn directory_for_all_registries_can_be_listed() {
    let objects = chart().set("mode=both,mirror.prepend={_default}").render();
    assert!(
        pod(&objects)["containers"][1]["args"]
            .to_string()
            .contains("--prepend=_default")
    );
}

#[test]
#[ignore = "needs Helm"]
fn values_that_cannot_work_are_refused_by_name() {
    for (values, named) in [
        (
            "mode=mirror,mirror.containerd.configPath=/etc/certs.d",
            "at least three parts",
        ),
        (
            "mode=mirror,mirror.containerd.configPath=etc/containerd/certs.d",
            "absolute paths",
        ),
        ("mode=both,mirror.containerd.configPath=", "nothing to write"),
        ("mode=both,mirror.skip={quay.io/team}", "mirror.skip"),
        (
            "mode=both,mirror.skip={quay.io},mirror.prepend={quay.io}",
            "keep one entry",
        ),
        ("peers.enabled=true,peers.port=7440", "peers.port"),
        (
            "peers.enabled=true,peers.contentStore=/var/lib/containerd",
            "peers.contentStore",
        ),
        (
            "proxy.affinity.nodeAffinity.requiredDuringSchedulingIgnoredDuringExecution.typo=1",
            "nodeSelectorTerms",
        ),
        ("mode=mirror,openshift=true", "OpenShift"),
    ] {
        let error = chart().set(values).text().unwrap_err();
        assert!(error.contains(named), "{values}: {error}");
    }
}

#[test]
#[ignore = "needs Helm"]
fn proxies_avoid_virtual_nodes_whatever_their_affinity() {
    let affinity = |expressions: &[Value]| {
        let required = json!({"nodeSelectorTerms": [{"matchExpressions": expressions}]});
        json!({"nodeAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": required}})
    };
    let own = [json!({"key": "pool", "operator": "Exists"})];
    let not_virtual =
        proto::pod::VIRTUAL_NODE_LABELS.map(|(key, value)| json!({"key": key, "operator": "NotIn", "values": [value]}));
    assert_eq!(pod(&chart().render())["affinity"], affinity(&not_virtual));
    let restricted = chart().set_json(&format!("proxy.affinity={}", affinity(&own))).render();
    assert_eq!(
        pod(&restricted)["affinity"],
        affinity(&[&own[..], &not_virtual].concat())
    );
}
