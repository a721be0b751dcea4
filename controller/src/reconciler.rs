//! The reconciler: one task that owns the state, applies changes, makes plans and has them executed.
//!
//! [`Schedule`] decides which action starts when. This module contains the loop around it.

mod bad_objects;
pub(crate) mod executor;
mod older_images;
mod pending_events;
mod pod_events;
mod prefetching;
mod pull_progress;
mod removals;
mod schedule;

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Duration;

use futures::StreamExt;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use jiff::Timestamp;
use kube::ResourceExt;
use proto::v1::{OfferImagesRequest, SetZonesRequest};
use tokio::sync::{mpsc, watch};
use tokio::time::Instant;

use self::bad_objects::BadObjectReports;
use self::executor::{ActionError, Executor, Outcome};
use self::pending_events::PendingEvents;
use self::pod_events::PodEvents;
use self::prefetching::Prefetching;
use self::removals::Removals;
use self::schedule::Schedule;
use crate::config::{Install, StartupTaint};
use crate::kubernetes::pod::PodKey;
use crate::kubernetes::server_clock::ServerClock;
use crate::metrics;
use crate::plan::action::{Action, ActionKey};
use crate::plan::{Plan, Policy, for_new_pods, plan};
use crate::state::{Change, RuleList, State, WatchEvent};

/// Changes come in bursts. One plan covers all changes within this time.
const BURST: Duration = Duration::from_millis(50);
/// Plans are made at least this often, also without changes. Each one checks some parts of the state again, because
/// some actions become due by time alone.
const TICK: Duration = Duration::from_secs(5);
/// The pause after a plan, as a multiple of the time that the plan took.
const PAUSE_FACTOR: u32 = 9;
/// Maximum number of changes that are applied in one batch.
const BATCH: usize = 512;

/// Owns the state, and runs the loop.
pub(crate) struct Reconciler {
    state: State,
    policy: Policy,
    /// The ignored namespaces of the configuration. The policy also has the namespaces that have opted out.
    configured_ignored: BTreeSet<String>,
    executor: Executor,
    schedule: Schedule,
    pending_events: PendingEvents,
    pod_events: PodEvents,
    removals: Removals,
    prefetching: Prefetching,
    /// Time of the last plan that was based on all pods. `None` while the cache nodes do not accept node access.
    last_plan: watch::Sender<Option<Instant>>,
    /// Changed pods whose nodes may need access to private images immediately.
    pods_to_check: BTreeSet<PodKey>,
    /// When the regular scan last advanced and the metrics of the state were updated.
    last_scan: Option<Instant>,
    /// The unused images, made anew at each step of the regular scan.
    offers: watch::Sender<Option<OfferImagesRequest>>,
    /// Images with a blob that the cache nodes have lately found missing or corrupt in the object store.
    images_with_bad_objects: watch::Receiver<BTreeSet<String>>,
    bad_object_reports: BadObjectReports,
    bootstrap: Option<Bootstrap>,
    /// The install whose zones are followed, and the zones once they are known.
    zones: Option<(Install, watch::Sender<Option<SetZonesRequest>>)>,
    /// Where the proxies report on their mirrors, once all pods are known.
    mirror_reports: watch::Sender<Option<Vec<SocketAddr>>>,
    /// The rules for tags, once all Repositories are known.
    tag_rules: watch::Sender<Option<RuleList>>,
    /// The API server's clock. Images expire only while it agrees with the clock of this machine.
    pub(crate) server_clock: ServerClock,
}

/// The namespaces of the bootstrap set, and its images once they are known.
struct Bootstrap {
    namespaces: Vec<String>,
    images: watch::Sender<Option<Vec<String>>>,
}

type Done = (ActionKey, Result<Outcome, ActionError>);

impl Reconciler {
    pub(crate) fn new(
        policy: Policy,
        executor: Executor,
        objects_max: usize,
        images_with_bad_objects: watch::Receiver<BTreeSet<String>>,
    ) -> Self {
        Self {
            state: State::new(policy.proxy_port),
            configured_ignored: policy.ignored_namespaces.clone(),
            policy,
            executor,
            schedule: Schedule::new(objects_max),
            pending_events: PendingEvents::default(),
            pod_events: PodEvents::default(),
            removals: Removals::default(),
            prefetching: Prefetching::default(),
            last_plan: watch::channel(None).0,
            pods_to_check: BTreeSet::new(),
            last_scan: None,
            offers: watch::Sender::default(),
            images_with_bad_objects,
            bad_object_reports: BadObjectReports::default(),
            bootstrap: None,
            zones: None,
            mirror_reports: watch::Sender::default(),
            tag_rules: watch::Sender::default(),
            server_clock: ServerClock::default(),
        }
    }

    /// Executes Prefetches, on at most `nodes_at_once` nodes at the same time.
    pub(crate) fn enable_prefetching(&mut self, nodes_at_once: usize) {
        self.state.prefetches.is_enabled = true;
        self.state.prefetches.is_mirror_mode = !self.policy.rewrites;
        self.prefetching.nodes_at_once = nodes_at_once;
    }

    pub(crate) fn set_startup_taint(&mut self, settings: StartupTaint) {
        self.state.startup.settings = settings;
    }

    /// Returns a receiver for the images of the bootstrap set with these namespaces.
    pub(crate) fn follow_bootstrap_images(&mut self, namespaces: Vec<String>) -> watch::Receiver<Option<Vec<String>>> {
        let (images, receiver) = watch::channel(None);
        self.bootstrap = Some(Bootstrap { namespaces, images });
        receiver
    }

    /// Returns a receiver for the zones of the Kubernetes nodes and of the cache nodes of `install`.
    pub(crate) fn follow_zones(&mut self, install: Install) -> watch::Receiver<Option<SetZonesRequest>> {
        let (zones, receiver) = watch::channel(None);
        self.zones = Some((install, zones));
        receiver
    }

    /// Returns a receiver for the addresses at which the proxies report on their mirrors.
    pub(crate) fn follow_mirror_reports(&self) -> watch::Receiver<Option<Vec<SocketAddr>>> {
        self.mirror_reports.subscribe()
    }

    /// Returns a receiver for the unused images.
    pub(crate) fn follow_offers(&self) -> watch::Receiver<Option<OfferImagesRequest>> {
        self.offers.subscribe()
    }

    /// Returns a receiver for the rules that the Repositories have for tags.
    pub(crate) fn follow_tag_rules(&self) -> watch::Receiver<Option<RuleList>> {
        self.tag_rules.subscribe()
    }

    /// Returns a receiver for the time of the last plan that was based on all pods. `None` while the cache nodes do not
    /// accept node access.
    pub(crate) fn last_plan(&self) -> watch::Receiver<Option<Instant>> {
        self.last_plan.subscribe()
    }

    /// Runs until `changes` end.
    pub(crate) async fn run(mut self, mut changes: mpsc::Receiver<Change>) {
        let mut running: FuturesUnordered<BoxFuture<'static, Done>> = FuturesUnordered::new();
        let mut batch = Vec::with_capacity(BATCH);
        let mut due = Instant::now() + BURST;
        // Plans for a large cluster are slow, so planning is limited to a tenth of the time. Actions that a kubelet
        // waits for do not depend on plans.
        let mut next_plan_earliest = due;
        loop {
            tokio::select! {
                n_changes = changes.recv_many(&mut batch, BATCH) => {
                    if n_changes == 0 {
                        return;
                    }
                    if self.apply_all(&mut batch) {
                        due = due.min(next_plan_earliest.max(Instant::now() + BURST));
                    }
                }
                Some((key, done)) = running.next() => {
                    self.finish(key, done);
                    due = due.min(next_plan_earliest.max(Instant::now() + BURST));
                }
                () = tokio::time::sleep_until(due) => {
                    // Whole seconds, as Kubernetes stores times: a value that is read back must equal the written one.
                    let now = whole_seconds(Timestamp::now());
                    self.state.observe_pods(now);
                    let prefetches_due = self.plan_prefetches(now);
                    let began = Instant::now();
                    self.make_plan(now);
                    next_plan_earliest = Instant::now() + TICK.min(began.elapsed() * PAUSE_FACTOR);
                    due = next_plan_earliest.max(prefetches_due.unwrap_or(Instant::now() + TICK));
                }
            }
            while let Some(action) = self.schedule.next() {
                running.push(self.start(action));
            }
        }
    }

    /// Applies changes. Returns whether they can lead to another plan.
    fn apply_all(&mut self, changes: &mut Vec<Change>) -> bool {
        let mut needs_plan = false;
        let has_repository = changes.iter().any(|change| matches!(change, Change::Repository(_)));
        let has_namespace = changes.iter().any(|change| matches!(change, Change::OptedOut(_)));
        for change in changes.drain(..) {
            if let Change::Pod(WatchEvent::Changed(key, _)) = &change {
                self.pods_to_check.insert(key.clone());
            }
            self.removals
                .observe(&change, &self.state.images, self.policy.proxy_port);
            self.pod_events.observe(&change, &self.state);
            needs_plan |= self.state.apply(change);
        }
        if has_namespace {
            let opted_out = self.state.opted_out.iter().map(|(name, ())| name);
            self.policy.ignored_namespaces = opted_out.chain(&self.configured_ignored).cloned().collect();
        }
        self.send_new_node_access();
        if has_repository {
            self.send_tag_rules();
        }
        needs_plan
    }

    fn send_tag_rules(&self) {
        publish(&self.tag_rules, self.state.tag_rules());
    }

    /// Sends new node access as soon as the previous change has been acknowledged.
    fn send_new_node_access(&mut self) {
        match for_new_pods(&self.state, self.pods_to_check.iter()) {
            Some(request) => self.schedule.put_first(request, Instant::now()),
            None => self.pods_to_check.clear(),
        }
    }

    fn make_plan(&mut self, now: Timestamp) {
        let is_clock_wrong = self.server_clock.differs_from(now);
        if !std::mem::replace(&mut self.state.is_clock_wrong, is_clock_wrong) && is_clock_wrong {
            tracing::warn!(%now, "clock skew with the API server, no image expires until the clocks agree");
        }
        if self.last_scan.is_none_or(|last| last.elapsed() >= TICK) {
            let part = self.state.next_scan_step();
            self.state.touch(part);
            metrics::state(&self.state);
            if let Some(Bootstrap { namespaces, images }) = &self.bootstrap {
                publish(images, self.state.bootstrap_images(namespaces));
            }
            if let Some((install, zones)) = &self.zones {
                publish(zones, self.state.zones(install));
            }
            publish(&self.mirror_reports, self.state.pods.mirror_reports());
            self.offers.send_replace(self.state.offer(now));
            self.last_scan = Some(Instant::now());
        }
        let touched = self.state.take_touched();
        let Plan {
            actions,
            grants,
            unsettled,
        } = plan(&self.state, &self.policy, touched, now);
        self.state.touch(unsettled);
        let grants = grants.iter().map(|(key, is_used)| (key, *is_used));
        self.state.grants.note_used(grants, now);
        let has_node_access = actions.iter().any(|action| action.key() == ActionKey::NodeAccess);
        // Node access depends on the grants.
        let waits = has_node_access || !self.state.grants.is_listed();
        self.state.node_access_sync.plan(waits, now);
        self.schedule_pending_events(&actions);
        self.schedule.replace(actions, Instant::now());
        self.report_plan();
    }

    fn report_plan(&self) {
        if self.state.node_access_sync.is_failing() {
            self.last_plan.send_replace(None);
        } else if self.state.pods.is_synced() {
            self.last_plan.send_replace(Some(Instant::now()));
        }
    }

    fn start(&self, action: Action) -> BoxFuture<'static, Done> {
        let (key, deadline) = (action.key(), action.deadline());
        let executor = self.executor.clone();
        Box::pin(async move {
            let done = tokio::time::timeout(deadline, executor.execute(action)).await;
            (key, done.unwrap_or(Err(ActionError::Deadline)))
        })
    }

    fn finish(&mut self, key: ActionKey, done: Result<Outcome, ActionError>) {
        self.schedule.finish(key.clone(), done.is_ok(), Instant::now());
        if key == ActionKey::NodeAccess {
            self.state.node_access_sync.finish(done.is_ok());
            self.report_plan();
            if done.is_err() {
                // The next plan also covers these pods.
                self.pods_to_check.clear();
            }
        }
        match done {
            Ok(outcome) => self.record(outcome),
            Err(error) => error.report(&format!("{key:?}")),
        }
        self.send_new_node_access();
    }

    fn record(&mut self, outcome: Outcome) {
        match outcome {
            Outcome::Done => {}
            Outcome::Image(object) => {
                let now = whole_seconds(Timestamp::now());
                self.state.status_written_at.insert(object.name_any(), now);
                self.state
                    .apply(Change::Image(WatchEvent::Changed(object.name_any(), *object)));
            }
            Outcome::Repository(object) => {
                self.state
                    .apply(Change::Repository(WatchEvent::Changed(object.name_any(), *object)));
                // The response may have a newer specification than the watch has delivered.
                self.send_tag_rules();
            }
            Outcome::Desired(request) => {
                let events = self.removals.completed(&request);
                self.schedule_events(events);
                self.state.acknowledge_desired(request);
            }
            Outcome::NodeAccessSet(request) => self.state.acknowledge_node_access(request),
            Outcome::GrantsListed {
                grants,
                requested_at,
                n_invalidated,
            } => self.state.record_grant_list(grants, requested_at, n_invalidated),
            Outcome::Prefetch(outcome) => self.record_prefetch(outcome, whole_seconds(Timestamp::now())),
            Outcome::Revoked(key) => self.state.forget_grant(&key),
            Outcome::Granted {
                key,
                result,
                tried,
                notice,
            } => {
                let before = self.state.grants.get(&key).map(|grant| grant.result);
                if let Some(notice) = notice.filter(|_| before != Some(result)) {
                    self.pending_events.add(key.repository.clone(), notice);
                }
                self.state
                    .record_grant(key, result, tried, whole_seconds(Timestamp::now()));
            }
        }
    }

    /// Schedules pending events. They are never urgent.
    fn schedule_pending_events(&mut self, actions: &[Action]) {
        let request = actions.iter().find_map(|action| match action {
            Action::ChangeDesired(request) => Some(request),
            _ => None,
        });
        let mut events = self.removals.started(request);
        events.extend(self.pending_events.take(&self.state.repositories));
        let (images, now) = (self.images_with_bad_objects.borrow().clone(), Instant::now());
        events.extend(self.bad_object_reports.observe(&images, &self.state.images, now));
        self.schedule_events(events);
    }

    fn schedule_events(&mut self, events: Vec<Action>) {
        events.into_iter().for_each(|event| self.schedule.add_event(event));
    }
}

/// Sends `value` if it differs from the last one.
fn publish<T: PartialEq>(channel: &watch::Sender<T>, value: T) {
    channel.send_if_modified(|known| std::mem::replace(known, value) != *known);
}

fn whole_seconds(now: Timestamp) -> Timestamp {
    Timestamp::from_second(now.as_second()).unwrap_or(Timestamp::UNIX_EPOCH)
}

#[cfg(test)]
mod tests {
    use std::assert_matches;
    use std::collections::BTreeSet;

    use axum::routing::patch;
    use axum::{Json, Router};
    use serde_json::json;
    use testkit::fake_cache_node::FakeCacheNode;

    use super::*;
    use crate::cache_nodes::CacheNodes;
    use crate::config::Architectures;

    #[tokio::test(start_paused = true)]
    async fn large_repository_with_a_slow_source_is_checked_completely() {
        let node = FakeCacheNode::answering_after(Duration::from_secs(29));
        let written = async || {
            Json(
                json!({"apiVersion": "kuik.enix.io/v1alpha1", "kind": "Repository", "metadata": {"name": "r"},
                "spec": {"name": "h.io/app"}}),
            )
        };
        let routes = Router::new().route("/apis/kuik.enix.io/v1alpha1/repositories/r/status", patch(written));
        let executor = Executor::new(
            kube::Client::new(routes, "n"),
            CacheNodes::of_fakes(&[&node]),
            crate::config::Install::of_tests(),
        );
        let policy = Policy {
            expiry_delay: Duration::ZERO,
            ignored_namespaces: BTreeSet::new(),
            architectures: Architectures::Auto,
            restore: true,
            rewrites: true,
            proxy_port: 7439,
            own_image: None,
        };
        let update = Action::Update {
            name: "r".to_owned(),
            images: (0..1000).map(|n| format!("h.io/app:{n}")).collect(),
        };
        let reconciler = Reconciler::new(policy, executor, 1, watch::Sender::default().subscribe());
        let (_, done) = reconciler.start(update).await;
        assert_matches!(done, Ok(Outcome::Repository(_)));
        assert_eq!(node.refreshed().concat().len(), 1000);
    }
}
