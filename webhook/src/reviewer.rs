//! Collects the input of [`rewrite`], and applies its decisions.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use json_patch::Patch;
use proto::pod::ANNOTATION_FALLBACK;
use serde_json::value::RawValue;
use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};

use crate::cache_nodes::CacheNodes;
use crate::image_policies::ImagePolicies;
use crate::loops::{Loops, OwnedPod};
use crate::metrics::{Metrics, Outcome};
use crate::not_rewritten::NotRewritten;
use crate::policy::may_fall_back;
use crate::policy_file::CurrentPolicy;
use crate::prefetched::Prefetched;
use crate::proxy_coverage::ProxyCoverage;
use crate::review::PodRequest;
use crate::rewrite::{self, Admissions, Decision, Operation, Rewriting, Rules, Subject};
use crate::scope::Scope;

/// Timeout of one review. API servers wait for a webhook at least two seconds.
pub(crate) const REVIEW_DEADLINE: Duration = Duration::from_millis(1700);

/// Part of the timeout that is reserved after the query to the cache nodes, to report that they did not answer.
const DECISION_TIME: Duration = Duration::from_millis(100);

/// Reviews pods.
pub(crate) struct Reviewer {
    /// The rules about what is not rewritten.
    pub policy: CurrentPolicy,
    /// The port of the proxies on every node.
    pub proxy_port: u16,
    /// The namespaces of kuik itself.
    pub own_namespaces: Vec<String>,
    /// On which nodes a proxy is ready.
    pub proxies: watch::Receiver<ProxyCoverage>,
    /// The client of the cache nodes.
    pub cache_nodes: Arc<CacheNodes>,
    /// The images that need no cache node; `None` without prefetching.
    pub prefetched: Option<watch::Receiver<Prefetched>>,
    /// Tries rewritten images with other admission policies.
    pub image_policies: ImagePolicies,
    /// Counts the pods that owners recreate.
    pub loops: Mutex<Loops>,
    /// The metrics of the webhook.
    pub metrics: Metrics,
}

impl Reviewer {
    /// Returns the patch for the images in `scope`, by `deadline`. If anything goes wrong, the patch is empty.
    pub(crate) async fn review(&self, pod_request: Option<PodRequest>, scope: Scope, deadline: Instant) -> Patch {
        let began = Instant::now();
        let (outcome, patch) = match pod_request {
            None => (Outcome::Untouched, Patch::default()),
            Some(pod_request) => {
                let reviewed = timeout_at(deadline, self.review_pod(pod_request, scope, deadline)).await;
                reviewed.unwrap_or((Outcome::LetThrough, Patch::default()))
            }
        };
        self.metrics.reviewed(outcome, began.elapsed());
        patch
    }

    async fn review_pod(&self, pod_request: PodRequest, scope: Scope, deadline: Instant) -> (Outcome, Patch) {
        let Some(policy) = self.policy.borrow().clone() else {
            return (Outcome::LetThrough, Patch::default());
        };
        let PodRequest {
            namespace,
            pod,
            operation,
            dry_run,
            object,
        } = pod_request;
        if ImagePolicies::is_trial(&pod, dry_run) {
            return (Outcome::Untouched, Patch::default());
        }
        if scope == Scope::Fallback {
            if !dry_run || !may_fall_back(&pod, &namespace, &self.own_namespaces) {
                return (Outcome::Untouched, Patch::default());
            }
        } else if let Some(why) = policy.skip_reason(&pod, &namespace, &self.own_namespaces) {
            tracing::debug!(namespace, pod = pod.metadata.name, ?why, "pod skipped");
            return (Outcome::Untouched, Patch::default());
        }
        let scope = match scope {
            Scope::Whole => policy.scope(&pod, &namespace),
            Scope::BehindProxy | Scope::Fallback => scope,
        };
        let owned_pod = OwnedPod::of(&pod, &namespace);
        let excluded = match scope {
            Scope::Whole | Scope::Fallback => policy
                .pod_exclusion(&pod)
                .or_else(|| self.excluded_for_loop(owned_pod.as_ref())),
            Scope::BehindProxy => None,
        };
        let mut subject = Subject {
            pod,
            operation,
            scope,
            excluded,
        };
        let rules = Rules {
            policy,
            proxy_port: self.proxy_port,
            proxies: *self.proxies.borrow(),
        };
        let admissions = self.admissions(&namespace, &subject, &rules, deadline).await;
        let mut rewriting = rewrite::rewrite(&subject, &rules, &admissions);
        let refusal = self
            .policy_refusal(&namespace, &subject, &object, &rewriting, deadline)
            .await;
        if refusal.is_some() {
            subject.excluded = refusal;
            rewriting = rewrite::rewrite(&subject, &rules, &admissions);
        }
        if !dry_run {
            self.record(&subject, &rewriting, owned_pod);
        }
        tracing::debug!(namespace, pod = subject.pod.metadata.name, decisions = ?rewriting.decisions, "pod reviewed");
        let outcome = if rewriting.patch.0.is_empty() {
            Outcome::Unchanged
        } else {
            Outcome::Patched
        };
        (outcome, rewriting.patch)
    }

    async fn admissions(&self, namespace: &str, subject: &Subject, rules: &Rules, deadline: Instant) -> Admissions {
        let references = rewrite::references(subject, rules);
        if references.is_empty() {
            return Admissions::Answered(BTreeMap::new());
        }
        if !rules.proxies.are_there() {
            return Admissions::Withheld(NotRewritten::NoProxy);
        }
        let answers = self
            .cache_nodes
            .admit(namespace, references.clone(), deadline - DECISION_TIME);
        let mut answers = answers.await.unwrap_or_default();
        // Only after a direct pull has failed: the pod's node may lack the image, and its proxy may lack credentials.
        if let Some(prefetched) = &self.prefetched
            && subject.pod.annotation(ANNOTATION_FALLBACK).is_some()
        {
            prefetched.borrow().admit(&references, &mut answers);
        }
        if answers.is_empty() {
            Admissions::Withheld(NotRewritten::TierSilent)
        } else {
            Admissions::Answered(answers)
        }
    }

    /// Returns the refusal if another admission policy would refuse the rewritten pod.
    async fn policy_refusal(
        &self,
        namespace: &str,
        subject: &Subject,
        object: &RawValue,
        rewriting: &Rewriting,
        deadline: Instant,
    ) -> Option<NotRewritten> {
        let images = rewritten_names(subject, rewriting);
        if images.is_empty() {
            return None;
        }
        if !matches!(subject.operation, Operation::Create) {
            return self.image_policies.refusal_in(namespace).map(NotRewritten::ImagePolicy);
        }
        let (patch, deadline) = (&rewriting.patch, deadline - DECISION_TIME);
        let refusal = self.image_policies.refusal(namespace, object, images, patch, deadline);
        refusal.await.map(NotRewritten::ImagePolicy)
    }

    fn excluded_for_loop(&self, owned_pod: Option<&OwnedPod>) -> Option<NotRewritten> {
        let owned_pod = owned_pod?;
        let loops = self.loops.lock().unwrap_or_else(PoisonError::into_inner);
        let excluded = loops.is_excluded(owned_pod, Instant::now());
        excluded.then(|| NotRewritten::Loop(owned_pod.owner().to_owned()))
    }

    fn record(&self, subject: &Subject, rewriting: &Rewriting, owned_pod: Option<OwnedPod>) {
        for decision in &rewriting.decisions {
            self.metrics.decided(decision);
        }
        let created = matches!(subject.operation, Operation::Create);
        let rewritten = rewriting.decisions.contains(&Decision::Rewritten);
        let Some(owned_pod) = owned_pod.filter(|_pod| created && rewritten) else {
            return;
        };
        let owner = owned_pod.owner().to_owned();
        let mut loops = self.loops.lock().unwrap_or_else(PoisonError::into_inner);
        if loops.record(owned_pod, Instant::now()) {
            drop(loops);
            self.metrics.loop_found();
            tracing::warn!(
                owner,
                "owner keeps recreating a pod, not rewriting its images for an hour"
            );
        }
    }
}

/// Returns the names of the rewritten images, as their user wrote them.
fn rewritten_names(subject: &Subject, rewriting: &Rewriting) -> BTreeSet<String> {
    let images = subject.pod.images().into_iter().zip(&rewriting.decisions);
    let rewritten = images.filter(|(_, decision)| **decision == Decision::Rewritten);
    rewritten
        .map(|(pod_image, _)| name_of(pod_image.image).to_owned())
        .collect()
}

/// Returns the name of an image without its tag and digest.
fn name_of(image: &str) -> &str {
    let name = image.split('@').next().unwrap_or(image);
    let last = name.rfind('/').map_or(0, |slash| slash + 1);
    name[last..].find(':').map_or(name, |colon| &name[..last + colon])
}

/// The reviewer, shared by all connections.
pub(crate) type SharedReviewer = Arc<Reviewer>;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn image_name_has_neither_tag_nor_digest() {
        for (image, name) in [
            ("nginx", "nginx"),
            ("nginx:1.27@sha256:aa", "nginx"),
            ("reg.io:5000/team/app:1", "reg.io:5000/team/app"),
            ("reg.io:5000/team/app", "reg.io:5000/team/app"),
        ] {
            assert_eq!(name_of(image), name);
        }
    }
}
