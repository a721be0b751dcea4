//! Creates objects for every image that a pod uses, adopts objects that someone else created, and deletes unused
//! objects that the cache lets go.

use std::collections::{BTreeMap, BTreeSet};

use kube::{Resource, ResourceExt};
use proto::object_names::{label_value, object_name};

use super::View;
use super::action::{Action, ObjectKind, Owner};
use super::expiry::Expiry;
use crate::crd::{
    ANNOTATION_FORCE_UPDATE, CachedImage, FINALIZER_CACHED_IMAGE_V1, FINALIZER_REPOSITORY_V1, LABEL_REPOSITORY,
    Repository,
};
use crate::image::Image;
use crate::kubernetes::events::Notice;
use crate::state::is_deleting;

pub(super) fn plan(view: &View<'_>) -> Vec<Action> {
    let mut actions = finalizers(view);
    if !view.state.images.is_synced() || !view.state.repositories.is_synced() {
        return actions;
    }
    let owners = owners(view);
    actions.extend(missing_repositories(view, &owners));
    actions.extend(missing_images(view, &owners));
    for (image, object) in view.objects().filter(|(_, object)| !is_deleting(*object)) {
        actions.extend(adoption(image, object, &owners));
        actions.extend(forced_update(image, object));
        actions.extend(expiration(view, image, object));
    }
    actions
}

/// Removes v1's finalizers, which would block the deletion of objects once v1 itself is uninstalled.
fn finalizers(view: &View<'_>) -> Vec<Action> {
    let images = view
        .objects()
        .map(|(_, object)| object)
        .chain(view.state.images.unreadable());
    let images = images.filter_map(|object| {
        remove_finalizer(
            object,
            FINALIZER_CACHED_IMAGE_V1,
            ObjectKind::CachedImage,
            &object.name_any(),
        )
    });
    let repositories = view
        .repositories()
        .filter_map(|(name, object)| remove_finalizer(object, FINALIZER_REPOSITORY_V1, ObjectKind::Repository, name));
    images.chain(repositories).collect()
}

fn remove_finalizer(object: &impl ResourceExt, finalizer: &str, kind: ObjectKind, name: &str) -> Option<Action> {
    let finalizers = object.finalizers();
    finalizers
        .iter()
        .any(|one| one == finalizer)
        .then(|| Action::RemoveFinalizers {
            object: kind,
            name: name.to_owned(),
            version: object.resource_version().unwrap_or_default(),
            kept: finalizers.iter().filter(|one| *one != finalizer).cloned().collect(),
        })
}

/// Returns the Repository objects by `host/name`.
fn owners<'a>(view: &View<'a>) -> BTreeMap<&'a str, Owner> {
    let active = view.repositories().filter(|(_, object)| !is_deleting(*object));
    let owners_by_name = active.map(|(name, object): (&String, &Repository)| {
        let uid = object.uid().unwrap_or_default();
        (
            object.spec.name.as_str(),
            Owner {
                name: name.clone(),
                uid,
            },
        )
    });
    owners_by_name.collect()
}

fn missing_repositories(view: &View<'_>, owners: &BTreeMap<&str, Owner>) -> Vec<Action> {
    let images = view.usage.keys().chain(view.objects.keys());
    let repositories: BTreeSet<String> = images.map(|image| image.repository().to_string()).collect();
    let mut taken = BTreeSet::new();
    let mut actions = Vec::new();
    for repository in repositories
        .into_iter()
        .filter(|repository| !owners.contains_key(repository.as_str()))
    {
        let name = object_name(&repository, |name| {
            taken.contains(name) || view.state.repositories.get(name).is_some()
        });
        taken.insert(name.clone());
        actions.push(Action::CreateRepository { name, repository });
    }
    actions
}

fn missing_images(view: &View<'_>, owners: &BTreeMap<&str, Owner>) -> Vec<Action> {
    let mut taken = BTreeSet::new();
    let mut actions = Vec::new();
    for (image, used) in &view.usage {
        if view.objects.contains_key(image) {
            continue;
        }
        let Some(owner) = owners.get(image.repository().to_string().as_str()) else {
            continue;
        };
        let name = object_name(&image.to_string(), |name| {
            taken.contains(name) || view.state.images.get(name).is_some()
        });
        taken.insert(name.clone());
        actions.push(Action::CreateImage {
            name,
            source_image: used.source_image.clone(),
            owner: owner.clone(),
        });
    }
    actions
}

fn adoption(image: &Image, object: &CachedImage, owners: &BTreeMap<&str, Owner>) -> Option<Action> {
    let owner = owners.get(image.repository().to_string().as_str())?;
    let is_labelled = object.labels().get(LABEL_REPOSITORY) == Some(&label_value(&owner.name));
    let is_owned = object
        .owner_references()
        .iter()
        .any(|reference| reference.uid == owner.uid);
    (!is_labelled || !is_owned).then(|| Action::AdoptImage {
        name: object.name_any(),
        owner: owner.clone(),
    })
}

fn forced_update(image: &Image, object: &CachedImage) -> Option<Action> {
    let value = object.annotations().get(ANNOTATION_FORCE_UPDATE)?;
    (value == "true").then(|| Action::ForceUpdate {
        name: object.name_any(),
        image: image.to_string(),
    })
}

fn expiration(view: &View<'_>, image: &Image, object: &CachedImage) -> Option<Action> {
    let expiry = Expiry::of(view, image, object)?;
    let since = expiry.unused_since?;
    let approvals = &view.state.approvals;
    let is_only_copy = object
        .status
        .as_ref()
        .is_some_and(|status| status.only_copy().is_some());
    let is_evicted = approvals.evicts(image, since, view.now);
    let notice = match expiry.at {
        _ if is_evicted && is_only_copy => Notice::warning(
            "OnlyCopyEvicted",
            format!(
                "{image} has been unused since {since}, and makes room for another image. The cache had the only copy"
            ),
        ),
        Some(at) if at <= view.now && approvals.may_expire(image) => {
            Notice::normal("Expired", format!("{image} was unused and expired at {at}"))
        }
        _ if is_evicted => Notice::normal(
            "Expired",
            format!("{image} has been unused since {since} and expired early, because the cache nodes' disks are full"),
        ),
        _ => return None,
    };
    Some(Action::DeleteImage {
        name: object.name_any(),
        uid: object.meta().uid.clone().unwrap_or_default(),
        version: object.resource_version().unwrap_or_default(),
        notice,
    })
}
