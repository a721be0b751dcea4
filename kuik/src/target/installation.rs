//! Finds the cache nodes of the chart on a Kubernetes cluster.

use std::time::Duration;

use daemon::runtime::one_line;
use proto::chart::ANNOTATION_NO_VOLUMES;
use reports::client::RequestError;
use reports::status::Proxies;
use tokio::process::Command;
use tokio::time::timeout;

use super::kubectl::{Kubectl, KubectlError};
use super::objects::{Metadata, Workload};
use super::port_forward::{Forward, forward};
use super::proxies::find_daemon_set;
use crate::args::ClusterArguments;

/// Timeout for facts that a command can do without.
const OPTIONAL_TIMEOUT: Duration = Duration::from_secs(20);
/// The labels of the chart's cache nodes.
const SELECTOR: &str = "app.kubernetes.io/part-of=kube-image-keeper,app.kubernetes.io/component=registry";
/// The name of the cache nodes' admin port in the chart.
const ADMIN_PORT: &str = "admin";

/// Why no cache nodes were found.
#[derive(Debug, thiserror::Error)]
pub(crate) enum FindError {
    #[error(transparent)]
    Kubectl(KubectlError),
    #[error("cannot list StatefulSets: {0}; with access to one namespace only, use --namespace NAME")]
    Refused(KubectlError),
    #[error(
        "no cache nodes of kube-image-keeper in {0}: choose another cluster with --context or --kubeconfig, or the data \
         directory of kuik up with --data DIR"
    )]
    None(String),
    #[error("several installations found, {}: choose one with --namespace", .0.join(", "))]
    Several(Vec<String>),
}

/// The cache nodes of one installation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Installation {
    pub(crate) namespace: String,
    pub(crate) pods: Vec<String>,
    admin_port: u16,
    /// The chart's warning about its storage, if there is one.
    pub(crate) warning: Option<String>,
}

impl Installation {
    /// Finds the cache nodes on the cluster that `arguments` select, by default the current one.
    pub(crate) async fn find(arguments: &ClusterArguments) -> Result<Self, FindError> {
        match Kubectl::new(arguments)
            .list(
                arguments.namespace.as_deref(),
                &["statefulsets", "--selector", SELECTOR],
            )
            .await
        {
            Ok(found) => Self::choose(&found, arguments),
            Err(error) if error.reason().is_some() && arguments.namespace.is_none() => Err(FindError::Refused(error)),
            Err(error) => Err(FindError::Kubectl(error)),
        }
    }

    fn choose(found: &[Workload], arguments: &ClusterArguments) -> Result<Self, FindError> {
        let mut installations: Vec<(String, Self)> = found.iter().filter_map(Self::of).collect();
        match installations.len() {
            0 => Err(FindError::None(scope(arguments))),
            1 => Ok(installations.remove(0).1),
            _ => Err(FindError::Several(
                installations.into_iter().map(|(name, _)| name).collect(),
            )),
        }
    }

    /// Returns `NAMESPACE/NAME` and the cache nodes. `None` for the registry of kube-image-keeper v1, which has no
    /// admin port.
    fn of(set: &Workload) -> Option<(String, Self)> {
        let Metadata {
            name,
            namespace,
            annotations,
            ..
        } = &set.metadata;
        let ports = set
            .spec
            .template
            .spec
            .containers
            .iter()
            .flat_map(|container| &container.ports);
        let admin = ports.into_iter().find(|port| port.name == ADMIN_PORT)?;
        let installation = Self {
            namespace: namespace.clone(),
            pods: (0..set.spec.replicas)
                .map(|ordinal| format!("{name}-{ordinal}"))
                .collect(),
            admin_port: admin.container_port,
            warning: annotations
                .get(ANNOTATION_NO_VOLUMES)
                .map(|words| format!("the cache nodes have no volumes: {words}")),
        };
        Some((format!("{namespace}/{name}"), installation))
    }

    /// Returns the architecture of the cluster's first node. `None` if the caller may not list nodes.
    pub(crate) async fn architecture(arguments: &ClusterArguments) -> Option<String> {
        let words = [
            "get",
            "nodes",
            "--output=jsonpath={.items[0].status.nodeInfo.architecture}",
        ];
        let kubectl = Kubectl::new(arguments).quiet();
        let architecture = timeout(OPTIONAL_TIMEOUT, kubectl.run(None, &words)).await.ok()?.ok()?;
        (!architecture.is_empty()).then_some(architecture)
    }

    /// Returns the machine of each cache node that has one, by the name of its pod. `None` if the caller may not get pods.
    pub(crate) async fn machines(&self, arguments: &ClusterArguments) -> Option<Vec<(String, String)>> {
        let columns = "--output=custom-columns=POD:.metadata.name,NODE:.spec.nodeName";
        let mut words = vec!["get", "pods", "--ignore-not-found", "--no-headers", columns];
        words.extend(self.pods.iter().map(String::as_str));
        let kubectl = Kubectl::new(arguments).quiet();
        let text = timeout(OPTIONAL_TIMEOUT, kubectl.run(Some(&self.namespace), &words))
            .await
            .ok()?
            .ok()?;
        let rows = text.lines().filter_map(|line| line.split_once(' '));
        let machines = rows.map(|(pod, machine)| (pod.to_owned(), machine.trim().to_owned()));
        Some(machines.filter(|(_, machine)| machine != "<none>").collect())
    }

    /// Counts the proxies by the status of their DaemonSet.
    pub(crate) async fn proxies(&self, arguments: &ClusterArguments) -> Proxies {
        let kubectl = Kubectl::new(arguments).quiet();
        let error = match timeout(OPTIONAL_TIMEOUT, find_daemon_set(&kubectl, self)).await {
            Ok(Ok(set)) => return set.unwrap_or_default().count_proxies(),
            Ok(Err(error)) => one_line(&error),
            Err(_elapsed) => "the API server has not responded in time".to_owned(),
        };
        Proxies::Unknown { error }
    }

    /// Forwards the admin port of a cache node.
    pub(crate) async fn forward_to(&self, pod: &str, arguments: &ClusterArguments) -> Result<Forward, RequestError> {
        forward(&Kubectl::new(arguments), &self.namespace, pod, self.admin_port).await
    }

    /// Returns the command that runs `binary` in a pod, with the command's own input and output.
    pub(crate) fn exec(&self, arguments: &ClusterArguments, pod: &str, binary: &str) -> Command {
        let mut command = Kubectl::new(arguments).command();
        command.args(["exec", "--stdin", "--namespace", &self.namespace, pod, "--", binary]);
        command
    }
}

fn scope(arguments: &ClusterArguments) -> String {
    let namespace = match &arguments.namespace {
        Some(namespace) => format!("namespace {namespace}"),
        None => "any namespace".to_owned(),
    };
    match &arguments.context {
        Some(context) => format!("{namespace} of {context}"),
        None => namespace,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn stateful_set(namespace: &str, port: &str) -> Value {
        let ports = json!([{"name": "registry", "containerPort": 5000}, {"name": port, "containerPort": 8080}]);
        json!({
            "metadata": {"name": "kuik-registry", "namespace": namespace, "uid": "u"},
            "spec": {"replicas": 2, "template": {"spec": {"containers": [{"name": "sidecar"}, {"ports": ports}]}}},
        })
    }

    fn choose(items: &[Value]) -> Result<Installation, FindError> {
        let found: Vec<Workload> = serde_json::from_value(json!(items)).unwrap();
        Installation::choose(&found, &ClusterArguments::default())
    }

    #[test]
    fn cache_nodes_are_the_stateful_set_with_an_admin_port() {
        let installation = choose(&[stateful_set("v1", "http"), stateful_set("kuik-system", "admin")]).unwrap();
        let expected = Installation {
            namespace: "kuik-system".to_owned(),
            pods: vec!["kuik-registry-0".to_owned(), "kuik-registry-1".to_owned()],
            admin_port: 8080,
            warning: None,
        };
        assert_eq!(installation, expected);
        let mut marked = stateful_set("kuik-system", "admin");
        marked["metadata"]["annotations"] = json!({ANNOTATION_NO_VOLUMES: "set it"});
        let warning = choose(&[marked]).unwrap().warning.unwrap();
        assert!(warning.ends_with("have no volumes: set it"), "{warning}");
    }

    #[test]
    fn errors_for_no_and_several_installations_name_the_flags() {
        let none = choose(&[]).unwrap_err().to_string();
        assert!(
            none.contains("in any namespace") && none.contains("--context"),
            "{none}"
        );
        let several = choose(&[stateful_set("a", "admin"), stateful_set("b", "admin")]).unwrap_err();
        let several = several.to_string();
        assert!(
            several.contains("a/kuik-registry, b/kuik-registry") && several.contains("--namespace"),
            "{several}"
        );
    }
}
