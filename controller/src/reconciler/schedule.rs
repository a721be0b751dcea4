//! Decides which of the planned actions starts next. Pure.
//!
//! Each plan replaces the previous one. Two actions with the same key never run at the same time. A failed action waits
//! longer each time, and is retried only if a later plan still contains it. Slow kinds of actions have their own
//! limits, so that a source that hangs never delays an action that a kubelet waits for.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use daemon::backoff::Backoff;
use tokio::time::Instant;

use super::pending_events::PENDING_EVENTS_MAX;
use crate::metrics;
use crate::plan::action::{Action, ActionKey};

const BACKOFF: Backoff = Backoff::new(Duration::from_millis(500), Duration::from_secs(60));
/// The backoff for actions that kubelets wait for: the cache may recover at any moment.
const URGENT_BACKOFF: Backoff = Backoff::new(BACKOFF.first, Duration::from_secs(5));
/// Maximum number of concurrent grant requests. Each may wait for a slow source registry; the cache nodes limit their
/// own attempts.
const GRANTS_MAX: usize = 4;
/// Maximum number of Repositories and images that are checked at their source registries concurrently. These checks may
/// also wait for slow registries.
const UPDATES_MAX: usize = 4;
/// Maximum number of pods and nodes changed concurrently. If all proxies are down, the API server must not be flooded.
const PODS_MAX: usize = 4;
/// Maximum number of events written concurrently.
const EVENTS_MAX: usize = 2;

/// The planned and the running actions.
pub(crate) struct Schedule {
    objects_max: usize,
    queues: BTreeMap<Lane, VecDeque<Action>>,
    /// Events that belong to no plan. Each is written once; if there are too many, the oldest are dropped.
    events: VecDeque<Action>,
    running: BTreeSet<ActionKey>,
    n_running: BTreeMap<Lane, usize>,
    failing: BTreeMap<ActionKey, Failing>,
}

struct Failing {
    tries: u32,
    until: Instant,
}

/// Kinds of actions that share a limit, the most urgent first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Lane {
    /// One message at a time to the cache nodes, for which kubelets wait.
    Urgent,
    Pods,
    Grants,
    Objects,
    Updates,
    /// The actions of the separate plan for Prefetches.
    Prefetches,
    PrefetchRefreshes,
    Events,
}

impl Lane {
    fn is_of_prefetches(self) -> bool {
        matches!(self, Self::Prefetches | Self::PrefetchRefreshes)
    }
}

impl Schedule {
    /// Creates an empty schedule that runs up to `objects_max` changes to objects concurrently.
    pub(crate) fn new(objects_max: usize) -> Self {
        Self {
            objects_max,
            queues: BTreeMap::new(),
            events: VecDeque::new(),
            running: BTreeSet::new(),
            n_running: BTreeMap::new(),
            failing: BTreeMap::new(),
        }
    }

    /// Replaces the old plan by a new one.
    pub(crate) fn replace(&mut self, actions: Vec<Action>, now: Instant) {
        self.queues.retain(|lane, _| lane.is_of_prefetches());
        self.enqueue(actions, now);
    }

    /// Replaces the old plan for the Prefetches by a new one.
    pub(crate) fn replace_prefetches(&mut self, actions: Vec<Action>, now: Instant) {
        self.queues.retain(|lane, _| !lane.is_of_prefetches());
        self.enqueue(actions, now);
    }

    fn enqueue(&mut self, actions: Vec<Action>, now: Instant) {
        self.failing.retain(|_, failing| failing.until + BACKOFF.max > now);
        let mut planned = BTreeSet::new();
        for action in actions {
            let key = action.key();
            let waits = self.failing.get(&key).is_some_and(|failing| failing.until > now);
            if waits || self.running.contains(&key) || planned.contains(&key) {
                continue;
            }
            self.queues.entry(lane(&key)).or_default().push_back(action);
            planned.insert(key);
        }
    }

    /// Puts `action` first, unless one with the same key is planned or running. In that case, the next plan covers it.
    pub(crate) fn put_first(&mut self, action: Action, now: Instant) {
        let key = action.key();
        let waits = self.failing.get(&key).is_some_and(|failing| failing.until > now);
        let queue = self.queues.entry(lane(&key)).or_default();
        let is_planned = queue.iter().any(|planned| planned.key() == key);
        if !waits && !is_planned && !self.running.contains(&key) {
            queue.push_front(action);
        }
    }

    /// Adds an event that belongs to no plan. Other actions must come from a plan.
    pub(crate) fn add_event(&mut self, event: Action) {
        debug_assert!(lane(&event.key()) == Lane::Events);
        if self.events.len() == PENDING_EVENTS_MAX {
            self.events.pop_front();
            metrics::event_dropped();
        }
        self.events.push_back(event);
    }

    /// Returns the next action that may start, and marks it as running.
    pub(crate) fn next(&mut self) -> Option<Action> {
        let lanes = self
            .queues
            .iter()
            .filter(|(lane, queue)| !queue.is_empty() && self.has_capacity(**lane));
        let first = lanes.map(|(lane, _)| *lane).next();
        let action = match first.and_then(|lane| self.queues.get_mut(&lane)?.pop_front()) {
            Some(action) => action,
            None if !self.has_capacity(Lane::Events) => return None,
            None => {
                let at = self
                    .events
                    .iter()
                    .position(|event| !self.running.contains(&event.key()))?;
                self.events.remove(at)?
            }
        };
        let key = action.key();
        *self.n_running.entry(lane(&key)).or_default() += 1;
        self.running.insert(key);
        Some(action)
    }

    /// Records the end of an action.
    pub(crate) fn finish(&mut self, key: ActionKey, succeeded: bool, now: Instant) {
        if self.running.remove(&key)
            && let Some(n) = self.n_running.get_mut(&lane(&key))
        {
            *n -= 1;
        }
        if succeeded {
            self.failing.remove(&key);
            return;
        }
        let tries = self.failing.get(&key).map_or(0, |failing| failing.tries);
        let backoff = match lane(&key) {
            Lane::Urgent => URGENT_BACKOFF,
            _ => BACKOFF,
        };
        let tries = tries.saturating_add(1);
        let wait = backoff.pause(tries);
        self.failing.insert(
            key,
            Failing {
                tries,
                until: now + wait,
            },
        );
    }

    fn has_capacity(&self, lane: Lane) -> bool {
        let taken = self.n_running.get(&lane).copied().unwrap_or_default();
        match lane {
            Lane::Urgent => true,
            Lane::Objects | Lane::Prefetches => taken < self.objects_max,
            Lane::Grants => taken < GRANTS_MAX,
            Lane::Updates | Lane::PrefetchRefreshes => taken < UPDATES_MAX,
            Lane::Pods => taken < PODS_MAX,
            Lane::Events => taken < EVENTS_MAX,
        }
    }
}

fn lane(key: &ActionKey) -> Lane {
    match key {
        ActionKey::Desired | ActionKey::NodeAccess | ActionKey::GrantList => Lane::Urgent,
        ActionKey::Grant(_) => Lane::Grants,
        ActionKey::Update(_) | ActionKey::ForceUpdate(_) => Lane::Updates,
        ActionKey::Node(_) | ActionKey::Pod(_) | ActionKey::Fallback(_) | ActionKey::PrefetchPod(_) => Lane::Pods,
        ActionKey::NewPrefetchPods | ActionKey::PrefetchStatus(_) => Lane::Prefetches,
        ActionKey::PrefetchRefresh(_) => Lane::PrefetchRefreshes,
        ActionKey::Image(_) | ActionKey::ImageStatus(_) | ActionKey::Repository(_) | ActionKey::RepositoryStatus(_) => {
            Lane::Objects
        }
        ActionKey::Event(_) => Lane::Events,
    }
}

#[cfg(test)]
mod tests {
    use k8s_openapi::api::core::v1::ObjectReference;
    use proto::v1::PlaceRequest;

    use super::*;
    use crate::kubernetes::events::Notice;
    use crate::kubernetes::pod::PodKey;
    use crate::state::GrantKey;

    fn repository(name: &str) -> Action {
        Action::CreateRepository {
            name: name.to_owned(),
            repository: format!("h.io/{name}"),
        }
    }

    fn grant(n: usize) -> Action {
        let key = GrantKey {
            namespace: "n".to_owned(),
            repository: format!("h.io/{n}"),
        };
        Action::Revoke { key }
    }

    fn pod(n: usize) -> Action {
        let pod = PodKey::new("n", &n.to_string());
        Action::ReleasePod {
            pod,
            version: String::new(),
            kept: Vec::new(),
        }
    }

    fn node_access() -> Action {
        Action::SetNodeAccess(PlaceRequest::default())
    }

    fn event(repository: &str, n: usize) -> Action {
        let name = Some(repository.to_owned());
        Action::WriteEvent {
            about: Box::new(ObjectReference {
                name,
                ..ObjectReference::default()
            }),
            notice: Notice::warning("CredentialsRefused", n.to_string()),
        }
    }

    fn n_started(schedule: &mut Schedule) -> usize {
        std::iter::from_fn(|| schedule.next()).count()
    }

    #[tokio::test(start_paused = true)]
    async fn actions_with_the_same_key_run_one_after_the_other() {
        let mut schedule = Schedule::new(3);
        schedule.replace(vec![repository("a"), repository("a"), repository("b")], Instant::now());
        assert_eq!(n_started(&mut schedule), 2);
        schedule.replace(vec![repository("a")], Instant::now());
        assert_eq!(n_started(&mut schedule), 0, "under way");
        schedule.finish(repository("a").key(), true, Instant::now());
        schedule.replace(vec![repository("a")], Instant::now());
        assert_eq!(n_started(&mut schedule), 1);
    }

    #[tokio::test(start_paused = true)]
    async fn urgent_action_starts_once_and_before_the_next_plan() {
        let mut schedule = Schedule::new(1);
        schedule.replace(vec![repository("a"), repository("b")], Instant::now());
        schedule.put_first(node_access(), Instant::now());
        schedule.put_first(node_access(), Instant::now());
        assert_eq!(schedule.next().map(|action| action.key()), Some(ActionKey::NodeAccess));
        schedule.put_first(node_access(), Instant::now());
        assert_eq!(n_started(&mut schedule), 1, "repository a");
    }

    #[tokio::test(start_paused = true)]
    async fn slow_sources_do_not_delay_kubelets() {
        let mut schedule = Schedule::new(1);
        let mut actions: Vec<Action> = (0..9).map(grant).collect();
        actions.extend([repository("a"), repository("b"), node_access()]);
        schedule.replace(actions, Instant::now());
        let started: Vec<ActionKey> = std::iter::from_fn(|| schedule.next())
            .map(|action| action.key())
            .collect();
        assert_eq!(started.len(), GRANTS_MAX + 2);
        assert!(started.contains(&ActionKey::NodeAccess));
    }

    // An admission policy may refuse changes to some pods forever.
    #[tokio::test(start_paused = true)]
    async fn few_pods_are_changed_at_once_and_failures_do_not_delay_others() {
        let mut schedule = Schedule::new(3);
        let all: Vec<Action> = (0..100).map(pod).collect();
        let mut started = BTreeSet::new();
        while started.len() < all.len() {
            schedule.replace(all.clone(), Instant::now());
            let now: Vec<ActionKey> = std::iter::from_fn(|| schedule.next())
                .map(|action| action.key())
                .collect();
            assert_eq!(now.len(), PODS_MAX);
            for key in now {
                schedule.finish(key.clone(), false, Instant::now());
                assert!(started.insert(key), "others wait");
            }
        }
    }

    #[tokio::test(start_paused = true)]
    async fn hanging_sources_do_not_delay_status_updates() {
        let mut schedule = Schedule::new(3);
        let updates = (0..9).map(|n| Action::Update {
            name: format!("r{n}"),
            images: Vec::new(),
        });
        let forced = (0..9).map(|n| Action::ForceUpdate {
            name: format!("i{n}"),
            image: String::new(),
        });
        let status = Action::RepositoryStatus {
            name: "r0".to_owned(),
            status: Box::default(),
            notices: Vec::new(),
        };
        schedule.replace(updates.chain(forced).chain([status.clone()]).collect(), Instant::now());
        let started: Vec<Action> = std::iter::from_fn(|| schedule.next()).collect();
        assert_eq!(started.len(), UPDATES_MAX + 1);
        assert!(started.contains(&status));
    }

    #[tokio::test(start_paused = true)]
    async fn flood_of_events_is_limited_and_does_not_delay_other_actions() {
        let mut schedule = Schedule::new(3);
        for n in 0..PENDING_EVENTS_MAX + 7 {
            schedule.add_event(event(&format!("r{n}"), n));
        }
        schedule.replace(vec![repository("a"), node_access()], Instant::now());
        let started: Vec<Action> = std::iter::from_fn(|| schedule.next()).collect();
        assert_eq!(started[..2], [node_access(), repository("a")]);
        assert_eq!(
            started[2..],
            [event("r7", 7), event("r8", 8)],
            "the oldest are left out"
        );
        let mut n_written = started.len() - 2;
        schedule.finish(event("r7", 7).key(), true, Instant::now());
        while let Some(action) = schedule.next() {
            n_written += 1;
            schedule.finish(action.key(), true, Instant::now());
        }
        assert_eq!(n_written, PENDING_EVENTS_MAX);
    }

    #[tokio::test(start_paused = true)]
    async fn events_about_one_object_are_written_in_order() {
        let mut schedule = Schedule::new(3);
        schedule.add_event(event("a", 1));
        schedule.add_event(event("a", 2));
        assert_eq!(schedule.next(), Some(event("a", 1)));
        assert_eq!(schedule.next(), None);
        schedule.finish(event("a", 1).key(), true, Instant::now());
        assert_eq!(schedule.next(), Some(event("a", 2)));
    }

    #[tokio::test(start_paused = true)]
    async fn failed_actions_back_off_and_do_not_delay_others() {
        let mut schedule = Schedule::new(3);
        let mut waited = Vec::new();
        for _ in 0..9 {
            schedule.finish(repository("a").key(), false, Instant::now());
            let since = Instant::now();
            loop {
                schedule.replace(vec![repository("a")], Instant::now());
                if schedule.next().is_some() {
                    break;
                }
                tokio::time::advance(Duration::from_millis(250)).await;
            }
            waited.push(since.elapsed().as_millis());
        }
        assert_eq!(waited, [500, 1000, 2000, 4000, 8000, 16000, 32000, 60000, 60000]);
        schedule.replace(vec![repository("b")], Instant::now());
        assert_eq!(n_started(&mut schedule), 1);
    }
}
