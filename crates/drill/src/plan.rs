//! The steps of a drill: which faults it injects, which it refuses, and which cache nodes they hit.

use reports::status::ClusterStatus;
use serde::Serialize;

use crate::install::Install;

/// One fault, and the recovery from it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    Follower,
    Leader,
    Majority,
    All,
    Proxies,
    Webhook,
    Controllers,
    Network,
    Drain,
    Scale,
    Volume,
}

/// The steps of one drill.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Plan {
    pub steps: Vec<Step>,
    pub skipped: Vec<Skipped>,
}

/// A step that a drill did not take.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Skipped {
    pub name: &'static str,
    pub reason: String,
}

impl Plan {
    /// Plans the default steps, and then the `optional` ones.
    pub fn new(install: &Install, optional: &[Step]) -> Self {
        let mut wanted = vec![Step::Follower, Step::Leader, Step::Majority, Step::All, Step::Proxies];
        if let Some(kubernetes) = &install.kubernetes {
            wanted.extend((kubernetes.n_webhooks > 0).then_some(Step::Webhook));
            wanted.extend((kubernetes.n_controllers > 0).then_some(Step::Controllers));
        }
        let mut plan = Self::default();
        for step in wanted.into_iter().chain(optional.iter().copied()) {
            match step.refusal(install) {
                Some(reason) => plan.skipped.push(step.skipped(reason)),
                None => plan.steps.push(step),
            }
        }
        plan
    }

    /// Skips the steps that may take all replicas of a blob, during which real pulls depend on their source registries.
    pub fn keep_replicas(&mut self, install: &Install, reason: &str) {
        let takes_replicas = |step: &mut Step| match step {
            Step::Majority => may_lose_all_replicas(install, install.n_cache_nodes / 2 + 1),
            _ => *step == Step::All,
        };
        self.skipped.extend(
            self.steps
                .extract_if(.., takes_replicas)
                .map(|step| step.skipped(reason)),
        );
    }
}

impl Step {
    pub fn name(self) -> &'static str {
        match self {
            Self::Follower => "lose a follower",
            Self::Leader => "lose the leader",
            Self::Majority => "lose a majority",
            Self::All => "lose all cache nodes",
            Self::Proxies => "restart proxies",
            Self::Webhook => "restart the webhook",
            Self::Controllers => "restart the controllers",
            Self::Network => "cut the network",
            Self::Drain => "drain a node",
            Self::Scale => "scale",
            Self::Volume => "replace a volume",
        }
    }

    /// Returns what the step does to real pulls and to the cluster.
    pub fn effect(self, install: &Install) -> &'static str {
        match self {
            Self::Follower => "the other cache nodes serve its images",
            Self::Leader => "new images are recorded again after an election",
            Self::Majority if may_lose_all_replicas(install, install.n_cache_nodes / 2 + 1) => {
                "real pulls of some images need their source registries meanwhile"
            }
            Self::Majority => "no new image is recorded until the cache nodes are back",
            Self::All => "real pulls need their source registries until a cache node is back",
            Self::Proxies if install.kubernetes.is_none() => "pulls fail for a moment",
            Self::Proxies => "pulls on the probes' nodes fail for seconds, and are retried",
            Self::Webhook => "new pods are not rewritten for seconds",
            Self::Controllers => "CachedImages are not updated for seconds",
            Self::Network => "a follower restarts behind a NetworkPolicy that blocks it",
            Self::Drain => "the leader's node is cordoned, and only kuik's pods are evicted",
            Self::Scale => "a cache node is added and removed again, with its volume",
            Self::Volume => "a follower's volume is deleted, and all its replicas are copied again",
        }
    }

    pub fn skipped(self, reason: impl Into<String>) -> Skipped {
        let (name, reason) = (self.name(), reason.into());
        Skipped { name, reason }
    }

    /// Returns the cache nodes that the step hits. Only voters count for a majority.
    pub fn victims(self, status: &ClusterStatus) -> Vec<String> {
        let rank = |id: Option<u64>| (id != status.leader, !id.is_some_and(|id| status.voters.contains(&id)));
        let mut nodes: Vec<_> = status.nodes.iter().collect();
        nodes.sort_by_key(|node| rank(node.status.as_ref().and_then(|status| status.node_id)));
        let (n_spared, n_victims) = match self {
            Self::Follower | Self::Network | Self::Volume => (1, 1),
            Self::Leader | Self::Drain => (0, 1),
            Self::Majority => (0, status.voters.len() / 2 + 1),
            Self::All => (0, nodes.len()),
            Self::Proxies | Self::Webhook | Self::Controllers | Self::Scale => (0, 0),
        };
        let victims = nodes.into_iter().skip(n_spared).take(n_victims);
        victims.map(|node| node.name.clone()).collect()
    }

    fn refusal(self, install: &Install) -> Option<&'static str> {
        match self {
            Self::Majority | Self::All if !install.keeps_disks() => {
                Some("it could lose images, because the cache nodes have no volumes")
            }
            Self::Volume if !install.keeps_disks() => Some("the cache nodes have no volumes"),
            _ => None,
        }
    }
}

/// Whether the loss of so many cache nodes may leave a blob without a source in the cache.
pub fn may_lose_all_replicas(install: &Install, n_victims: usize) -> bool {
    n_victims >= install.n_cache_nodes || (n_victims >= install.replicas_per_blob && !install.has_object_store)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::install::tests::{changed, robust};

    #[test]
    fn steps_that_could_lose_images_are_refused_without_volumes() {
        assert_eq!(Plan::new(&robust(), &[Step::Volume]).steps.len(), 8);
        let plan = Plan::new(&changed(|kubernetes| kubernetes.has_volumes = false), &[Step::Volume]);
        let skipped: Vec<&str> = plan.skipped.iter().map(|skipped| skipped.name).collect();
        assert_eq!(skipped, [Step::Majority, Step::All, Step::Volume].map(Step::name));
        assert_eq!(plan.steps[..3], [Step::Follower, Step::Leader, Step::Proxies]);
    }

    #[test]
    fn pulls_may_fail_only_if_no_running_node_can_have_a_blob() {
        let install = |n_cache_nodes, has_object_store| Install {
            n_cache_nodes,
            has_object_store,
            ..robust()
        };
        assert!(!may_lose_all_replicas(&install(3, false), 2) && may_lose_all_replicas(&install(3, true), 3));
        assert!(may_lose_all_replicas(&install(5, false), 3) && !may_lose_all_replicas(&install(5, true), 3));
    }
}
