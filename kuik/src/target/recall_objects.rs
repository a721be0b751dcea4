//! Creates and changes the Recall objects of a Kubernetes cluster. The controllers decide from them what is recalled.

use std::collections::BTreeSet;

use daemon::runtime::Failure;
use oci::Digest;
use proto::recall::IMAGES_MAX;
use serde::Deserialize;
use serde_json::{Value, json};

use super::kubectl::Kubectl;
use super::objects::Object;

const RESOURCE: &str = "recalls.kuik.enix.io";

#[derive(Deserialize)]
struct Recall {
    metadata: Value,
    spec: Spec,
    #[serde(default)]
    status: Value,
}

#[derive(Deserialize)]
struct Spec {
    images: Vec<String>,
}

impl Recall {
    fn name(&self) -> &str {
        self.metadata["name"].as_str().unwrap_or_default()
    }

    fn digests(&self) -> impl Iterator<Item = Digest> {
        self.spec.images.iter().filter_map(|image| digest_of(image))
    }
}

/// Creates objects for the images that no object names yet. Each image is `DIGEST` or `NAME@DIGEST`. Returns the names of
/// the new objects.
pub(crate) async fn create(kubectl: &Kubectl, mut images: Vec<String>, reason: &str) -> Result<Vec<String>, Failure> {
    let declared = BTreeSet::from_iter(list(kubectl).await?.iter().flat_map(Recall::digests));
    images.retain(|image| digest_of(image).is_none_or(|digest| !declared.contains(&digest)));
    let mut names = Vec::new();
    for part in images.chunks(IMAGES_MAX) {
        let object = json!({
            "apiVersion": "kuik.enix.io/v1alpha1",
            "kind": "Recall",
            "metadata": {"generateName": "recall-"},
            "spec": {"images": part, "reason": reason},
        });
        names.push(kubectl.create::<Object>(&object).await?.metadata.name);
    }
    Ok(names)
}

/// Takes the digests out of all objects, and deletes the objects that have no others. Returns the names of these objects.
pub(crate) async fn lift(kubectl: &Kubectl, digests: &BTreeSet<Digest>) -> Result<Vec<String>, Failure> {
    let mut names = Vec::new();
    for object in list(kubectl).await? {
        let is_lifted = |image: &&String| digest_of(image).is_some_and(|digest| digests.contains(&digest));
        let (lifted, left): (Vec<_>, Vec<_>) = object.spec.images.iter().partition(is_lifted);
        if lifted.is_empty() {
            continue;
        }
        if left.is_empty() {
            kubectl.delete(None, &[RESOURCE, object.name()]).await?;
        } else {
            // The patch fails if somebody has added an image meanwhile.
            let patch =
                json!({"metadata": {"resourceVersion": object.metadata["resourceVersion"]}, "spec": {"images": left}});
            kubectl
                .patch::<Object>(None, &[RESOURCE, object.name()], &patch)
                .await?;
        }
        names.push(object.name().to_owned());
    }
    Ok(names)
}

/// Returns why a Recall is not applied, if there is such a Recall.
pub(crate) async fn problem(kubectl: &Kubectl) -> Option<String> {
    list(kubectl).await.ok()?.iter().find_map(|object| {
        let applied = &object.status["conditions"][0];
        let why = applied["message"]
            .as_str()
            .unwrap_or("no controller has seen it; see kuik status");
        (applied["status"] != "True").then(|| format!("Recall {}: {why}", object.name()))
    })
}

async fn list(kubectl: &Kubectl) -> Result<Vec<Recall>, Failure> {
    kubectl.list(None, &[RESOURCE]).await.map_err(|error| {
        Failure::failed(format!(
            "cannot list the Recalls ({error}); if you install kuik's CRDs yourself, apply files/crds/recalls.yaml of the chart"
        ))
    })
}

fn digest_of(image: &str) -> Option<Digest> {
    image.rsplit('@').next()?.parse().ok()
}
