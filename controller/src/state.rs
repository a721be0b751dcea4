//! Everything that the controller knows: what it watches, and what the cache nodes have acknowledged. One task owns it.

mod acknowledged;
mod bootstrap;
mod by_image;
mod cached_images;
mod failed_pulls;
mod grants;
mod held_pods;
mod image_states;
mod interner;
mod mirrors;
mod node_access;
mod node_tags;
mod not_rewritten;
mod offers;
mod platforms;
mod pods;
pub(crate) mod prefetch;
mod proxy_readiness;
mod repositories;
mod startup;
mod store;
mod tag_rules;
mod touched;
mod workloads;
mod zones;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use jiff::Timestamp;
use proto::access_rules::AccessRules;
use proto::progress::ProxyStates;
use proto::v1::{ChangeDesiredRequest, ImageChanges, OfferImagesReply, PlaceRequest};

use crate::crd::{CachedImage, Prefetch, Repository};
use crate::image::Image;
use crate::kubernetes::node::{Fingerprint, NodeFacts};
use crate::kubernetes::pod::{PodFacts, PodKey};
use crate::kubernetes::prefetch_pod::PrefetchPod;
use crate::kubernetes::tainted_node::TaintedNode;
use crate::kubernetes::workload::{Template, WorkloadKey, WorkloadKind};

pub(crate) use acknowledged::Acknowledged;
pub(crate) use cached_images::{CachedImages, image_of, is_deleting};
pub(crate) use failed_pulls::FailedPulls;
pub(crate) use grants::{GRANT_KEPT_FOR, Grant, GrantKey, GrantList, GrantResult, Grants, SecretName};
pub(crate) use image_states::ImageStates;
pub(crate) use mirrors::{MirrorSurvey, Mirrors};
pub(crate) use node_access::NodeAccessSync;
pub(crate) use offers::Approvals;
pub(crate) use platforms::Platforms;
pub(crate) use pods::Pods;
pub(crate) use proxy_readiness::ProxyReadiness;
pub(crate) use repositories::{Repositories, configured_grant};
pub(crate) use store::WatchEvent;
pub(crate) use tag_rules::{RuleList, SentRules};
pub(crate) use touched::Touched;
pub(crate) use workloads::Workloads;

#[derive(Debug)]
pub(crate) struct State {
    pub(crate) pods: Pods,
    pub(crate) images: CachedImages,
    pub(crate) repositories: Repositories,
    pub(crate) platforms: Platforms,
    /// The zone of each node; empty if it has none.
    node_zones: store::Store<String, String>,
    pub(crate) node_tags: node_tags::NodeTags,
    pub(crate) image_states: ImageStates,
    pub(crate) acknowledged: Acknowledged,
    pub(crate) node_access_sync: NodeAccessSync,
    pub(crate) grants: Grants,
    pub(crate) sent_rules: SentRules,
    pub(crate) access_rules: Arc<AccessRules>,
    pub(crate) proxies: ProxyReadiness,
    /// `None` until the proxies have been asked, which happens only in mirror mode.
    pub(crate) mirrors: Option<Mirrors>,
    pub(crate) failed_pulls: FailedPulls,
    pub(crate) held_pods: held_pods::HeldPods,
    /// The namespaces that have opted out with a label.
    pub(crate) opted_out: store::Store<String, ()>,
    /// Objects with a pod template, whether or not they have pods at the moment.
    pub(crate) workloads: Workloads,
    pub(crate) prefetches: prefetch::Prefetches,
    pub(crate) startup: startup::Startup,
    /// Port of the proxies on every node.
    proxy_port: u16,
    /// The unused images that the cache lets go.
    pub(crate) approvals: Approvals,
    /// Whether the API server's clock differs from this machine's clock.
    pub(crate) is_clock_wrong: bool,
    /// When this controller last wrote the status of each CachedImage.
    pub(crate) status_written_at: BTreeMap<String, Timestamp>,
    /// Parts that changed since the last plan, or for which the last plan had actions.
    touched: Touched,
    scan: touched::Scan,
}

/// A change of something that is watched.
#[derive(Debug)]
pub(crate) enum Change {
    Pod(WatchEvent<PodKey, PodFacts>),
    Image(WatchEvent<String, CachedImage>),
    Repository(WatchEvent<String, Repository>),
    Node(WatchEvent<String, String>),
    NodeZone(WatchEvent<String, String>),
    NodeTags(WatchEvent<String, Box<[Fingerprint]>>),
    Workload(WorkloadKind, WatchEvent<WorkloadKey, Template>),
    Prefetch(WatchEvent<String, Prefetch>),
    /// A namespace with the label that excludes it.
    OptedOut(WatchEvent<String, ()>),
    /// The next two are only watched if prefetching is on.
    NodeFacts(WatchEvent<String, NodeFacts>),
    PrefetchPod(WatchEvent<String, PrefetchPod>),
    /// A node with the startup taint.
    TaintedNode(WatchEvent<String, TaintedNode>),
    /// The states of the proxies on the nodes that were asked for, once a second.
    ProxyStates(ProxyStates),
    /// States of images, from the watch of the cache nodes.
    ImageStates(ImageChanges),
    /// The cache nodes have given a new answer to the rules for tags.
    SentRules(SentRules),
    /// The cache has answered an offer of unused images.
    Approvals(OfferImagesReply),
    /// A cache node may have missed what other nodes were told, for example after a lost connection. Everything is sent
    /// again.
    CacheStateUnknown,
    /// No cache node responds. The next states of images end that.
    CacheUnreachable,
    /// The proxies have reported on their mirrors.
    Mirrors(Mirrors),
    /// The access rules of the configuration.
    AccessRules(Arc<AccessRules>),
}

impl Change {
    /// Whether the change ends a list, so that missing objects now count as deleted.
    fn ends_list(&self) -> bool {
        match self {
            Self::Pod(event) => matches!(event, WatchEvent::ListEnds),
            Self::Image(event) => matches!(event, WatchEvent::ListEnds),
            Self::Repository(event) => matches!(event, WatchEvent::ListEnds),
            Self::Node(event) => matches!(event, WatchEvent::ListEnds),
            Self::Workload(_, event) => matches!(event, WatchEvent::ListEnds),
            Self::Prefetch(event) => matches!(event, WatchEvent::ListEnds),
            Self::NodeZone(_)
            | Self::OptedOut(_)
            | Self::NodeTags(_)
            | Self::NodeFacts(_)
            | Self::PrefetchPod(_)
            | Self::TaintedNode(_)
            | Self::ProxyStates(_)
            | Self::ImageStates(_)
            | Self::SentRules(_)
            | Self::Mirrors(_)
            | Self::Approvals(_)
            | Self::CacheStateUnknown
            | Self::CacheUnreachable
            | Self::AccessRules(_) => false,
        }
    }
}

impl State {
    /// Creates an empty state. The port of the proxies identifies images that are pulled through them.
    pub(crate) fn new(proxy_port: u16) -> Self {
        Self {
            pods: Pods::default(),
            images: CachedImages::new(proxy_port),
            repositories: Repositories::default(),
            platforms: Platforms::default(),
            node_zones: store::Store::default(),
            node_tags: node_tags::NodeTags::default(),
            image_states: ImageStates::default(),
            acknowledged: Acknowledged::default(),
            node_access_sync: NodeAccessSync::default(),
            grants: Grants::default(),
            sent_rules: SentRules::default(),
            access_rules: Arc::default(),
            proxies: ProxyReadiness::default(),
            mirrors: None,
            failed_pulls: FailedPulls::default(),
            held_pods: held_pods::HeldPods::default(),
            opted_out: store::Store::default(),
            workloads: Workloads::default(),
            prefetches: prefetch::Prefetches::default(),
            startup: startup::Startup::default(),
            proxy_port,
            approvals: Approvals::default(),
            is_clock_wrong: false,
            status_written_at: BTreeMap::new(),
            touched: Touched::default(),
            scan: touched::Scan::default(),
        }
    }

    /// Applies a change. Returns whether it can lead to another plan: most changes of pods and nodes are heartbeats,
    /// probes and the like.
    pub(crate) fn apply(&mut self, change: Change) -> bool {
        let was_synced = self.is_synced();
        let ends_list = change.ends_list();
        let needs_plan = self.apply_change(change);
        if ends_list && !was_synced || was_synced != self.is_synced() {
            self.touch_everything();
        }
        needs_plan
    }

    /// Whether everything is known that plans depend on.
    pub(crate) fn is_synced(&self) -> bool {
        self.pods.is_synced()
            && self.images.is_synced()
            && self.repositories.is_synced()
            && self.platforms.is_synced()
            && self.workloads.are_synced()
            && self.prefetches.is_synced()
            && self.image_states.is_synced()
    }

    /// Whether `namespace` may use the private `repository`: it has a grant, or an access rule names it.
    pub(crate) fn has_access(&self, namespace: &str, repository: &oci::Repository) -> bool {
        self.access_rules.admit(namespace, repository) || self.grants.is_granted(&GrantKey::new(namespace, repository))
    }

    /// Whether only namespaces with access may use `image`.
    pub(crate) fn is_private(&self, image: &Image) -> bool {
        self.image_states.get(image).is_some_and(|cached| cached.private)
            || self.access_rules.rule_for(image.repository()).is_some()
    }

    /// Whether the pods of `namespace` may be told what the cache knows about `image`.
    pub(crate) fn may_know(&self, namespace: &str, image: &Image) -> bool {
        !self.is_private(image) || self.has_access(namespace, image.repository())
    }

    fn apply_change(&mut self, change: Change) -> bool {
        let touched = &mut self.touched;
        match change {
            Change::Pod(event) => {
                if let WatchEvent::Changed(key, pod) = &event
                    && self.pods.get(key).is_none()
                {
                    for image in pod.images.iter().filter_map(|named| named.image.as_ref()) {
                        self.grants
                            .note_new_pod(&GrantKey::new(&key.namespace, image.repository()));
                    }
                }
                return self.pods.apply(event, touched);
            }
            Change::Approvals(reply) => self.approvals.replace(reply, touched),
            // The regular scan brings the CachedImages up to date with the next two.
            Change::NodeTags(event) => {
                self.node_tags.apply(event);
                return false;
            }
            Change::Mirrors(mirrors) => {
                self.mirrors = Some(mirrors);
                return false;
            }
            Change::Node(event) => return self.platforms.apply(event),
            Change::NodeZone(event) => {
                self.node_zones.apply(event, |_, _, _| ());
                return false;
            }
            Change::Workload(kind, event) => {
                if !self.workloads.apply(kind, event, touched) {
                    return false;
                }
                self.prefetches.note_workloads();
            }
            Change::OptedOut(event) => {
                let mut has_changed = false;
                self.opted_out
                    .apply(event, |_, before, after| has_changed |= before != after);
                if !has_changed {
                    return false;
                }
                self.prefetches.note_workloads();
                self.touch_everything();
            }
            Change::Prefetch(event) => self.prefetches.apply_object(event, self.proxy_port, touched),
            Change::NodeFacts(event) => return self.prefetches.apply_node(event),
            Change::PrefetchPod(event) => self.prefetches.apply_pod(event, touched),
            Change::TaintedNode(event) => return self.startup.apply_node(event),
            Change::ProxyStates(states) => return self.startup.apply_proxies(states),
            Change::CacheUnreachable => self.image_states.is_unreachable = true,
            Change::Image(event) => {
                let ends_list = matches!(event, WatchEvent::ListEnds);
                if let WatchEvent::Deleted(name) = &event {
                    self.status_written_at.remove(name);
                }
                let repositories = &self.repositories;
                self.images.apply(event, |image| {
                    let repository = image.repository().to_string();
                    let configured = repositories.about(&repository);
                    touched
                        .grants
                        .extend(configured.filter_map(|(_, object)| configured_grant(object)));
                    touched.repositories.insert(repository);
                });
                if ends_list {
                    let images = &self.images;
                    self.status_written_at.retain(|name, _| images.get(name).is_some());
                }
            }
            Change::Repository(event) => self.repositories.apply(event, touched),
            Change::ImageStates(changes) => {
                touched.states(&changes.changed);
                changes
                    .removed
                    .iter()
                    .for_each(|reference| touched.reference(reference));
                let is_complete = changes.from_beginning && changes.synced;
                self.image_states.apply(changes);
                if is_complete {
                    self.touch_everything();
                }
            }
            Change::SentRules(sent) => {
                self.sent_rules = sent;
                let ruled = self.repositories.iter().filter(|(_, object)| object.has_or_had_rules());
                touched
                    .repositories
                    .extend(ruled.map(|(_, object)| object.spec.name.clone()));
            }
            Change::CacheStateUnknown => {
                self.acknowledged = Acknowledged::default();
                self.grants.invalidate();
                self.touch_everything();
            }
            Change::AccessRules(rules) => {
                self.access_rules = rules;
                // A namespace that the cache admitted because of an old rule may have been taken to have a grant.
                if self.grants.is_listed() {
                    self.grants.invalidate();
                }
                self.touch_everything();
            }
        }
        true
    }

    fn touch_everything(&mut self) {
        let everything = self.everything();
        self.touched.extend(everything);
    }

    /// Takes the parts that the next plan checks. Parts that still need an action after that plan must be passed to
    /// [`State::touch`] again.
    pub(crate) fn take_touched(&mut self) -> Touched {
        std::mem::take(&mut self.touched)
    }

    pub(crate) fn touch(&mut self, again: Touched) {
        self.touched.extend(again);
    }

    /// Records since when pods and nodes have waited, for actions that are due only after a while.
    pub(crate) fn observe_pods(&mut self, now: Timestamp) {
        self.proxies.observe(&self.pods, now);
        self.failed_pulls.observe(&self.pods, now);
        self.held_pods.observe(&self.pods, now);
        self.startup.observe(now);
        if self.prefetches.is_enabled {
            self.prefetches.starting_pods.observe(&self.pods, now);
        }
    }

    /// Records which images the cache nodes agreed to keep. Touches the affected repositories again, because changes
    /// made during the request were compared with the previous list.
    pub(crate) fn acknowledge_desired(&mut self, request: ChangeDesiredRequest) {
        if request.replace {
            let everything = self.everything();
            self.touched.repositories.extend(everything.repositories);
        }
        let put = request.put.iter().map(|image| &image.reference);
        put.chain(&request.drop)
            .for_each(|reference| self.touched.reference(reference));
        self.acknowledged.record_desired(request);
    }

    /// Records the node access that the cache nodes acknowledged.
    pub(crate) fn acknowledge_node_access(&mut self, request: PlaceRequest) {
        if request.replace {
            let everything = self.everything();
            self.touched.nodes.extend(everything.nodes);
        }
        let nodes = request.placements.iter().map(|placement| placement.node.clone());
        self.touched.nodes.extend(nodes);
        self.acknowledged.record_node_access(request);
    }

    /// Records the result for a namespace and a repository.
    pub(crate) fn record_grant(
        &mut self,
        key: GrantKey,
        result: GrantResult,
        tried: BTreeSet<SecretName>,
        now: Timestamp,
    ) {
        self.touch_grant(&key);
        self.grants.record(key, result, tried, now);
    }

    /// Records that a grant was deleted.
    pub(crate) fn forget_grant(&mut self, key: &GrantKey) {
        self.touch_grant(key);
        self.grants.forget(key);
    }

    fn touch_grant(&mut self, key: &GrantKey) {
        self.touched.grants.insert(key.clone());
        for (_, pods) in self.pods.by_image().of_repository(&key.repository) {
            for pod in pods.of_namespace(&key.namespace) {
                self.touched.node(self.pods.get(pod).map_or("", |pod| &pod.node));
            }
        }
    }

    /// Records which grants the cache has.
    pub(crate) fn record_grant_list(&mut self, grants: Option<GrantList>, requested_at: Timestamp, n_invalidated: u64) {
        self.grants.record_list(grants, requested_at, n_invalidated);
        self.touch_everything();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::crd::CachedImageSpec;

    #[test]
    fn write_times_of_deleted_images_are_forgotten() {
        let mut state = State::new(7439);
        let image = |name: &str| {
            let mut image = CachedImage::new(name, CachedImageSpec::default());
            image.metadata.uid = Some(name.to_owned());
            image
        };
        for name in ["deleted", "not-listed", "listed"] {
            state.apply(Change::Image(WatchEvent::Changed(name.to_owned(), image(name))));
            state.status_written_at.insert(name.to_owned(), Timestamp::UNIX_EPOCH);
        }
        state.apply(Change::Image(WatchEvent::Deleted("deleted".to_owned())));
        state.apply(Change::Image(WatchEvent::ListBegins));
        state.apply(Change::Image(WatchEvent::Listed("listed".to_owned(), image("listed"))));
        state.apply(Change::Image(WatchEvent::ListEnds));
        assert_eq!(state.status_written_at.keys().collect::<Vec<_>>(), ["listed"]);
    }
}
