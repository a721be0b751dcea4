//! Installs kuik on a cluster: builds its image, installs the chart, and waits until it is ready.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::access::with_env;
use crate::cluster::Cluster;
use crate::infrastructure::Infrastructure;
use crate::installer::Installer;
use crate::names::{NAMESPACE, PROXY_NAMESPACE, RELEASE};
use crate::release::Release;
use crate::{shell, wait};

/// Environment variable with kuik's image, for clusters that the tests did not create.
const IMAGE_VARIABLE: &str = "KUIK_E2E_IMAGE";

/// Environment variable with the directory of the programs in the image; by default those that were built with the
/// test. Set it to the programs of `make build` for measurements.
const PROGRAMS_VARIABLE: &str = "KUIK_BIN_DIR";

/// The name of kuik's image in the registry of the tests' own clusters.
const OWN_IMAGE: &str = "system.kuik.test/kuik:e2e";

/// Timeout for packing an image; the first time it downloads libraries.
const PACK_DEADLINE: Duration = Duration::from_secs(300);

/// Timeout from a change until all pods are ready. A minute is enough, unless a container exits and the kubelet delays
/// its restart.
pub const READY_DEADLINE: Duration = Duration::from_secs(300);

/// An installation of kuik.
#[derive(Debug, Deserialize, Serialize)]
pub struct Kuik {
    image: String,
    /// Time from `helm install` until all pods were ready.
    pub ready_after: Duration,
}

impl Kuik {
    /// Makes the image available to the cluster's nodes, and returns its name.
    ///
    /// # Errors
    /// If the programs are not built, or the cluster is not the tests' own and no image is named for it.
    pub(crate) fn provide_image(cluster: &Cluster) -> Result<String> {
        if let Ok(image) = std::env::var(IMAGE_VARIABLE) {
            return Ok(image);
        }
        let Some(infra) = cluster.infra() else {
            bail!("set {IMAGE_VARIABLE} to kuik's image: the tests cannot push one to this cluster");
        };
        let configured = std::env::var_os(PROGRAMS_VARIABLE).map(PathBuf::from);
        let programs = configured.map_or_else(testkit::built_programs, Ok)?;
        push_image(infra, &programs, OWN_IMAGE)?;
        Ok(OWN_IMAGE.to_owned())
    }

    /// Installs an earlier version: the chart and the programs of its commit. [`Kuik::upgrade`] then upgrades to the
    /// current version.
    ///
    /// # Errors
    /// If its programs do not build, or something is not ready within [`READY_DEADLINE`].
    pub fn install_released(
        cluster: &Cluster,
        image: &str,
        (commit, installer): (&str, Installer),
        values: &[&str],
    ) -> Result<Self> {
        let infra = cluster.infra().context("a cluster that images can be pushed to")?;
        let release = Release::of(commit)?;
        let old_image = format!("system.kuik.test/kuik:{commit}");
        push_image(infra, release.programs(), &old_image)?;
        let started = wait::now();
        installer.install_chart(cluster, &release.chart(), &old_image, values)?;
        wait_ready(cluster, READY_DEADLINE)?;
        Ok(Self {
            image: image.to_owned(),
            ready_after: started.elapsed(),
        })
    }

    /// Installs the chart with three cache nodes and waits until all pods are ready. `values` are arguments of helm.
    ///
    /// # Errors
    /// If something is not ready within [`READY_DEADLINE`].
    pub fn install(cluster: &Cluster, image: &str, values: &[&str]) -> Result<Self> {
        let started = wait::now();
        Installer::Helm3.install(cluster, image, values)?;
        wait_ready(cluster, READY_DEADLINE)?;
        Ok(Self {
            image: image.to_owned(),
            ready_after: started.elapsed(),
        })
    }

    /// Upgrades the release with other values and waits until all pods are ready.
    ///
    /// # Errors
    /// If something is not ready in time.
    pub fn upgrade(&self, cluster: &Cluster, values: &[&str], deadline: Duration) -> Result<()> {
        Installer::Helm3.install(cluster, &self.image, values)?;
        wait_ready(cluster, deadline)
    }

    /// Rolls back to the previous revision of the release and waits until all pods are ready.
    ///
    /// # Errors
    /// If something is not ready in time.
    pub fn rollback(&self, cluster: &Cluster, deadline: Duration) -> Result<()> {
        cluster.helm(&["rollback", RELEASE, "--namespace", NAMESPACE])?;
        wait_ready(cluster, deadline)
    }
}

/// Deletes the cache nodes' volume claims and their data, which stay after an uninstall.
///
/// # Errors
/// If a claim is not deleted in time.
pub(crate) fn delete_volumes(cluster: &Cluster) -> Result<()> {
    cluster.kubectl(&["delete", "persistentvolumeclaims", "--all", "--namespace", NAMESPACE])?;
    match cluster.infra() {
        Some(infra) => infra.free_volumes(),
        None => Ok(()),
    }
}

/// Deletes all CachedImages and Repositories, whose images the next installation would fetch again.
///
/// # Errors
/// If an object is not deleted in time.
pub(crate) fn delete_cached_images(cluster: &Cluster) -> Result<()> {
    for kind in ["cachedimages.kuik.enix.io", "repositories.kuik.enix.io"] {
        if !cluster.kubectl(&["get", "crd", kind, "--ignore-not-found"])?.is_empty() {
            cluster.kubectl(&["delete", kind, "--all", "--timeout=60s"])?;
        }
    }
    Ok(())
}

/// Waits until all pods of kuik's workloads are up to date and ready.
///
/// # Errors
/// After the deadline, with the workloads that are not ready.
pub fn wait_ready(cluster: &Cluster, deadline: Duration) -> Result<()> {
    wait::until(deadline, "kuik to be ready", || {
        let waiting = not_ready(cluster)?;
        if waiting.is_empty() {
            return Ok(Some(()));
        }
        bail!("not ready: {}", waiting.join(", "))
    })?;
    Ok(())
}

/// Returns the workloads with pods that are missing, out of date or not ready.
fn not_ready(cluster: &Cluster) -> Result<Vec<String>> {
    let mut waiting = Vec::new();
    for (kind, namespace) in [
        ("statefulsets", NAMESPACE),
        ("deployments", NAMESPACE),
        ("daemonsets", PROXY_NAMESPACE),
    ] {
        let found = cluster.list(&[kind, "--namespace", namespace])?;
        if found.is_empty() {
            waiting.push(format!("no {kind} in {namespace}"));
        }
        for workload in found.iter().filter(|workload| !is_ready(workload)) {
            waiting.push(format!(
                "{kind}/{}",
                workload["metadata"]["name"].as_str().unwrap_or("?")
            ));
        }
    }
    Ok(waiting)
}

fn is_ready(workload: &Value) -> bool {
    let status = &workload["status"];
    let number = |value: &Value| value.as_u64().unwrap_or(0);
    if status["observedGeneration"] != workload["metadata"]["generation"] {
        return false;
    }
    if workload["kind"] == "DaemonSet" {
        let desired = number(&status["desiredNumberScheduled"]);
        return desired > 0
            && number(&status["numberReady"]) == desired
            && number(&status["updatedNumberScheduled"]) == desired;
    }
    let desired = number(&workload["spec"]["replicas"]);
    // With `OnDelete`, outdated pods stay until somebody deletes them.
    let by_hand = workload["spec"]["updateStrategy"]["type"] == "OnDelete";
    number(&status["readyReplicas"]) == desired && (by_hand || number(&status["updatedReplicas"]) == desired)
}

/// Packs the programs of a directory into an image and pushes it.
fn push_image(infra: &Infrastructure, programs: &Path, image: &str) -> Result<()> {
    let xtask = testkit::built_programs()?.join("xtask");
    if !xtask.is_file() {
        bail!("no {}: run `make test-system`, which builds it", xtask.display());
    }
    let layout = tempfile::tempdir().context("create a directory for the image")?;
    let mut command: Command = with_env();
    command
        .arg(xtask)
        .args(["image", "--compression", "fast", "--tag", image, "--output"])
        .arg(layout.path())
        .arg("--programs")
        .arg(programs);
    shell::output(command, None, PACK_DEADLINE).context("pack kuik's image")?;
    infra.push(layout.path(), image)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn workload_is_ready_when_all_pods_are_up_to_date_and_ready() {
        let mut daemon_set = json!({
            "kind": "DaemonSet",
            "metadata": {"generation": 2},
            "status": {
                "observedGeneration": 2, "desiredNumberScheduled": 3, "numberReady": 3, "updatedNumberScheduled": 3,
            },
        });
        assert!(is_ready(&daemon_set));
        daemon_set["status"]["updatedNumberScheduled"] = json!(2);
        assert!(!is_ready(&daemon_set), "a rollout is in progress");
        let deployment = json!({
            "kind": "Deployment",
            "metadata": {"generation": 2},
            "spec": {"replicas": 2},
            "status": {"observedGeneration": 1, "readyReplicas": 2, "updatedReplicas": 2},
        });
        assert!(!is_ready(&deployment), "the newest version was not observed yet");
        let mut stateful_set = json!({
            "kind": "StatefulSet",
            "metadata": {"generation": 2},
            "spec": {"replicas": 3, "updateStrategy": {"type": "RollingUpdate"}},
            "status": {"observedGeneration": 2, "readyReplicas": 3, "updatedReplicas": 0},
        });
        assert!(!is_ready(&stateful_set), "a rollout is in progress");
        stateful_set["spec"]["updateStrategy"]["type"] = json!("OnDelete");
        assert!(is_ready(&stateful_set), "pods are only replaced by hand");
    }
}
