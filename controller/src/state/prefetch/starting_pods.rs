//! Finds the nodes on which pods wait for their images, so that prefetching gives way to them.

use std::collections::{BTreeMap, BTreeSet};

use jiff::{SignedDuration, Timestamp};

use crate::kubernetes::pod::{PodKey, Waiting};
use crate::state::Pods;

/// How long a node gives way at a stretch, and how long one pod counts. A pod may wait for a volume or an init container
/// instead of an image, and on a busy node some pod is always starting.
const GIVING_WAY_MAX: SignedDuration = SignedDuration::from_mins(1);

#[derive(Debug, Default)]
pub(crate) struct StartingPods {
    pods_since: BTreeMap<PodKey, Timestamp>,
    nodes_since: BTreeMap<String, Timestamp>,
    /// For each node that gives way, the pod that waits for the most images, and their number.
    by_node: BTreeMap<String, (PodKey, usize)>,
}

impl StartingPods {
    pub(crate) fn observe(&mut self, pods: &Pods, now: Timestamp) {
        let before = std::mem::take(self);
        let is_recent = |since| now.duration_since(since).abs() < GIVING_WAY_MAX;
        for (key, pod) in pods.notable().filter(|(_, pod)| !pod.node.is_empty() && !pod.finished) {
            let waiting = pod.images.iter().filter(|image| image.waiting == Waiting::Creating);
            let images: BTreeSet<&String> = waiting.map(|image| &image.original).collect();
            if images.is_empty() {
                continue;
            }
            let pod_since = before.pods_since.get(key).copied().unwrap_or(now);
            self.pods_since.insert(key.clone(), pod_since);
            if !is_recent(pod_since) {
                continue;
            }
            let node_since = before.nodes_since.get(&*pod.node).copied().unwrap_or(now);
            self.nodes_since.insert(pod.node.to_string(), node_since);
            if is_recent(node_since) && images.len() > self.n_images_on(&pod.node) {
                self.by_node.insert(pod.node.to_string(), (key.clone(), images.len()));
            }
        }
    }

    /// Returns the pod to which `node` gives way.
    pub(crate) fn on(&self, node: &str) -> Option<&PodKey> {
        self.by_node.get(node).map(|(pod, _)| pod)
    }

    /// Returns the number of images that this pod waits for; 0 if the node gives way to none.
    pub(crate) fn n_images_on(&self, node: &str) -> usize {
        self.by_node.get(node).map_or(0, |(_, n_images)| *n_images)
    }
}
