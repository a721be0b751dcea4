//! Access to a cluster with `kubectl` and `helm`.

use std::os::unix::fs::symlink;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result};
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::access::Access;
use crate::infrastructure::Infrastructure;
use crate::names::NAMESPACE;
use crate::recording::Recording;
use crate::release::Release;
use crate::{shell, wait};

/// Timeout of one `kubectl` or `helm` command. An upgrade sends over a hundred requests, and an API server that shares two
/// cores with many starting pods needs up to a second for each.
const COMMAND_DEADLINE: Duration = Duration::from_secs(300);

/// A running cluster.
#[derive(Debug)]
pub struct Cluster {
    access: Access,
    infra: Option<Infrastructure>,
}

impl Cluster {
    pub(crate) fn new(access: Access) -> Self {
        let infra = match &access {
            Access::Own { .. } => Some(Infrastructure::new(access.clone())),
            Access::Kubeconfig(_) => None,
        };
        Self { access, infra }
    }

    /// Returns the nodes, control plane and registries, which tests can stop; `None` unless the cluster is one of
    /// `tools/cluster`.
    pub fn infra(&self) -> Option<&Infrastructure> {
        self.infra.as_ref()
    }

    pub(crate) fn access(&self) -> &Access {
        &self.access
    }

    /// Runs `kubectl` and returns what it printed.
    ///
    /// # Errors
    /// If it fails, with its message.
    pub fn kubectl(&self, arguments: &[&str]) -> Result<String> {
        self.client("kubectl", arguments, None)
    }

    /// Runs `helm` and returns what it printed.
    ///
    /// # Errors
    /// If it fails, with its message.
    pub fn helm(&self, arguments: &[&str]) -> Result<String> {
        self.client("helm", arguments, None)
    }

    /// Runs Helm 4; works only on a cluster of `tools/cluster`.
    ///
    /// # Errors
    /// As [`Cluster::helm`].
    pub fn helm4(&self, arguments: &[&str]) -> Result<String> {
        self.client("helm4", arguments, None)
    }

    /// Runs `kubectl kuik` with the program that was built with this test, and returns what it printed.
    ///
    /// # Errors
    /// If it fails, with its message.
    pub fn kubectl_kuik(&self, arguments: &[&str]) -> Result<String> {
        let (command, _plugins) = self.plugin(arguments)?;
        shell::output(command, None, COMMAND_DEADLINE)
    }

    /// Runs the command line of an earlier release, and returns what it printed.
    ///
    /// # Errors
    /// If it fails, with its message.
    pub fn kuik_of(&self, release: &Release, arguments: &[&str]) -> Result<String> {
        let mut command = self.access.with_kubeconfig();
        command.arg(release.programs().join("kuik"));
        command.args(arguments).args(["--namespace", NAMESPACE]);
        shell::output(command, None, COMMAND_DEADLINE)
    }

    /// Starts `kubectl kuik` in the background, with its messages in its output.
    ///
    /// # Errors
    /// If it cannot be started.
    pub fn start_kuik(&self, arguments: &[&str]) -> Result<Recording> {
        let mut command = self.access.with_kubeconfig();
        command
            .args(["sh", "-c", "exec \"$@\" 2>&1", "sh"])
            .arg(testkit::built_programs()?.join("kuik"));
        command.args(arguments).args(["--namespace", NAMESPACE]);
        Recording::start(command)
    }

    /// Returns a `kubectl kuik` command, and the directory with the plugin, which must stay until the command runs.
    pub(crate) fn plugin(&self, arguments: &[&str]) -> Result<(Command, TempDir)> {
        let plugins = tempfile::tempdir().context("create a directory for the plugin")?;
        symlink(
            testkit::built_programs()?.join("kuik"),
            plugins.path().join("kubectl-kuik"),
        )
        .context("link the plugin")?;
        let path = std::env::var_os("PATH").unwrap_or_default();
        let path = std::iter::once(plugins.path().to_owned()).chain(std::env::split_paths(&path));
        let mut command = self.access.with_kubeconfig();
        command.args(["kubectl", "kuik"]).args(arguments);
        command.env("PATH", std::env::join_paths(path)?);
        Ok((command, plugins))
    }

    /// Returns the version of Kubernetes, such as `v1.34.3`.
    ///
    /// # Errors
    /// If the API server does not respond.
    pub fn version(&self) -> Result<String> {
        let answer: Value = serde_json::from_str(&self.kubectl(&["get", "--raw", "/version"])?)?;
        Ok(answer["gitVersion"].as_str().context("a version")?.to_owned())
    }

    /// Applies manifests on the server side.
    ///
    /// # Errors
    /// If the API server refuses one.
    pub fn apply_manifests(&self, manifests: &str) -> Result<()> {
        let arguments = ["apply", "--server-side", "--force-conflicts", "--filename", "-"];
        self.client("kubectl", &arguments, Some(manifests))?;
        Ok(())
    }

    /// Deletes the objects in the manifests that exist, and waits until they are deleted.
    ///
    /// # Errors
    /// If an object is not deleted in time.
    pub fn delete_manifests(&self, manifests: &str) -> Result<()> {
        let arguments = ["delete", "--ignore-not-found", "--filename", "-"];
        self.client("kubectl", &arguments, Some(manifests))?;
        Ok(())
    }

    /// Applies one object.
    ///
    /// # Errors
    /// If the API server refuses it.
    pub fn apply(&self, object: &Value) -> Result<()> {
        let text = object.to_string();
        self.client("kubectl", &["apply", "--filename", "-"], Some(&text))?;
        Ok(())
    }

    /// Creates new objects with one command.
    ///
    /// # Errors
    /// If the API server refuses one; the others are still created.
    pub fn create(&self, objects: &[Value]) -> Result<()> {
        let list = json!({"apiVersion": "v1", "kind": "List", "items": objects}).to_string();
        self.client("kubectl", &["create", "--filename", "-"], Some(&list))?;
        Ok(())
    }

    /// Records every state of the objects from now on, a line each.
    ///
    /// # Errors
    /// If `kubectl` cannot be started.
    pub fn watch(&self, arguments: &[&str]) -> Result<Recording> {
        let mut command = self.access.client("kubectl");
        command.args([&["get", "--watch"], arguments].concat());
        Recording::start(command)
    }

    /// Lets the API server validate manifests strictly, without storing them.
    ///
    /// # Errors
    /// If it refuses one or finds an unknown field.
    pub fn apply_strictly_dry(&self, manifests: &str) -> Result<()> {
        let arguments = [
            "apply",
            "--dry-run=server",
            "--validate=strict",
            "--server-side",
            "--force-conflicts",
            "--filename",
            "-",
        ];
        self.client("kubectl", &arguments, Some(manifests))?;
        Ok(())
    }

    /// Returns a list or one object, as `kubectl get` does: `get(&["pods", "--namespace", "x"])`.
    ///
    /// # Errors
    /// If the object does not exist, or the API server is unavailable.
    pub fn get(&self, arguments: &[&str]) -> Result<Value> {
        let arguments = [&["get"], arguments, &["--output", "json"]].concat();
        let text = self.kubectl(&arguments)?;
        serde_json::from_str(&text).context("parse kubectl's answer")
    }

    /// Returns the objects of a list.
    ///
    /// # Errors
    /// As [`Cluster::get`].
    pub fn list(&self, arguments: &[&str]) -> Result<Vec<Value>> {
        let list = self.get(arguments)?;
        Ok(list["items"].as_array().cloned().unwrap_or_default())
    }

    /// Waits until `condition` is true for an object, and returns how long that took. `state` is its name in the error.
    ///
    /// # Errors
    /// After the deadline, with the object's last status.
    pub fn wait_for(
        &self,
        arguments: &[&str],
        state: &str,
        deadline: Duration,
        condition: impl Fn(&Value) -> bool,
    ) -> Result<Duration> {
        let mut last = Value::Null;
        let waited = wait::until(deadline, &format!("{arguments:?} to be {state}"), || {
            last = self.get(arguments)?;
            Ok(condition(&last).then_some(()))
        });
        match waited {
            Ok(((), took)) => Ok(took),
            Err(error) => Err(error.context(format!("last status: {}", last["status"]))),
        }
    }

    fn client(&self, program: &str, arguments: &[&str], input: Option<&str>) -> Result<String> {
        let mut command = self.access.client(program);
        command.args(arguments);
        shell::output(command, input, COMMAND_DEADLINE)
    }
}
