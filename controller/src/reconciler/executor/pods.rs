//! Changes pods: the images of containers that do not run, and v1's finalizer. It never changes anything else.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::Pod;
use kube::Api;
use kube::api::{Patch, PatchParams};
use proto::pod::{ANNOTATION_RESTORED, ANNOTATION_REWRITE_IMAGES, ImageField};
use serde_json::{Map, Value, json};

use super::{ActionError, Executor, Outcome};
use crate::kubernetes::FIELD_MANAGER;
use crate::kubernetes::events::Notice;
use crate::kubernetes::pod::PodKey;
use crate::metrics;
use crate::plan::action::{OwnImagePull, Restoration, RestoredImage};

impl Executor {
    pub(super) async fn restore(&self, restoration: &Restoration) -> Result<Outcome, ActionError> {
        let patch = Patch::Strategic(restoring_patch(restoration));
        self.pods(&restoration.pod)
            .patch(&restoration.pod.name, &as_controller(), &patch)
            .await?;
        metrics::restored();
        tracing::info!(pod = %restoration.pod, reason = restoration.reason, "original images restored");
        let text = format!("the pod no longer uses the cache: {}", restoration.reason);
        let notice = Notice::warning("OriginalImageRestored", text);
        let pod = restoration.pod.reference(&restoration.uid);
        self.events.write(&pod, "Restoring", &notice).await;
        Ok(Outcome::Done)
    }

    /// The API server refuses the patch if the pod has changed in the meantime, as in [`Executor::restore`].
    pub(super) async fn pull_own_image(&self, pull: &OwnImagePull) -> Result<Outcome, ActionError> {
        let patch = json!({
            "metadata": {"uid": pull.uid, "resourceVersion": pull.version},
            "spec": spec_of(&pull.images),
        });
        self.pods(&pull.pod)
            .patch(&pull.pod.name, &as_controller(), &Patch::Strategic(patch))
            .await?;
        let image = pull.images.first().map_or("", |image| &image.image);
        tracing::warn!(pod = %pull.pod, node = pull.node, image, "kuik pod cannot pull its image, switching source");
        Ok(Outcome::Done)
    }

    pub(super) async fn release_pod(
        &self,
        pod: &PodKey,
        version: &str,
        kept: &[String],
    ) -> Result<Outcome, ActionError> {
        let patch = json!({"metadata": {"resourceVersion": version, "finalizers": kept}});
        self.pods(pod)
            .patch(&pod.name, &PatchParams::default(), &Patch::Merge(patch))
            .await?;
        Ok(Outcome::Done)
    }

    pub(super) fn pods(&self, pod: &PodKey) -> Api<Pod> {
        Api::namespaced(self.client.clone(), &pod.namespace)
    }
}

pub(super) fn as_controller() -> PatchParams {
    PatchParams {
        field_manager: Some(FIELD_MANAGER.to_owned()),
        ..PatchParams::default()
    }
}

/// Returns the patch that restores images. The API server refuses it if the pod has changed since the decision, so that
/// a container that started in the meantime is never touched.
pub(crate) fn restoring_patch(restoration: &Restoration) -> Value {
    let now = restoration
        .images
        .iter()
        .map(|image| (&image.container, &restoration.reason));
    let reasons: BTreeMap<&String, &String> = restoration.before.iter().chain(now).collect();
    json!({
        "metadata": {
            "uid": restoration.uid,
            "resourceVersion": restoration.version,
            "annotations": {
                ANNOTATION_REWRITE_IMAGES: "false",
                ANNOTATION_RESTORED: json!(reasons).to_string(),
            },
        },
        "spec": spec_of(&restoration.images),
    })
}

/// Returns the part of a pod specification that sets these images.
pub(super) fn spec_of(images: &[RestoredImage]) -> Map<String, Value> {
    let mut spec = Map::new();
    for (key, field) in [
        ("containers", ImageField::Container),
        ("initContainers", ImageField::InitContainer),
    ] {
        let in_field = images.iter().filter(|image| image.field == field);
        let containers: Vec<Value> = in_field
            .map(|image| json!({"name": image.container, "image": image.image}))
            .collect();
        if !containers.is_empty() {
            spec.insert(key.to_owned(), Value::Array(containers));
        }
    }
    spec
}

#[cfg(test)]
mod tests {
    use super::*;

    fn restoration(before: &[(&str, &str)]) -> Restoration {
        let owned = |(container, reason): &(&str, &str)| ((*container).to_owned(), (*reason).to_owned());
        Restoration {
            pod: PodKey::new("n", "p"),
            uid: "u".to_owned(),
            version: "7".to_owned(),
            images: vec![RestoredImage {
                field: ImageField::Container,
                container: "app".to_owned(),
                image: "nginx".to_owned(),
            }],
            before: before.iter().map(owned).collect(),
            reason: "no grant".to_owned(),
        }
    }

    #[test]
    fn earlier_restorations_stay_in_the_annotation() {
        let patch = restoring_patch(&restoration(&[("init", "no proxy"), ("app", "old")]));
        let annotation = patch["metadata"]["annotations"][ANNOTATION_RESTORED].as_str().unwrap();
        let reasons: Value = serde_json::from_str(annotation).unwrap();
        assert_eq!(reasons, json!({"init": "no proxy", "app": "no grant"}));
    }

    #[test]
    fn a_pod_that_changed_meanwhile_is_not_patched() {
        let patch = restoring_patch(&restoration(&[]));
        assert_eq!(patch["metadata"]["resourceVersion"], "7");
        assert_eq!(patch["metadata"]["uid"], "u");
        assert_eq!(
            patch["spec"],
            json!({"containers": [{"name": "app", "image": "nginx"}]})
        );
    }
}
