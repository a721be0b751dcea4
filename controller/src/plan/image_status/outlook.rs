//! The condition that says whether a new pod would get an image if its source registry failed now.

use std::collections::BTreeSet;

use proto::reason::Reason;
use proto::tag_rules::ONLY_FOR_PULLS;
use reports::images::{Cause, Facts, Outlook, Risk};

use super::is_cached;
use crate::crd::CachedImageStatus;
use crate::image::Image;
use crate::plan::View;
use crate::plan::condition::Finding;
use crate::state::{GrantKey, State};

/// Returns the condition; `None` while a new leader still gathers the facts, so that the previous condition stays.
pub(super) fn finding(view: &View<'_>, image: &Image, status: &CachedImageStatus) -> Option<Finding> {
    let risk = if view.state.image_states.is_unreachable {
        Some(Cause::CacheUnreachable.because("no cache node responds to the controllers"))
    } else {
        facts(view, image, status)?.risk()
    };
    let outlook = risk.as_ref().map_or(Outlook::Served, |risk| risk.cause.outlook());
    Some(Finding {
        kind: Outlook::CONDITION,
        holds: (outlook != Outlook::Unknown).then_some(!outlook.is_at_risk()),
        reason: risk.as_ref().map_or(Cause::NONE, |risk| risk.cause.name()),
        message: risk.map(|risk| risk.message).unwrap_or_default(),
    })
}

fn facts(view: &View<'_>, image: &Image, status: &CachedImageStatus) -> Option<Facts<'static>> {
    let state = view.state;
    if !state.image_states.is_synced()
        || !state.pods.is_synced()
        || !state.platforms.is_synced()
        || !state.workloads.are_synced()
    {
        return None;
    }
    let Some(cached) = state.image_states.get(image) else {
        return Some(Facts::default());
    };
    let mut path = path(view, image, status)?;
    path.extend(Risk::of_recall(&cached.error));
    Some(Facts {
        is_known: !cached.digest.is_empty(),
        is_complete: is_cached(cached),
        is_lost: Reason::ObjectStoreDown.is_in(&cached.error),
        is_outdated: status.up_to_date == Some(false) && !cached.held_back,
        replicas: Some(cached.copies),
        replicas_wanted: Some(cached.copies_wanted),
        path,
        ..Facts::default()
    })
}

fn path(view: &View<'_>, image: &Image, status: &CachedImageStatus) -> Option<Vec<Risk>> {
    let is_private = view.state.is_private(image);
    let mut risks = Vec::new();
    if !view.has_ready_proxy {
        risks.push(Risk::no_proxy());
    }
    if !view.policy.rewrites {
        if status.tag.as_ref().is_some_and(|tag| tag.frozen) {
            risks.push(Cause::FrozenOnlyForPulls.because(format!("the tag is frozen, but {ONLY_FOR_PULLS}")));
        }
        risks.extend(
            view.state
                .mirrors
                .as_ref()?
                .risk(image.repository().host.as_str(), is_private),
        );
    }
    if status.not_rewritten.is_some() {
        risks
            .push(Cause::NotRewritten.because("some pods pull it directly from its registry: see status.notRewritten"));
    }
    if is_private {
        if !view.state.grants.is_listed() {
            return None;
        }
        risks.extend(missing_grant(view, image));
    }
    risks.extend(other_image_on_nodes(view, image));
    Some(risks)
}

/// Returns the risk that a node starts the image that it has under the tag, without a pull.
fn other_image_on_nodes(view: &View<'_>, image: &Image) -> Option<Risk> {
    let state = view.state;
    // New pods name the digest of a frozen tag, or else the tag has a worse risk.
    let cached = state.image_states.get(image).filter(|cached| !cached.frozen)?;
    let has_other = state.node_tags.has_other(image, view.policy.rewrites, &cached.digest);
    let message = "some nodes have another digest under the tag, and start it unless the pod has \
                   imagePullPolicy: Always; to replace it, prefetch the tag, or name the digest";
    (has_other && !is_always_pulled(state, image)).then(|| Cause::OtherImageOnNodes.because(message))
}

/// Whether all pods and workloads of an image have `imagePullPolicy: Always`. Without any, the default policy counts.
fn is_always_pulled(state: &State, image: &Image) -> bool {
    let pods = state
        .pods
        .by_image()
        .of(image)
        .into_iter()
        .flat_map(|users| &users.keys);
    let containers = pods.filter_map(|key| state.pods.get(key)).flat_map(|pod| &pod.images);
    let of_pods = containers
        .filter(|named| named.image.as_ref() == Some(image))
        .map(|named| named.is_always_pulled);
    let workloads = state.workloads.by_image().of(image);
    let of_workloads = workloads.into_iter().flat_map(|users| &users.keys).filter_map(|key| {
        let template = state.workloads.get(key)?;
        Some(template.always_pulled.contains(template.images.get(image)?))
    });
    let mut users = of_pods.chain(of_workloads);
    users.next().unwrap_or(image.is_latest()) && users.all(|pulls| pulls)
}

/// Returns the risk for the first namespace that uses a private image without access to it.
fn missing_grant(view: &View<'_>, image: &Image) -> Option<Risk> {
    let state = view.state;
    let pods = state
        .pods
        .by_image()
        .of(image)
        .into_iter()
        .flat_map(|users| &users.keys);
    let workloads = state
        .workloads
        .by_image()
        .of(image)
        .into_iter()
        .flat_map(|users| &users.keys);
    let mut namespaces: BTreeSet<&str> = pods.map(|pod| &*pod.namespace).collect();
    namespaces.extend(workloads.map(|workload| workload.namespace.as_str()));
    namespaces.retain(|namespace| !view.policy.ignored_namespaces.contains(*namespace));
    namespaces.into_iter().find_map(|namespace| {
        let is_granted = state.grants.is_granted(&GrantKey::new(namespace, image.repository()));
        let has_rule = state.access_rules.admit(namespace, image.repository());
        if is_granted || has_rule && view.policy.rewrites {
            return None;
        }
        let why = if has_rule {
            "has only an access rule, which a mirror cannot apply: set mode to both"
        } else {
            "has no pull secret that the registry has accepted"
        };
        Some(Cause::NoGrant.because(format!("it is private, and the namespace {namespace} {why}")))
    })
}
