//! Restores original images where a pod cannot pull through the proxy or cannot be released, and removes v1's finalizer
//! from pods.

use std::time::Duration;

use jiff::Timestamp;
use proto::reason::Reason;
use proto::v1::ImagePhase;

use super::View;
use super::action::{Action, Restoration, RestoredImage};
use crate::kubernetes::pod::{PodFacts, PodImage, PodKey, Waiting};
use crate::state::{GrantKey, GrantResult};

/// How long a node may have no ready proxy before original images are restored: the proxy may be starting or being
/// replaced. The kubelet retries automatically after ten seconds.
const PROXY_UNAVAILABLE: Duration = Duration::from_secs(10);
/// Replaces `PROXY_UNAVAILABLE` for a container that is being created and reports no error.
const PROXY_UNAVAILABLE_CREATING: Duration = Duration::from_secs(60);
/// How long node access may be pending before original images are restored. Sending it takes less than a second, and
/// the kubelet retries automatically after ten seconds.
const NO_NODE_ACCESS: Duration = Duration::from_secs(10);
/// How long a pull may fail although a proxy is ready. The kubelet has made four attempts by then.
const PULL_FAILS: Duration = Duration::from_secs(90);
/// Replaces `PULL_FAILS` on a node whose container runtime seems unable to use any proxy. The kubelet has made one or
/// two attempts by then.
const PULL_FAILS_AGAIN: Duration = Duration::from_secs(10);
/// Replaces `PULL_FAILS` while the source registry may be unavailable. Then only the cache may have the image, and the
/// cache may be restarting, for example after a power cut. Kubelets wait at most five minutes between attempts.
const PULL_FAILS_IN_OUTAGE: Duration = Duration::from_secs(10 * 60);
/// How long a finished pod may keep a finalizer. The Job controller removes its finalizer within seconds, unless a policy
/// that is newer than the pod refuses every update that has rewritten images.
const HELD: Duration = Duration::from_secs(30);

pub(super) fn plan(view: &View<'_>) -> Vec<Action> {
    let pods = || view.state.pods.notable();
    let finalized = pods()
        .filter(|(_, pod)| !pod.rare.finalizers.is_empty())
        .map(|(key, pod)| release(key, pod));
    let mut actions: Vec<Action> = finalized.collect();
    if view.policy.restore && view.state.pods.is_synced() {
        let restored = pods().filter_map(|(key, pod)| restoration(view, key, pod));
        actions.extend(restored.map(Action::Restore));
    }
    actions
}

fn release(key: &PodKey, pod: &PodFacts) -> Action {
    Action::ReleasePod {
        pod: key.clone(),
        version: pod.version.to_string(),
        kept: pod
            .rare
            .finalizers
            .iter()
            .filter(|one| *one != crate::crd::FINALIZER_POD_V1)
            .cloned()
            .collect(),
    }
}

fn restoration(view: &View<'_>, key: &PodKey, pod: &PodFacts) -> Option<Restoration> {
    let rewritten = pod.images.iter().filter(|image| image.rewritten);
    let images_and_reasons =
        rewritten.filter_map(|image| Some((RestoredImage::of(image)?, reason(view, key, pod, image)?)));
    let (images, reasons): (Vec<RestoredImage>, Vec<String>) = images_and_reasons.unzip();
    Some(Restoration {
        pod: key.clone(),
        uid: pod.uid.clone(),
        version: pod.version.to_string(),
        images,
        before: pod.rare.restored.clone(),
        reason: reasons.into_iter().next()?,
    })
}

/// Returns why a container should get its original image, if it should.
fn reason(view: &View<'_>, key: &PodKey, pod: &PodFacts, image: &PodImage) -> Option<String> {
    if pod.finished {
        let reason =
            "the pod has finished, and a policy against rewritten images may keep its finalizer from being removed";
        return has_lasted(view, view.state.held_pods.since(pod), HELD).then(|| reason.to_owned());
    }
    let timeout = match image.waiting {
        _ if pod.node.is_empty() => return None,
        Waiting::No => return None,
        _ if is_only_in_cache(view, image) || is_recalled(view, pod, image) => return None,
        Waiting::PullFailed => PROXY_UNAVAILABLE,
        Waiting::Creating => PROXY_UNAVAILABLE_CREATING,
    };
    if has_lasted(view, view.state.proxies.without_since(&pod.node), timeout) {
        return Some(format!("no proxy is ready on node {}", pod.node));
    }
    if image.waiting != Waiting::PullFailed {
        return None;
    }
    if let Some(error) = failure(view, image) {
        return Some(format!("the cache cannot fetch {}: {error}", image.original));
    }
    if is_refused(view, key, image) {
        let namespace = &key.namespace;
        let original = &image.original;
        return Some(format!(
            "namespace {namespace} has no grant for the private image {original}"
        ));
    }
    if lacks_node_access(view, key, pod, image) {
        return Some(format!(
            "the cache cannot be told that node {} runs the private image {}",
            pod.node, image.original
        ));
    }
    let (node, original, failed_pulls) = (&pod.node, &image.original, &view.state.failed_pulls);
    let has_failed_for = |timeout| has_lasted(view, failed_pulls.since(pod, image), timeout);
    // A failure in an outage says nothing about the node, whose pods must be able to fall back afterwards.
    if may_be_outage(view, image) {
        let reason = || format!("node {node} cannot pull {original} from the cache, which may be unavailable");
        return has_failed_for(PULL_FAILS_IN_OUTAGE).then(reason);
    }
    // While the source is available, a direct pull cannot be worse.
    let timeout = if failed_pulls.is_usual_on(node) {
        PULL_FAILS_AGAIN
    } else {
        PULL_FAILS
    };
    has_failed_for(timeout).then(|| {
        format!(
            "node {node} cannot pull {original} through its proxy, which is ready {}: the pod's events have the \
             runtime's message (CRI-O needs `insecure = true` for `localhost:{}` in registries.conf)",
            Reason::ProxyUnusable,
            view.policy.proxy_port
        )
    })
}

pub(super) fn has_lasted(view: &View<'_>, since: Option<Timestamp>, timeout: Duration) -> bool {
    since.is_some_and(|since| view.now.duration_since(since).unsigned_abs() >= timeout)
}

/// Whether the cache has an image of an offline registry, from which no direct pull can work.
fn is_only_in_cache(view: &View<'_>, image: &PodImage) -> bool {
    let state = image
        .image
        .as_ref()
        .and_then(|image| view.state.image_states.get(image));
    state.is_some_and(|state| state.offline && !state.digest.is_empty())
}

/// Whether a direct pull would go around a recall. The CachedImage and the pod still say so while the cache nodes are down.
fn is_recalled(view: &View<'_>, pod: &PodFacts, named: &PodImage) -> bool {
    let is_reported = |image| match view.state.image_states.get(image) {
        Some(state) => Reason::Recalled.is_in(&state.error),
        None => {
            let objects = &view.state.images;
            let names = objects.by_image().of(image).into_iter().flat_map(|users| &users.keys);
            names
                .filter_map(|name| objects.get(name)?.status.as_ref())
                .flat_map(|status| &status.conditions)
                .any(|one| Reason::Recalled.is_in(&one.message))
        }
    };
    view.state.failed_pulls.is_recalled(pod, named) || named.image.as_ref().is_some_and(is_reported)
}

/// Returns why the cache could not fetch an image. A direct pull may work, and cannot be worse.
fn failure<'view>(view: &'view View<'_>, image: &PodImage) -> Option<&'view str> {
    let state = view.state.image_states.get(image.image.as_ref()?)?;
    (state.phase() == ImagePhase::Failed && state.digest.is_empty()).then_some(state.error.as_str())
}

fn is_refused(view: &View<'_>, key: &PodKey, image: &PodImage) -> bool {
    let Some(image) = &image.image else { return false };
    let private = view.state.image_states.get(image).is_some_and(|state| state.private);
    let grant = view
        .state
        .grants
        .get(&GrantKey::new(&key.namespace, image.repository()));
    let is_denied = grant.is_some_and(|grant| matches!(grant.result, GrantResult::NoSecret | GrantResult::Refused));
    private && is_denied && !view.state.has_access(&key.namespace, image.repository())
}

/// Whether the image's source registry is unavailable, or the cache nodes have not reported its state.
fn may_be_outage(view: &View<'_>, image: &PodImage) -> bool {
    let states = &view.state.image_states;
    let state = image.image.as_ref().and_then(|image| states.get(image));
    !states.is_synced() || state.is_none_or(|state| state.stale)
}

/// Whether the node is denied an image that its namespace may use, because the cache nodes do not accept node access.
fn lacks_node_access(view: &View<'_>, key: &PodKey, pod: &PodFacts, image: &PodImage) -> bool {
    let Some(image) = &image.image else { return false };
    let repository = image.repository();
    view.state.has_access(&key.namespace, repository)
        && !view.state.acknowledged.has_access(&pod.node, &repository.to_string())
        && has_lasted(view, view.state.node_access_sync.waits_since(), NO_NODE_ACCESS)
}
