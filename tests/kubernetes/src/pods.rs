//! Starts and deletes pods, waits for them, and reads their node and image.

use std::time::Duration;

use anyhow::{Context, Result};
use serde_json::{Value, json};

use crate::cluster::Cluster;
use crate::object::Pod;

impl Cluster {
    /// Creates a pod, waits until it is ready, and returns how long that took.
    ///
    /// # Errors
    /// If it is not ready in time, with its status.
    pub fn start(&self, pod: &Pod, deadline: Duration) -> Result<Duration> {
        self.apply(&pod.manifest())?;
        self.wait_running(pod, deadline)
    }

    /// Waits until a pod is ready.
    ///
    /// # Errors
    /// If it is not ready in time, with its status.
    pub fn wait_running(&self, pod: &Pod, deadline: Duration) -> Result<Duration> {
        let (namespace, name) = pod.key();
        self.wait_for(&["pod", name, "--namespace", namespace], "ready", deadline, is_ready)
    }

    /// Returns the pod from the API server.
    ///
    /// # Errors
    /// If it does not exist.
    pub fn pod(&self, pod: &Pod) -> Result<Value> {
        let (namespace, name) = pod.key();
        self.get(&["pod", name, "--namespace", namespace])
    }

    /// Deletes a pod and waits until it is deleted.
    ///
    /// # Errors
    /// If it is not deleted in time.
    pub fn delete(&self, pod: &Pod) -> Result<()> {
        let (namespace, name) = pod.key();
        self.kubectl(&["delete", "pod", name, "--namespace", namespace, "--ignore-not-found"])?;
        Ok(())
    }

    /// Returns the pods with the label `app` of this value in the namespace `default`, without terminating ones.
    ///
    /// # Errors
    /// If the API server is unavailable.
    pub fn pods_of(&self, app: &str) -> Result<Vec<Value>> {
        let pods = self.list(&["pods", "--selector", &format!("app={app}")])?;
        Ok(pods
            .into_iter()
            .filter(|pod| pod["metadata"]["deletionTimestamp"].is_null())
            .collect())
    }

    /// Returns the names of the nodes, in order.
    ///
    /// # Errors
    /// If the API server is unavailable.
    pub fn nodes(&self) -> Result<Vec<String>> {
        let nodes = self.list(&["nodes"])?;
        nodes.iter().map(|node| name_of(node).map(str::to_owned)).collect()
    }

    /// Returns the CachedImage of an image, by the name in its pod, if there is one.
    ///
    /// # Errors
    /// If kuik's CRDs are not installed.
    pub fn cached_image(&self, image: &str) -> Result<Option<Value>> {
        let all = self.list(&["cachedimages"])?;
        Ok(all.into_iter().find(|cached| cached["spec"]["sourceImage"] == image))
    }

    /// Waits until the CachedImage of an image is ready: the image is completely cached, with all copies.
    ///
    /// # Errors
    /// After the deadline, with the last status.
    pub fn wait_cached(&self, image: &str, deadline: Duration) -> Result<Value> {
        let mut last = None;
        let waited = crate::wait::until(deadline, &format!("{image} to be cached"), || {
            last = self.cached_image(image)?;
            Ok(last.clone().filter(|cached| cached["status"]["phase"] == "Ready"))
        });
        match waited {
            Ok((cached, _)) => Ok(cached),
            Err(error) => Err(error.context(format!("last status: {}", last.unwrap_or(Value::Null)))),
        }
    }

    /// Creates a namespace, if it does not exist.
    ///
    /// # Errors
    /// If the API server refuses it.
    pub fn make_namespace(&self, name: &str) -> Result<()> {
        self.apply(&json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": name}}))
    }
}

/// Returns the image of a pod's first container.
///
/// # Errors
/// If it has none.
pub fn image_of(pod: &Value) -> Result<&str> {
    pod["spec"]["containers"][0]["image"]
        .as_str()
        .context("a pod has an image")
}

/// Returns the node of a pod.
///
/// # Errors
/// If the pod is not scheduled yet.
pub fn node_of(pod: &Value) -> Result<&str> {
    pod["spec"]["nodeName"].as_str().context("the pod has no node yet")
}

/// Returns the name of an object.
///
/// # Errors
/// If it has none.
pub fn name_of(object: &Value) -> Result<&str> {
    object["metadata"]["name"].as_str().context("an object has a name")
}

/// Whether a pod has the condition `Ready`.
pub fn is_ready(pod: &Value) -> bool {
    let conditions = pod["status"]["conditions"].as_array().into_iter().flatten();
    conditions
        .into_iter()
        .any(|condition| condition["type"] == "Ready" && condition["status"] == "True")
}
