//! The custom resources CachedImage, Repository, Prefetch and Recall, group `kuik.enix.io`, and their CRDs as YAML.
//!
//! CachedImage and Repository have the kinds, short names, fields and printed columns of kube-image-keeper v1. Their
//! new fields are optional, and are printed in wide output only.

mod cached_image;
mod prefetch;
mod problem;
mod recall;
mod repository;

use k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::CustomResourceDefinition;
use kube::CustomResourceExt;

pub use cached_image::{
    CachedImage, CachedImageSpec, CachedImageStatus, NotRewritten, NotRewrittenReason, PodName, TagStatus, TagVersion,
    UsedBy, WorkloadName,
};
pub use prefetch::{MissingOnNode, Prefetch, PrefetchSpec, PrefetchStatus, PrefetchedImage, WorkloadSelector};
pub(crate) use problem::Problem;
pub use proto::object_names::ANNOTATION_FORCE_UPDATE;
pub(crate) use recall::{Recall, RecallStatus, RecalledIndex};
pub use repository::{Repository, RepositorySpec, RepositoryStatus, TagRule};

/// Label of a CachedImage with the name of its Repository, hashed if it is too long for a label.
pub const LABEL_REPOSITORY: &str = "kuik.enix.io/repository";
/// Finalizer that v1 left on CachedImages.
pub const FINALIZER_CACHED_IMAGE_V1: &str = "cachedimage.kuik.enix.io/finalizer";
/// Finalizer that v1 left on Repositories.
pub const FINALIZER_REPOSITORY_V1: &str = "repository.kuik.enix.io/finalizer";
/// Finalizer that v1.0 to v1.2 left on pods.
pub const FINALIZER_POD_V1: &str = "pod.kuik.enix.io/finalizer";

/// Returns the definitions of CachedImage, Repository and Prefetch, with or without validation rules.
///
/// The rules are written in CEL, which API servers before 1.25 refuse.
pub fn definitions(rules: bool) -> [CustomResourceDefinition; 3] {
    let mut definitions = [CachedImage::crd(), Repository::crd(), Prefetch::crd()];
    if rules {
        cached_image::add_rules(&mut definitions[0]);
        repository::add_rules(&mut definitions[1]);
        prefetch::add_rules(&mut definitions[2]);
    }
    definitions
}

/// Returns the [`definitions`], and those of the resources that were added later.
pub fn all_definitions(rules: bool) -> Vec<CustomResourceDefinition> {
    definitions(rules).into_iter().chain([Recall::crd()]).collect()
}

/// Returns all custom resource definitions as YAML documents.
///
/// # Errors
/// Never in practice, as the definitions are plain data.
pub fn print(rules: bool) -> Result<String, serde_yaml_ng::Error> {
    let documents = all_definitions(rules)
        .iter()
        .map(serde_yaml_ng::to_string)
        .collect::<Result<Vec<_>, _>>()?;
    Ok(documents.iter().map(|document| format!("---\n{document}")).collect())
}

/// Adds a CEL rule to the schema of `spec`.
fn add_rule(definition: &mut CustomResourceDefinition, rule: &str, message: &str) {
    use k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::ValidationRule;
    let schemas = definition
        .spec
        .versions
        .iter_mut()
        .filter_map(|version| version.schema.as_mut());
    let schemas = schemas.filter_map(|schema| schema.open_api_v3_schema.as_mut());
    for schema in schemas {
        let spec = schema
            .properties
            .as_mut()
            .and_then(|properties| properties.get_mut("spec"));
        if let Some(spec) = spec {
            spec.x_kubernetes_validations
                .get_or_insert_default()
                .push(ValidationRule {
                    rule: rule.to_owned(),
                    message: Some(message.to_owned()),
                    ..ValidationRule::default()
                });
        }
    }
}

#[cfg(test)]
mod tests;
