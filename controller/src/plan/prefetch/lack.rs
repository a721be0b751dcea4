//! Decides whether a node lacks an image of a Prefetch, and why.

use std::collections::BTreeMap;
use std::time::Duration;

use jiff::Timestamp;
use proto::v1::{ImagePhase, ImageState};

use crate::crd::Prefetch;
use crate::image::Image;
use crate::kubernetes::pod::PodKey;
use crate::kubernetes::prefetch_pod::{PrefetchPod, PullPolicy};
use crate::node_disk::NodeDisk;
use crate::plan::image_status::is_cached;
use crate::state::State;
use crate::state::prefetch::{Failure, NodeState, Presence, Reason, Wanted, WantedImage};

/// An image needs about this many times its compressed size on a node, where containerd keeps it compressed and
/// unpacked.
const DISK_FACTOR: u64 = 4;
/// Time for the result of a refresh to appear in the state of an image.
const REFRESH_DELAY: Duration = Duration::from_secs(3);

/// A node, and what all Prefetches need to know about it.
pub(super) struct NodeView<'a> {
    pub(super) name: &'a str,
    pub(super) state: &'a NodeState,
    /// `None` if the node has no proxy.
    is_proxy_ready: Option<bool>,
    pub(super) pod: Option<&'a PrefetchPod>,
    /// The target that this pod is pulling.
    pulling: Option<usize>,
    starting_pod: Option<&'a PodKey>,
}

/// A valid Prefetch, and the state of its images in the cache.
pub(super) struct PrefetchView<'a> {
    pub(super) state: &'a State,
    pub(super) object: &'a Prefetch,
    pub(super) wanted: &'a Wanted,
    /// Its position among the wanted Prefetches.
    number: usize,
    pub(super) images: Vec<ImageView<'a>>,
    pub(super) refusal: Option<&'a Failure>,
    pub(super) now: Timestamp,
}

pub(super) struct ImageView<'a> {
    pub(super) wanted: &'a WantedImage,
    /// The disk space that it needs on a node.
    bytes: u64,
    /// Why no node may pull it now. Nodes pull only what the cache has, so they never wait for a source registry.
    pub(super) obstacle: Option<(Reason, String)>,
    /// Whether a node that has the image may still have to pull: the tag may have moved, or has, or its image is recalled.
    pub(super) is_unconfirmed: bool,
}

/// Why a node lacks an image.
#[derive(Clone, Copy)]
pub(super) enum Lack<'a> {
    Because(Reason, &'a str),
    GivesWayTo(&'a PodKey),
    NoRoom { disk: NodeDisk, bytes: u64 },
}

impl Lack<'_> {
    pub(super) fn reason(self) -> Reason {
        match self {
            Self::Because(reason, _) => reason,
            Self::GivesWayTo(_) => Reason::Queued,
            Self::NoRoom { .. } => Reason::NoRoom,
        }
    }
}

impl<'a> NodeView<'a> {
    /// Returns all nodes in order of their names.
    pub(super) fn all(state: &'a State) -> Vec<Self> {
        let prefetches = &state.prefetches;
        let pods = prefetches.runs().map(|run| (run.pod.task.node.as_str(), &*run.pod));
        let pods: BTreeMap<&str, &PrefetchPod> = pods.collect();
        let view = |(name, node): (&'a String, _)| {
            let pod = pods.get(name.as_str()).copied();
            let pulling = pod.filter(|pod| pod.task.pull_policy != PullPolicy::Never && !pod.is_over);
            Self {
                name,
                state: node,
                is_proxy_ready: state.pods.is_proxy_ready(name),
                pod,
                pulling: pulling.and_then(|pod| prefetches.position(&pod.pending().next()?.name)),
                starting_pod: prefetches.starting_pods.on(name),
            }
        };
        prefetches.nodes().iter().map(view).collect()
    }

    /// Whether a new pod may be created for the node.
    pub(super) fn is_free(&self, now: Timestamp) -> bool {
        let is_due =
            self.state.next_turn <= now && self.state.pod_failure.iter().all(|failure| failure.retry_at <= now);
        self.pod.is_none()
            && self.starting_pod.is_none()
            && self.state.facts.is_ready
            && self.is_proxy_ready == Some(true)
            && is_due
    }
}

impl<'a> PrefetchView<'a> {
    pub(super) fn new(state: &'a State, (number, wanted): (usize, &'a Wanted), now: Timestamp) -> Option<Self> {
        let mut view = Self {
            state,
            object: state.prefetches.object(&wanted.name)?,
            wanted,
            number,
            images: Vec::new(),
            refusal: state.prefetches.refusal(&wanted.name),
            now,
        };
        view.images = wanted.images.iter().map(|image| view.image(image)).collect();
        Some(view)
    }

    pub(super) fn last_refresh(&self) -> Option<Timestamp> {
        Some(self.object.status.as_ref()?.last_refresh.as_ref()?.0)
    }

    pub(super) fn selects(&self, node: &NodeView<'_>) -> bool {
        node.state.is_selected(self.number) && self.wanted.settings.admits_node(node.is_proxy_ready)
    }

    /// Whether the node has a good enough image under the name of a target.
    pub(super) fn has(&self, node: &NodeView<'_>, target: usize) -> bool {
        let presence = node.state.presence(target);
        presence.is_current() || presence == Presence::Outdated && self.wanted.settings.refresh_interval.is_none()
    }

    /// Returns why the node lacks the image; `None` if the node has it under all its names.
    pub(super) fn lack<'b>(&'b self, node: &'b NodeView<'_>, image: &'b ImageView<'_>) -> Option<Lack<'b>> {
        let target = *image.wanted.targets.iter().find(|target| !self.has(node, **target))?;
        let because = |reason, message| Some(Lack::Because(reason, message));
        if self.wanted.settings.is_paused {
            return because(Reason::Paused, "the Prefetch is paused");
        }
        if let Some((reason, message)) = &image.obstacle {
            return because(*reason, message);
        }
        if !node.state.facts.is_ready {
            return because(Reason::NodeNotReady, "the node is not ready");
        }
        if node.is_proxy_ready != Some(true) {
            return because(Reason::NoProxy, "no proxy of kuik is ready on the node");
        }
        // A problem is also reported during its retries, so that the status does not flap.
        if let Some(failure) = self.pull_failure(node, target).or(node.state.pod_failure.as_ref()) {
            return because(failure.reason, &failure.message);
        }
        let bytes = image.bytes_on(node);
        if let Some((disk, _)) = node.state.full_disk
            && !disk.fits(bytes, self.wanted.settings.max_disk_percent)
            && !may_be_unlisted(node, target)
        {
            return Some(Lack::NoRoom { disk, bytes });
        }
        match (node.pod, self.refusal) {
            _ if node.pulling == Some(target) => because(Reason::Pulling, "the node is pulling it"),
            (Some(_), _) => because(Reason::Queued, "the node is busy with other images"),
            (None, Some(refusal)) => because(refusal.reason, &refusal.message),
            (None, None) if node.starting_pod.is_some() => node.starting_pod.map(Lack::GivesWayTo),
            (None, None) => because(Reason::Queued, "the node waits for its turn"),
        }
    }

    pub(super) fn pull_failure<'b>(&self, node: &NodeView<'b>, target: usize) -> Option<&'b Failure> {
        node.state
            .pull_failures
            .get(&self.state.prefetches.targets()[target].name)
    }

    pub(super) fn is_recalled(&self, wanted: &WantedImage) -> bool {
        let cached = self.state.image_states.get(&wanted.image);
        cached.is_some_and(|cached| proto::reason::Reason::Recalled.is_in(&cached.error))
    }

    fn image(&self, wanted: &'a WantedImage) -> ImageView<'a> {
        let cached = self.state.image_states.get(&wanted.image);
        let unconfirmed = cached
            .filter(|cached| is_cached(cached))
            .and_then(|cached| self.why_unconfirmed(&wanted.image, cached));
        ImageView {
            wanted,
            bytes: cached.map_or(0, |cached| cached.size_bytes.saturating_mul(DISK_FACTOR)),
            is_unconfirmed: unconfirmed.is_some() || self.is_recalled(wanted),
            obstacle: obstacle(self.state, self.wanted, wanted).or(unconfirmed),
        }
    }

    /// Returns why the digest that the cache serves for a tag may not be the one that nodes should have.
    fn why_unconfirmed(&self, image: &Image, cached: &ImageState) -> Option<(Reason, String)> {
        let settings = &self.wanted.settings;
        let interval = settings
            .refresh_interval
            .filter(|_| image.is_tag() && !settings.is_paused && !cached.frozen)?;
        let is_followed = !cached.stale && !cached.held_back && !self.state.image_states.is_unreachable;
        if is_followed && !cached.source_digest.is_empty() && cached.source_digest != cached.digest {
            return Some(match cached.error.as_str() {
                "" => (
                    Reason::Caching,
                    "the tag has moved, and the cache is fetching its new image".to_owned(),
                ),
                error => (
                    Reason::NotCached,
                    format!("the tag has moved, and the cache cannot fetch its new image: {error}"),
                ),
            });
        }
        // Whoever creates a Prefetch after a push waits for the pushed image.
        let created_at = self.object.metadata.creation_timestamp.as_ref()?.0;
        let since = |later: Timestamp, earlier| later.duration_since(earlier).unsigned_abs();
        // The state of a tag shows no check that was skipped or has failed again. Only the first check is waited for.
        let is_over = |last| since(self.now, last) >= REFRESH_DELAY || since(last, created_at) >= interval;
        let is_checked = !cached.stale && cached.checked_at_ms > created_at.as_millisecond().unsigned_abs()
            || self.last_refresh().is_some_and(is_over);
        (!is_checked).then(|| {
            (
                Reason::Caching,
                "the cache is checking the tag at its source registry".to_owned(),
            )
        })
    }
}

impl ImageView<'_> {
    /// Returns the disk space that the image needs on a node: none if the node has it under another name.
    pub(super) fn bytes_on(&self, node: &NodeView<'_>) -> u64 {
        let mut targets = self.wanted.targets.iter();
        if targets.any(|target| node.state.presence(*target).is_current()) {
            0
        } else {
            self.bytes
        }
    }
}

/// Whether the node may have an image that nobody has looked for, and that its status cannot list.
pub(super) fn may_be_unlisted(node: &NodeView<'_>, target: usize) -> bool {
    node.state.presence(target) == Presence::Unknown && node.state.facts.is_list_partial
}

/// Returns why the cache cannot serve an image to prefetch pods.
pub(super) fn obstacle(
    state: &State,
    wanted: &Wanted,
    WantedImage { image, .. }: &WantedImage,
) -> Option<(Reason, String)> {
    if state.image_states.is_unreachable {
        return Some((Reason::NotCached, "no cache node responds".to_owned()));
    }
    if state.is_private(image) && !state.may_prefetch(wanted, image) {
        let message = "the image is private, and no namespace that needs it has access: give its pods a pull secret, \
                       or set pullSecretNames and pullSecretsNamespace in its Repository";
        return Some((Reason::NoGrant, message.to_owned()));
    }
    match state.image_states.get(image) {
        Some(cached) if is_cached(cached) => None,
        Some(cached) if cached.phase() == ImagePhase::Failed || !cached.error.is_empty() => Some((
            Reason::NotCached,
            format!("the cache cannot fetch it: {}", cached.error),
        )),
        cached => {
            let percent = cached.map_or(0, |cached| cached.percent);
            Some((Reason::Caching, format!("the cache is fetching it, {percent} %")))
        }
    }
}
