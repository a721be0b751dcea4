//! Finds out whether the cluster's other admission policies accept the rewritten images of a pod.
//!
//! A policy that compares image names runs after all mutations. If it allows only `quay.io/`, it refuses
//! `localhost:7439/quay.io/...`, and the pod is never created. The only way to find out is a trial: the webhook creates
//! the rewritten pod in a dry run. If that is refused, the webhook also tries the original pod. If the original pod is
//! accepted, its images are not rewritten.
//!
//! The result applies to all pods of the namespace with images of the same names, and is renewed in the background. An
//! inconclusive trial keeps the previous result and is repeated soon. Without a previous result, images count as
//! accepted.

use std::collections::BTreeSet;
use std::num::NonZeroUsize;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use daemon::task::TaskSet;
use json_patch::Patch;
use kube::Client;
use kube::api::PostParams;
use kube::core::Request;
use lru::LruCache;
use proto::pod::LABEL_CACHING_POLICY;
use serde::Deserialize;
use serde_json::value::RawValue;
use serde_json::{Value, json};
use tokio::sync::{Semaphore, watch};
use tokio::time::{Instant, timeout, timeout_at};

use crate::pod::Pod;

/// Annotation of pods that the webhook creates only by dry run.
const ANNOTATION_TRIAL: &str = "kuik.enix.io/trial";
/// A result older than this is renewed, because a policy may have changed.
const RESULT_VALID_FOR: Duration = Duration::from_secs(60);
/// Pause before an inconclusive trial is repeated.
const RETRY_AFTER: Duration = Duration::from_secs(10);
/// Maximum number of cached results, at some hundred bytes each.
const RESULTS_MAX: usize = 4096;
/// Maximum number of concurrent trials: each costs the API server as much as a new pod.
const TRIALS_MAX: usize = 4;
/// Timeout of a trial. The review does not wait for that long.
const TRIAL_DEADLINE: Duration = Duration::from_secs(10);

/// Runs trials and caches their results.
pub(crate) struct ImagePolicies {
    client: Option<Client>,
    tasks: TaskSet,
    running: Arc<Semaphore>,
    results: Arc<Mutex<LruCache<Key, Entry>>>,
}

/// Identifies the pods that share a result.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Key {
    namespace: String,
    /// Names as the user wrote them, without tags and digests.
    images: BTreeSet<String>,
}

struct Entry {
    /// Time at which the result is renewed.
    due: Instant,
    /// `None` until the first trial has ended.
    result: watch::Receiver<Option<Verdict>>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Verdict {
    Accepted,
    /// The message of the policy.
    Refused(String),
}

/// Answer of the API server to a dry run.
#[derive(Debug)]
enum DryRun {
    Accepted,
    Refused(String),
    Unknown,
}

impl ImagePolicies {
    /// Uses the API server of `client`; without a client, all images count as accepted.
    pub(crate) fn new(client: Option<Client>, tasks: &TaskSet) -> Self {
        let results = NonZeroUsize::new(RESULTS_MAX).expect("not zero");
        Self {
            client,
            tasks: tasks.clone(),
            running: Arc::new(Semaphore::new(TRIALS_MAX)),
            results: Arc::new(Mutex::new(LruCache::new(results))),
        }
    }

    /// Returns whether a pod is one of the webhook's own trials, which nobody runs.
    pub(crate) fn is_trial(pod: &Pod, dry_run: bool) -> bool {
        dry_run && pod.annotation(ANNOTATION_TRIAL).is_some()
    }

    /// Returns the message of a policy that refuses `pod` once `patch` has rewritten it. `object` is the complete pod,
    /// and `images` are the names of the rewritten images.
    pub(crate) async fn refusal(
        &self,
        namespace: &str,
        object: &RawValue,
        images: BTreeSet<String>,
        patch: &Patch,
        deadline: Instant,
    ) -> Option<String> {
        let client = self.client.as_ref()?;
        let key = Key {
            namespace: namespace.to_owned(),
            images,
        };
        let mut result = self.result(key, || {
            let (client, namespace) = (client.clone(), namespace.to_owned());
            let (object, patch) = (object.to_owned(), patch.clone());
            async move { dry_run(&client, &namespace, &object, &patch).await }
        });
        let verdict = timeout_at(deadline, result.wait_for(Option::is_some))
            .await
            .ok()?
            .ok()?;
        match &*verdict {
            Some(Verdict::Refused(message)) => Some(message.clone()),
            Some(Verdict::Accepted) | None => None,
        }
    }

    /// Returns the message of a policy that recently refused a pod of `namespace`. A change to a running pod cannot be
    /// checked by a trial, so such a refusal is reason enough not to change its images.
    pub(crate) fn refusal_in(&self, namespace: &str) -> Option<String> {
        let results = self.results.lock().unwrap_or_else(PoisonError::into_inner);
        let in_namespace = results.iter().filter(|(key, _)| key.namespace == namespace);
        let mut messages = in_namespace.filter_map(|(_, entry)| match &*entry.result.borrow() {
            Some(Verdict::Refused(message)) => Some(message.clone()),
            _ => None,
        });
        messages.next()
    }

    /// Returns the result for `key`, and starts a trial if there is no result or it is too old. The old result is used
    /// until the trial ends.
    fn result<F>(&self, key: Key, trial: impl FnOnce() -> F) -> watch::Receiver<Option<Verdict>>
    where
        F: Future<Output = Option<Verdict>> + Send + 'static,
    {
        let mut results = self.results.lock().unwrap_or_else(PoisonError::into_inner);
        let entry = results.get(&key);
        let now = Instant::now();
        if let Some(entry) = entry.filter(|entry| now < entry.due) {
            return entry.result.clone();
        }
        let old = entry.and_then(|entry| entry.result.borrow().clone());
        let (sender, result) = watch::channel(old.clone());
        let entry = Entry {
            due: now + RESULT_VALID_FOR,
            result: result.clone(),
        };
        results.put(key.clone(), entry);
        let (trial, running, results) = (trial(), Arc::clone(&self.running), Arc::clone(&self.results));
        self.tasks.spawn("image policy trial", async move {
            let verdict = timeout(TRIAL_DEADLINE, async {
                let _permit = running.acquire().await;
                trial.await
            });
            let verdict = verdict.await.ok().flatten();
            if verdict.is_none() {
                let mut results = results.lock().unwrap_or_else(PoisonError::into_inner);
                if let Some(entry) = results.peek_mut(&key) {
                    entry.due = Instant::now() + RETRY_AFTER;
                }
            }
            sender.send_replace(verdict.or(old).or(Some(Verdict::Accepted)));
        });
        result
    }
}

/// Returns whether a policy refuses the rewritten pod; `None` if the trial is inconclusive.
async fn dry_run(client: &Client, namespace: &str, object: &RawValue, patch: &Patch) -> Option<Verdict> {
    let (original, rewritten) = (trial_of(object, &Patch::default())?, trial_of(object, patch)?);
    let message = match create(client, namespace, &rewritten).await {
        DryRun::Accepted => return Some(Verdict::Accepted),
        DryRun::Refused(message) => message,
        DryRun::Unknown => return None,
    };
    match create(client, namespace, &original).await {
        DryRun::Accepted => {
            tracing::info!(
                namespace,
                refusal = message,
                "rewritten images refused by a policy, not rewriting them"
            );
            Some(Verdict::Refused(message))
        }
        // The pod is refused for another reason, or the webhook may not create pods.
        DryRun::Refused(_) | DryRun::Unknown => None,
    }
}

/// Applies `patch` to the pod, removes what only its owner may set, and marks it as a trial.
fn trial_of(object: &RawValue, patch: &Patch) -> Option<Value> {
    let mut pod: Value = serde_json::from_str(object.get()).ok()?;
    json_patch::patch(&mut pod, patch).ok()?;
    let metadata = pod.get_mut("metadata")?.as_object_mut()?;
    // Use a generated name, because the real pod may be created before the trial has ended.
    if let Some(name) = metadata.remove("name").as_ref().and_then(Value::as_str) {
        metadata.insert("generateName".to_owned(), json!(format!("{name}-")));
    }
    // Only a client that may delete an owner may set it as an owner.
    for field in [
        "ownerReferences",
        "uid",
        "resourceVersion",
        "creationTimestamp",
        "managedFields",
    ] {
        metadata.remove(field);
    }
    let mut mark = |field: &str, name: &str, value: &str| {
        if let Some(entries) = metadata.entry(field).or_insert_with(|| json!({})).as_object_mut() {
            entries.insert(name.to_owned(), json!(value));
        }
    };
    mark("annotations", ANNOTATION_TRIAL, "true");
    mark("labels", LABEL_CACHING_POLICY, "ignore");
    Some(pod)
}

async fn create(client: &Client, namespace: &str, pod: &Value) -> DryRun {
    #[derive(Debug, Deserialize)]
    struct Created {}
    let parameters = PostParams {
        dry_run: true,
        ..PostParams::default()
    };
    let pods = Request::new(format!("/api/v1/namespaces/{namespace}/pods"));
    let Ok(request) = pods.create(&parameters, pod.to_string().into_bytes()) else {
        return DryRun::Unknown;
    };
    match client.request::<Created>(request).await {
        Ok(_created) => DryRun::Accepted,
        Err(kube::Error::Api(status)) if matches!(status.code, 400 | 403 | 422) => DryRun::Refused(status.message),
        Err(error) => {
            tracing::debug!(namespace, %error, "dry run of a pod failed");
            DryRun::Unknown
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use tokio_util::sync::CancellationToken;

    use super::*;

    #[test]
    fn trial_pod_has_no_owner_and_is_annotated() {
        let pod =
            json!({"metadata": {"name": "a", "ownerReferences": [{"name": "b"}], "labels": {"c": "d"}}, "spec": {}});
        let object = serde_json::value::to_raw_value(&pod).unwrap();
        let trial = trial_of(&object, &Patch::default()).unwrap();
        let expected = json!({
            "metadata": {
                "generateName": "a-", "labels": {"c": "d", LABEL_CACHING_POLICY: "ignore"},
                "annotations": {ANNOTATION_TRIAL: "true"},
            },
            "spec": {},
        });
        assert_eq!(trial, expected);
        let pod: Pod = serde_json::from_value(trial).unwrap();
        assert!(ImagePolicies::is_trial(&pod, true));
        assert!(
            !ImagePolicies::is_trial(&pod, false),
            "a real pod with the annotation is no trial"
        );
    }

    #[tokio::test(start_paused = true)]
    async fn concurrent_reviews_share_one_trial_and_an_old_result_lasts_until_the_next() {
        let tasks = TaskSet::new(CancellationToken::new(), |ended| panic!("{ended}"));
        let policies = ImagePolicies::new(None, &tasks);
        let key = Key {
            namespace: "team".to_owned(),
            images: BTreeSet::new(),
        };
        let trials = Arc::new(AtomicUsize::new(0));
        let result = || {
            let trials = Arc::clone(&trials);
            policies.result(key.clone(), || async move {
                tokio::time::sleep(Duration::from_secs(1)).await;
                let n = trials.fetch_add(1, Ordering::Relaxed);
                (n != 1).then(|| Verdict::Refused(n.to_string()))
            })
        };
        let (mut first, second) = (result(), result());
        assert_eq!(*second.borrow(), None);
        let refused = |n: &str| Some(Verdict::Refused(n.to_owned()));
        assert_eq!(*first.wait_for(Option::is_some).await.unwrap(), refused("0"));
        assert_eq!(*second.borrow(), refused("0"));
        assert_eq!(policies.refusal_in("team").as_deref(), Some("0"));
        assert_eq!(policies.refusal_in("other"), None);
        tokio::time::advance(RESULT_VALID_FOR).await;
        assert_eq!(*result().borrow(), refused("0"));
        tokio::time::sleep(Duration::from_secs(2)).await;
        assert_eq!(*result().borrow(), refused("0"), "the second trial was inconclusive");
        tokio::time::advance(RETRY_AFTER).await;
        result();
        tokio::time::sleep(Duration::from_secs(2)).await;
        assert_eq!(*result().borrow(), refused("2"));
    }
}
