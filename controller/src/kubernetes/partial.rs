//! Kubernetes objects of which only some fields are read: the others are skipped while parsing and never kept in
//! memory.

use std::borrow::Cow;
use std::collections::BTreeMap;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::{OwnerReference, Time};
use kube::api::ObjectMeta;
use kube::core::DynamicResourceScope;
use kube::discovery::ApiResource;
use kube::{Resource, ResourceExt};
use serde::{Deserialize, Deserializer};

/// An object of any kind, with specification `S` and status `T`.
#[derive(Debug, Clone, Deserialize)]
#[serde(bound(deserialize = "S: Deserialize<'de> + Default, T: Deserialize<'de>"))]
pub(crate) struct PartialObject<S, T> {
    #[serde(deserialize_with = "metadata", default)]
    pub(crate) metadata: ObjectMeta,
    #[serde(default)]
    pub(crate) spec: S,
    pub(crate) status: Option<T>,
}

/// Placeholder for a specification or status of which no field is needed.
#[derive(Debug, Clone, Copy, Default, Deserialize)]
pub(crate) struct Ignored {}

/// Resource versions are increasing numbers on every existing API server (guaranteed since 1.35). Anything else counts
/// as 0.
pub(crate) fn version(object: &impl ResourceExt) -> u64 {
    object
        .resource_version()
        .and_then(|version| version.parse().ok())
        .unwrap_or(0)
}

/// Reads metadata without `managedFields`, which is a third of many objects.
fn metadata<'de, D: Deserializer<'de>>(deserializer: D) -> Result<ObjectMeta, D::Error> {
    let fields = Metadata::deserialize(deserializer)?;
    Ok(ObjectMeta {
        annotations: fields.annotations,
        creation_timestamp: fields.creation_timestamp,
        deletion_grace_period_seconds: fields.deletion_grace_period_seconds,
        deletion_timestamp: fields.deletion_timestamp,
        finalizers: fields.finalizers,
        generation: fields.generation,
        labels: fields.labels,
        name: fields.name,
        namespace: fields.namespace,
        owner_references: fields.owner_references,
        resource_version: fields.resource_version,
        uid: fields.uid,
        ..ObjectMeta::default()
    })
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Metadata {
    annotations: Option<BTreeMap<String, String>>,
    creation_timestamp: Option<Time>,
    deletion_grace_period_seconds: Option<i64>,
    deletion_timestamp: Option<Time>,
    finalizers: Option<Vec<String>>,
    generation: Option<i64>,
    labels: Option<BTreeMap<String, String>>,
    name: Option<String>,
    namespace: Option<String>,
    owner_references: Option<Vec<OwnerReference>>,
    resource_version: Option<String>,
    uid: Option<String>,
}

impl<S, T> Resource for PartialObject<S, T> {
    type DynamicType = ApiResource;
    type Scope = DynamicResourceScope;

    fn group(dt: &ApiResource) -> Cow<'_, str> {
        dt.group.as_str().into()
    }

    fn version(dt: &ApiResource) -> Cow<'_, str> {
        dt.version.as_str().into()
    }

    fn kind(dt: &ApiResource) -> Cow<'_, str> {
        dt.kind.as_str().into()
    }

    fn plural(dt: &ApiResource) -> Cow<'_, str> {
        dt.plural.as_str().into()
    }

    fn api_version(dt: &ApiResource) -> Cow<'_, str> {
        dt.api_version.as_str().into()
    }

    fn meta(&self) -> &ObjectMeta {
        &self.metadata
    }

    fn meta_mut(&mut self) -> &mut ObjectMeta {
        &mut self.metadata
    }
}
