//! The cluster's pods, with indexes for every lookup that a plan makes. Each change updates the indexes, because a scan
//! of all pods takes a second in a large cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use super::by_image::ByImage;
use super::interner::Interner;
use super::not_rewritten::NotRewrittenPods;
use super::store::{Store, WatchEvent};
use super::touched::Touched;
use crate::image::Image;
use crate::kubernetes::pod::{NamedImage, PodFacts, PodImage, PodKey, PullSecretRefs, RareFacts, Waiting};

#[derive(Debug, Default)]
pub(crate) struct Pods {
    /// Boxed, because a hash table has many unused slots.
    all: Store<PodKey, Box<PodFacts>>,
    index: Index,
    shared: Shared,
}

/// Interned values that pods share. A cluster has many pods, but few distinct image references.
#[derive(Debug, Default)]
struct Shared {
    images: Interner<NamedImage>,
    secret_refs: Interner<PullSecretRefs>,
    nodes: Interner<str>,
    rare: Interner<RareFacts>,
}

#[derive(Debug, Default, PartialEq, Eq)]
struct Index {
    /// Pods that have not finished.
    by_image: ByImage<PodKey>,
    /// Those of them that pull an image directly.
    not_rewritten: NotRewrittenPods,
    by_node: BTreeMap<String, BTreeSet<PodKey>>,
    notable: BTreeSet<PodKey>,
    /// Proxies by node.
    proxies: BTreeMap<String, BTreeSet<PodKey>>,
}

impl Pods {
    /// Applies a change. Returns whether it can lead to another plan: most changes are probes and the like.
    pub(crate) fn apply(&mut self, event: WatchEvent<PodKey, PodFacts>, touched: &mut Touched) -> bool {
        // Replacing all pods in a relist would scatter them over the allocator's arenas, and waste memory.
        if let WatchEvent::Listed(key, pod) = &event
            && self.get(key) == Some(pod)
        {
            self.all.keep_listed(key);
            return false;
        }
        let mut needs_plan = matches!(event, WatchEvent::ListEnds);
        let event = event.map(|pod| self.shared.share(pod));
        let index = &mut self.index;
        self.all.apply(event, |key, before, after| {
            if let (Some(before), Some(after)) = (before, after)
                && before.has_same_facts(after)
            {
                return;
            }
            needs_plan = true;
            if let Some(before) = before {
                index.remove(key, before);
            }
            if let Some(after) = after {
                index.insert(key, after);
            }
            touch(key, [before, after].map(|pod| pod.map(|pod| &**pod)), touched);
        });
        needs_plan
    }

    pub(crate) fn is_synced(&self) -> bool {
        self.all.is_synced()
    }

    pub(crate) fn get(&self, key: &PodKey) -> Option<&PodFacts> {
        self.all.get(key).map(|pod| &**pod)
    }

    /// Returns the index by image of the pods that have not finished.
    pub(crate) fn by_image(&self) -> &ByImage<PodKey> {
        &self.index.by_image
    }

    /// Returns the index of the unfinished pods that do not pull an image through the cache.
    pub(crate) fn not_rewritten(&self) -> &NotRewrittenPods {
        &self.index.not_rewritten
    }

    /// Returns the nodes that pods are scheduled to, in order, starting at `first`.
    pub(crate) fn nodes_from(&self, first: &str) -> impl Iterator<Item = &String> {
        let from = (std::ops::Bound::Included(first), std::ops::Bound::Unbounded);
        self.index.by_node.range::<str, _>(from).map(|(node, _)| node)
    }

    /// The pods of a node.
    pub(crate) fn on_node(&self, node: &str) -> impl Iterator<Item = (&PodKey, &PodFacts)> {
        let keys = self.index.by_node.get(node).into_iter().flatten();
        self.known(keys)
    }

    pub(crate) fn ready_proxies(&self) -> impl Iterator<Item = &PodFacts> {
        let proxies = self.known(self.index.proxies.values().flatten());
        proxies.map(|(_, pod)| pod).filter(|pod| pod.is_ready_proxy)
    }

    /// Returns where the ready proxies report on their mirrors; `None` until all pods are known.
    pub(crate) fn mirror_reports(&self) -> Option<Vec<SocketAddr>> {
        let addresses = self.ready_proxies().filter_map(|pod| pod.rare.mirror_report);
        self.is_synced().then(|| addresses.collect())
    }

    /// Whether a proxy of a node is ready.
    pub(crate) fn has_ready_proxy(&self, node: &str) -> bool {
        self.is_proxy_ready(node) == Some(true)
    }

    /// Whether a proxy of a node is ready; `None` if the node has no proxy.
    pub(crate) fn is_proxy_ready(&self, node: &str) -> Option<bool> {
        let keys = self.index.proxies.get(node)?;
        Some(self.known(keys.iter()).any(|(_, pod)| pod.is_ready_proxy))
    }

    /// Returns the pods that may need an action: pods that wait for an image, have restored images, or have v1's
    /// finalizer.
    pub(crate) fn notable(&self) -> impl Iterator<Item = (&PodKey, &PodFacts)> {
        self.known(self.index.notable.iter())
    }

    fn known<'a>(&'a self, keys: impl Iterator<Item = &'a PodKey>) -> impl Iterator<Item = (&'a PodKey, &'a PodFacts)> {
        keys.filter_map(|key| Some((key, self.get(key)?)))
    }
}

impl Shared {
    /// Interns the values that a pod may share with other pods.
    fn share(&mut self, mut pod: PodFacts) -> Box<PodFacts> {
        for image in &mut pod.images {
            self.images.share(&mut image.named);
        }
        self.secret_refs.share(&mut pod.secret_refs);
        self.nodes.share(&mut pod.node);
        self.rare.share(&mut pod.rare);
        pod.images.shrink_to_fit();
        Box::new(pod)
    }
}

/// Touches the parts that a change of a pod affects. Most changes affect neither its images nor its node.
fn touch(key: &PodKey, before_and_after: [Option<&PodFacts>; 2], touched: &mut Touched) {
    let [before, after] = before_and_after.map(|pod| pod.filter(|pod| !pod.finished));
    let same = before.zip(after).filter(|(before, after)| has_same_use(before, after));
    for pod in before.into_iter().chain(after) {
        if same.is_none() {
            images(pod)
                .into_keys()
                .for_each(|image| touched.image(&key.namespace, image));
        }
        if same.is_none_or(|(before, after)| before.node != after.node) {
            touched.node(&pod.node);
        }
    }
}

/// Whether two states of a pod need the same images with the same secrets, and fail to pull the same ones.
fn has_same_use(one: &PodFacts, other: &PodFacts) -> bool {
    fn uses(pod: &PodFacts) -> impl Iterator<Item = (&NamedImage, bool)> {
        pod.images
            .iter()
            .map(|image| (&*image.named, image.waiting == Waiting::PullFailed))
    }
    one.secret_refs == other.secret_refs && uses(one).eq(uses(other))
}

/// Returns the images of a pod, with the number of containers that name each.
fn images(pod: &PodFacts) -> BTreeMap<&Image, usize> {
    let mut images = BTreeMap::new();
    for image in pod.images.iter().filter_map(|named| named.image.as_ref()) {
        *images.entry(image).or_default() += 1;
    }
    images
}

impl Index {
    fn insert(&mut self, key: &PodKey, pod: &PodFacts) {
        if !pod.finished {
            for (image, n_named) in images(pod) {
                self.by_image.insert(image, key, n_named);
            }
            self.not_rewritten.insert(key, pod);
        }
        if !pod.node.is_empty() {
            self.by_node
                .entry(pod.node.to_string())
                .or_default()
                .insert(key.clone());
        }
        if (pod.is_proxy || pod.is_ready_proxy) && !pod.finished {
            self.proxies
                .entry(pod.node.to_string())
                .or_default()
                .insert(key.clone());
        }
        if is_notable(pod) {
            self.notable.insert(key.clone());
        }
    }

    fn remove(&mut self, key: &PodKey, pod: &PodFacts) {
        if !pod.finished {
            for (image, n_named) in images(pod) {
                self.by_image.remove(image, key, n_named);
            }
            self.not_rewritten.remove(key, pod);
        }
        for by_node in [&mut self.by_node, &mut self.proxies] {
            if let Some(pods) = by_node.get_mut(&*pod.node) {
                pods.remove(key);
                if pods.is_empty() {
                    by_node.remove(&*pod.node);
                }
            }
        }
        self.notable.remove(key);
    }
}

fn is_notable(pod: &PodFacts) -> bool {
    let needs_help = |image: &PodImage| image.waiting != Waiting::No;
    let is_held_rewritten = pod.is_held && pod.images.iter().any(|image| image.rewritten);
    is_held_rewritten
        || !pod.rare.finalizers.is_empty()
        || !pod.rare.restored.is_empty()
        || pod.images.iter().any(needs_help)
}

#[cfg(test)]
impl FromIterator<(PodKey, PodFacts)> for Pods {
    fn from_iter<T: IntoIterator<Item = (PodKey, PodFacts)>>(pods: T) -> Self {
        let mut all = Self::default();
        for (key, pod) in pods {
            all.apply(WatchEvent::Changed(key, pod), &mut Touched::default());
        }
        all
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use proptest::prelude::*;
    use proto::pod::ImageField;

    use super::*;

    fn key() -> impl Strategy<Value = PodKey> {
        ("[ab]", "[abcd]").prop_map(|(namespace, name)| PodKey::new(&namespace, &name))
    }

    fn pod() -> impl Strategy<Value = PodFacts> {
        let image = ("[abc]", any::<bool>(), 0..3_usize).prop_map(|(image, rewritten, waiting)| PodImage {
            waiting: [Waiting::No, Waiting::Creating, Waiting::PullFailed][waiting],
            ..PodImage::new(ImageField::Container, "c", image, rewritten)
        });
        let images = proptest::collection::vec(image, 0..4);
        (images, "[xy]?", any::<bool>(), any::<bool>()).prop_map(|(images, node, finished, is_ready_proxy)| PodFacts {
            is_ready_proxy,
            images,
            node: node.into(),
            finished,
            ..PodFacts::default()
        })
    }

    fn event() -> impl Strategy<Value = WatchEvent<PodKey, PodFacts>> {
        (0..10, key(), pod()).prop_map(|(kind, key, pod)| match kind {
            0 => WatchEvent::ListBegins,
            1 => WatchEvent::ListEnds,
            2 | 3 => WatchEvent::Deleted(key),
            4..=6 => WatchEvent::Listed(key, pod),
            _ => WatchEvent::Changed(key, pod),
        })
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(256))]

        #[test]
        fn index_equals_one_built_from_all_pods(event in proptest::collection::vec(event(), 0..40)) {
            let mut pods = Pods::default();
            for event in event {
                pods.apply(event, &mut Touched::default());
            }
            let mut rebuilt = Index::default();
            pods.all.iter().for_each(|(key, pod)| rebuilt.insert(key, pod));
            prop_assert_eq!(&pods.index, &rebuilt);
        }
    }

    #[test]
    fn pods_share_equal_values() {
        let pod = |n: usize| PodFacts {
            images: vec![PodImage::new(
                ImageField::Container,
                "c",
                "quay.io/a:1".to_owned(),
                false,
            )],
            uid: n.to_string(),
            node: "node".into(),
            ..PodFacts::default()
        };
        let two: Pods = [0, 1]
            .map(|n| (PodKey::new("n", &n.to_string()), pod(n)))
            .into_iter()
            .collect();
        let [one, other] = ["0", "1"].map(|name| two.get(&PodKey::new("n", name)).unwrap());
        assert!(
            Arc::ptr_eq(&one.images[0].named, &other.images[0].named)
                && Arc::ptr_eq(&one.secret_refs, &other.secret_refs)
                && Arc::ptr_eq(&one.node, &other.node)
                && Arc::ptr_eq(&one.rare, &other.rare)
        );
    }

    #[test]
    fn only_changed_facts_can_lead_to_a_plan() {
        let key = || PodKey::new("n", "p");
        let pod = |version, node: &str| {
            let facts = PodFacts {
                version,
                node: node.into(),
                images: vec![PodImage::new(
                    ImageField::Container,
                    "c",
                    "quay.io/a:1".to_owned(),
                    false,
                )],
                ..PodFacts::default()
            };
            WatchEvent::Changed(key(), facts)
        };
        let mut pods = Pods::default();
        let mut apply = |event| {
            let mut touched = Touched::default();
            let needs_plan = pods.apply(event, &mut touched);
            assert_eq!(needs_plan, touched != Touched::default());
            touched.nodes.into_iter().collect::<Vec<_>>().join(" ")
        };
        assert_eq!(apply(pod(1, "")), "");
        assert_eq!(apply(pod(2, "")), "", "a probe");
        assert_eq!(apply(pod(3, "node-1")), "node-1");
        assert_eq!(apply(WatchEvent::Deleted(key())), "node-1");
        assert_eq!(apply(WatchEvent::Deleted(key())), "");
    }
}
