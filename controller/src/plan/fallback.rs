//! Lets containers that cannot pull their original image fall back to the cache, once it has all of that image.
//!
//! A container that fell back and then got its original image again keeps it, so no pod goes back and forth.

use std::time::Duration;

use oci::rewritten::rewrite;

use super::View;
use super::action::{Action, Fallback, RestoredImage};
use super::image_status::is_cached;
use super::restoring::has_lasted;
use crate::kubernetes::pod::{PodFacts, PodImage, PodKey, Waiting};

/// How long a direct pull must fail before the container falls back. The kubelet has made two attempts by then.
const PULL_FAILS: Duration = Duration::from_secs(20);

pub(super) fn plan(view: &View<'_>) -> Vec<Action> {
    if !view.policy.restore || !view.policy.rewrites || !view.state.pods.is_synced() {
        return Vec::new();
    }
    let pods = view.state.pods.notable();
    pods.filter(|(key, pod)| can_use_cache(view, key, pod))
        .filter_map(|(key, pod)| fallback(view, key, pod))
        .map(Action::FallBack)
        .collect()
}

/// Whether the pod's namespace is cached, and its node has a proxy that works. The webhook decides all else.
fn can_use_cache(view: &View<'_>, key: &PodKey, pod: &PodFacts) -> bool {
    !pod.finished
        && !view.policy.ignored_namespaces.contains(&*key.namespace)
        && view.state.pods.has_ready_proxy(&pod.node)
        && !view.state.failed_pulls.is_usual_on(&pod.node)
}

fn fallback(view: &View<'_>, key: &PodKey, pod: &PodFacts) -> Option<Fallback> {
    let due = pod.images.iter().filter(|image| is_due(view, pod, image));
    let images = due.filter_map(|image| {
        let through_proxy = RestoredImage {
            image: rewrite(&image.original, view.policy.proxy_port).ok()?,
            ..RestoredImage::of(image)?
        };
        Some((through_proxy, image.original.clone()))
    });
    let images: Vec<_> = images.collect();
    (!images.is_empty()).then(|| Fallback {
        pod: key.clone(),
        uid: pod.uid.clone(),
        version: pod.version.to_string(),
        images,
        restored: pod.rare.restored.clone(),
        before: pod.rare.fallbacks.clone(),
    })
}

fn is_due(view: &View<'_>, pod: &PodFacts, image: &PodImage) -> bool {
    let state = || view.state.image_states.get(image.image.as_ref()?);
    // A leader that has never reached the cache leaves the decision to the webhook, which knows the prefetched images.
    let may_be_prefetched = view.state.prefetches.is_enabled && view.state.image_states.is_unreachable;
    let was_undone = pod.rare.fallbacks.contains_key(&image.name) && pod.rare.restored.contains_key(&image.name);
    !image.rewritten
        && image.waiting == Waiting::PullFailed
        && !was_undone
        // The node's signature policy for the registry would not apply to the image behind the proxy.
        && !view.state.failed_pulls.has_bad_signature(pod, image)
        && has_lasted(view, view.state.failed_pulls.since(pod, image), PULL_FAILS)
        && state().map_or(may_be_prefetched, is_cached)
}
