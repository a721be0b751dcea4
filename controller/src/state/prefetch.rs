//! Everything that is known about prefetching: the Prefetches, the images on the nodes, and the pods that pull them.
//!
//! Watches only store their changes here. [`State::observe_prefetches`] then draws the conclusions, before a plan.

mod node;
mod pods;
mod settings;
mod starting_pods;
mod takeover;
mod wanted;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use jiff::Timestamp;
use kube::ResourceExt;

use super::by_image::ByImage;
use super::interner::Interner;
use super::store::{Store, WatchEvent};
use super::touched::Touched;
use super::{State, is_deleting};
use crate::crd::{Prefetch, Problem};
use crate::kubernetes::node::NodeFacts;
use crate::kubernetes::prefetch_pod::PrefetchPod;

pub(crate) use node::{Failure, NodeState, Presence, Reason};
pub(crate) use pods::{Ended, Run};
pub(crate) use settings::Settings;
pub(crate) use starting_pods::StartingPods;
pub(crate) use wanted::{Target, Wanted, WantedImage};

/// Maximum number of Prefetches that are executed. Each plan visits every node for each of them.
pub(crate) const PREFETCHES_MAX: usize = 200;

#[derive(Debug, Default)]
pub(crate) struct Prefetches {
    /// Whether Prefetches are executed. Otherwise only their objects are watched.
    pub(crate) is_enabled: bool,
    /// Whether pods name their images without the proxy.
    pub(crate) is_mirror_mode: bool,
    /// The newest valid Prefetches beyond [`PREFETCHES_MAX`].
    pub(crate) excess: BTreeSet<String>,
    objects: Store<String, Prefetch>,
    /// The parsed specification of each object that is not being deleted.
    settings: BTreeMap<String, Result<Arc<Settings>, Vec<Problem>>>,
    /// Names of Prefetches by the images that they list.
    by_image: ByImage<String>,
    /// The valid Prefetches with all their images, in order of their names.
    wanted: Vec<Wanted>,
    /// When `wanted` was last computed; `None` if its inputs have changed since.
    resolved_at: Option<Timestamp>,
    /// The image names of all Prefetches, in order.
    targets: Vec<Target>,
    /// Whether the statuses that an earlier leader wrote were read.
    has_taken_over: bool,
    node_facts: Store<String, Arc<NodeFacts>>,
    nodes: BTreeMap<String, NodeState>,
    pods: Store<String, Arc<PrefetchPod>>,
    /// The pods by their names, including deleted pods whose results are not recorded yet.
    runs: BTreeMap<String, Run>,
    /// Why the API server refuses the pods of a Prefetch.
    refusals: BTreeMap<String, Failure>,
    /// The messages of failed pulls, which many nodes have in common.
    messages: Interner<String>,
    pub(crate) starting_pods: StartingPods,
    /// When this controller last wrote the status of each Prefetch.
    pub(crate) status_written_at: BTreeMap<String, Timestamp>,
    /// Whether an object, a node or a pod has changed since [`State::observe_prefetches`].
    has_changed: bool,
}

impl Prefetches {
    pub(super) fn apply_object(&mut self, event: WatchEvent<String, Prefetch>, port: u16, touched: &mut Touched) {
        self.has_changed = true;
        self.objects.apply_newer(event, |name, before, after| {
            let after = after.filter(|object| !is_deleting(*object));
            let version = |object: &Prefetch| (object.uid(), object.spec.clone());
            if before.map(version) == after.map(version) && self.settings.contains_key(name) {
                return;
            }
            self.resolved_at = None;
            self.refusals.remove(name);
            self.status_written_at.remove(name);
            // An invalid edit must not let the valid images of a Prefetch expire.
            let kept = |object: &Prefetch| {
                settings::valid_images(&object.spec, port)
                    .filter(|_| self.is_enabled)
                    .collect::<Vec<_>>()
            };
            for image in self
                .settings
                .remove(name)
                .and(before)
                .iter()
                .flat_map(|object| kept(object))
            {
                self.by_image.remove(&image, name, 1);
                touched.repositories.insert(image.repository().to_string());
            }
            let Some(after) = after else { return };
            self.nodes.values_mut().for_each(|node| node.n_full_checks = 0);
            for image in kept(after) {
                self.by_image.insert(&image, name, 1);
                touched.repositories.insert(image.repository().to_string());
            }
            let settings = Settings::parse(&after.spec, port).map(Arc::new);
            self.settings.insert(name.clone(), settings);
        });
    }

    /// Applies a change of a node. Returns whether it can lead to another plan: most changes are heartbeats.
    pub(super) fn apply_node(&mut self, event: WatchEvent<String, NodeFacts>) -> bool {
        let mut has_changed = matches!(event, WatchEvent::ListEnds);
        self.node_facts.apply(event.map(Arc::new), |name, before, after| {
            has_changed |= before != after;
            match (self.nodes.get_mut(name), after) {
                (_, None) => drop(self.nodes.remove(name)),
                (Some(node), Some(facts)) if node.facts.uid == facts.uid => {
                    node.update(Arc::clone(facts), &self.targets, &self.wanted);
                }
                (_, Some(facts)) => {
                    let node = NodeState::new(Arc::clone(facts), &self.targets, &self.wanted);
                    self.nodes.insert(name.clone(), node);
                }
            }
        });
        has_changed &= !self.settings.is_empty();
        self.has_changed |= has_changed;
        has_changed
    }

    /// Notes that a workload has changed, whose images a Prefetch may select.
    pub(super) fn note_workloads(&mut self) {
        if self.wanted.iter().any(|wanted| wanted.settings.workloads.is_some()) {
            (self.resolved_at, self.has_changed) = (None, true);
        }
    }

    /// Whether all Prefetches that keep images in the cache are known.
    pub(crate) fn is_synced(&self) -> bool {
        !self.is_enabled || self.objects.is_synced()
    }

    pub(crate) fn has_changed(&self) -> bool {
        self.has_changed
    }

    /// Returns the objects that are not being deleted, with their settings.
    pub(crate) fn objects(&self) -> impl Iterator<Item = (&Prefetch, &Result<Arc<Settings>, Vec<Problem>>)> {
        let settings = self.settings.iter();
        settings.filter_map(|(name, settings)| Some((self.objects.get(name)?, settings)))
    }

    fn find_excess(&mut self) {
        let valid = self.objects().filter(|(_, settings)| settings.is_ok());
        let by_age: BTreeSet<_> = valid
            .map(|(object, _)| (object.creation_timestamp(), object.name_any()))
            .collect();
        self.excess = by_age.into_iter().skip(PREFETCHES_MAX).map(|(_, name)| name).collect();
    }

    pub(crate) fn object(&self, name: &str) -> Option<&Prefetch> {
        self.objects.get(name)
    }

    /// Returns the settings of a valid Prefetch.
    pub(crate) fn settings(&self, name: &str) -> Option<&Settings> {
        self.settings.get(name)?.as_deref().ok()
    }

    pub(crate) fn by_image(&self) -> &ByImage<String> {
        &self.by_image
    }

    /// Returns the valid Prefetches; `None` until everything is known that they depend on.
    pub(crate) fn wanted(&self) -> Option<&[Wanted]> {
        self.has_taken_over.then_some(&self.wanted)
    }

    pub(crate) fn targets(&self) -> &[Target] {
        &self.targets
    }

    /// Returns the position of an image name in [`Prefetches::targets`].
    pub(crate) fn position(&self, name: &str) -> Option<usize> {
        wanted::position(&self.targets, name)
    }

    /// Returns a Prefetch, and its image with this name on the nodes.
    pub(crate) fn image_of(&self, prefetch: &str, name: &str) -> Option<(&Wanted, &WantedImage)> {
        let (wanted, at) = (
            self.wanted.iter().find(|wanted| wanted.name == prefetch)?,
            self.position(name)?,
        );
        Some((wanted, wanted.images.iter().find(|image| image.targets.contains(&at))?))
    }

    pub(crate) fn nodes(&self) -> &BTreeMap<String, NodeState> {
        &self.nodes
    }

    pub(crate) fn refusal(&self, prefetch: &str) -> Option<&Failure> {
        self.refusals.get(prefetch)
    }

    /// Records whether the API server has accepted a pod of a Prefetch.
    pub(crate) fn record_refusal(&mut self, prefetch: &str, message: Option<&str>, now: Timestamp) {
        self.has_changed = true;
        // The pods of one plan are refused together, and count as one failure.
        if message.is_some() && self.refusal(prefetch).is_some_and(|before| before.retry_at > now) {
            return;
        }
        let before = self.refusals.remove(prefetch);
        if let Some(message) = message.filter(|_| self.settings.contains_key(prefetch)) {
            let failure = Failure::after(before.as_ref(), Reason::PodRefused, message, now);
            self.refusals.insert(prefetch.to_owned(), failure);
        }
    }
}

impl State {
    /// Brings the images of all Prefetches up to date with the workloads, the cache and the time.
    pub(crate) fn observe_prefetches(&mut self, ignored_namespaces: &BTreeSet<String>, now: Timestamp) {
        let prefetches = &mut self.prefetches;
        prefetches.has_changed = false;
        let is_known =
            prefetches.objects.is_synced() && prefetches.node_facts.is_synced() && prefetches.pods.is_synced();
        let lacks_mirrors = prefetches.is_mirror_mode && self.mirrors.is_none();
        if !is_known || lacks_mirrors || !self.is_synced() {
            return;
        }
        if self.prefetches.must_resolve(now)
            || !self.prefetches.targets.iter().all(|target| self.is_named_right(target))
        {
            self.prefetches.find_excess();
            let resolved = self.resolve_prefetches(ignored_namespaces);
            self.prefetches.replace_wanted(resolved, now);
        }
        let prefetches = &mut self.prefetches;
        if !std::mem::replace(&mut prefetches.has_taken_over, true) {
            prefetches.adopt_statuses(&self.pods);
        }
        prefetches.follow_digests(&self.image_states);
        for (name, node) in &mut prefetches.nodes {
            node.expire(name, now);
        }
    }
}
