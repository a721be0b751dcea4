//! The rules about which pods and images are not rewritten: kube-image-keeper v1's settings, and some that were added
//! since.

use std::collections::BTreeSet;

use daemon::config_file::{self, Mistake};
use oci::ImageReference;
use proto::pod::{ANNOTATION_FALLBACK, LABEL_CACHING_POLICY};
use regex::{Regex, RegexBuilder};
use serde::Deserialize;

use crate::not_rewritten::{NotRewritten, SkipReason};
use crate::pod::{OwnerReference, Pod, PodImage};
use crate::scope::Scope;

/// Owners whose operators compare pods with their own template, and recreate them when an image differs.
pub const SKIP_OWNERS_DEFAULT: [&str; 4] = [
    "postgresql.cnpg.io/Cluster",
    "nifi.konpyutaika.com/NifiCluster",
    "nifi.orange.com/NifiCluster",
    "kafka.banzaicloud.io/KafkaCluster",
];
/// Labels that identify the pods of such operators, even if the pods have none of these owners.
pub const SKIP_LABELS_DEFAULT: [&str; 1] = ["cnpg.io/podRole"];
/// Pods of the system must not wait for the webhook.
const SYSTEM_NAMESPACE: &str = "kube-system";
/// Annotation of the API server's mirror of a static pod.
const MIRROR_ANNOTATION: &str = "kubernetes.io/config.mirror";
/// Label that EKS puts on pods for Fargate, which runs no DaemonSets.
const FARGATE_LABEL: &str = "eks.amazonaws.com/fargate-profile";
/// Key of the taint of virtual nodes, which run no DaemonSets either.
const VIRTUAL_NODE_TAINT: &str = "virtual-kubelet.io/provider";
/// Priority class of pods that their node cannot do without, such as those of its network.
const NODE_CRITICAL_CLASS: &str = "system-node-critical";
/// Maximum memory of a compiled pattern; one that needs more is a mistake.
const PATTERN_BYTES_MAX: usize = 1 << 20;

/// A checked policy.
#[derive(Debug, Clone)]
pub struct Policy {
    ignored_namespaces: BTreeSet<String>,
    ignored_images: Vec<Regex>,
    /// Whether `accepted_images` is empty in the file. False if it has patterns, even if all of them are invalid.
    accepts_all: bool,
    accepted_images: Vec<Regex>,
    ignore_pull_policy_always: bool,
    skip_owners: Vec<String>,
    skip_labels: Vec<String>,
}

/// Reasons why a policy cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum PolicyError {
    /// The text is not TOML, or has an unknown key or a value of the wrong type.
    #[error("policy {0}")]
    Parse(Mistake),
    /// A pattern is not a valid regular expression.
    #[error("policy key {key}: pattern {pattern:?}")]
    Pattern {
        /// The key of the list, such as `ignored_images`.
        key: &'static str,
        /// The pattern as it is in the file.
        pattern: String,
        /// The reason why the pattern is invalid.
        source: Box<regex::Error>,
    },
}

#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields)]
struct RawPolicy {
    /// The namespaces whose pods are not rewritten.
    /// Chart: `controllers.webhook.ignoredNamespaces`, `fallbackNamespaces`.
    #[serde(default)]
    ignored_namespaces: BTreeSet<String>,
    /// Images that match one of these regular expressions are not rewritten.
    /// Chart: `controllers.webhook.ignoredImages`.
    #[serde(default)]
    ignored_images: Vec<String>,
    /// If this list is not empty, only images that match one of these regular expressions are rewritten.
    /// Chart: `controllers.webhook.acceptedImages`.
    #[serde(default)]
    accepted_images: Vec<String>,
    /// Does not rewrite an image if its pull policy is `Always`, or if it has no pull policy and the tag `latest`.
    /// Chart: `controllers.webhook.ignorePullPolicyAlways`.
    #[serde(default)]
    ignore_pull_policy_always: bool,
    /// A pod is not rewritten if its owner is of one of these kinds. Write each kind as `group/Kind`.
    /// Default: `["postgresql.cnpg.io/Cluster", "nifi.konpyutaika.com/NifiCluster", "nifi.orange.com/NifiCluster",
    /// "kafka.banzaicloud.io/KafkaCluster"]`. Chart: `controllers.webhook.skipOwners`.
    skip_owners: Option<Vec<String>>,
    /// A pod is not rewritten if it has one of these labels. Write each label as `KEY` or `KEY=VALUE`.
    /// Default: `["cnpg.io/podRole"]`. Chart: `controllers.webhook.skipLabels`.
    skip_labels: Option<Vec<String>>,
}

impl Default for Policy {
    fn default() -> Self {
        RawPolicy::default().check().0
    }
}

impl Policy {
    /// Parses the text of a policy file.
    ///
    /// # Errors
    /// [`PolicyError`], which names line, key and pattern.
    pub fn parse(text: &str) -> Result<Self, PolicyError> {
        let raw: RawPolicy = config_file::parse(text).map_err(PolicyError::Parse)?;
        let (policy, errors) = raw.check();
        errors.into_iter().next().map_or(Ok(policy), Err)
    }

    /// Parses the text, skipping invalid patterns. Returns the policy, and the errors of the skipped patterns.
    ///
    /// # Errors
    /// [`PolicyError::Parse`], which names the line.
    pub fn parse_in_part(text: &str) -> Result<(Self, Vec<PolicyError>), PolicyError> {
        let raw: RawPolicy = config_file::parse(text).map_err(PolicyError::Parse)?;
        Ok(raw.check())
    }

    /// Returns why a pod is skipped completely; `own_namespaces` are those of kuik.
    ///
    /// A client that may create pods there, or in the system's namespace, can read every Secret anyway; and these pods
    /// must not wait for the webhook.
    pub fn skip_reason(&self, pod: &Pod, namespace: &str, own_namespaces: &[String]) -> Option<SkipReason> {
        let own = own_namespaces.iter().any(|own| own == namespace);
        if own || namespace == SYSTEM_NAMESPACE {
            return Some(SkipReason::Namespace);
        }
        why_never_started(pod)
    }

    /// Returns which images of this pod are checked. Opting out must not open other namespaces' private images, so
    /// images that already name the proxy are still checked.
    pub fn scope(&self, pod: &Pod, namespace: &str) -> Scope {
        if has_opted_out(pod) || self.ignored_namespaces.contains(namespace) {
            Scope::BehindProxy
        } else {
            Scope::Whole
        }
    }

    /// Returns why none of this pod's images is rewritten, if that is so.
    pub fn pod_exclusion(&self, pod: &Pod) -> Option<NotRewritten> {
        platform_without_proxy(pod)
            .map(NotRewritten::NoProxyThere)
            .or_else(|| is_node_service(pod).then_some(NotRewritten::NodeService))
            .or_else(|| self.operator_exclusion(pod))
    }

    fn operator_exclusion(&self, pod: &Pod) -> Option<NotRewritten> {
        let skipped = |name: &String| self.skip_owners.contains(name);
        let owner = pod
            .owners()
            .iter()
            .map(|owner| format!("{}/{}", owner.group(), owner.kind));
        let label = self.skip_labels.iter().find(|label| has_label(pod, label));
        let label = label.map(|label| format!("label {label}"));
        owner.into_iter().find(skipped).or(label).map(NotRewritten::Operator)
    }

    /// Returns why this image is not rewritten, if that is so; `original` is the reference that its user wrote.
    pub fn image_exclusion(
        &self,
        pod_image: &PodImage<'_>,
        original: &str,
        parsed: &ImageReference,
    ) -> Option<NotRewritten> {
        if pod_image.pull_policy == Some("Never") {
            return Some(NotRewritten::PullPolicyNever);
        }
        if self.ignore_pull_policy_always && is_pulled_always(pod_image.pull_policy, parsed) {
            return Some(NotRewritten::PullPolicyAlways);
        }
        if let Some(pattern) = self.ignored_images.iter().find(|pattern| pattern.is_match(original)) {
            return Some(NotRewritten::Ignored(pattern.as_str().to_owned()));
        }
        let accepted = |pattern: &Regex| pattern.is_match(original);
        let refused = !self.accepts_all && !self.accepted_images.iter().any(accepted);
        refused.then_some(NotRewritten::NotAccepted)
    }
}

/// Returns whether a pod that cannot pull is considered for a fallback to the cache. The webhook configuration selects
/// the namespaces.
pub(crate) fn may_fall_back(pod: &Pod, namespace: &str, own_namespaces: &[String]) -> bool {
    own_namespaces.iter().all(|own| own != namespace) && why_never_started(pod).is_none() && !has_opted_out(pod)
}

/// Returns why no kubelet starts containers from this object, if that is so.
fn why_never_started(pod: &Pod) -> Option<SkipReason> {
    if pod.annotation(MIRROR_ANNOTATION).is_some() {
        return Some(SkipReason::Mirror);
    }
    pod.metadata.deletion_timestamp.is_some().then_some(SkipReason::Ending)
}

fn has_opted_out(pod: &Pod) -> bool {
    let is_node = |owner: &OwnerReference| owner.kind == "Node" && owner.group().is_empty();
    pod.label(LABEL_CACHING_POLICY) == Some("ignore") || pod.owners().iter().any(is_node)
}

/// Returns the platform on which the pod asks to run, if the proxies' DaemonSet has no pods there.
fn platform_without_proxy(pod: &Pod) -> Option<&'static str> {
    let os = pod.spec.os.as_ref().map(|os| os.name.as_str());
    if os == Some("windows") || pod.node_selector("kubernetes.io/os") == Some("windows") {
        return Some("Windows");
    }
    if pod.label(FARGATE_LABEL).is_some() {
        return Some("Fargate");
    }
    let mut tolerations = pod.spec.tolerations.iter().flatten();
    let is_tolerated = tolerations.any(|toleration| toleration.key.as_deref() == Some(VIRTUAL_NODE_TAINT));
    (is_tolerated || pod.node_selector("type") == Some("virtual-kubelet")).then_some("virtual nodes")
}

/// Returns whether the pod may provide the network of its node. Until such a pod runs, the node's proxy can neither
/// resolve names nor reach a cache node, whereas the container runtime pulls over the host's network. Returns false
/// once the pod falls back to the cache: its direct pull has failed, so the proxy is worth a try.
fn is_node_service(pod: &Pod) -> bool {
    pod.spec.host_network == Some(true)
        && pod.spec.priority_class_name.as_deref() == Some(NODE_CRITICAL_CLASS)
        && pod.annotation(ANNOTATION_FALLBACK).is_none()
}

/// Returns whether the image is pulled at every start. As in Kubernetes, this is the default for the tag `latest`.
fn is_pulled_always(pull_policy: Option<&str>, image: &ImageReference) -> bool {
    match pull_policy {
        Some(policy) => policy == "Always",
        None => image.manifest().tag().is_some_and(|tag| tag.as_str() == "latest"),
    }
}

/// Returns whether the pod has `label`, which is `key` or `key=value`.
fn has_label(pod: &Pod, label: &str) -> bool {
    match label.split_once('=') {
        Some((key, value)) => pod.label(key) == Some(value),
        None => pod.label(label).is_some(),
    }
}

fn defaults(list: &[&str]) -> Vec<String> {
    list.iter().map(|&text| text.to_owned()).collect()
}

impl RawPolicy {
    /// Returns the policy with all valid patterns, and the errors of the invalid patterns.
    fn check(self) -> (Policy, Vec<PolicyError>) {
        let mut errors = Vec::new();
        let policy = Policy {
            ignored_namespaces: self.ignored_namespaces,
            ignored_images: patterns("ignored_images", self.ignored_images, &mut errors),
            accepts_all: self.accepted_images.is_empty(),
            accepted_images: patterns("accepted_images", self.accepted_images, &mut errors),
            ignore_pull_policy_always: self.ignore_pull_policy_always,
            skip_owners: self.skip_owners.unwrap_or_else(|| defaults(&SKIP_OWNERS_DEFAULT)),
            skip_labels: self.skip_labels.unwrap_or_else(|| defaults(&SKIP_LABELS_DEFAULT)),
        };
        (policy, errors)
    }
}

fn patterns(key: &'static str, texts: Vec<String>, errors: &mut Vec<PolicyError>) -> Vec<Regex> {
    let mut compiled = Vec::with_capacity(texts.len());
    for pattern in texts {
        match RegexBuilder::new(&pattern).size_limit(PATTERN_BYTES_MAX).build() {
            Ok(regex) => compiled.push(regex),
            Err(error) => errors.push(PolicyError::Pattern {
                key,
                pattern,
                source: Box::new(error),
            }),
        }
    }
    compiled
}

#[cfg(test)]
mod tests;
