//! Checks before a drill that the caller may make all its changes, and may undo them.

use std::collections::BTreeSet;

use daemon::runtime::Failure;
use drill::plan::Step;
use futures::{StreamExt, TryStreamExt, stream};
use serde_json::{Value, json};

use super::release::Release;
use crate::target::kubectl::Kubectl;

/// Number of `kubectl` processes at once.
const CONCURRENT_MAX: usize = 4;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Permission<'a> {
    /// Empty for the whole cluster.
    namespace: &'a str,
    /// The resource as in `pods/log` or `statefulsets.apps`.
    resource: &'static str,
    verb: &'static str,
}

/// # Errors
/// With all permissions that are missing.
pub(super) async fn check(
    kubectl: &Kubectl,
    release: &Release,
    pod_namespace: Option<&str>,
    optional: &[Step],
) -> Result<(), Failure> {
    let reviews = stream::iter(needed(release, pod_namespace, optional)).map(|permission| permission.review(kubectl));
    let missing: Vec<Option<String>> = reviews.buffered(CONCURRENT_MAX).try_collect().await?;
    let missing: Vec<String> = missing.into_iter().flatten().collect();
    if missing.is_empty() {
        Ok(())
    } else {
        Err(Failure::failed(format!(
            "the drill needs permissions that you lack: {}",
            missing.join("; ")
        )))
    }
}

fn needed<'a>(release: &'a Release, pod_namespace: Option<&'a str>, optional: &[Step]) -> BTreeSet<Permission<'a>> {
    let (own, of_proxies) = (release.namespace.as_str(), release.proxy_namespace.as_str());
    let mut needs: Vec<(&str, &str, &[&str])> = vec![
        (own, "pods", &["get", "list", "delete"]),
        (own, "pods/portforward", &["create"]),
        (own, "configmaps", &["get", "create", "patch", "delete"]),
        (of_proxies, "pods", &["get", "list", "create", "delete"]),
        (of_proxies, "pods/log", &["get"]),
    ];
    if let Some(namespace) = pod_namespace {
        needs.push((namespace, "pods", &["get", "list", "create", "delete"]));
        needs.push((namespace, "configmaps", &["create", "delete"]));
    }
    for step in optional {
        needs.extend_from_slice(&match step {
            Step::Network => vec![(own, "networkpolicies.networking.k8s.io", &["create", "delete"][..])],
            Step::Drain => vec![
                ("", "nodes", &["get", "patch"][..]),
                ("", "pods", &["list"]),
                (own, "pods/eviction", &["create"]),
            ],
            Step::Scale => vec![
                (own, "statefulsets.apps", &["patch"][..]),
                (own, "persistentvolumeclaims", &["get", "delete"]),
            ],
            _ => vec![(own, "persistentvolumeclaims", &["get", "delete"][..])],
        });
    }
    let of_need = |(namespace, resource, verbs): (&'a str, &'static str, &'static [&'static str])| {
        verbs.iter().map(move |verb| Permission {
            namespace,
            resource,
            verb,
        })
    };
    needs.into_iter().flat_map(of_need).collect()
}

impl Permission<'_> {
    /// Returns the permission in words if the caller lacks it.
    async fn review(self, kubectl: &Kubectl) -> Result<Option<String>, Failure> {
        let Self {
            namespace,
            resource: name,
            verb,
        } = self;
        let (resource, subresource) = name.split_once('/').unwrap_or((name, ""));
        let (resource, group) = resource.split_once('.').unwrap_or((resource, ""));
        let review = json!({
            "apiVersion": "authorization.k8s.io/v1",
            "kind": "SelfSubjectAccessReview",
            "spec": {"resourceAttributes": {
                "namespace": namespace, "verb": verb, "group": group, "resource": resource, "subresource": subresource,
            }},
        });
        let is_allowed = kubectl.create::<Value>(&review).await?["status"]["allowed"] == true;
        Ok((!is_allowed).then(|| match namespace {
            "" => format!("{verb} {name} in the whole cluster"),
            _ => format!("{verb} {name} in {namespace}"),
        }))
    }
}
