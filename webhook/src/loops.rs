//! Finds owners that keep replacing a pod because its images differ from the images that they specified.
//!
//! Such an owner deletes a rewritten pod that has not finished, then the successor of that pod, and so on. The webhook
//! counts these deletions. A rollout or a scale-down is no such chain, because it deletes pods that existed side by
//! side. Memory is bounded; an owner that was evicted from it is detected again.
//!
//! Each webhook pod counts only the deletions that the API server reports to it.

use std::collections::VecDeque;
use std::num::NonZeroUsize;

use k8s_openapi::jiff::{SignedDuration, Timestamp};
use lru::LruCache;

use crate::pod::Pod;

/// A chain of this many deletions within [`WINDOW`] is a loop. People rarely delete the same pod that often.
const DELETIONS: usize = 4;
/// The period in which deletions are counted. Some operators check their pods only every ten minutes.
const WINDOW: SignedDuration = SignedDuration::from_hours(1);
/// How much the API server's clock may lag behind. Its times are also rounded down to seconds.
const CLOCK_SKEW: SignedDuration = SignedDuration::from_secs(5);
/// How long the images of such an owner are not rewritten.
const EXCLUDED_FOR: SignedDuration = SignedDuration::from_hours(1);
/// Maximum number of remembered pods, and of remembered owners, at about 300 bytes each.
const REMEMBERED_MAX: usize = 4096;
/// Kubernetes' own controllers create pods from templates and never check the images of a running pod. The chart's
/// `kuik.webhookConditions` has the same groups.
const TRUSTED_GROUPS: [&str; 2] = ["apps", "batch"];

/// A pod of an owner that might replace it. A pod and its successors are equal.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) struct OwnedPod {
    owner: String,
    /// The prefix of a generated name, or else the name.
    name: String,
}

/// The deletion of a pod.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Deletion {
    /// When the pod was created, by the API server's clock.
    pub(crate) created_at: Timestamp,
    pub(crate) at: Timestamp,
}

/// Counts the deletions of pods by owner.
#[derive(Debug)]
pub(crate) struct Loops {
    chains: LruCache<OwnedPod, VecDeque<Deletion>>,
    excluded: LruCache<String, Timestamp>,
}

impl OwnedPod {
    /// Returns the pod with its owner; `None` if it has none, or one that cannot loop.
    pub(crate) fn of(pod: &Pod, namespace: &str) -> Option<Self> {
        let owner = pod.controller()?;
        if TRUSTED_GROUPS.contains(&owner.group()) || owner.kind == "ReplicationController" {
            return None;
        }
        let prefix = pod.metadata.generate_name.as_ref().filter(|prefix| !prefix.is_empty());
        Some(Self {
            owner: format!("{} {namespace}/{}", owner.kind, owner.name),
            name: prefix.or(pod.metadata.name.as_ref())?.clone(),
        })
    }

    /// Returns kind, namespace and name of the owner, for logs and annotations.
    pub(crate) fn owner(&self) -> &str {
        &self.owner
    }
}

impl Deletion {
    /// Whether this pod was created after the pod of `earlier` was deleted.
    fn follows(&self, earlier: &Self) -> bool {
        self.created_at > earlier.created_at && earlier.at.duration_since(self.created_at) <= CLOCK_SKEW
    }
}

impl Default for Loops {
    fn default() -> Self {
        let capacity = NonZeroUsize::new(REMEMBERED_MAX).expect("not zero");
        Self {
            chains: LruCache::new(capacity),
            excluded: LruCache::new(capacity),
        }
    }
}

impl Loops {
    /// Returns whether this owner's images are not rewritten at `now`.
    pub(crate) fn is_excluded(&self, owned_pod: &OwnedPod, now: Timestamp) -> bool {
        let since = self.excluded.peek(&owned_pod.owner);
        since.is_some_and(|since| now.duration_since(*since) < EXCLUDED_FOR)
    }

    /// Records the deletion of an unfinished pod with rewritten images. Returns `true` if its owner is excluded from now on.
    pub(crate) fn record(&mut self, owned_pod: OwnedPod, deletion: Deletion) -> bool {
        let owner = owned_pod.owner.clone();
        let chain = self.chains.get_or_insert_mut(owned_pod, VecDeque::new);
        chain.retain(|earlier| deletion.at.duration_since(earlier.at) < WINDOW);
        if chain.back().is_none_or(|earlier| deletion.follows(earlier)) {
            chain.push_back(deletion);
        }
        if chain.len() < DELETIONS {
            return false;
        }
        chain.clear();
        self.excluded.put(owner, deletion.at);
        true
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn owned_by(group: &str, kind: &str, mut metadata: Value) -> Option<OwnedPod> {
        metadata["ownerReferences"] =
            json!([{"apiVersion": format!("{group}/v1"), "kind": kind, "name": "db", "uid": "u", "controller": true}]);
        let pod = serde_json::from_value(json!({"metadata": metadata, "spec": {}})).unwrap();
        OwnedPod::of(&pod, "default")
    }

    fn named(name: &str) -> OwnedPod {
        owned_by("db.example", "Cluster", json!({"name": name})).unwrap()
    }

    fn generated(index: i64) -> OwnedPod {
        let metadata = json!({"name": format!("db-{index}"), "generateName": "db-"});
        owned_by("db.example", "Cluster", metadata).unwrap()
    }

    fn at(second: i64) -> Timestamp {
        Timestamp::from_second(second).unwrap()
    }

    fn lived(created: i64, deleted: i64) -> Deletion {
        Deletion {
            created_at: at(created),
            at: at(deleted),
        }
    }

    /// Returns after how many of fifty deletions a loop is found.
    fn found_after(nth: impl Fn(i64) -> (OwnedPod, Deletion)) -> Option<i64> {
        let mut loops = Loops::default();
        (1..=50).find(|index| {
            let (pod, deletion) = nth(*index);
            loops.record(pod, deletion)
        })
    }

    #[test]
    fn fast_and_slow_operators_are_found_whatever_they_name_their_pods() {
        for pause in [1, 10, 95, 600] {
            let life = |index| lived(index * pause, (index + 1) * pause);
            assert_eq!(found_after(|index| (named("db-0"), life(index))), Some(4), "{pause}");
            assert_eq!(found_after(|index| (generated(index), life(index))), Some(4), "{pause}");
        }
    }

    #[test]
    fn operator_is_found_although_the_clocks_differ() {
        let life = |index: i64| lived(index * 60 - 4, (index + 1) * 60);
        assert_eq!(found_after(|index| (named("db-0"), life(index))), Some(4));
    }

    #[test]
    fn rollouts_scale_downs_and_occasional_restarts_are_no_loop() {
        let rollout = |index| (generated(index), lived(index * 10, 1000 + index * 30));
        assert_eq!(found_after(rollout), None);
        assert_eq!(found_after(|index| (generated(index), lived(0, 1))), None);
        let tasks = |index| (named(&format!("task-{index}")), lived(index * 6, index * 6 + 5));
        assert_eq!(found_after(tasks), None);
        let half_hourly = |index: i64| (named("db-0"), lived(index * 1800, (index + 1) * 1800));
        assert_eq!(found_after(half_hourly), None);
    }

    #[test]
    fn all_pods_of_the_owner_are_excluded_for_an_hour() {
        let mut loops = Loops::default();
        for second in 0..4 {
            loops.record(named("db-1"), lived(second, second));
        }
        assert!(loops.is_excluded(&named("db-2"), at(3600)));
        assert!(!loops.is_excluded(&named("db-2"), at(3603)));
    }

    #[test]
    fn pods_of_kubernetes_controllers_and_bare_pods_are_not_counted() {
        for (group, kind) in [("apps", "ReplicaSet"), ("apps", "DaemonSet"), ("batch", "Job")] {
            assert_eq!(owned_by(group, kind, json!({"name": "a"})), None, "{kind}");
        }
        let bare: Pod = serde_json::from_value(json!({"metadata": {"name": "a"}, "spec": {}})).unwrap();
        assert_eq!(OwnedPod::of(&bare, "default"), None);
    }

    #[test]
    fn memory_is_bounded() {
        let mut loops = Loops::default();
        for index in 0..2 * REMEMBERED_MAX {
            loops.record(named(&format!("db-{index}")), lived(0, 1));
        }
        assert_eq!(loops.chains.len(), REMEMBERED_MAX);
    }
}
