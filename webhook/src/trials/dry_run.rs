//! Builds the two dry runs of a trial, and sends them to the API server.

use std::hash::Hash;

use json_patch::Patch;
use kube::Client;
use kube::api::PostParams;
use kube::core::Request;
use proto::pod::LABEL_CACHING_POLICY;
use serde::Deserialize;
use serde_json::value::RawValue;
use serde_json::{Value, json};

use super::verdict::{Answer, DryRun, Pulls, Verdict};
use crate::pod::Pod;
use crate::rewrite::{Operation, Subject};

/// Annotation of the pods in the webhook's own dry runs.
const ANNOTATION_TRIAL: &str = "kuik.enix.io/trial";
/// The status codes of a clear refusal.
const REFUSED: [u16; 3] = [400, 403, 422];
/// The status codes of a busy API server.
const BUSY: [u16; 4] = [409, 429, 503, 504];
const EPHEMERAL: &str = "ephemeralcontainers";

/// A request under review, with and without rewriting.
#[derive(Debug)]
pub(crate) struct Trial {
    namespace: String,
    verb: Verb,
    /// The pod's name; empty if the API server has yet to generate it.
    name: String,
    /// The pod's controller, or else its labels. Other admission rules treat such pods alike.
    owner: String,
    original: Value,
    rewritten: Value,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Verb {
    Create,
    Update,
    AddEphemeral,
}

/// Returns whether a pod is from one of the webhook's own dry runs.
pub(crate) fn is_trial(pod: &Pod, dry_run: bool) -> bool {
    dry_run && pod.annotation(ANNOTATION_TRIAL).is_some()
}

impl Trial {
    /// `object` is the complete pod of `subject`. The patches give it its original and its rewritten images. Returns `None`
    /// if a patch does not fit.
    pub(crate) fn new(namespace: &str, subject: &Subject, object: &RawValue, patches: [&Patch; 2]) -> Option<Self> {
        let verb = match subject.operation {
            Operation::Create => Verb::Create,
            Operation::Update { .. } => Verb::Update,
            Operation::Ephemeral { .. } => Verb::AddEphemeral,
        };
        let metadata = &subject.pod.metadata;
        let [original, rewritten] = patches.map(|patch| pod_to_send(verb, object, patch));
        Some(Self {
            namespace: namespace.to_owned(),
            verb,
            name: metadata.name.clone().unwrap_or_default(),
            owner: match subject.pod.controller() {
                Some(owner) => owner.uid.clone(),
                None => json!(metadata.labels).to_string(),
            },
            original: original?,
            rewritten: rewritten?,
        })
    }

    /// Returns what the pods of an owner must have in common to share a verdict.
    pub(super) fn request_and_images(&self) -> impl Hash {
        let pulls = [&self.original, &self.rewritten].map(Pulls::of);
        (&self.namespace, self.verb, pulls)
    }

    pub(super) fn owner(&self) -> &str {
        &self.owner
    }

    /// Whether the rewritten pod has the images that `old` has already, as after a second `kubectl apply`.
    pub(crate) fn keeps_images_of(&self, old: &Pod) -> bool {
        let is_kept = |pod: Pod| pod.images().iter().all(|new| old.image_of(new) == Some(new.image));
        Pod::deserialize(&self.rewritten).is_ok_and(is_kept)
    }

    pub(super) async fn run(&self, client: &Client) -> Verdict {
        // Any other error counts against rewriting: a webhook that fails on the rewritten name causes a 500.
        let (original, rewritten) = tokio::join!(
            self.send(client, &self.original, |code| REFUSED.contains(&code)),
            self.send(client, &self.rewritten, |code| !BUSY.contains(&code)),
        );
        let mut verdict = Verdict::of(&original, &rewritten);
        if matches!(verdict, Verdict::BothRefused(_)) && self.is_forbidden(client).await {
            verdict = Verdict::Passed;
        }
        let (namespace, pod) = (&self.namespace, &self.name);
        match &verdict {
            Verdict::Passed => {}
            Verdict::Failed(harm) => tracing::info!(namespace, pod, harm, "trial failed, not rewriting the images"),
            Verdict::BothRefused(_) | Verdict::Unanswered => {
                tracing::warn!(namespace, pod, ?verdict, "trial inconclusive");
            }
        }
        verdict
    }

    async fn send(&self, client: &Client, pod: &Value, is_refusal: fn(u16) -> bool) -> DryRun {
        let answer = match self.request(client, pod).await {
            Ok(admitted) => Pulls::of(&admitted).map_or(Answer::None, Answer::Admitted),
            Err(kube::Error::Api(status)) if is_refusal(status.code) => Answer::Refused(status.message),
            Err(error) => {
                tracing::debug!(namespace = self.namespace, %error, "dry run of a pod failed");
                Answer::None
            }
        };
        let sent = Pulls::of(pod).unwrap_or_default();
        DryRun { sent, answer }
    }

    async fn request(&self, client: &Client, pod: &Value) -> Result<Value, kube::Error> {
        let parameters = PostParams {
            dry_run: true,
            ..PostParams::default()
        };
        let pods = Request::new(format!("/api/v1/namespaces/{}/pods", self.namespace));
        let body = pod.to_string().into_bytes();
        let request = match self.verb {
            Verb::Create => pods.create(&parameters, body),
            Verb::Update => pods.replace(&self.name, &parameters, body),
            Verb::AddEphemeral => pods.replace_subresource(EPHEMERAL, &self.name, &parameters, body),
        };
        client.request(request.map_err(kube::Error::BuildRequest)?).await
    }

    /// Returns whether the webhook lacks the permission for this trial. That is how an administrator turns trials off.
    async fn is_forbidden(&self, client: &Client) -> bool {
        let (verb, subresource) = match self.verb {
            Verb::Create => ("create", ""),
            Verb::Update => ("update", ""),
            Verb::AddEphemeral => ("update", EPHEMERAL),
        };
        let question = json!({
            "apiVersion": "authorization.k8s.io/v1",
            "kind": "SelfSubjectAccessReview",
            "spec": {"resourceAttributes": {
                "namespace": self.namespace, "verb": verb, "resource": "pods", "subresource": subresource,
            }},
        });
        let reviews = Request::new("/apis/authorization.k8s.io/v1/selfsubjectaccessreviews");
        let Ok(request) = reviews.create(&PostParams::default(), question.to_string().into_bytes()) else {
            return false;
        };
        let answer = client.request::<Value>(request).await;
        answer.is_ok_and(|answer| answer["status"]["allowed"] == false)
    }
}

/// Applies `patch` to the pod, and marks the pod as that of a trial.
fn pod_to_send(verb: Verb, object: &RawValue, patch: &Patch) -> Option<Value> {
    let mut pod: Value = serde_json::from_str(object.get()).ok()?;
    json_patch::patch(&mut pod, patch).ok()?;
    let metadata = pod.get_mut("metadata")?.as_object_mut()?;
    // Without a version, an update does not conflict with the kubelet's updates of the status.
    metadata.retain(|field, _| field != "resourceVersion" && field != "managedFields");
    if verb == Verb::Create {
        metadata.retain(|field, _| field != "uid" && field != "creationTimestamp");
        // The real pod may be created before a slow trial has ended.
        if let Some(name) = metadata.remove("name").as_ref().and_then(Value::as_str) {
            metadata.insert("generateName".to_owned(), json!(format!("{name}-")));
        }
        // Some clusters require a permission on the owner for this field. Policies against bare pods need the rest.
        let owners = metadata.get_mut("ownerReferences").and_then(Value::as_array_mut);
        for owner in owners.into_iter().flatten().filter_map(Value::as_object_mut) {
            owner.remove("blockOwnerDeletion");
        }
    }
    let marks = json!({"metadata": {
        "annotations": {ANNOTATION_TRIAL: "true"},
        "labels": {LABEL_CACHING_POLICY: "ignore"},
    }});
    json_patch::merge(&mut pod, &marks);
    Some(pod)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn trial_pod_keeps_its_owner_and_is_marked() {
        let owner = json!({"apiVersion": "apps/v1", "kind": "ReplicaSet", "name": "b", "controller": true});
        let mut pod = json!({"metadata": {"name": "a", "ownerReferences": [owner], "labels": {"c": "d"}}, "spec": {}});
        pod["metadata"]["ownerReferences"][0]["blockOwnerDeletion"] = json!(true);
        let object = serde_json::value::to_raw_value(&pod).unwrap();
        let trial = pod_to_send(Verb::Create, &object, &Patch::default()).unwrap();
        let expected = json!({
            "metadata": {
                "generateName": "a-", "ownerReferences": [owner], "labels": {"c": "d", LABEL_CACHING_POLICY: "ignore"},
                "annotations": {ANNOTATION_TRIAL: "true"},
            },
            "spec": {},
        });
        assert_eq!(trial, expected);
        let pod: Pod = serde_json::from_value(trial).unwrap();
        assert!(is_trial(&pod, true));
        assert!(!is_trial(&pod, false), "a real pod with the annotation is no trial");
    }
}
