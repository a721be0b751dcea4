//! Counts the nodes that have each image of a Prefetch, and names some that do not.

use std::collections::BTreeMap;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;

use super::lack::{Lack, NodeView, PrefetchView};
use crate::crd::{MissingOnNode, PrefetchedImage};
use crate::state::prefetch::{Presence, Reason};

/// Maximum number of nodes that a status names for one image.
const NODES_NAMED_MAX: usize = 10;

/// Numbers of pairs of a node and an image, for the metrics.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Pairs {
    pub(crate) ready: u32,
    pub(crate) pulling: u32,
    /// Queued, paused, or waiting for the cache or the node.
    pub(crate) missing: u32,
    pub(crate) no_room: u32,
    pub(crate) failed: u32,
}

/// The state of all images of a Prefetch on all its nodes.
pub(super) struct Survey {
    pub(super) images: Vec<PrefetchedImage>,
    pub(super) n_nodes: u64,
    pub(super) n_ready: u64,
    /// For each reason, the number of nodes, and an example.
    pub(super) reasons: BTreeMap<Reason, (u64, String)>,
    pub(super) is_in_progress: bool,
    /// Whether some node may need a pod.
    pub(super) has_work: bool,
}

pub(super) fn survey(view: &PrefetchView<'_>, nodes: &[NodeView<'_>], pairs: &mut Pairs) -> Survey {
    let mut images = vec![PrefetchedImage::default(); view.images.len()];
    let mut named: Vec<Vec<(&str, Lack<'_>)>> = vec![Vec::new(); view.images.len()];
    let (mut n_nodes, mut n_ready, mut has_work, mut reasons) = (0, 0, false, BTreeMap::new());
    let mut of_node = Vec::new();
    for node in nodes.iter().filter(|node| view.selects(node)) {
        for ((image, status), named) in view.images.iter().zip(&mut images).zip(&mut named) {
            let is = |presence| {
                image
                    .wanted
                    .targets
                    .iter()
                    .any(|target| node.state.presence(*target) == presence)
            };
            status.outdated += i64::from(is(Presence::Outdated));
            let Some(lack) = view.lack(node, image) else {
                (status.nodes, pairs.ready) = (status.nodes + 1, pairs.ready + 1);
                has_work |= is(Presence::Unverified);
                continue;
            };
            let reason = lack.reason();
            status.missing_count += 1;
            has_work |= image.obstacle.is_none();
            pairs.count(reason);
            if named
                .get(NODES_NAMED_MAX - 1)
                .is_none_or(|(_, last)| reason < last.reason())
            {
                named.insert(
                    named.partition_point(|(_, other)| other.reason() <= reason),
                    (node.name, lack),
                );
                named.truncate(NODES_NAMED_MAX);
            }
            if !of_node.contains(&reason) {
                of_node.push(reason);
                let example = || {
                    (
                        0,
                        format!("{} on {}: {}", image.wanted.written, node.name, message(view, lack)),
                    )
                };
                reasons.entry(reason).or_insert_with(example).0 += 1;
            }
        }
        (n_nodes, n_ready) = (n_nodes + 1, n_ready + u64::from(of_node.is_empty()));
        of_node.clear();
    }
    for ((image, status), named) in view.images.iter().zip(&mut images).zip(named) {
        if let Some((reason, why)) = image.obstacle.as_ref().filter(|_| image.is_unconfirmed && n_nodes > 0) {
            reasons
                .entry(*reason)
                .or_insert_with(|| (0, format!("{}: {why}", image.wanted.written)));
        }
        let target = image
            .wanted
            .targets
            .first()
            .map(|at| &view.state.prefetches.targets()[*at]);
        if let Some(cached) = view.state.image_states.get(&image.wanted.image) {
            (status.stale, status.frozen) = (cached.stale, cached.frozen);
            status.public = !cached.digest.is_empty() && !view.state.is_private(&image.wanted.image);
        }
        status.image.clone_from(&image.wanted.written);
        status.digest = target
            .map(|target| target.digest.clone())
            .filter(|digest| !digest.is_empty());
        status.missing = named
            .into_iter()
            .map(|(node, lack)| missing(view, &status.image, node, lack))
            .collect();
    }
    Survey {
        images,
        n_nodes,
        n_ready,
        is_in_progress: reasons
            .keys()
            .any(|reason| !reason.is_problem() && *reason != Reason::Paused),
        reasons,
        has_work: has_work && !view.wanted.settings.is_paused,
    }
}

impl Pairs {
    fn count(&mut self, reason: Reason) {
        *match reason {
            Reason::Pulling => &mut self.pulling,
            Reason::NoRoom => &mut self.no_room,
            Reason::Caching | Reason::Queued | Reason::Paused | Reason::NodeNotReady | Reason::NoProxy => {
                &mut self.missing
            }
            _ => &mut self.failed,
        } += 1;
    }
}

pub(super) fn message(view: &PrefetchView<'_>, lack: Lack<'_>) -> String {
    match lack {
        Lack::Because(_, message) => message.to_owned(),
        Lack::GivesWayTo(pod) => format!("the pod {pod} is starting on the node"),
        Lack::NoRoom { disk, bytes } => disk.shortage(bytes, view.wanted.settings.max_disk_percent),
    }
}

fn missing(view: &PrefetchView<'_>, image: &str, node: &str, lack: Lack<'_>) -> MissingOnNode {
    let reason = lack.reason().name();
    let images = view.object.status.iter().flat_map(|status| &status.images);
    let mut before = images
        .filter(|before| before.image == image)
        .flat_map(|before| &before.missing);
    let same = before.find(|before| before.node == node && before.reason == reason);
    MissingOnNode {
        node: node.to_owned(),
        reason: reason.to_owned(),
        message: message(view, lack),
        since: same.map_or(Time(view.now), |same| same.since.clone()),
    }
}
