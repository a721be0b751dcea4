//! Tests of the programs' configuration files and their consistency.

use super::chart;
use super::helm::scenarios;

fn urls(table: &toml::Table, list: &str, key: &str) -> Vec<String> {
    let entries = table[list].as_array().unwrap().iter();
    entries.map(|entry| entry[key].as_str().unwrap().to_owned()).collect()
}

#[test]
#[ignore = "needs Helm"]
fn all_parts_have_the_names_of_all_cache_nodes() {
    let chart = chart();
    for n_nodes in [1_usize, 3, 5] {
        let objects = chart.clone().set(&format!("registry.replicas={n_nodes}")).render();
        let host = |ordinal| {
            format!("kuik-kube-image-keeper-registry-{ordinal}.kuik-kube-image-keeper-registry-peers.kuik-system.svc")
        };
        let grpc: Vec<String> = (0..n_nodes)
            .map(|ordinal| format!("https://{}:5001", host(ordinal)))
            .collect();
        let registry: Vec<String> = (0..n_nodes)
            .map(|ordinal| format!("https://{}:5000", host(ordinal)))
            .collect();
        let cache_node = objects.configuration("cache-node.toml");
        assert_eq!(
            (
                urls(&cache_node, "peers", "grpc"),
                urls(&cache_node, "peers", "registry")
            ),
            (grpc.clone(), registry.clone())
        );
        assert_eq!(
            urls(&objects.configuration("proxy.toml"), "nodes", "registry"),
            registry
        );
        for file in ["webhook.toml", "controller.toml"] {
            assert_eq!(urls(&objects.configuration(file), "nodes", "grpc"), grpc, "{file}");
        }
    }
}

#[test]
#[ignore = "needs Helm"]
fn access_to_private_images_is_enforced() {
    let chart = chart();
    let access = chart.render().configuration("cache-node.toml")["access"].clone();
    assert_eq!(
        (access["enforce"].as_bool(), access["keys_dir"].as_str()),
        (Some(true), Some("/etc/kuik/kek"))
    );
}

#[test]
#[ignore = "needs Helm"]
fn all_parts_have_the_same_proxy_port() {
    let chart = chart();
    let objects = chart.set("proxy.hostPort=7555").render();
    let listen = objects.configuration("proxy.toml")["listen"].clone();
    let listen: Vec<&str> = listen
        .as_array()
        .unwrap()
        .iter()
        .map(|address| address.as_str().unwrap())
        .collect();
    assert_eq!(listen, ["127.0.0.1:7555", "[::1]:7555"]);
    for file in ["webhook.toml", "controller.toml"] {
        assert_eq!(
            objects.configuration(file)["proxy_port"].as_integer(),
            Some(7555),
            "{file}"
        );
    }
}

#[test]
#[ignore = "needs Helm"]
fn webhook_has_the_number_of_its_replicas() {
    let chart = chart();
    let replicas = |chart: super::Chart| chart.render().configuration("webhook.toml")["replicas"].as_integer();
    assert_eq!(replicas(chart.clone()), Some(2));
    assert_eq!(replicas(chart.clone().set("webhook.replicas=5")), Some(5));
    assert_eq!(replicas(chart.set("webhook.replicas=0")), Some(1));
}

#[test]
#[ignore = "needs Helm"]
fn values_are_escaped_in_toml_strings() {
    let chart = chart();
    let odd = r#"^a"b\\.c$"#;
    let chart = chart.set(&format!("controllers.webhook.ignoredImages={{{odd}}}"));
    let policy = chart.render().configuration("policy.toml");
    assert_eq!(
        policy["ignored_images"].as_array().unwrap()[0].as_str(),
        Some(r#"^a"b\.c$"#)
    );
}

#[test]
#[ignore = "needs Helm"]
fn default_exclusions_apply_unless_a_list_replaces_them() {
    let chart = chart();
    let policy = |chart: &super::Chart| {
        let policy = chart.render().configuration("policy.toml");
        ["skip_owners", "skip_labels"].map(|key| policy.get(key).map(|list| list.as_array().unwrap().len()))
    };
    assert_eq!(policy(&chart), [None, None]);
    let none = chart
        .clone()
        .set_json("controllers.webhook.skipOwners=[]")
        .set_json("controllers.webhook.skipLabels=[]");
    assert_eq!(policy(&none), [Some(0), Some(0)]);
    assert_eq!(policy(&chart.file("ci/all-values.yaml")), [Some(1), Some(1)]);
}

#[test]
#[ignore = "needs Helm"]
fn provided_certificates_are_mounted_and_not_created() {
    let chart = chart();
    let mode = |chart: &super::Chart| {
        chart.render().configuration("controller.toml")["certificates"]["mode"]
            .as_str()
            .unwrap()
            .to_owned()
    };
    assert_eq!(mode(&chart), "self");
    for file in ["ci/cert-manager-values.yaml", "ci/own-certificates-values.yaml"] {
        let chart = chart.clone().file(file);
        assert_eq!(mode(&chart), "provided", "{file}");
        for (object, pod) in chart.render().pods() {
            let volumes = pod["spec"]["volumes"].as_array().unwrap();
            assert!(
                volumes.iter().any(|volume| volume["name"] == "tls"),
                "{file}: {}",
                object["metadata"]["name"]
            );
        }
    }
    let error = chart.clone().set("certificates.mode=certManager").text().unwrap_err();
    assert!(error.contains("ClusterIssuer"), "{error}");
    let unnamed = chart
        .set("certificates.mode=existing")
        .set("certificates.caBundle=eA==");
    let error = unnamed.text().unwrap_err();
    assert!(error.contains("certificates.existingSecrets"), "{error}");
}

/// Writes a rendered configuration into a file.
fn temporary(text: &str) -> tempfile::NamedTempFile {
    let file = tempfile::NamedTempFile::new().expect("file");
    std::fs::write(file.path(), text).expect("write");
    file
}

/// The path of the credentials in cache nodes, if the values name a Secret with them.
const CREDENTIALS_FILE: &str = "/etc/kuik/credentials/config.json";

/// Loads all configuration files with the programs' own code. This also reads the credentials, from a temporary file.
fn load_all(objects: &super::Objects) -> Result<(), Box<dyn std::error::Error>> {
    let credentials = temporary(r#"{"auths": {"docker.io": {"auth": "dTpw"}}}"#);
    let credentials_path = credentials.path().display().to_string();
    let text = |file: &str| {
        let text = objects.configuration_text(file);
        text.replace(CREDENTIALS_FILE, &credentials_path)
    };
    // In the cluster, the ordinal comes from the pod's name.
    let cache_node = cache_node::Config::load(temporary(&format!("ordinal = 0\n{}", text("cache-node.toml"))).path())?;
    assert!(cache_node.access.enforce);
    // In the cluster, the address for peers comes from the pod's status.
    proxy::Config::load(temporary(&text("proxy.toml").replace("0.0.0.0:7442", "127.0.0.1:7442")).path())?;
    webhook::Config::load(temporary(&text("webhook.toml")).path())?;
    webhook::policy::Policy::parse(&text("policy.toml"))?;
    controller::Config::load(temporary(&text("controller.toml")).path())?;
    Ok(())
}

#[test]
#[ignore = "needs Helm"]
fn programs_accept_the_charts_configuration_files() {
    let chart = chart();
    for scenario in scenarios() {
        let objects = chart.clone().file(&scenario.display().to_string()).render();
        load_all(&objects).unwrap_or_else(|error| panic!("{}: {error:?}", scenario.display()));
    }
}
