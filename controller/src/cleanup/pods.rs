//! Restores the original images of pods that wait for an image, before an uninstall, and reports the other pods that
//! use kuik. A recalled image is not restored, because the pod would then start it.

use std::collections::BTreeSet;

use kube::api::{Patch, PatchParams};
use kube::{Api, Client, ResourceExt};
use proto::reason::Reason;

use super::each::{for_each, release, retry_on_conflict};
use super::{CleanupError, CleanupReport, OBJECTS_DEADLINE, in_time};
use crate::crd::{CachedImage, FINALIZER_POD_V1};
use crate::image::Image;
use crate::kubernetes::pod::{Pod, PodFacts, PodImage, PodKey, Proxies, Waiting, reduce, resource};
use crate::plan::action::{Restoration, RestoredImage};
use crate::reconciler::executor::restoring_patch;
use crate::state::image_of;

/// The result for one pod.
enum PodOutcome {
    NotOurs,
    Restored,
    /// A container waits for a recalled image.
    Refused,
    /// It has rewritten images, and none of its containers waits for one.
    Runs {
        needs_proxy: bool,
    },
}

/// Returns the pods that could not restart a container without a proxy.
pub(super) async fn needing_proxy(client: &Client, proxies: &Proxies) -> Result<BTreeSet<String>, CleanupError> {
    let mut names = BTreeSet::new();
    let report = |name, needs: Result<bool, CleanupError>| names.extend(matches!(needs, Ok(true)).then_some(name));
    let pods = Api::<Pod>::all_with(client.clone(), &resource());
    for_each(&pods, async |pod| Ok(needs_proxy(&pod, proxies)), report).await?;
    Ok(names)
}

/// Whether the pod pulls a rewritten image at every restart. Other pods restart from the image on their node, and waiting
/// containers get their original image back.
fn needs_proxy(pod: &Pod, proxies: &Proxies) -> bool {
    let restarts = pod.spec.as_ref().and_then(|spec| spec.restart_policy.as_deref()) != Some("Never");
    let pulls_again = |image: &PodImage| image.rewritten && image.is_always_pulled && image.waiting == Waiting::No;
    let is_staying = restarts && pod.metadata.deletion_timestamp.is_none();
    is_staying && reduce(pod, proxies).is_some_and(|(_, facts)| !facts.finished && facts.images.iter().any(pulls_again))
}

/// Processes all pods. `refused` gets the pods that wait for a recalled image. After an error or a timeout, `result` and
/// the two sets contain the pods that were already processed.
pub(super) async fn restore_images(
    client: &Client,
    proxies: &Proxies,
    result: &mut CleanupReport,
    (needing_proxy, refused): (&mut BTreeSet<String>, &mut BTreeSet<String>),
) -> Result<(), CleanupError> {
    let mut recalled = BTreeSet::new();
    let listed = in_time(OBJECTS_DEADLINE, find_recalled(client, proxies, &mut recalled)).await;
    result.step("list the recalled images", listed);
    let act = async |pod: Pod| {
        let pods: Api<Pod> = Api::namespaced_with(client.clone(), &pod.namespace().unwrap_or_default(), &resource());
        retry_on_conflict(&pods, pod, async |pod| process(&pods, pod, proxies, &recalled).await).await
    };
    let report = |name: String, outcome: Result<Option<PodOutcome>, CleanupError>| {
        match outcome {
            Ok(None | Some(PodOutcome::NotOurs)) => {}
            // The pod was listed again, because the list was restarted.
            Ok(Some(PodOutcome::Runs { .. })) if result.restored.contains(&name) => {}
            Ok(Some(PodOutcome::Restored)) => {
                result.restored.insert(name);
            }
            Ok(Some(PodOutcome::Refused)) => _ = refused.insert(name),
            Ok(Some(PodOutcome::Runs { needs_proxy })) => {
                needing_proxy.extend(needs_proxy.then(|| name.clone()));
                result.running.insert(name);
            }
            Err(error) => result.note(&format!("pod {name}"), &error),
        }
    };
    for_each(&Api::<Pod>::all_with(client.clone(), &resource()), act, report).await
}

/// Adds the images whose CachedImages say that they are recalled. Older kubelets show the error of a pull only briefly.
async fn find_recalled(client: &Client, proxies: &Proxies, recalled: &mut BTreeSet<Image>) -> Result<(), CleanupError> {
    let if_recalled = async |object: CachedImage| {
        let mut conditions = object.status.iter().flat_map(|status| &status.conditions);
        let is_recalled = conditions.any(|one| Reason::Recalled.is_in(&one.message));
        Ok(image_of(&object, proxies.port).filter(|_| is_recalled))
    };
    let add = |_, image: Result<Option<Image>, CleanupError>| recalled.extend(image.ok().flatten());
    for_each(&Api::all(client.clone()), if_recalled, add).await
}

async fn process(
    pods: &Api<Pod>,
    pod: Pod,
    proxies: &Proxies,
    recalled: &BTreeSet<Image>,
) -> Result<PodOutcome, kube::Error> {
    let pod = release(pods, pod, FINALIZER_POD_V1).await?;
    let Some((key, facts)) = reduce(&pod, proxies) else {
        return Ok(PodOutcome::NotOurs);
    };
    if facts.finished || !facts.images.iter().any(|image| image.rewritten) {
        return Ok(PodOutcome::NotOurs);
    }
    let is_recalled =
        |image: &PodImage| image.is_recalled || image.image.as_ref().is_some_and(|one| recalled.contains(one));
    if waiting(&facts).any(is_recalled) {
        return Ok(PodOutcome::Refused);
    }
    let Some(restoration) = restoration(&key, &facts) else {
        let needs_proxy = needs_proxy(&pod, proxies);
        return Ok(PodOutcome::Runs { needs_proxy });
    };
    let patch = Patch::Strategic(restoring_patch(&restoration));
    pods.patch(&key.name, &PatchParams::default(), &patch).await?;
    Ok(PodOutcome::Restored)
}

fn waiting(facts: &PodFacts) -> impl Iterator<Item = &PodImage> {
    let images = facts.images.iter();
    images.filter(|image| image.rewritten && image.waiting != Waiting::No)
}

fn restoration(key: &PodKey, facts: &PodFacts) -> Option<Restoration> {
    let images: Vec<RestoredImage> = waiting(facts).filter_map(RestoredImage::of).collect();
    (!images.is_empty()).then(|| Restoration {
        pod: key.clone(),
        uid: facts.uid.clone(),
        version: facts.version.to_string(),
        images,
        before: facts.rare.restored.clone(),
        reason: "kube-image-keeper is being uninstalled".to_owned(),
    })
}

#[cfg(test)]
mod tests {
    use proto::pod::ImageField;

    use super::*;

    #[test]
    fn only_waiting_containers_get_their_original_images() {
        let key = PodKey::new("n", "p");
        let mut waits = PodImage::new(ImageField::Container, "waits", "nginx".to_owned(), true);
        waits.waiting = Waiting::Creating;
        let runs = PodImage::new(ImageField::Container, "runs", "nginx".to_owned(), true);
        let facts = |images: Vec<PodImage>| PodFacts {
            images,
            ..PodFacts::default()
        };
        let restored = restoration(&key, &facts(vec![waits, runs.clone()])).unwrap();
        assert_eq!(restored.images.len(), 1);
        assert_eq!(restored.images[0].container, "waits");
        assert_eq!(restoration(&key, &facts(vec![runs])), None);
    }
}
