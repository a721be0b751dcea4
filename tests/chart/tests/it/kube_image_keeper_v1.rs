//! Tests with a values file of kube-image-keeper v1: its values work, or the notes list them as unused.

use serde_json::json;

use super::files::read;
use super::helm::{Chart, scenarios};
use super::{Objects, chart};

fn v1() -> Chart {
    chart().release("kube-image-keeper").file("ci/kuik-v1-values.yaml")
}

fn env(objects: &Objects, part: &str, name: &str) -> Option<String> {
    let (_, pod) = objects
        .pods()
        .find(|(object, _)| object["metadata"]["name"] == format!("kube-image-keeper-{part}"))
        .unwrap();
    let env = pod["spec"]["containers"][0]["env"].as_array().unwrap();
    env.iter()
        .find(|variable| variable["name"] == name)
        .map(|variable| variable["value"].as_str().unwrap().to_owned())
}

#[test]
#[ignore = "needs Helm"]
fn values_of_v1_that_are_still_supported_work() {
    let chart = v1();
    let objects = chart.render();
    let set = objects.get("StatefulSet", "kube-image-keeper-registry");
    assert_eq!(set["spec"]["replicas"], 1);
    assert!(
        set["spec"]["volumeClaimTemplates"].is_null(),
        "persistence.enabled: false"
    );
    assert_eq!(
        set["spec"]["template"]["spec"]["containers"][0]["resources"]["limits"],
        json!({ "cpu": "1", "memory": "1Gi" })
    );
    assert_eq!(
        objects
            .of("PodDisruptionBudget")
            .map(|one| &one["metadata"]["name"])
            .collect::<Vec<_>>(),
        ["kube-image-keeper-webhook"]
    );
    let controller = objects.configuration("controller.toml");
    assert_eq!(
        controller["architectures"].as_array().unwrap()[0].as_str(),
        Some("amd64")
    );
    let policy = objects.configuration("policy.toml");
    assert_eq!(policy["ignore_pull_policy_always"].as_bool(), Some(true));
    assert_eq!(
        policy["ignored_images"].as_array().unwrap()[0].as_str(),
        Some("^internal/")
    );
    assert_eq!(env(&objects, "proxy", "KUIK_LOG").as_deref(), Some("info"));
    // In v1 the controllers fetched the images. Now the cache nodes do, so they get the HTTP proxy.
    assert_eq!(
        env(&objects, "registry", "https_proxy").as_deref(),
        Some("http://proxy.corp:3128")
    );
}

#[test]
#[ignore = "needs Helm"]
fn insecure_registries_match_with_a_scheme_too() {
    let chart = v1();
    let objects = chart.render();
    for file in ["cache-node.toml", "proxy.toml"] {
        let hosts = objects.configuration(file)["upstream"]["hosts"]
            .as_table()
            .unwrap()
            .clone();
        assert_eq!(hosts["registry.corp:5000"]["insecure"].as_bool(), Some(true), "{file}");
        assert_eq!(
            hosts["plain.corp:5000"]["url"].as_str(),
            Some("http://plain.corp:5000"),
            "{file}"
        );
    }
}

#[test]
#[ignore = "needs Helm"]
fn images_of_v1_in_the_values_are_ignored() {
    let chart = v1();
    for (object, pod) in chart.render().pods() {
        let image = pod["spec"]["containers"][0]["image"].as_str().unwrap();
        assert!(
            image.starts_with("kuik.invalid/kube-image-keeper/"),
            "{}: {image}",
            object["metadata"]["name"]
        );
    }
    let tags = [
        "registry.image.tag=2.8",
        "registry.image.tag=1.14.0",
        "registry.image.repository=docker.io/library/registry",
        "registry.image.repository=quay.io/enix/kube-image-keeper",
    ];
    for value in tags {
        let rendered = chart.clone().set(value).render();
        let set = rendered.of("StatefulSet").next().unwrap();
        let image = set["spec"]["template"]["spec"]["containers"][0]["image"]
            .as_str()
            .unwrap();
        assert!(
            image.starts_with("kuik.invalid/kube-image-keeper/") && image.ends_with(env!("CARGO_PKG_VERSION")),
            "{value}: {image}"
        );
    }
}

#[test]
#[ignore = "needs Helm"]
fn metrics_port_of_v1_is_ignored_without_the_host_network() {
    let chart = chart();
    let admin = |chart: &Chart| {
        chart.render().configuration("proxy.toml")["admin"]
            .as_str()
            .unwrap()
            .to_owned()
    };
    assert_eq!(admin(&chart), "[::]:7440");
    let v1 = chart.clone().set("proxy.metricsPort=8080");
    assert_eq!(admin(&v1), "[::]:8080");
    assert_eq!(admin(&v1.set("proxy.hostNetwork=false")), "[::]:7440");
}

#[test]
#[ignore = "needs Helm"]
fn probes_of_v1_keep_their_timing_and_lose_their_handler() {
    let chart = chart();
    let chart = chart
        .set("registry.readinessProbe.httpGet.path=/v2/")
        .set("registry.readinessProbe.periodSeconds=7");
    let objects = chart.render();
    let set = objects.of("StatefulSet").next().unwrap();
    let probe = &set["spec"]["template"]["spec"]["containers"][0]["readinessProbe"];
    assert_eq!(
        (&probe["httpGet"], &probe["periodSeconds"]),
        (&json!({ "path": "/readyz", "port": "admin" }), &json!(7))
    );
}

// In v1, each rendering generated new random secrets, so GitOps tools always found a difference.
#[test]
#[ignore = "needs Helm"]
fn rendering_is_deterministic() {
    let chart = chart();
    for file in scenarios() {
        let chart = chart.clone().file(&file.display().to_string());
        let [one, other] = [chart.text().unwrap(), chart.text().unwrap()];
        assert!(one == other, "{}", file.display());
        for secret in chart.render().of("Secret") {
            let keys: Vec<&String> = secret["data"].as_object().unwrap().keys().collect();
            assert_eq!(
                keys,
                ["username"],
                "{}: secrets must be created in the cluster",
                file.display()
            );
        }
    }
}

// In v1, a job stopped the registry for garbage collection, or deleted its files while it was running.
#[test]
#[ignore = "needs Helm"]
fn nothing_stops_the_cache_or_shares_its_volume() {
    let chart = v1();
    let objects = chart
        .set("registry.persistence.enabled=true")
        .set("registry.persistence.accessModes=ReadWriteMany")
        .set("registry.replicas=3")
        .render();
    for kind in ["CronJob", "Job", "PersistentVolumeClaim"] {
        assert_eq!(objects.of(kind).count(), 0, "{kind}");
    }
    let set = objects.get("StatefulSet", "kube-image-keeper-registry");
    assert!(
        set["spec"]["volumeClaimTemplates"].is_array(),
        "each cache node needs its own volume"
    );
}

#[test]
#[ignore = "needs Helm"]
fn notes_list_all_unused_values() {
    let chart = v1();
    let notes = chart.notes();
    let warnings = read("templates/_warnings.tpl");
    let (_, list) = warnings.split_once("define \"kuik.obsoleteValues\" -}}\n").unwrap();
    let obsolete: Vec<_> = list.lines().map_while(|line| line.split_once(": ")).collect();
    assert!(obsolete.len() > 15);
    for (key, _) in obsolete {
        assert!(
            notes.contains(&format!("- {key}: not used")),
            "{key} is not named in {notes}"
        );
    }
    for key in [
        "registry.image",
        "proxy.image",
        "controllers.image",
        "proxy.hostNetwork",
        "registry.env",
    ] {
        assert!(
            notes.contains(&format!("- {key}: not used")),
            "{key} is not named in {notes}"
        );
    }
    let quiet = self::chart().notes();
    assert!(!quiet.contains("not used"), "{quiet}");
}
