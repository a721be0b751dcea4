//! The supported ways to install and uninstall the chart.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result};

use crate::access::checkout;
use crate::cluster::Cluster;
use crate::names::{CHART, NAMESPACE, PROXY_NAMESPACE, RELEASE};
use crate::wait;

/// Timeout for the deletion of a namespace and its pods.
const DELETE_DEADLINE: Duration = Duration::from_secs(60);

/// A way to install the chart.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Installer {
    /// `helm upgrade --install` of Helm 3.
    Helm3,
    /// `helm upgrade --install` of Helm 4.
    Helm4,
    /// `helm template | kubectl apply`.
    PlainYaml,
}

impl Installer {
    /// Installs or upgrades the chart without waiting. `values` are arguments of helm.
    ///
    /// # Errors
    /// If helm or kubectl fails.
    pub fn install(self, cluster: &Cluster, image: &str, values: &[&str]) -> Result<()> {
        if self == Self::PlainYaml {
            let namespace =
                serde_json::json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": NAMESPACE}});
            cluster.apply(&namespace)?;
            return cluster.apply_manifests(&rendered(cluster, image, values)?);
        }
        self.install_chart(cluster, &checkout().join(CHART), image, values)
    }

    /// Installs a chart from another directory with helm.
    ///
    /// # Errors
    /// If helm fails.
    pub(crate) fn install_chart(self, cluster: &Cluster, chart: &Path, image: &str, values: &[&str]) -> Result<()> {
        let chart = ChartArguments::of(chart, image)?;
        let command = ["upgrade", "--install", "--create-namespace"];
        self.helm(cluster, &chart.after(&command, values))?;
        Ok(())
    }

    /// Uninstalls the chart, if it is installed. The release's namespace stays, and with helm the CRDs too. Plain YAML
    /// is rendered again, so it needs the image and the values of the installation.
    ///
    /// # Errors
    /// If helm or kubectl fails, or the proxies' namespace is not deleted in time.
    pub fn uninstall(self, cluster: &Cluster, image: &str, values: &[&str]) -> Result<()> {
        if self == Self::PlainYaml {
            cluster.delete_manifests(&rendered(cluster, image, values)?)?;
            // Kubernetes puts off the deletion of a namespace by half the grace period of any pod that is still in it.
            wait_until_cache_nodes_stop(cluster)?;
        } else {
            let command = ["uninstall", RELEASE, "--ignore-not-found", "--namespace", NAMESPACE];
            let wait = ["--wait", "--timeout", "100s"];
            let uninstall = || self.helm(cluster, &[command.as_slice(), &wait].concat());
            // The first attempt stops if a test has left a pod that always pulls.
            match uninstall() {
                Err(error) if error.to_string().contains("The uninstall has stopped") => uninstall()?,
                first => first?,
            };
        }
        wait::until(DELETE_DEADLINE, "the proxies' namespace to be deleted", || {
            let found = cluster.kubectl(&["get", "namespace", PROXY_NAMESPACE, "--ignore-not-found"])?;
            Ok(found.is_empty().then_some(()))
        })?;
        Ok(())
    }

    /// Runs the chart's own test.
    ///
    /// # Errors
    /// If it fails, or there is none: plain YAML has no hooks.
    pub fn test(self, cluster: &Cluster) -> Result<()> {
        let command = ["test", RELEASE, "--namespace", NAMESPACE, "--timeout", "100s"];
        self.helm(cluster, &command)?;
        Ok(())
    }

    /// Runs this version of Helm, and returns what it printed.
    ///
    /// # Errors
    /// If it fails, with its message.
    pub fn helm(self, cluster: &Cluster, arguments: &[&str]) -> Result<String> {
        match self {
            Self::Helm3 | Self::PlainYaml => cluster.helm(arguments),
            Self::Helm4 => cluster.helm4(arguments),
        }
    }
}

/// The arguments of all helm commands that read the chart.
struct ChartArguments {
    chart: String,
    settings: Vec<String>,
}

impl ChartArguments {
    fn of(chart: &Path, image: &str) -> Result<Self> {
        let (repository, tag) = image.rsplit_once(':').context("an image has a tag")?;
        let (registry, repository) = repository.split_once('/').context("an image has a registry")?;
        Ok(Self {
            chart: chart.to_string_lossy().into_owned(),
            settings: vec![
                format!("image.registry={registry}"),
                format!("image.repository={repository}"),
                format!("image.tag={tag}"),
                "insecureRegistries={http://source.kuik.test,http://private.kuik.test}".to_owned(),
                "registry.persistence.size=5Gi".to_owned(),
            ],
        })
    }

    fn after<'a>(&'a self, command: &[&'a str], values: &[&'a str]) -> Vec<&'a str> {
        let mut arguments = command.to_vec();
        arguments.extend([RELEASE, &self.chart, "--namespace", NAMESPACE]);
        for setting in &self.settings {
            arguments.extend(["--set", setting]);
        }
        arguments.extend(values);
        arguments
    }
}

fn rendered(cluster: &Cluster, image: &str, values: &[&str]) -> Result<String> {
    let chart = ChartArguments::of(&checkout().join(CHART), image)?;
    let version = cluster.version()?;
    cluster.helm(&chart.after(&["template", "--kube-version", &version], values))
}

/// Waits until the pods of the cache nodes are gone, which Helm does not wait for.
pub(crate) fn wait_until_cache_nodes_stop(cluster: &Cluster) -> Result<()> {
    let selector = "--selector=app.kubernetes.io/component=registry";
    wait::until(2 * DELETE_DEADLINE, "the cache nodes to stop", || {
        let pods = cluster.list(&["pods", "--namespace", NAMESPACE, selector])?;
        Ok(pods.is_empty().then_some(()))
    })?;
    Ok(())
}
