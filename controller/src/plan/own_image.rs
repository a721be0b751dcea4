//! Helps nodes that cannot pull kuik's own image because its registry is down. No proxy runs on such a node, but the
//! cache nodes serve the image at a port of every node.
//!
//! Whether a node reaches that port depends on how the cluster implements Services, so pods alternate between that port
//! and the registry.

use std::time::Duration;

use oci::rewritten::{rewrite, split};

use super::action::{Action, OwnImagePull, RestoredImage};
use super::usage::ImageUse;
use super::{Policy, View};
use crate::config::OwnImage;
use crate::image::Image;
use crate::kubernetes::pod::{PodFacts, PodImage, PodKey, Waiting};

/// How long only the registry is tried first. The kubelet has made one or two attempts by then.
const DIRECT_FIRST: Duration = Duration::from_secs(10);
/// How long each source is tried after that. The cache and the registry alternate, starting with the cache.
const TURN: Duration = Duration::from_secs(60);

/// Returns kuik's own image as if a pod used it, so that it is cached. The pods that use it are in an ignored
/// namespace.
pub(super) fn wanted(policy: &Policy) -> Option<(Image, ImageUse)> {
    let own = policy.own_image.as_ref()?;
    let used = ImageUse {
        source_image: own.image.clone(),
        ..ImageUse::default()
    };
    Some((Image::parse(&own.image).ok()?, used))
}

pub(super) fn plan(view: &View<'_>) -> Vec<Action> {
    let Some(own) = &view.policy.own_image else {
        return Vec::new();
    };
    let own_pods = view
        .state
        .pods
        .notable()
        .filter(|(_, pod)| pod.is_ours && !pod.finished);
    own_pods
        .filter_map(|(key, pod)| pull(view, own, key, pod))
        .map(Action::PullOwnImage)
        .collect()
}

/// Returns the reference to the image in the cache. It contains the digest, because this connection does not
/// authenticate the server.
fn through_cache(view: &View<'_>, own: &OwnImage) -> Option<String> {
    let image = Image::parse(&own.image).ok()?;
    let digest = &view
        .state
        .image_states
        .get(&image)
        .filter(|state| !state.digest.is_empty())?
        .digest;
    rewrite(&format!("{}@{digest}", image.repository()), own.node_port).ok()
}

fn pull(view: &View<'_>, own: &OwnImage, key: &PodKey, pod: &PodFacts) -> Option<OwnImagePull> {
    let through_cache = through_cache(view, own);
    let is_through_cache = |image: &str| split(image).is_some_and(|(port, _)| port == own.node_port);
    let is_own = |image: &&PodImage| image.original == own.image || is_through_cache(&image.original);
    let waiting = pod.images.iter().filter(|image| image.waiting == Waiting::PullFailed);
    let containers = waiting.filter(is_own).filter_map(|image| {
        let since = view.state.failed_pulls.since(pod, image)?;
        let failing_for = view.now.duration_since(since).unsigned_abs();
        let turn = failing_for.checked_sub(DIRECT_FIRST)?.as_secs() / TURN.as_secs();
        let source = through_cache
            .as_ref()
            .filter(|_| turn.is_multiple_of(2))
            .unwrap_or(&own.image);
        let restored = RestoredImage::of(image)?;
        (image.original != *source).then(|| RestoredImage {
            image: source.clone(),
            ..restored
        })
    });
    let images: Vec<RestoredImage> = containers.collect();
    (!images.is_empty()).then(|| OwnImagePull {
        pod: key.clone(),
        uid: pod.uid.clone(),
        version: pod.version.to_string(),
        node: pod.node.to_string(),
        images,
    })
}
