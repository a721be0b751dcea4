//! The calls of `kubectl` that a drill makes.

use daemon::runtime::Failure;
use serde_json::Value;

use crate::args::ClusterArguments;
use crate::target::kubectl;
use crate::target::proxies;

/// The label of every object that a drill creates. Its value identifies the drill.
pub(super) const LABEL: &str = "kuik.enix.io/drill";

#[derive(Clone)]
pub(super) struct Api {
    pub(super) arguments: ClusterArguments,
}

impl Api {
    pub(super) fn new(arguments: &ClusterArguments) -> Self {
        let arguments = ClusterArguments {
            is_quiet: true,
            ..arguments.clone()
        };
        Self { arguments }
    }

    /// Runs `kubectl` in a namespace, and returns its output.
    pub(super) async fn run(&self, namespace: &str, words: &[&str]) -> Result<String, Failure> {
        let output = kubectl::run(&self.arguments, &[words, &["--namespace", namespace]].concat(), "").await;
        Ok(String::from_utf8_lossy(&output.map_err(Failure::failed)?).into_owned())
    }

    pub(super) async fn list(&self, namespace: &str, words: &[&str]) -> Result<Vec<Value>, Failure> {
        let listed = proxies::list(&self.arguments, &[words, &["--namespace", namespace]].concat()).await;
        listed.map_err(Failure::failed)
    }

    /// Returns an object, or `null` if it does not exist.
    pub(super) async fn get(&self, namespace: &str, kind: &str, name: &str) -> Result<Value, Failure> {
        let words = [
            "get",
            kind,
            name,
            "--ignore-not-found",
            "--show-managed-fields",
            "--output=json",
        ];
        match self.run(namespace, &words).await?.trim() {
            "" => Ok(Value::Null),
            text => serde_json::from_str(text).map_err(Failure::failed),
        }
    }

    /// Creates an object, and returns it as the API server has admitted it.
    pub(super) async fn create(&self, object: &Value) -> Result<Value, Failure> {
        let words = ["create", "--filename", "-", "--output=json"];
        let output = kubectl::run(&self.arguments, &words, &object.to_string()).await;
        serde_json::from_slice(&output.map_err(Failure::failed)?).map_err(Failure::failed)
    }

    pub(super) async fn patch(
        &self,
        namespace: &str,
        (kind, name): (&str, &str),
        patch: &Value,
    ) -> Result<(), Failure> {
        let patch = format!("--patch={patch}");
        self.run(namespace, &["patch", kind, name, "--type=merge", &patch])
            .await
            .map(drop)
    }

    /// Deletes objects if they exist, and does not wait until they are gone.
    pub(super) async fn delete(&self, namespace: &str, words: &[&str]) -> Result<(), Failure> {
        let words = [&["delete", "--ignore-not-found", "--wait=false"], words].concat();
        self.run(namespace, &words).await.map(drop)
    }
}
