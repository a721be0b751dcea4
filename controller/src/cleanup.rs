//! Cleanup before an uninstall: removes everything that would break without kuik, and reports what it could not do.
//!
//! Each step has its own timeout, and the cleanup continues if a step fails: reporting leftovers is better than an
//! uninstall that hangs. Only the first step must succeed: while the webhook is still called, it would rewrite pods
//! again.

mod each;
mod pods;
mod warning;

use std::collections::BTreeSet;
use std::time::Duration;

use k8s_openapi::api::admissionregistration::v1::MutatingWebhookConfiguration;
use k8s_openapi::api::apps::v1::Deployment;
use k8s_openapi::api::coordination::v1::Lease;
use k8s_openapi::api::core::v1::{ObjectReference, Pod, Secret};
use kube::api::DeleteParams;
use kube::{Api, Client, Resource};
use serde::de::DeserializeOwned;
use tokio::time::timeout;

use crate::config::{Certificates, Config, ExtendedConfig, Install};
use crate::crd::{CachedImage, FINALIZER_CACHED_IMAGE_V1, FINALIZER_REPOSITORY_V1, Repository};
use crate::kubernetes::events::{Events, Notice};
use crate::kubernetes::node::{self, Node};
use crate::kubernetes::pod::Proxies;
use crate::kubernetes::tainted_node::TaintedNode;
use crate::pki::secret_names;
use each::{for_each, release, retry_on_conflict};

pub use warning::warn_before_cleanup;

/// Timeout of one API call.
const CALL_DEADLINE: Duration = Duration::from_secs(10);
/// How long to wait for the controllers to stop. They release their lease within seconds, and are killed after ten.
const STOP_DEADLINE: Duration = Duration::from_secs(20);
/// Timeout for all pods and nodes of a large cluster, a few at a time. All steps together take ten seconds less than the two
/// minutes of an uninstall hook, because its container needs some time to start.
const PODS_DEADLINE: Duration = Duration::from_secs(35);
/// Timeout for all CachedImages, all Repositories, or all secrets.
const OBJECTS_DEADLINE: Duration = Duration::from_secs(10);
/// How often to check whether the controllers have stopped.
const POLL: Duration = Duration::from_millis(500);
/// Maximum number of failures that are listed; the others are only counted.
const FAILURES_MAX: usize = 50;
/// Maximum number of pods of one kind that the event names. The command's output names all running pods.
const RUNNING_NAMED_MAX: usize = 10;

/// Why a step of the cleanup failed.
#[derive(Debug, thiserror::Error)]
pub enum CleanupError {
    /// The API server refused the request or did not respond.
    #[error("API server request failed")]
    Api(#[from] kube::Error),
    /// The step timed out.
    #[error("timed out")]
    Deadline,
}

/// The result of the cleanup: what happened to pods, and what is left to do by hand.
#[derive(Debug, Default)]
pub struct CleanupReport {
    /// Running pods that still name an image through the proxy. They keep running, but must be recreated to start on
    /// another node.
    pub running: BTreeSet<String>,
    /// Pods whose original images were restored.
    pub restored: BTreeSet<String>,
    /// Failed steps with their errors: at most fifty entries.
    pub failures: Vec<String>,
    /// Number of all failures.
    pub n_failures: usize,
}

impl CleanupReport {
    fn note(&mut self, what: &str, error: &CleanupError) {
        let error = daemon::runtime::one_line(error);
        tracing::warn!(what, error, "cleanup step failed, continuing");
        self.add_failure(format!("{what}: {error}"));
    }

    fn note_refused(&mut self, pods: &BTreeSet<String>) {
        let named: Vec<&str> = pods.iter().take(RUNNING_NAMED_MAX).map(String::as_str).collect();
        if !named.is_empty() {
            self.add_failure(format!(
                "{} pods keep their rewritten images and will not start, because kuik has refused an image as recalled; \
                 give their workloads a good image, then recreate the pods: {}",
                pods.len(),
                named.join(", ")
            ));
        }
    }

    fn add_failure(&mut self, failure: String) {
        self.n_failures += 1;
        if self.failures.len() < FAILURES_MAX {
            self.failures.push(failure);
        }
    }

    fn step(&mut self, what: &str, done: Result<(), CleanupError>) {
        if let Err(error) = done {
            self.note(what, &error);
        }
    }
}

/// Cleans up after an install.
///
/// # Errors
/// [`CleanupError`] if the webhook configuration still exists.
pub async fn clean_up(client: &Client, config: &Config) -> Result<CleanupReport, CleanupError> {
    clean_up_extended(client, &config.clone().into()).await
}

/// Does the same as [`clean_up`], and removes the startup taint from all nodes.
///
/// # Errors
/// As [`clean_up`].
pub async fn clean_up_extended(client: &Client, config: &ExtendedConfig) -> Result<CleanupReport, CleanupError> {
    let (taint, config) = (config.startup_taint.key.as_deref(), &config.config);
    let install = &config.install;
    delete_webhooks(&Api::all(client.clone()), install).await?;
    let mut result = CleanupReport::default();
    let controllers = install.name("controllers");
    let deployments: Api<Deployment> = Api::namespaced(client.clone(), &install.namespace);
    let stopped = in_time(STOP_DEADLINE, stop(&deployments, &controllers)).await;
    result.step("stop the controllers", stopped);
    let proxies = Proxies::of(config);
    let (mut needing_proxy, mut refused) = (BTreeSet::new(), BTreeSet::new());
    let restoring = pods::restore_images(client, &proxies, &mut result, (&mut needing_proxy, &mut refused));
    let (restored, untainted) = tokio::join!(
        in_time(PODS_DEADLINE, restoring),
        in_time(PODS_DEADLINE, untaint_all(client, taint)),
    );
    result.step("remove the startup taint from all nodes", untainted);
    result.step("restore the original images of all pods", restored);
    result.note_refused(&refused);
    release_all::<CachedImage>(client, FINALIZER_CACHED_IMAGE_V1, &mut result).await;
    release_all::<Repository>(client, FINALIZER_REPOSITORY_V1, &mut result).await;
    if config.certificates == Certificates::Own {
        let deleted = in_time(OBJECTS_DEADLINE, delete_secrets(client, install)).await;
        result.step("delete the certificate secrets", deleted);
    }
    let pods: Api<Pod> = Api::namespaced(client.clone(), &install.namespace);
    let leases: Api<Lease> = Api::namespaced(client.clone(), &install.namespace);
    let test = install.name("test");
    let (test, lease) = tokio::join!(
        in_time(CALL_DEADLINE, delete(&pods, &test)),
        in_time(CALL_DEADLINE, delete(&leases, &controllers)),
    );
    result.step("delete the pod of helm test", test.map(drop));
    result.step("delete the lease", lease.map(drop));
    write_event(client, install, &summary(&result, &needing_proxy)).await;
    Ok(result)
}

/// Returns whether a webhook configuration existed.
async fn delete_webhooks(
    webhooks: &Api<MutatingWebhookConfiguration>,
    install: &Install,
) -> Result<bool, CleanupError> {
    let mut existed = false;
    for name in install.webhook_configurations() {
        existed |= in_time(CALL_DEADLINE, delete(webhooks, &name)).await?;
    }
    Ok(existed)
}

/// Reports the result as an event, which usually stays for an hour. The command's own output is deleted with its job.
async fn write_event(client: &Client, install: &Install, notice: &Notice) {
    let about = ObjectReference {
        api_version: Some("apps/v1".to_owned()),
        kind: Some("Deployment".to_owned()),
        namespace: Some(install.namespace.clone()),
        name: Some(install.name("controllers")),
        ..ObjectReference::default()
    };
    Events::new(client.clone()).write(&about, "CleaningUp", notice).await;
}

/// Names the pods in `needing_proxy` first, because they fail at their next restart.
fn summary(result: &CleanupReport, needing_proxy: &BTreeSet<String>) -> Notice {
    let mut parts = vec![format!(
        "{} pods got their original images restored",
        result.restored.len()
    )];
    if !result.running.is_empty() {
        let running: Vec<&str> = needing_proxy
            .iter()
            .chain(result.running.difference(needing_proxy))
            .take(RUNNING_NAMED_MAX)
            .map(String::as_str)
            .collect();
        parts.push(format!(
            "{} pods still run from images named through the proxy; make sure that the registries have these images, then recreate the pods: {}",
            result.running.len(),
            running.join(", ")
        ));
    }
    if result.n_failures == 0 {
        return Notice::normal("CleanedUp", parts.join("; "));
    }
    parts.insert(
        0,
        format!("{} steps failed: {}", result.n_failures, result.failures.join(", ")),
    );
    Notice::warning("CleanupFailed", parts.join("; "))
}

async fn in_time<T>(
    deadline: Duration,
    step: impl Future<Output = Result<T, CleanupError>>,
) -> Result<T, CleanupError> {
    timeout(deadline, step).await.unwrap_or(Err(CleanupError::Deadline))
}

/// Returns whether the object existed.
async fn delete<K>(api: &Api<K>, name: &str) -> Result<bool, CleanupError>
where
    K: Resource + Clone + DeserializeOwned + std::fmt::Debug,
{
    match api.delete(name, &DeleteParams::background()).await {
        Err(kube::Error::Api(status)) if status.is_not_found() => Ok(false),
        deleted => Ok(deleted.map(|_| true)?),
    }
}

/// Deletes all certificate secrets that it can, and returns the first error.
async fn delete_secrets(client: &Client, install: &Install) -> Result<(), CleanupError> {
    let deleting = secret_names(install).into_iter().map(|(namespace, name)| async move {
        let secrets: Api<Secret> = Api::namespaced(client.clone(), &namespace);
        delete(&secrets, &name).await.map(drop)
    });
    futures::future::join_all(deleting).await.into_iter().collect()
}

/// Deletes the controllers, and waits until none is left that would recreate what the cleanup deletes.
async fn stop(deployments: &Api<Deployment>, name: &str) -> Result<(), CleanupError> {
    match deployments.delete(name, &DeleteParams::foreground()).await {
        Err(kube::Error::Api(status)) if status.is_not_found() => return Ok(()),
        deleted => drop(deleted?),
    }
    while deployments.get_opt(name).await?.is_some() {
        tokio::time::sleep(POLL).await;
    }
    Ok(())
}

/// Removes the taint from all nodes that it can, and returns the last error.
async fn untaint_all(client: &Client, key: Option<&str>) -> Result<(), CleanupError> {
    let Some(key) = key else { return Ok(()) };
    let nodes: Api<Node> = Api::all_with(client.clone(), &node::resource());
    let untaint = async |node: Node| match TaintedNode::of(&node, key) {
        Some(node) => node.untaint(client).await,
        None => Ok(()),
    };
    let mut failure = None;
    let act = async |node: Node| retry_on_conflict(&nodes, node, untaint).await;
    for_each(&nodes, act, |_, result| failure = result.err().or(failure.take())).await?;
    failure.map_or(Ok(()), Err)
}

/// Removes v1's finalizer from all objects of a kind.
async fn release_all<K>(client: &Client, finalizer: &str, result: &mut CleanupReport)
where
    K: Resource<DynamicType = ()> + Clone + DeserializeOwned + std::fmt::Debug,
{
    let kind = K::kind(&());
    let api: Api<K> = Api::all(client.clone());
    let act =
        async |object: K| retry_on_conflict(&api, object, async |object| release(&api, object, finalizer).await).await;
    let report = |name: String, released: Result<Option<K>, CleanupError>| {
        if let Err(error) = released {
            result.note(&format!("finalizer of {kind} {name}"), &error);
        }
    };
    let done = in_time(OBJECTS_DEADLINE, for_each(&api, act, report)).await;
    result.step(&format!("finalizers of all {kind} objects"), done);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn summary_starts_with_failures_and_names_remaining_pods() {
        let mut result = CleanupReport::default();
        result.restored.insert("n/waits".to_owned());
        result.running.extend((0..20).map(|n| format!("n/runs-{n:02}")));
        let needing_proxy = BTreeSet::from(["n/runs-19".to_owned()]);
        let notice = summary(&result, &needing_proxy);
        assert!(!notice.warning && notice.reason == "CleanedUp");
        assert!(notice.text.contains("1 pods got") && notice.text.contains("20 pods still run"));
        assert!(notice.text.contains(": n/runs-19, n/runs-00") && notice.text.ends_with("n/runs-08"));
        for n in 0..2 * FAILURES_MAX {
            result.note(&format!("pod n/{n}"), &CleanupError::Deadline);
        }
        let notice = summary(&result, &needing_proxy);
        assert!(notice.warning && notice.reason == "CleanupFailed");
        assert!(notice.text.starts_with("100 steps failed: pod n/0: timed out, "));
        assert_eq!(result.failures.len(), FAILURES_MAX);
    }
}
