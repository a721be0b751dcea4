//! Finds owners that keep recreating a pod because its images differ from the images that they specified.
//!
//! A name belongs to one pod at a time, so each further creation with that name proves that the previous pod was
//! deleted. Names that the API server generates prove nothing. For pods with generated names, only creations that are
//! spread over time count, and a burst counts once. Memory is bounded; an owner that was evicted is detected again.
//!
//! Each webhook counts only its own reviews: the API server may call the webhooks in turn, or always the same one.

use std::collections::VecDeque;
use std::num::NonZeroUsize;
use std::time::Duration;

use lru::LruCache;
use tokio::time::Instant;

use crate::pod::Pod;

/// This many creations within [`WINDOW`] are a loop. Nobody deletes a pod by hand that often.
const CREATIONS: usize = 6;
/// Lower bound of that threshold, however many webhooks share the reviews: somebody may delete a pod by hand once or
/// twice.
const CREATIONS_MIN: usize = 3;
/// The period in which creations are counted. Operators check their pods a few times a minute.
const WINDOW: Duration = Duration::from_secs(180);
/// Creations of pods with generated names count once within this time: the owner is scaling up.
const BURST: Duration = Duration::from_secs(5);
/// How long the images of such an owner are not rewritten.
const EXCLUDED_FOR: Duration = Duration::from_secs(3600);
/// Maximum number of remembered owners, at about 300 bytes each.
const OWNERS_MAX: usize = 1024;
/// Kubernetes' own controllers create pods from templates and never check the images of a running pod.
const TRUSTED_GROUPS: [&str; 2] = ["apps", "batch"];

/// A pod of an owner that might recreate it.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) struct OwnedPod {
    owner: String,
    pod: String,
    named: bool,
}

/// Counts the creations of pods by owner.
#[derive(Debug)]
pub(crate) struct Loops {
    recent: LruCache<OwnedPod, VecDeque<Instant>>,
    excluded: LruCache<String, Instant>,
    creations: usize,
}

impl OwnedPod {
    /// Returns the pod with its owner; `None` if it has none, or one that cannot loop.
    pub(crate) fn of(pod: &Pod, namespace: &str) -> Option<Self> {
        let owner = pod.controller()?;
        if TRUSTED_GROUPS.contains(&owner.group()) || owner.kind == "ReplicationController" {
            return None;
        }
        let name = pod.metadata.name.as_ref().filter(|name| !name.is_empty());
        let generated = pod.metadata.generate_name.as_ref();
        Some(Self {
            owner: format!("{} {namespace}/{}", owner.kind, owner.name),
            pod: name.or(generated)?.clone(),
            named: name.is_some(),
        })
    }

    /// Returns kind, namespace and name of the owner, for logs and annotations.
    pub(crate) fn owner(&self) -> &str {
        &self.owner
    }
}

impl Loops {
    /// Creates the counters of one of `n_webhooks`, each of which sees its share of the creations.
    pub(crate) fn shared_by(n_webhooks: NonZeroUsize) -> Self {
        let owners = NonZeroUsize::new(OWNERS_MAX).expect("not zero");
        Self {
            recent: LruCache::new(owners),
            excluded: LruCache::new(owners),
            creations: CREATIONS.div_ceil(n_webhooks.get()).max(CREATIONS_MIN),
        }
    }

    /// Returns whether this owner's images are not rewritten at `now`.
    pub(crate) fn is_excluded(&self, owned_pod: &OwnedPod, now: Instant) -> bool {
        let since = self.excluded.peek(&owned_pod.owner);
        since.is_some_and(|since| now.saturating_duration_since(*since) < EXCLUDED_FOR)
    }

    /// Records the creation of a pod with rewritten images. Returns `true` if its owner is excluded from now on.
    pub(crate) fn record(&mut self, owned_pod: OwnedPod, now: Instant) -> bool {
        let owner = owned_pod.owner.clone();
        let named = owned_pod.named;
        let creations = self.recent.get_or_insert_mut(owned_pod, VecDeque::new);
        let is_burst = |last: &Instant| !named && now.saturating_duration_since(*last) < BURST;
        if creations.back().is_some_and(is_burst) {
            return false;
        }
        creations.retain(|at| now.saturating_duration_since(*at) < WINDOW);
        creations.push_back(now);
        if creations.len() < self.creations {
            return false;
        }
        creations.clear();
        self.excluded.put(owner, now);
        true
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn pod(group: &str, kind: &str, name: Option<&str>) -> Pod {
        serde_json::from_value(json!({
            "metadata": {
                "name": name,
                "generateName": "x-",
                "ownerReferences": [{
                    "apiVersion": format!("{group}/v1"), "kind": kind, "name": "db", "uid": "u", "controller": true,
                }],
            },
            "spec": {},
        }))
        .unwrap()
    }

    fn owned_pod(name: Option<&str>) -> OwnedPod {
        OwnedPod::of(&pod("db.example", "Cluster", name), "default").unwrap()
    }

    fn alone() -> Loops {
        Loops::shared_by(NonZeroUsize::MIN)
    }

    fn created_every(loops: &mut Loops, owned_pod: &OwnedPod, seconds: u64, times: usize) -> bool {
        let mut now = Instant::now();
        let mut found = false;
        for _ in 0..times {
            now += Duration::from_secs(seconds);
            found |= loops.record(owned_pod.clone(), now);
        }
        found
    }

    #[test]
    fn recreating_the_same_pod_is_a_loop() {
        let owned_pod = owned_pod(Some("db-1"));
        assert!(!created_every(&mut alone(), &owned_pod, 20, CREATIONS - 1));
        assert!(created_every(&mut alone(), &owned_pod, 20, CREATIONS));
        assert!(created_every(&mut alone(), &owned_pod, 1, CREATIONS));
        assert!(!created_every(&mut alone(), &owned_pod, 120, 50), "slow is not a loop");
    }

    #[test]
    fn loop_is_detected_by_webhooks_that_share_the_reviews() {
        for (n_webhooks, at_once, at_last) in [(1, 6, 6), (2, 3, 5), (3, 3, 7)] {
            let n_webhooks = NonZeroUsize::new(n_webhooks).unwrap();
            let found_after = |next: fn(usize, usize) -> usize| {
                let mut webhooks: Vec<Loops> = (0..n_webhooks.get()).map(|_| Loops::shared_by(n_webhooks)).collect();
                let began = Instant::now();
                let times = (0..50_u32).map(|index| began + Duration::from_secs(20) * index);
                let found = times.enumerate().find(|(index, now)| {
                    webhooks[next(*index, n_webhooks.get())].record(owned_pod(Some("db-1")), *now)
                });
                found.map(|(index, _now)| index + 1)
            };
            assert_eq!(
                found_after(|_index, _n| 0),
                Some(at_once),
                "the same webhook gets all reviews"
            );
            assert_eq!(
                found_after(|index, n| index % n),
                Some(at_last),
                "webhooks get reviews in turn"
            );
        }
    }

    #[test]
    fn all_pods_of_the_owner_are_excluded_for_a_while() {
        let mut loops = alone();
        let now = Instant::now();
        for _ in 0..CREATIONS {
            loops.record(owned_pod(Some("db-1")), now);
        }
        assert!(loops.is_excluded(&owned_pod(Some("db-2")), now + EXCLUDED_FOR / 2));
        assert!(!loops.is_excluded(&owned_pod(Some("db-2")), now + EXCLUDED_FOR));
    }

    #[test]
    fn scaling_up_is_no_loop() {
        let mut loops = alone();
        let now = Instant::now();
        assert!(!(0..500).any(|_| loops.record(owned_pod(None), now)));
        assert!(!(0..500).any(|index| loops.record(owned_pod(Some(&format!("db-{index}"))), now)));
        assert!(
            created_every(&mut loops, &owned_pod(None), 10, CREATIONS),
            "steady recreation is a loop"
        );
    }

    #[test]
    fn pods_of_kubernetes_controllers_and_bare_pods_are_not_counted() {
        for (group, kind) in [("apps", "ReplicaSet"), ("apps", "DaemonSet"), ("batch", "Job")] {
            assert_eq!(OwnedPod::of(&pod(group, kind, Some("a")), "default"), None, "{kind}");
        }
        let bare: Pod = serde_json::from_value(json!({"metadata": {"name": "a"}, "spec": {}})).unwrap();
        assert_eq!(OwnedPod::of(&bare, "default"), None);
    }

    #[test]
    fn memory_is_bounded() {
        let mut loops = alone();
        let now = Instant::now();
        for index in 0..3 * OWNERS_MAX {
            loops.record(owned_pod(Some(&format!("db-{index}"))), now);
        }
        assert_eq!(loops.recent.len(), OWNERS_MAX);
    }
}
