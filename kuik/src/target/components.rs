//! Checks the components besides the cache nodes and the proxies. Without them, new pods go around a healthy cache.

use std::time::Duration;

use proto::mirror::ANNOTATION_ADMIN_PORT;
use reports::ApiReason;
use tokio::time::timeout;

use super::installation::Installation;
use super::kubectl::Kubectl;
use super::objects::{Object, Workload};
use super::proxies::find_daemon_set;
use crate::args::ClusterArguments;

const SELECTOR: &str = "--selector=app.kubernetes.io/part-of=kube-image-keeper";
const COMPONENT: &str = "app.kubernetes.io/component";
const WEBHOOK: &str = "webhook";
/// The status does without these facts if the API server is slow.
const TIMEOUT: Duration = Duration::from_secs(8);

/// What is wrong with these components.
#[derive(Default)]
pub(crate) struct Problems {
    pub(crate) warnings: Vec<String>,
    /// Whether new pods do not use the cache, because neither the webhook nor a mirror sends them there.
    pub(crate) is_bypassed: bool,
}

/// What the caller may not list is not checked.
pub(crate) async fn check(arguments: &ClusterArguments, installation: &Installation) -> Problems {
    let (kubectl, namespace) = (Kubectl::new(arguments).quiet(), Some(installation.namespace.as_str()));
    let lists = async {
        tokio::join!(
            kubectl.list::<Workload>(namespace, &["deployments", SELECTOR]),
            kubectl.list::<Object>(namespace, &["mutatingwebhookconfigurations", SELECTOR]),
            missing_definitions(&kubectl),
        )
    };
    let Ok((deployments, webhooks, definitions)) = timeout(TIMEOUT, lists).await else {
        return Problems::default();
    };
    let deployments = deployments.unwrap_or_default();
    let mut warnings = Vec::from_iter(deployments.iter().filter_map(without_pods));
    warnings.extend(definitions.iter().map(|name| {
        format!(
            "the CRD {name}.kuik.enix.io is missing, so the controllers do not work: run helm upgrade, or apply the \
             chart's files/crds"
        )
    }));
    let is_unregistered = webhooks.is_ok_and(|webhooks| webhooks.is_empty());
    if is_unregistered {
        let missing = "the webhook's configuration is missing, as during an uninstall, so the webhook sees no new pods; to \
                       keep kuik, run helm rollback or helm upgrade";
        warnings.push(missing.to_owned());
    }
    let is_down =
        |deployment: &Workload| deployment.metadata.label(COMPONENT) == Some(WEBHOOK) && !deployment.has_ready_pod();
    let lacks_webhook = is_unregistered || deployments.iter().any(is_down);
    Problems {
        warnings,
        is_bypassed: lacks_webhook && !is_mirror(&kubectl, installation).await,
    }
}

/// Returns the custom resources that the controllers need and the API server lacks. Every user may ask for that list.
async fn missing_definitions(kubectl: &Kubectl) -> Vec<&'static str> {
    let served = match kubectl.run(None, &["get", "--raw=/apis/kuik.enix.io/v1alpha1"]).await {
        Ok(served) => served,
        Err(error) if error.reason() == Some(ApiReason::NotFound) => String::new(),
        Err(_) => return Vec::new(),
    };
    let is_missing = |name: &&str| !served.contains(&format!("\"{name}\""));
    ["cachedimages", "repositories"]
        .into_iter()
        .filter(is_missing)
        .collect()
}

async fn is_mirror(kubectl: &Kubectl, installation: &Installation) -> bool {
    let proxies = timeout(TIMEOUT, find_daemon_set(kubectl, installation)).await;
    matches!(proxies, Ok(Ok(Some(proxies))) if proxies.metadata.port(ANNOTATION_ADMIN_PORT).is_some())
}

fn without_pods(deployment: &Workload) -> Option<String> {
    if deployment.has_ready_pod() {
        return None;
    }
    let (component, namespace) = (deployment.metadata.label(COMPONENT)?, &deployment.metadata.namespace);
    let problem = match component {
        WEBHOOK => "no pod of the webhook is ready, so the webhook sees no new pods",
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
                .ends_with("new pods: kubectl get pods --namespace kuik")
        );
        assert!(warning("controllers", json!({})).is_some());
    }
}
