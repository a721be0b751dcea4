//! Checks each image before the cache nodes are queried.

use oci::ImageReference;
use oci::rewritten::{self, Origin, is_on_node, split};
use proto::pod::{ANNOTATION_RESTORED, ANNOTATION_REWRITE_IMAGES, ImageField, original_image_key};

use super::{Operation, Rules, Subject};
use crate::not_rewritten::NotRewritten;
use crate::pod::{Pod, PodImage};
use crate::proxy_coverage::ProxyCoverage;
use crate::scope::Scope;

/// The result of the check of one image.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Precheck {
    /// The operation does not concern the image.
    Left,
    /// An update repeats the original reference of an image that cannot change, which keeps this rewritten reference.
    Unchanged(String),
    /// The image is not rewritten; `image` is its reference after the review.
    Keep { image: String, why: NotRewritten },
    /// The image is rewritten if the cache nodes admit it. There is at least one candidate, the most likely first. If
    /// there are several, the answers determine which candidate is meant, even if the rules exclude that candidate.
    Ask(Vec<Candidate>),
}

/// A possible original reference of an image.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Candidate {
    /// The reference as a user would write it.
    pub(super) original: String,
    /// The canonical reference, for the query to the cache nodes.
    pub(super) canonical: String,
    /// The reference that goes through the proxy; or why the rules exclude the image, if this candidate is the right
    /// one.
    pub(super) rewritten: Result<String, NotRewritten>,
}

/// Checks an image by the rules.
pub(super) fn check(subject: &Subject, pod_image: &PodImage<'_>, rules: &Rules) -> Precheck {
    if let Some(rewritten) = repeated_original(subject, pod_image) {
        return Precheck::Unchanged(rewritten.to_owned());
    }
    if !is_affected(subject, pod_image, rules.proxy_port) {
        return Precheck::Left;
    }
    let keep = |why| Precheck::Keep {
        image: pod_image.image.to_owned(),
        why,
    };
    if subject.scope == Scope::BehindProxy && port_of(pod_image) != Some(rules.proxy_port) {
        return Precheck::Left;
    }
    match Origin::of(
        pod_image.image,
        annotated_original(&subject.pod, pod_image),
        rules.proxy_port,
    ) {
        Origin::Noted(original) => match &subject.excluded {
            // Another webhook may have added an excluding label after the image was rewritten.
            Some(why) => Precheck::Keep {
                image: original.to_owned(),
                why: why.clone(),
            },
            None => check_originals(&[original.to_owned()], pod_image, rules),
        },
        Origin::Likely(originals) => check_originals(&originals, pod_image, rules),
        Origin::Written => match (registry_on_node(pod_image), &subject.excluded) {
            (Some(registry), _) => keep(NotRewritten::RegistryOnNode(registry)),
            (None, Some(why)) => keep(why.clone()),
            (None, None) => check_originals(&[pod_image.image.to_owned()], pod_image, rules),
        },
    }
}

/// Returns whether this webhook rewrote the image, for any proxy port.
pub(super) fn is_ours(pod: &Pod, pod_image: &PodImage<'_>) -> bool {
    annotated_original(pod, pod_image).is_some_and(|original| rewritten::became(original, pod_image.image))
}

/// Returns whether the pod's annotation asks for rewriting when the pod is changed.
pub(super) fn asks_for_rewriting(pod: &Pod) -> bool {
    pod.annotation(ANNOTATION_REWRITE_IMAGES) == Some("true")
}

/// Returns whether this operation may change the image. A running pod's container restarts when its image changes, so
/// an update affects only images that it changes anyway, or that the user asks to rewrite. A dry run restarts nothing.
fn is_affected(subject: &Subject, pod_image: &PodImage<'_>, proxy_port: u16) -> bool {
    let old = match &subject.operation {
        Operation::Create => return true,
        Operation::Ephemeral { old } => return old.image_of(pod_image).is_none(),
        Operation::Update { old } => old,
    };
    if !can_change(pod_image) {
        return false;
    }
    let port = port_of(pod_image);
    let changed = old.image_of(pod_image) != Some(pod_image.image);
    if subject.scope == Scope::Fallback || (changed && port == Some(proxy_port)) {
        return true;
    }
    if is_restored(&subject.pod, pod_image) {
        return false;
    }
    let requested = asks_for_rewriting(&subject.pod);
    let requested_now = requested && !asks_for_rewriting(old);
    let old_port = port.is_some_and(|port| port != proxy_port) && is_ours(&subject.pod, pod_image);
    requested && (changed || requested_now || (old_port && !subject.pod.has_pulled(pod_image)))
}

/// Returns the rewritten reference of an image volume if an update names its original again, as a second `kubectl apply`
/// does. The API server would refuse that as a change of the volume.
fn repeated_original<'pod>(subject: &'pod Subject, pod_image: &PodImage<'_>) -> Option<&'pod str> {
    let (Operation::Update { old }, ImageField::Volume) = (&subject.operation, pod_image.field) else {
        return None;
    };
    let (original, rewritten) = (annotated_original(old, pod_image)?, old.image_of(pod_image)?);
    // The webhook appends the digest of a frozen tag.
    let is_repeated = original == pod_image.image || original.split('@').next() == Some(pod_image.image);
    (is_repeated && rewritten::became(original, rewritten)).then_some(rewritten)
}

/// Returns whether the API server accepts a new image for a running pod.
fn can_change(pod_image: &PodImage<'_>) -> bool {
    matches!(pod_image.field, ImageField::Container | ImageField::InitContainer)
}

/// Excludes an image that could not be restored later, if its pod may run on a node without a proxy. Returns the
/// reason.
fn unrestorable(pod_image: &PodImage<'_>, rules: &Rules) -> Option<NotRewritten> {
    (!can_change(pod_image) && rules.proxies == ProxyCoverage::Somewhere).then_some(NotRewritten::NotEveryNode)
}

/// Returns whether the controller restored the original image, because the proxy on its node was unreachable.
fn is_restored(pod: &Pod, pod_image: &PodImage<'_>) -> bool {
    let notes = pod.annotation(ANNOTATION_RESTORED);
    let notes = notes.and_then(|text| serde_json::from_str::<serde_json::Map<_, _>>(text).ok());
    notes.is_some_and(|notes| notes.contains_key(&pod_image.key()))
}

/// Returns the original reference in the pod's annotation, which may be wrong.
fn annotated_original<'pod>(pod: &'pod Pod, pod_image: &PodImage<'_>) -> Option<&'pod str> {
    pod.annotation(&original_image_key(pod_image.field, pod_image.name))
}

/// Returns the port if the image comes from a port of the node itself.
fn port_of(pod_image: &PodImage<'_>) -> Option<u16> {
    split(pod_image.image).map(|(port, _stripped)| port)
}

/// Returns the registry if the image comes from a port of the node itself.
fn registry_on_node(pod_image: &PodImage<'_>) -> Option<String> {
    split(pod_image.image)?;
    Some(pod_image.image.split_once('/')?.0.to_owned())
}

fn check_originals(originals: &[String], pod_image: &PodImage<'_>, rules: &Rules) -> Precheck {
    let mut candidates = Vec::with_capacity(originals.len());
    let mut refusal = None;
    for original in originals {
        match check_original(original, pod_image, rules) {
            Ok(candidate) => candidates.push(candidate),
            Err(keep) => refusal = refusal.or(Some(keep)),
        }
    }
    match (candidates.as_slice(), refusal) {
        ([], Some(keep)) => keep,
        ([only], _) => match &only.rewritten {
            Ok(_) => Precheck::Ask(candidates),
            Err(why) => Precheck::Keep {
                image: only.original.clone(),
                why: why.clone(),
            },
        },
        _ => Precheck::Ask(candidates),
    }
}

fn check_original(original: &str, pod_image: &PodImage<'_>, rules: &Rules) -> Result<Candidate, Precheck> {
    let keep = |why| Precheck::Keep {
        image: original.to_owned(),
        why,
    };
    let unreadable = |error: oci::ReferenceError| Precheck::Keep {
        image: pod_image.image.to_owned(),
        why: NotRewritten::Unreadable(daemon::runtime::one_line(&error)),
    };
    let parsed = original.parse::<ImageReference>().map_err(unreadable)?;
    let exclusion = rules.policy.image_exclusion(pod_image, original, &parsed);
    let rewritten = match exclusion.or_else(|| unrestorable(pod_image, rules)) {
        // Nothing is pulled, so the image must keep the name that it has on the node.
        Some(why @ NotRewritten::PullPolicyNever) => {
            return Err(Precheck::Keep {
                image: pod_image.image.to_owned(),
                why,
            });
        }
        Some(why) => Err(why),
        None if is_on_node(parsed.repository.host.host()) => {
            return Err(keep(NotRewritten::RegistryOnNode(parsed.repository.host.to_string())));
        }
        None => Ok(rewritten::rewrite(original, rules.proxy_port).map_err(unreadable)?),
    };
    Ok(Candidate {
        original: original.to_owned(),
        canonical: parsed.canonical(),
        rewritten,
    })
}
