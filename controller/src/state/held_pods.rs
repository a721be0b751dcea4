//! Records since when finished pods have waited for the removal of a finalizer.

use std::collections::BTreeMap;

use jiff::Timestamp;

use super::pods::Pods;
use crate::kubernetes::pod::PodFacts;

/// The times, by the UID of the pod.
#[derive(Debug, Default)]
pub(crate) struct HeldPods(BTreeMap<String, Timestamp>);

impl HeldPods {
    pub(crate) fn observe(&mut self, pods: &Pods, now: Timestamp) {
        let held = pods.notable().filter(|(_, pod)| pod.is_held);
        self.0 = held
            .map(|(_, pod)| (pod.uid.clone(), self.since(pod).unwrap_or(now)))
            .collect();
    }

    pub(crate) fn since(&self, pod: &PodFacts) -> Option<Timestamp> {
        self.0.get(&pod.uid).copied()
    }
}
