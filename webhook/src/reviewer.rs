//! Collects the input of [`rewrite`], and applies its decisions.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use json_patch::Patch;
use k8s_openapi::jiff::Timestamp;
use oci::rewritten::split;
use proto::pod::ANNOTATION_FALLBACK;
use serde_json::value::RawValue;
use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};

use crate::cache_nodes::CacheNodes;
use crate::loops::{Deletion, Loops, OwnedPod};
use crate::metrics::{Metrics, Outcome};
use crate::not_rewritten::NotRewritten;
use crate::policy::may_fall_back;
use crate::policy_file::CurrentPolicy;
use crate::prefetched::Prefetched;
use crate::proxy_coverage::ProxyCoverage;
use crate::review::{DeletedPod, PodRequest};
use crate::rewrite::{self, Admissions, Decision, Operation, Rewriting, Rules, Subject};
use crate::scope::Scope;
use crate::trials::{Trial, Trials, is_trial};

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
    /// Tries rewritten pods with the other admission rules.
    pub trials: Trials,
    /// Counts the pods that owners replace.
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
        if is_trial(&pod, dry_run) {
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
        let excluded = match scope {
            Scope::Whole | Scope::Fallback => policy
                .pod_exclusion(&pod)
                .or_else(|| self.excluded_for_loop(&OwnedPod::of(&pod, &namespace)?)),
            Scope::BehindProxy => None,
        };
        let subject = Subject {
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
        let rewrite = |subject: &Subject| rewrite::rewrite(subject, &rules, &admissions);
        let rewriting = self.tried(&namespace, &subject, &object, rewrite, deadline).await;
        if !dry_run {
            rewriting
                .decisions
                .iter()
                .for_each(|decision| self.metrics.decided(decision));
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

    /// Returns the result of `rewrite` if it passes a trial. Otherwise the pod keeps its original images.
    async fn tried(
        &self,
        namespace: &str,
        subject: &Subject,
        object: &RawValue,
        rewrite: impl Fn(&Subject) -> Rewriting,
        deadline: Instant,
    ) -> Rewriting {
        let rewritten = rewrite(subject);
        if !rewritten.decisions.contains(&Decision::Rewritten) {
            return rewritten;
        }
        let left_alone = |objection| {
            rewrite(&Subject {
                excluded: Some(NotRewritten::ImagePolicy(objection)),
                ..subject.clone()
            })
        };
        let original = left_alone(String::new());
        let Some(trial) = Trial::new(namespace, subject, object, [&original.patch, &rewritten.patch]) else {
            return original;
        };
        // Such an update changes no image. With the original images, it would restart the containers.
        if matches!(&subject.operation, Operation::Update { old } if trial.keeps_images_of(old)) {
            return rewritten;
        }
        let objection = self.trials.objection(trial, deadline - DECISION_TIME).await;
        objection.map_or(rewritten, left_alone)
    }

    fn excluded_for_loop(&self, owned_pod: &OwnedPod) -> Option<NotRewritten> {
        let loops = self.loops.lock().unwrap_or_else(PoisonError::into_inner);
        let excluded = loops.is_excluded(owned_pod, Timestamp::now());
        excluded.then(|| NotRewritten::Loop(owned_pod.owner().to_owned()))
    }

    /// Counts the deletion of an unfinished pod, if the pod is rewritten and its owner may be in a loop.
    pub(crate) fn note_deletion(&self, deleted: &DeletedPod) {
        let is_behind_proxy = |image| split(image).is_some_and(|(port, _)| port == self.proxy_port);
        let is_rewritten = deleted.pod.images().iter().any(|image| is_behind_proxy(image.image));
        let (true, Some(owned_pod)) = (is_rewritten, OwnedPod::of(&deleted.pod, &deleted.namespace)) else {
            return;
        };
        let owner = owned_pod.owner().to_owned();
        let deletion = Deletion {
            created_at: deleted.created_at,
            at: Timestamp::now(),
        };
        let mut loops = self.loops.lock().unwrap_or_else(PoisonError::into_inner);
        if loops.record(owned_pod, deletion) {
            drop(loops);
            self.metrics.loop_found();
            tracing::warn!(
                owner,
                "owner keeps recreating a pod, not rewriting its images for an hour"
            );
        }
    }
}

/// The reviewer, shared by all connections.
pub(crate) type SharedReviewer = Arc<Reviewer>;
