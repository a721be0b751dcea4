//! Renders the chart with Helm and finds objects in the result.

use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use serde::Deserialize;
use serde_json::Value;
use testkit::installed;

use super::cluster::Cluster;
use super::files::directory;

/// The default version of Kubernetes for rendering.
const KUBERNETES: &str = "1.34.0";
const RELEASE: &str = "kuik";
pub(super) const NAMESPACE: &str = "kuik-system";

/// A Helm command for the chart, with its arguments.
#[derive(Clone, Debug)]
pub(super) struct Chart {
    helm: PathBuf,
    release: String,
    kubernetes: String,
    arguments: Vec<String>,
    kubeconfig: PathBuf,
}

/// Returns the chart with its default values, for Helm 3.
pub(super) fn chart() -> Chart {
    Chart::by(installed("KUIK_HELM3"))
}

/// Returns Helm 3 and Helm 4.
pub(super) fn helms() -> [PathBuf; 2] {
    ["KUIK_HELM3", "KUIK_HELM4"].map(installed)
}

impl Chart {
    pub(super) fn by(helm: PathBuf) -> Self {
        Self {
            helm,
            release: RELEASE.to_owned(),
            kubernetes: KUBERNETES.to_owned(),
            arguments: Vec::new(),
            // Prevents requests to a cluster in the user's kubeconfig.
            kubeconfig: PathBuf::from("/dev/null"),
        }
    }

    pub(super) fn release(mut self, name: &str) -> Self {
        name.clone_into(&mut self.release);
        self
    }

    pub(super) fn kubernetes(mut self, version: &str) -> Self {
        version.clone_into(&mut self.kubernetes);
        self
    }

    pub(super) fn set(self, value: &str) -> Self {
        self.with(&["--set", value])
    }

    pub(super) fn set_json(self, value: &str) -> Self {
        self.with(&["--set-json", value])
    }

    /// Adds a values file by its path in the chart.
    pub(super) fn file(self, path: &str) -> Self {
        let path = directory().join(path);
        self.with(&["--values", &path.display().to_string()])
    }

    /// Renders with lookups in a cluster, as an install or an upgrade does.
    pub(super) fn with_cluster(mut self, cluster: &Cluster) -> Self {
        cluster.kubeconfig().clone_into(&mut self.kubeconfig);
        // Helm 4 gets the API versions from the cluster, Helm 3 needs arguments.
        for version in &cluster.added {
            self = self.with_api(version);
        }
        self.kubernetes(&cluster.version)
            .with(&["--dry-run=server", "--disable-openapi-validation"])
            .set("image.registry=registry.test")
    }

    /// Adds an API version to those of Kubernetes.
    pub(super) fn with_api(self, version: &str) -> Self {
        self.with(&["--api-versions", version])
    }

    pub(super) fn upgrade(self) -> Self {
        self.with(&["--is-upgrade", "--set", "image.registry=registry.test"])
    }

    fn with(mut self, arguments: &[&str]) -> Self {
        self.arguments.extend(arguments.iter().map(ToString::to_string));
        self
    }

    fn run(&self, arguments: &[&str]) -> Output {
        let mut command = Command::new(&self.helm);
        command
            .args(arguments)
            .arg(&self.release)
            .arg(directory())
            .args(["--namespace", NAMESPACE]);
        command.args(&self.arguments).env("KUBECONFIG", &self.kubeconfig);
        command.output().expect("helm starts")
    }

    /// Returns the output of `helm template`, or its error.
    pub(super) fn text(&self) -> Result<String, String> {
        let output = self.run(&["template", "--kube-version", &self.kubernetes]);
        if !output.status.success() {
            return Err(String::from_utf8_lossy(&output.stderr).into_owned());
        }
        Ok(String::from_utf8(output.stdout).expect("helm writes UTF-8"))
    }

    pub(super) fn render(&self) -> Objects {
        Objects::parse(
            &self
                .text()
                .unwrap_or_else(|error| panic!("{:?}: {error}", self.arguments)),
        )
    }

    /// Returns the warnings in the notes. Unlike [`Chart::notes`], this supports lookups in a cluster.
    pub(super) fn warnings(self) -> String {
        let warnings = r#"{{ include "kuik.warnings" . | toJson }}"#;
        let object = format!(
            r#"{{"apiVersion": "v1", "kind": "ConfigMap", "metadata": {{"name": "warnings"}}, "data": {{"text": {warnings}}}}}"#
        );
        let rendered = self
            .set_json(&format!("extraObjects={}", Value::from(vec![object])))
            .render();
        let text = &rendered.get("ConfigMap", "warnings")["data"]["text"];
        text.as_str().expect("text").to_owned()
    }

    /// Returns the notes of an install. Needs Helm 4, which can render them without a cluster.
    pub(super) fn notes(&self) -> String {
        let chart = Self {
            helm: installed("KUIK_HELM4"),
            ..self.clone()
        };
        let output = chart.run(&["install", "--dry-run=client"]);
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        let text = String::from_utf8_lossy(&output.stdout);
        text.split_once("NOTES:").expect("the chart has notes").1.to_owned()
    }
}

/// The rendered objects.
#[derive(Debug, PartialEq)]
pub(super) struct Objects(pub(super) Vec<Value>);

impl Objects {
    pub(super) fn parse(text: &str) -> Self {
        let documents = serde_yaml_ng::Deserializer::from_str(text)
            .map(|document| Value::deserialize(document).expect("valid YAML"));
        Self(documents.filter(|document| !document.is_null()).collect())
    }

    /// Returns the object with this kind and name, in any namespace.
    pub(super) fn get(&self, kind: &str, name: &str) -> &Value {
        let found = self.of(kind).find(|object| object["metadata"]["name"] == name);
        found.unwrap_or_else(|| panic!("no {kind} {name} among {:?}", self.names()))
    }

    pub(super) fn of(&self, kind: &str) -> impl Iterator<Item = &Value> {
        self.0.iter().filter(move |object| object["kind"] == kind)
    }

    /// Returns `kind/name` of all objects, in the order of the output.
    pub(super) fn names(&self) -> Vec<String> {
        let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
        self.0
            .iter()
            .map(|object| format!("{}/{}", text(&object["kind"]), text(&object["metadata"]["name"])))
            .collect()
    }

    /// Returns all objects with a pod template, and their templates.
    pub(super) fn pods(&self) -> impl Iterator<Item = (&Value, &Value)> {
        let with_template = self.0.iter().map(|object| {
            let spec = if object["kind"] == "CronJob" {
                &object["spec"]["jobTemplate"]["spec"]
            } else {
                &object["spec"]
            };
            (object, &spec["template"])
        });
        with_template.filter(|(_, template)| template["spec"].is_object())
    }

    /// Returns a configuration file of the current programs, not that of an earlier release.
    pub(super) fn configuration_text(&self, file: &str) -> &str {
        let is_old = |object: &&Value| {
            object["metadata"]["name"].as_str().is_some_and(|name| {
                ["-config", "-config-2", "-config-3"]
                    .iter()
                    .any(|end| name.ends_with(end))
            })
        };
        let mut files = self.of("ConfigMap").filter(|object| !is_old(object));
        let text = files.find_map(|object| object["data"][file].as_str());
        text.unwrap_or_else(|| panic!("no {file}"))
    }

    /// Returns a parsed configuration file of the current programs.
    pub(super) fn configuration(&self, file: &str) -> toml::Table {
        let text = self.configuration_text(file);
        text.parse().unwrap_or_else(|error| panic!("{file}: {error}\n{text}"))
    }
}

/// Returns the values files to test: those of the chart, and those in `ci/`.
pub(super) fn scenarios() -> Vec<PathBuf> {
    let list = |path: PathBuf| std::fs::read_dir(path).expect("a directory");
    let listed = list(directory()).chain(list(directory().join("ci")));
    let is_values = |path: &PathBuf| {
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        name.contains("values") && name.ends_with(".yaml")
    };
    let mut files: Vec<PathBuf> = listed
        .map(|entry| entry.expect("entry").path())
        .filter(is_values)
        .collect();
    files.sort();
    files
        .iter()
        .map(|file| {
            file.strip_prefix(directory())
                .map(Path::to_owned)
                .expect("below the chart")
        })
        .collect()
}
