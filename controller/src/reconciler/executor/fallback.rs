//! Lets containers fall back to the cache.
//!
//! Only the webhook knows all opt-outs, and which namespace may use a private image. So a dry run asks the webhook
//! first, and a pod that it would not rewrite is never changed. Its answer covers all containers, but only waiting
//! containers get a new image, because running containers would restart.

use k8s_openapi::api::core::v1::Pod;
use kube::api::Patch;
use proto::pod::{ANNOTATION_FALLBACK, ANNOTATION_RESTORED, LABEL_FALLBACK_TRIAL, original_image_key};
use serde_json::{Value, json};

use super::pods::{as_controller, spec_of};
use super::{ActionError, Executor, Outcome};
use crate::kubernetes::events::Notice;
use crate::plan::action::{Fallback, RestoredImage};

impl Executor {
    pub(super) async fn fall_back(&self, mut fallback: Fallback) -> Result<Outcome, ActionError> {
        let (pods, name) = (self.pods(&fallback.pod), fallback.pod.name.clone());
        let trial = Patch::Strategic(trial_patch(&fallback));
        let answer = pods.patch(&name, &as_controller().dry_run(), &trial).await?;
        keep_rewritten(&mut fallback, &answer)?;
        let patch = Patch::Strategic(fallback_patch(&fallback));
        let patched = pods.patch(&name, &as_controller(), &patch).await?;
        // The webhook may decide differently than in the dry run.
        keep_rewritten(&mut fallback, &patched)?;
        for (_, original) in &fallback.images {
            tracing::info!(pod = %fallback.pod, image = original, "pod falls back to the cache");
            let text = format!("pulling from the cache: {}", reason(original));
            let pod = fallback.pod.reference(&fallback.uid);
            let notice = Notice::warning("FellBackToCache", text);
            self.events.write(&pod, "Rewriting", &notice).await;
        }
        Ok(Outcome::Done)
    }
}

/// Drops the containers that do not have their new image in `pod`. Fails if none is left.
fn keep_rewritten(fallback: &mut Fallback, pod: &Pod) -> Result<(), ActionError> {
    let containers = || {
        let specs = pod.spec.iter();
        specs.flat_map(|spec| spec.init_containers.iter().flatten().chain(&spec.containers))
    };
    fallback.images.retain(|(new, _)| {
        // The webhook appends the digest of a frozen tag.
        let is_new =
            |image: &str| image == new.image || image.split_once('@').is_some_and(|(name, _)| name == new.image);
        containers().any(|container| container.name == new.container && container.image.as_deref().is_some_and(is_new))
    });
    if fallback.images.is_empty() {
        Err(ActionError::Declined)
    } else {
        Ok(())
    }
}

fn trial_patch(fallback: &Fallback) -> Value {
    json!({"metadata": {
        "labels": {LABEL_FALLBACK_TRIAL: "true"},
        "annotations": {ANNOTATION_FALLBACK: reasons(fallback)},
    }})
}

/// The API server refuses the patch if the pod has changed since the decision, so that a container that started in the
/// meantime is never touched.
fn fallback_patch(fallback: &Fallback) -> Value {
    let mut annotations = json!({ANNOTATION_FALLBACK: reasons(fallback)});
    let mut restored = fallback.restored.clone();
    for (new, original) in &fallback.images {
        annotations[original_image_key(new.field, &new.container)] = json!(original);
        restored.remove(&new.container);
    }
    annotations[ANNOTATION_RESTORED] = json!((!restored.is_empty()).then(|| json!(restored).to_string()));
    let images: Vec<RestoredImage> = fallback.images.iter().map(|(new, _)| new.clone()).collect();
    json!({
        "metadata": {"uid": fallback.uid, "resourceVersion": fallback.version, "annotations": annotations},
        "spec": spec_of(&images),
    })
}

/// Returns the value of the annotation.
fn reasons(fallback: &Fallback) -> String {
    let mut reasons = fallback.before.clone();
    let now = fallback.images.iter();
    reasons.extend(now.map(|(new, original)| (new.container.clone(), reason(original))));
    json!(reasons).to_string()
}

fn reason(original: &str) -> String {
    format!("the node cannot pull {original} from its registry")
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use proto::pod::ImageField;

    use super::*;
    use crate::kubernetes::pod::PodKey;

    fn fallback(containers: &[&str]) -> Fallback {
        let image = |container: &&str| {
            let new = RestoredImage {
                field: ImageField::Container,
                container: (*container).to_owned(),
                image: "localhost:7439/nginx".to_owned(),
            };
            (new, "nginx".to_owned())
        };
        Fallback {
            pod: PodKey::new("n", "p"),
            uid: "u".to_owned(),
            version: "7".to_owned(),
            images: containers.iter().map(image).collect(),
            restored: [("app".to_owned(), "no proxy".to_owned())].into(),
            before: [].into(),
        }
    }

    #[test]
    fn container_of_a_frozen_tag_falls_back_too() {
        let answer = json!({"spec": {"containers": [{"name": "app", "image": "localhost:7439/nginx@sha256:ab"}]}});
        keep_rewritten(&mut fallback(&["app"]), &serde_json::from_value(answer).unwrap()).unwrap();
    }

    #[test]
    fn only_waiting_containers_that_the_webhook_rewrites_are_changed() {
        let answer = json!({"spec": {"containers": [
            {"name": "app", "image": "localhost:7439/nginx"},
            {"name": "ignored", "image": "nginx"},
            {"name": "running", "image": "localhost:7439/nginx"},
        ]}});
        let answer = serde_json::from_value(answer).unwrap();
        let mut both = fallback(&["app", "ignored"]);
        keep_rewritten(&mut both, &answer).unwrap();
        let expected = json!({
            "metadata": {"uid": "u", "resourceVersion": "7", "annotations": {
                "original-image-app": "nginx",
                ANNOTATION_FALLBACK: r#"{"app":"the node cannot pull nginx from its registry"}"#,
                ANNOTATION_RESTORED: null,
            }},
            "spec": {"containers": [{"name": "app", "image": "localhost:7439/nginx"}]},
        });
        assert_eq!(fallback_patch(&both), expected);
        let declined = keep_rewritten(&mut fallback(&["ignored"]), &answer);
        assert_matches!(declined, Err(ActionError::Declined));
    }
}
