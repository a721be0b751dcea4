//! Finds the images that a cluster may need before it can reach its object store. Pure.

use std::collections::BTreeSet;

use super::State;
use crate::kubernetes::workload::WorkloadKind;

/// Maximum number of bootstrap images that the cache nodes accept.
const IMAGES_MAX: usize = 1000;

impl State {
    /// Returns the images of the pods and workloads in `namespaces`, in the order of the namespaces, followed by the
    /// images of all DaemonSets, which provide networking and volumes. `None` until all pods and workloads are known.
    pub(crate) fn bootstrap_images(&self, namespaces: &[String]) -> Option<Vec<String>> {
        if !self.pods.is_synced() || !self.workloads.are_synced() {
            return None;
        }
        let (pods, workloads, mut images) = (self.pods.by_image(), self.workloads.by_image(), Vec::new());
        for namespace in namespaces {
            let of_pods = pods
                .iter()
                .filter(|(_, users)| users.of_namespace(namespace).next().is_some());
            let of_workloads = workloads
                .iter()
                .filter(|(_, users)| users.of_namespace(namespace).next().is_some());
            images.extend(
                of_pods
                    .map(|(image, _)| image)
                    .chain(of_workloads.map(|(image, _)| image)),
            );
        }
        let of_daemon_sets = workloads
            .iter()
            .filter(|(_, users)| users.keys.iter().any(|key| key.kind == WorkloadKind::DaemonSet));
        images.extend(of_daemon_sets.map(|(image, _)| image));
        let mut seen = BTreeSet::new();
        images.retain(|image| !image.is_node_local() && seen.insert(*image));
        Some(images.iter().take(IMAGES_MAX).map(ToString::to_string).collect())
    }
}
