//! Tests of the configuration files for pods of earlier releases, which need them until an upgrade replaces the pods.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::process::Command;

use serde_json::Value;

use super::files::workspace_root;
use super::{Objects, chart};

/// Returns the values files that a release had in `ci/`, and its rendered configuration for each: the output of `helm
/// template kuik charts/kube-image-keeper --namespace kuik-system --kube-version 1.34.0 --values FILE --show-only
/// templates/configmap.yaml`.
fn released(commit: &str) -> Vec<(PathBuf, Objects)> {
    let directory = workspace_root().join("tests/chart/tests/data/released").join(commit);
    let files = std::fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path());
    let rendered = files.filter_map(|values| {
        let stem = values.to_str()?.strip_suffix("-values.yaml")?;
        let text = std::fs::read_to_string(format!("{stem}-configuration.yaml")).unwrap();
        Some((values.clone(), Objects::parse(&text)))
    });
    rendered.collect()
}

/// Returns the files in each ConfigMap, by its name and namespace.
fn files(objects: &Objects) -> BTreeMap<[Option<&str>; 2], &Value> {
    let maps = objects.of("ConfigMap").map(|map| {
        let metadata = &map["metadata"];
        (
            [metadata["name"].as_str(), metadata["namespace"].as_str()],
            &map["data"],
        )
    });
    maps.collect()
}

#[test]
#[ignore = "needs Helm"]
fn configuration_files_of_the_first_release_do_not_change() {
    let chart = chart();
    let released = released("0cdc728");
    assert!(released.len() > 5);
    for (values, before) in released {
        let now = chart.clone().file(values.to_str().unwrap()).render();
        assert!(!files(&before).is_empty());
        for (key, before) in files(&before) {
            assert_eq!(files(&now).get(&key), Some(&before), "{}", values.display());
        }
    }
}

/// These files share their templates with today's, so only their keys are fixed.
#[test]
#[ignore = "needs Helm"]
fn configuration_files_of_the_second_release_get_no_new_key() {
    assert_no_new_key("8a36b19e", 2);
}

#[test]
#[ignore = "needs Helm"]
fn configuration_files_of_the_fourth_release_get_no_new_key() {
    assert_no_new_key("62c49fe4", 4);
}

/// Checks the ConfigMap with this `number`, which the pods of the release at `commit` read.
fn assert_no_new_key(commit: &str, number: u8) {
    let objects = chart().file("ci/all-values.yaml").render();
    let files = objects
        .of("ConfigMap")
        .filter(|map| map["metadata"]["name"] == format!("kuik-config-{number}"));
    let mut keys = BTreeSet::new();
    for (file, text) in files.flat_map(|map| map["data"].as_object().unwrap()) {
        let table: toml::Table = text.as_str().unwrap().parse().unwrap();
        add_keys(&mut keys, file, &table.into());
    }
    let released = workspace_root().join(format!("tests/chart/tests/data/released/{commit}-keys.txt"));
    let released = std::fs::read_to_string(released).unwrap();
    assert!(keys.contains("cache-node.toml access enforce"), "{keys:?}");
    keys.retain(|key| !released.lines().any(|line| line == key));
    assert_eq!(
        keys,
        BTreeSet::new(),
        "leave their values out of ConfigMap {number}: see docs/develop/compatibility.md"
    );
}

#[test]
#[ignore = "long: 10 s, needs Helm and earlier releases"]
fn values_files_of_the_fourth_release_still_render() {
    let git = |arguments: &[&str]| {
        let mut git = Command::new("git");
        let output = git.args(arguments).current_dir(workspace_root()).output().unwrap();
        assert!(output.status.success(), "{output:?}");
        String::from_utf8(output.stdout).unwrap()
    };
    let paths = git(&["ls-tree", "-r", "--name-only", "62c49fe4", "charts"]);
    let is_values = |path: &&str| path.ends_with("values.yaml") || path.ends_with("values-ha.yaml");
    let paths: Vec<&str> = paths.lines().filter(is_values).collect();
    assert_eq!(paths.len(), 9);
    let file = tempfile::NamedTempFile::new().unwrap();
    for path in paths {
        std::fs::write(&file, git(&["show", &format!("62c49fe4:{path}")])).unwrap();
        let objects = chart().file(file.path().to_str().unwrap()).render();
        assert_eq!(objects.of("StatefulSet").count(), 1, "{path}");
    }
}

#[test]
#[ignore = "needs Helm"]
fn only_this_version_gets_its_new_storage_keys() {
    let chart = chart().set("registry.persistence.enabled=false");
    let objects = chart.set("registry.keepOnlyCopies=false").render();
    for (number, is_current) in [(2, false), (3, false), (4, true)] {
        let files = &objects.get("ConfigMap", &format!("kuik-kube-image-keeper-config-{number}"))["data"];
        for line in ["leave_free_percent = 20", "keep_only_copies = false"] {
            let has_line = files["cache-node.toml"].as_str().unwrap().contains(line);
            assert_eq!(has_line, is_current, "{line} in {number}");
        }
    }
}

/// Adds the keys below `path`, each with the names of its tables. Hosts are written as `HOST`.
fn add_keys(keys: &mut BTreeSet<String>, path: &str, value: &toml::Value) {
    for item in value.as_array().into_iter().flatten() {
        add_keys(keys, path, item);
    }
    for (key, value) in value.as_table().into_iter().flatten() {
        let path = format!("{path} {}", if path.ends_with(" hosts") { "HOST" } else { key });
        add_keys(keys, &path, value);
        keys.insert(path);
    }
}

#[test]
#[ignore = "needs Helm"]
fn pods_of_this_release_have_their_own_configuration_files() {
    let chart = chart();
    let objects = chart.render();
    for (object, pod) in objects.pods() {
        let volumes = pod["spec"]["volumes"].as_array().unwrap();
        let config = volumes.iter().find(|volume| volume["name"] == "config");
        assert_eq!(
            config.unwrap()["configMap"]["name"],
            "kuik-kube-image-keeper-config-4",
            "{}",
            object["metadata"]["name"]
        );
    }
}

#[test]
#[ignore = "needs Helm"]
fn first_release_gets_only_freshness_policies_that_it_supports() {
    let chart = chart();
    let rules = r#"freshness.rules=[{"pattern":"a/*","policy":"after: 1d"},{"pattern":"b/*","policy":"never"}]"#;
    let objects = chart.set("freshness.default=after: 1h30m").set_json(rules).render();
    let old = objects.get("ConfigMap", "kuik-kube-image-keeper-config")["data"]["cache-node.toml"].as_str();
    let old: toml::Table = old.unwrap().parse().unwrap();
    let expected: toml::Table = "default = \"always\"\n[[rules]]\npattern = \"b/*\"\npolicy = \"never\""
        .parse()
        .unwrap();
    assert_eq!(old["freshness"].as_table(), Some(&expected));
}

#[test]
#[ignore = "needs Helm"]
fn packaged_chart_names_the_published_image() {
    let (helm, directory) = (testkit::installed("KUIK_HELM3"), tempfile::tempdir().unwrap());
    let path = format!("{}:/usr/bin:/bin", helm.parent().unwrap().display());
    let script = "tools/package-chart registry.test/team/kuik 1.2.3 $0 &&
        helm template kuik $0/kube-image-keeper-1.2.3.tgz --kube-version 1.34.0";
    let mut shell = Command::new("sh");
    shell.args(["-c", script]).arg(directory.path());
    shell
        .env("PATH", path)
        .env("KUBECONFIG", "/dev/null")
        .current_dir(workspace_root());

    let output = shell.output().unwrap();

    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let rendered = String::from_utf8_lossy(&output.stdout);
    assert!(rendered.contains("registry.test/team/kuik:1.2.3"), "{rendered}");
    assert!(!rendered.contains("kuik.invalid"), "{rendered}");
}
