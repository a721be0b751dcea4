//! Reads an `AdmissionReview`, and writes the answer with a patch.
//!
//! The format is `admission.k8s.io/v1`. The answer always allows the pod: the webhook changes pods but never refuses
//! them.

use json_patch::Patch;
use k8s_openapi::jiff::Timestamp;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use serde_json::error::Category;
use serde_json::value::RawValue;

use crate::pod::Pod;
use crate::rewrite::Operation;

const API_VERSION: &str = "admission.k8s.io/v1";
const KIND: &str = "AdmissionReview";

/// A request of the API server.
#[derive(Debug)]
pub(crate) struct Review {
    /// Identifies the request; the answer repeats it.
    pub uid: String,
    /// The pod; `None` if the object is not one that the webhook reviews.
    pub pod_request: Option<PodRequest>,
    /// The pod, if the request deletes one that has neither finished nor been deleted before.
    pub deleted: Option<DeletedPod>,
}

/// A pod that is being deleted.
#[derive(Debug)]
pub(crate) struct DeletedPod {
    pub namespace: String,
    pub pod: Pod,
    pub created_at: Timestamp,
}

/// The part of a request that concerns the pod.
#[derive(Debug)]
pub(crate) struct PodRequest {
    /// Namespace of the pod.
    pub namespace: String,
    /// The pod as the API server sent it.
    pub pod: Pod,
    /// The operation under review.
    pub operation: Operation,
    /// Whether this is a dry run.
    pub dry_run: bool,
    /// The complete pod as JSON.
    pub object: Box<RawValue>,
}

/// Reasons why a body is not an `AdmissionReview`.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ReviewError {
    /// The body is not JSON, or fields are missing.
    #[error("read AdmissionReview")]
    Json(#[source] JsonError),
    /// The object has another kind or version.
    #[error("{api_version} {kind} instead of {API_VERSION} {KIND}")]
    Kind {
        /// `apiVersion` of the object.
        api_version: String,
        /// `kind` of the object.
        kind: String,
    },
    /// The review has no request.
    #[error("AdmissionReview without a request")]
    NoRequest,
}

/// Position of an error in JSON, without the text there: a pod may contain secrets.
#[derive(Debug, thiserror::Error)]
#[error("{category:?} error at line {line} column {column}")]
pub(crate) struct JsonError {
    category: Category,
    line: usize,
    column: usize,
}

impl From<serde_json::Error> for JsonError {
    fn from(error: serde_json::Error) -> Self {
        Self {
            category: error.classify(),
            line: error.line(),
            column: error.column(),
        }
    }
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct RawReview<'body> {
    #[serde(default)]
    api_version: String,
    #[serde(default)]
    kind: String,
    #[serde(borrow)]
    request: Option<RawRequest<'body>>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct RawRequest<'body> {
    uid: String,
    resource: RawResource,
    #[serde(default)]
    sub_resource: Option<String>,
    #[serde(default)]
    namespace: Option<String>,
    operation: String,
    #[serde(borrow, default)]
    object: Option<&'body RawValue>,
    #[serde(borrow, default)]
    old_object: Option<&'body RawValue>,
    #[serde(default)]
    dry_run: Option<bool>,
}

#[derive(Deserialize)]
struct RawResource {
    #[serde(default)]
    group: String,
    version: String,
    resource: String,
}

impl Review {
    /// Parses a request body. A pod that cannot be parsed is skipped: the API server will report what is wrong with it.
    ///
    /// # Errors
    /// [`ReviewError`].
    pub(crate) fn parse(body: &[u8]) -> Result<Self, ReviewError> {
        let review: RawReview<'_> = serde_json::from_slice(body).map_err(|error| ReviewError::Json(error.into()))?;
        if review.api_version != API_VERSION || review.kind != KIND {
            return Err(ReviewError::Kind {
                api_version: review.api_version,
                kind: review.kind,
            });
        }
        let request = review.request.ok_or(ReviewError::NoRequest)?;
        Ok(Self {
            pod_request: request.pod_request(),
            deleted: request.deleted(),
            uid: request.uid,
        })
    }
}

impl RawRequest<'_> {
    fn is_about_pod(&self) -> bool {
        let resource = &self.resource;
        resource.group.is_empty() && resource.version == "v1" && resource.resource == "pods"
    }

    fn deleted(&self) -> Option<DeletedPod> {
        if !self.is_about_pod() || self.operation != "DELETE" || self.dry_run == Some(true) {
            return None;
        }
        let object: Value = serde_json::from_str(self.old_object?.get()).ok()?;
        let pod = Pod::deserialize(&object).ok()?;
        let has_finished = matches!(object["status"]["phase"].as_str(), Some("Succeeded" | "Failed"));
        if has_finished || pod.metadata.deletion_timestamp.is_some() {
            return None;
        }
        Some(DeletedPod {
            namespace: self.namespace.clone().unwrap_or_default(),
            pod,
            created_at: object["metadata"]["creationTimestamp"].as_str()?.parse().ok()?,
        })
    }

    fn pod_request(&self) -> Option<PodRequest> {
        if !self.is_about_pod() {
            return None;
        }
        let old = || pod(self.old_object).map(Box::new);
        let sub_resource = self.sub_resource.as_deref().unwrap_or_default();
        let operation = match (self.operation.as_str(), sub_resource) {
            ("CREATE", "") => Operation::Create,
            ("UPDATE", "") => Operation::Update { old: old()? },
            ("UPDATE", "ephemeralcontainers") => Operation::Ephemeral { old: old()? },
            _ => return None,
        };
        Some(PodRequest {
            namespace: self.namespace.clone().unwrap_or_default(),
            pod: pod(self.object)?,
            operation,
            dry_run: self.dry_run.unwrap_or(false),
            object: self.object?.to_owned(),
        })
    }
}

fn pod(object: Option<&RawValue>) -> Option<Pod> {
    let pod = serde_json::from_str(object?.get()).map_err(JsonError::from);
    pod.inspect_err(|error| tracing::debug!(%error, "pod invalid, skipping it"))
        .ok()
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct RawAnswer<'answer> {
    api_version: &'static str,
    kind: &'static str,
    response: RawResponse<'answer>,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct RawResponse<'answer> {
    uid: &'answer str,
    allowed: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    patch_type: Option<&'static str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    patch: Option<String>,
}

/// Returns the answer's body, which allows the pod, with the patch if it changes anything.
///
/// # Panics
/// Never: the answer consists of strings.
pub(crate) fn answer(uid: &str, patch: &Patch) -> Vec<u8> {
    use base64::Engine as _;
    let changes = !patch.0.is_empty();
    let encoded = || {
        let json = serde_json::to_vec(patch).expect("a patch is JSON");
        base64::engine::general_purpose::STANDARD.encode(json)
    };
    let answer = RawAnswer {
        api_version: API_VERSION,
        kind: KIND,
        response: RawResponse {
            uid,
            allowed: true,
            patch_type: changes.then_some("JSONPatch"),
            patch: changes.then(encoded),
        },
    };
    serde_json::to_vec(&answer).expect("an answer is JSON")
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use proptest::prelude::*;
    use serde_json::{Value, json};

    use super::*;

    fn review(change: impl FnOnce(&mut Value)) -> Result<Review, ReviewError> {
        let pod = json!({"metadata": {"name": "p"}, "spec": {"containers": []}});
        let mut review = json!({
            "apiVersion": "admission.k8s.io/v1", "kind": "AdmissionReview",
            "request": {
                "uid": "u-1", "namespace": "default", "operation": "CREATE",
                "resource": {"group": "", "version": "v1", "resource": "pods"},
                "object": pod, "oldObject": null, "dryRun": true,
            },
        });
        change(&mut review);
        Review::parse(review.to_string().as_bytes())
    }

    #[test]
    fn operations_are_recognized() {
        let created = review(|_| {}).unwrap().pod_request.unwrap();
        assert!(matches!(created.operation, Operation::Create) && created.dry_run);
        let of = |operation: &str, sub_resource: &str| {
            review(|review| {
                review["request"]["operation"] = json!(operation);
                review["request"]["subResource"] = json!(sub_resource);
                review["request"]["oldObject"] = review["request"]["object"].clone();
            })
            .unwrap()
            .pod_request
            .map(|request| request.operation)
        };
        assert_matches!(of("UPDATE", ""), Some(Operation::Update { .. }));
        assert_matches!(of("UPDATE", "ephemeralcontainers"), Some(Operation::Ephemeral { .. }));
        assert!(of("UPDATE", "status").is_none() && of("DELETE", "").is_none());
    }

    #[test]
    fn other_objects_and_invalid_pods_are_skipped() {
        let deployment = review(|review| review["request"]["resource"]["resource"] = json!("deployments"));
        assert!(deployment.unwrap().pod_request.is_none());
        let broken = review(|review| review["request"]["object"]["spec"]["containers"] = json!("none"));
        assert_eq!(broken.unwrap().uid, "u-1");
    }

    #[test]
    fn invalid_reviews_are_refused() {
        assert_matches!(Review::parse(b"{"), Err(ReviewError::Json(_)));
        assert_matches!(
            review(|review| review["kind"] = json!("Pod")),
            Err(ReviewError::Kind { .. })
        );
        assert_matches!(
            review(|review| review["request"] = json!(null)),
            Err(ReviewError::NoRequest)
        );
    }

    #[test]
    fn answer_allows_the_pod_and_omits_an_empty_patch() {
        let empty: Value = serde_json::from_slice(&answer("u", &Patch::default())).unwrap();
        let expected = json!({
            "apiVersion": "admission.k8s.io/v1", "kind": "AdmissionReview",
            "response": {"uid": "u", "allowed": true},
        });
        assert_eq!(empty, expected);
    }

    fn any_json() -> impl Strategy<Value = Value> {
        let leaf = prop_oneof![
            Just(json!(null)),
            any::<bool>().prop_map(|value| json!(value)),
            "[a-z:/@.]{0,9}".prop_map(|value| json!(value)),
        ];
        leaf.prop_recursive(3, 12, 3, |inner| {
            let key = prop::sample::select(vec![
                "name",
                "image",
                "reference",
                "containers",
                "annotations",
                "labels",
            ]);
            prop_oneof![
                prop::collection::vec(inner.clone(), 0..3).prop_map(|list| json!(list)),
                prop::collection::btree_map(key, inner, 0..3).prop_map(|map| json!(map)),
            ]
        })
    }

    proptest! {
        #[test]
        fn review_with_any_pod_is_parsed(metadata in any_json(), spec in any_json(), list in any_json()) {
            let mut spec = spec;
            if let Some(spec) = spec.as_object_mut() {
                spec.insert("containers".into(), list);
            }
            let pod = json!({"metadata": metadata, "spec": spec});
            let read = review(|review| review["request"]["object"] = pod).unwrap();
            prop_assert_eq!(read.uid, "u-1");
        }

        #[test]
        fn arbitrary_bytes_never_panic(bytes in prop::collection::vec(any::<u8>(), 0..200)) {
            prop_assert!(Review::parse(&bytes).is_err());
        }
    }
}
