//! Decides what to do, from everything that is known. Pure: no IO, no clock.
//!
//! A plan covers some parts of the state. It depends on the whole current state, never on what changed. Changed parts
//! are planned first, and a periodic scan covers all other parts, so nothing is ever missed. An object counts as
//! missing only once its watch has delivered a complete list.

pub(crate) mod action;
pub(crate) mod condition;
mod desired;
mod expiry;
mod fallback;
mod grants;
mod image_status;
mod node_access;
mod not_rewritten;
mod objects;
mod own_image;
pub(crate) mod prefetch;
mod repository_spec;
mod repository_status;
mod restoring;
mod startup_taint;
mod unsettled;
mod updates;
mod usage;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use jiff::Timestamp;

use self::action::Action;
use self::usage::{ImageUse, usage};
use crate::config::{Architectures, OwnImage};
use crate::crd::{CachedImage, Repository};
use crate::image::Image;
use crate::state::{GrantKey, State, Touched};

pub(crate) use desired::parts;
pub(crate) use node_access::for_new_pods;

/// The settings that plans depend on.
#[derive(Debug, Clone)]
pub(crate) struct Policy {
    pub(crate) expiry_delay: Duration,
    pub(crate) ignored_namespaces: BTreeSet<String>,
    pub(crate) architectures: Architectures,
    /// Whether pods that cannot pull get their original images back, or fall back to the cache.
    pub(crate) restore: bool,
    /// Whether pods are rewritten. Otherwise the container runtimes use the proxies as mirrors.
    pub(crate) rewrites: bool,
    /// Port of the proxies on every node.
    pub(crate) proxy_port: u16,
    pub(crate) own_image: Option<OwnImage>,
}

pub(crate) struct Plan {
    /// In order of urgency, the most urgent first.
    pub(crate) actions: Vec<Action>,
    /// The grants that were checked, and whether pods use them.
    pub(crate) grants: BTreeMap<GrantKey, bool>,
    /// Parts of the state that need an action. The next plan must check them again.
    pub(crate) unsettled: Touched,
}

/// Plans the actions for the touched parts of the state. Every plan also covers the pods that may need an action, and
/// complete lists that the cache nodes have not received yet.
pub(crate) fn plan(state: &State, policy: &Policy, touched: Touched, now: Timestamp) -> Plan {
    let view = View::new(state, policy, touched, now);
    // Node access comes first, because a kubelet waits for it.
    let mut actions: Vec<Action> = node_access::plan(&view).into_iter().collect();
    actions.extend(startup_taint::plan(&view));
    actions.extend(restoring::plan(&view));
    actions.extend(own_image::plan(&view));
    actions.extend(fallback::plan(&view));
    actions.extend(prefetch::deletions(state));
    actions.extend(desired::plan(&view));
    actions.extend(grants::plan(&view));
    actions.extend(objects::plan(&view));
    actions.extend(image_status::plan(&view));
    actions.extend(repository_status::plan(&view));
    actions.extend(updates::plan(&view));
    let grants = view.touched.grants.iter();
    let grants = grants.map(|key| (key.clone(), view.demands.contains_key(key)));
    Plan {
        grants: grants.collect(),
        unsettled: unsettled::by(&actions, &view),
        actions,
    }
}

/// The state, and the data about its touched parts that all steps of planning share.
struct View<'a> {
    state: &'a State,
    policy: &'a Policy,
    touched: Touched,
    usage: BTreeMap<Image, ImageUse>,
    demands: grants::Demands,
    /// CachedImages by image. Users may create several for one image.
    objects: BTreeMap<Image, Vec<&'a CachedImage>>,
    has_ready_proxy: bool,
    now: Timestamp,
}

impl<'a> View<'a> {
    fn new(state: &'a State, policy: &'a Policy, mut touched: Touched, now: Timestamp) -> Self {
        let own_image = own_image::wanted(policy);
        let own_repository = own_image.as_ref().map(|(image, _)| image.repository().to_string());
        touched.repositories.extend(own_repository);
        let mut objects = BTreeMap::new();
        for repository in &touched.repositories {
            for (image, names) in state.images.by_image().of_repository(repository) {
                let of_image = names.keys.iter().filter_map(|name| state.images.get(name));
                objects.insert(image.clone(), of_image.collect());
            }
        }
        let repositories = touched.repositories.iter();
        let usage = repositories
            .flat_map(|repository| usage(&state.pods, &state.workloads, repository, &policy.ignored_namespaces));
        let mut usage: BTreeMap<Image, ImageUse> = usage.collect();
        for repository in &touched.repositories {
            usage::add_prefetched(&state.prefetches, repository, &mut usage);
        }
        if let Some((image, used)) = own_image {
            usage.entry(image).or_insert(used);
        }
        Self {
            usage,
            has_ready_proxy: state.pods.ready_proxies().next().is_some(),
            demands: grants::demands(state, policy, &touched.grants),
            state,
            policy,
            touched,
            objects,
            now,
        }
    }

    fn objects(&self) -> impl Iterator<Item = (&Image, &'a CachedImage)> {
        let each = |(image, objects): (_, &'_ Vec<&'a CachedImage>)| {
            let objects = objects.clone();
            objects.into_iter().map(move |object| (image, object))
        };
        self.objects.iter().flat_map(each)
    }

    /// Returns the touched Repositories, with the names of their objects.
    fn repositories(&self) -> impl Iterator<Item = (&'a String, &'a Repository)> {
        let state = self.state;
        let touched = self.touched.repositories.iter();
        touched.flat_map(move |repository| state.repositories.about(repository))
    }
}

#[cfg(test)]
mod tests;
