//! Checks the components besides the cache nodes and the proxies. Without them, new pods go around a healthy cache.

use std::time::Duration;

use tokio::time::timeout;

use super::kubectl::Kubectl;
use super::objects::{Object, Workload};
use crate::args::ClusterArguments;

const SELECTOR: &str = "--selector=app.kubernetes.io/part-of=kube-image-keeper";
const COMPONENT: &str = "app.kubernetes.io/component";
/// The status does without these facts if the API server is slow.
const TIMEOUT: Duration = Duration::from_secs(8);

/// Returns a warning for each component that does not work. What the caller may not list is not checked.
pub(crate) async fn warnings(arguments: &ClusterArguments, namespace: &str) -> Vec<String> {
    let kubectl = Kubectl::new(arguments).quiet();
    let lists = async {
        tokio::join!(
            kubectl.list::<Workload>(Some(namespace), &["deployments", SELECTOR]),
            kubectl.list::<Object>(Some(namespace), &["mutatingwebhookconfigurations", SELECTOR]),
        )
    };
    let Ok((deployments, webhooks)) = timeout(TIMEOUT, lists).await else {
        return Vec::new();
    };
    let deployments = deployments.unwrap_or_default();
    let mut warnings = Vec::from_iter(deployments.iter().filter_map(without_pods));
    if webhooks.is_ok_and(|webhooks| webhooks.is_empty()) {
        let missing = "the webhook's configuration is missing, as during an uninstall, so new pods are not rewritten; to keep \
                       kuik, run helm rollback or helm upgrade";
        warnings.push(missing.to_owned());
    }
    warnings
}

fn without_pods(deployment: &Workload) -> Option<String> {
    if deployment.has_ready_pod() {
        return None;
    }
    let (component, namespace) = (deployment.metadata.label(COMPONENT)?, &deployment.metadata.namespace);
    let problem = match component {
        "webhook" => "no pod of the webhook is ready, so new pods are not rewritten",
        "controllers" => "no controller is ready, so CachedImages and access to private images are not updated",
        _ => return None,
    };
    Some(format!("{problem}: kubectl get pods --namespace {namespace}"))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn webhook_or_controllers_without_a_ready_pod_get_a_warning() {
        let warning = |component: &str, status| {
            let metadata = json!({"namespace": "kuik", "labels": {COMPONENT: component}});
            without_pods(&serde_json::from_value(json!({"metadata": metadata, "status": status})).unwrap())
        };
        assert_eq!(warning("webhook", json!({"readyReplicas": 1})), None);
        assert_eq!(warning("registry-ui", json!({})), None);
        assert!(
            warning("webhook", json!({}))
                .unwrap()
                .ends_with("rewritten: kubectl get pods --namespace kuik")
        );
        assert!(warning("controllers", json!({})).is_some());
    }
}
