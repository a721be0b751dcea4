//! Reports whether the cache has a quorum, would survive the loss of another cache node, and has free space. Uses
//! events on the StatefulSet of the cache nodes and conditions on their pods, so that `kubectl` shows the result.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::time::Duration;

use kube::Client;
use proto::shortage::Shortage;
use proto::v1::{BadCopies, ListNodesReply, MissingCopies, ScrubProgress};
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use super::conditions::PodConditions;
use super::corrupt_disks::CorruptDisks;
use super::free_space::Fullness;
use super::object_store::StoreReports;
use super::observed::CacheNodeSet;
use super::problem::{Problem, Report};
use super::replica_progress::{self, CopyProgress};
use super::scrub_progress::ScrubReports;
use crate::cache_nodes::CacheNodes;
use crate::kubernetes::events::{Events, Notice};

const CHECK_INTERVAL: Duration = Duration::from_secs(10);
/// How long the quorum must be lost before that is reported. An election takes a second or two, and the restart of a
/// majority a little longer.
const NO_QUORUM_AFTER: Duration = Duration::from_secs(30);
/// How long redundancy must be lost before that is reported. Longer than the restart of a cache node takes.
const NO_REDUNDANCY_AFTER: Duration = Duration::from_secs(5 * 60);
/// Minimum number of cache nodes that can keep a majority after losing one node.
pub(super) const REDUNDANT_FROM: u32 = 3;

/// The state of the whole cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Availability {
    NoQuorum,
    /// How many more cache nodes can fail.
    Tolerates(u32),
}

impl Availability {
    /// Derives the availability from the replies of all nodes that responded. `None` if the replies do not determine
    /// it.
    fn of(replies: &[ListNodesReply]) -> Option<Self> {
        let with_quorum = replies.iter().filter(|reply| reply.has_quorum == Some(true));
        // Take the maximum: a node that has just started may not know all other nodes or all replicas of blobs yet.
        let tolerance = with_quorum.filter_map(|reply| reply.failure_tolerance).max();
        if let Some(tolerance) = tolerance {
            return Some(Self::Tolerates(tolerance));
        }
        // A node of an earlier version does not say whether it has a quorum.
        let has_none = |reply: &ListNodesReply| reply.has_quorum == Some(false);
        (!replies.is_empty() && replies.iter().all(has_none)).then_some(Self::NoQuorum)
    }
}

/// The state of the cache, as its nodes report it.
pub(super) struct Health {
    /// `None` if no node knows it.
    pub(super) availability: Option<Availability>,
    missing_copies: Option<MissingCopies>,
    /// The replicas of blobs that were found corrupt or missing, by the ordinal of their node.
    bad_copies: BTreeMap<u32, BadCopies>,
    /// The largest space deficit that a node reports.
    shortage: Option<Shortage>,
    /// The progress of each node's scrub, by ordinal.
    scrubs: BTreeMap<u32, ScrubProgress>,
    /// Number of removed images that stay on the disks for a day.
    n_kept_removed: u64,
    /// The leader's warning that it may evict only copies, which may be empty, and the only copies that it has evicted.
    only_copies_warning: String,
    evicted_only_copies: BTreeSet<String>,
    /// Each responding node's problem with the object store; empty if it has none.
    store_problems: Vec<String>,
    /// Images with a blob that is missing or corrupt in the object store.
    images_with_bad_objects: BTreeSet<String>,
}

impl CacheNodes {
    /// Queries all nodes.
    pub(super) async fn health(&self) -> Health {
        let replies = self.nodes.list_nodes().await;
        let bad_copies = replies.iter().filter_map(|(ordinal, reply)| {
            let bad_copies = reply.as_ref()?.bad_copies?;
            Some((*ordinal, bad_copies))
        });
        let bad_copies = bad_copies.collect();
        let scrubs = replies
            .iter()
            .filter_map(|(ordinal, reply)| Some((*ordinal, reply.as_ref()?.scrub?)));
        let scrubs = scrubs.collect();
        let replies: Vec<_> = replies.into_iter().map(|(_, reply)| reply).collect();
        let shortages = replies.iter().filter_map(|reply| reply.as_ref()?.shortage.clone());
        let warning = replies.iter().flatten().map(|reply| &reply.only_copies_warning).max();
        let evicted = replies.iter().flatten().flat_map(|reply| &reply.evicted_only_copies);
        Health {
            only_copies_warning: warning.cloned().unwrap_or_default(),
            evicted_only_copies: evicted.cloned().collect(),
            shortage: shortages
                .max_by_key(|shortage| (shortage.waiting_count, shortage.missing_bytes))
                .map(Into::into),
            bad_copies,
            scrubs,
            n_kept_removed: replies
                .iter()
                .flatten()
                .map(|reply| reply.kept_removed_images)
                .max()
                .unwrap_or(0),
            store_problems: replies
                .iter()
                .flatten()
                .map(|reply| reply.object_store_problem.clone())
                .collect(),
            images_with_bad_objects: replies
                .iter()
                .flatten()
                .flat_map(|reply| reply.images_with_bad_objects.iter().cloned())
                .collect(),
            missing_copies: replica_progress::missing(&replies),
            availability: Availability::of(&replies.into_iter().flatten().collect::<Vec<_>>()),
        }
    }
}

/// The problems that are reported.
struct Problems {
    quorum: Problem,
    redundancy: Problem,
}

impl Problems {
    fn new() -> Self {
        Self {
            quorum: Problem::new(NO_QUORUM_AFTER),
            redundancy: Problem::new(NO_REDUNDANCY_AFTER),
        }
    }

    /// Returns the events that are due. `replicas` is the wanted number of cache nodes.
    fn observe(&mut self, availability: Option<Availability>, replicas: u32, now: Instant) -> Vec<Notice> {
        let has_no_quorum = availability.map(|availability| availability == Availability::NoQuorum);
        let has_no_redundancy = match availability {
            Some(Availability::Tolerates(tolerance)) => Some(tolerance == 0 && replicas >= REDUNDANT_FROM),
            Some(Availability::NoQuorum) | None => None,
        };
        let quorum = self.quorum.observe(has_no_quorum, now).map(quorum_notice);
        let redundancy = self.redundancy.observe(has_no_redundancy, now).map(redundancy_notice);
        quorum.into_iter().chain(redundancy).collect()
    }
}

fn quorum_notice(report: Report) -> Notice {
    match report {
        Report::Exists => Notice::warning(
            "NoQuorum",
            "the cache has no quorum: cached images are still served, but new images are not cached, and namespaces \
             get no access to further private images. More than half of the voting cache nodes must run: check their \
             pods. If disks are permanently lost, delete the volume claims and pods of those cache nodes. The cache \
             recovers automatically five minutes after all cache nodes run. If one of them cannot run any more, use \
             kubectl kuik recover",
        ),
        Report::Ended => Notice::normal("QuorumRestored", "the cache has a quorum again, and caches new images"),
    }
}

fn redundancy_notice(report: Report) -> Notice {
    match report {
        Report::Exists => Notice::warning(
            "NoRedundancy",
            "the cache works, but the loss of one more cache node would cost the quorum or the last replica of an \
             image. Check that all cache nodes are ready and have free disk space: missing voters and replicas are \
             then replaced automatically",
        ),
        Report::Ended => Notice::normal(
            "RedundancyRestored",
            "the cache survives the loss of a cache node again",
        ),
    }
}

/// Checks the cache periodically, for as long as the future is polled. Reports no problems while the cache is paused or
/// being uninstalled. `space` says whether the cache needs free space, and is `None` if that is unknown.
pub(crate) async fn watch(
    client: Client,
    cache_nodes: CacheNodes,
    sets: watch::Receiver<Option<CacheNodeSet>>,
    space: watch::Receiver<Option<bool>>,
    images_with_bad_objects: watch::Sender<BTreeSet<String>>,
) -> Infallible {
    let mut conditions = PodConditions::new(client.clone());
    let events = Events::new(client);
    let (mut problems, mut copies, mut fullness) = (Problems::new(), CopyProgress::new(), Fullness::new());
    let (mut corrupt_disks, mut scrubs) = (CorruptDisks::default(), ScrubReports::default());
    let mut store = StoreReports::new();
    loop {
        sleep(CHECK_INTERVAL).await;
        let Some(set) = sets.borrow().clone() else { continue };
        let Some(size) = set.size else {
            images_with_bad_objects.send_replace(BTreeSet::new());
            continue;
        };
        let pods = conditions.pods(&set).await;
        let health = cache_nodes.health().await;
        let (needs_space, now) = (*space.borrow(), Instant::now());
        let mut due = problems.observe(health.availability, size.replicas, now);
        due.extend(copies.observe(health.missing_copies, now));
        due.extend(corrupt_disks.observe(&health.bad_copies, now));
        due.extend(fullness.observe(needs_space, health.shortage.as_ref(), now));
        due.extend(fullness.observe_kept(health.n_kept_removed, now));
        due.extend(fullness.observe_only_copies(&health.only_copies_warning, health.evicted_only_copies, now));
        due.extend(scrubs.observe(&health.scrubs));
        due.extend(store.observe(&health.store_problems, now));
        let is_full = fullness.is_full(needs_space);
        conditions.update(&set, &pods, health.availability, is_full).await;
        for notice in due {
            set.report(&events, "Replicating", &notice).await;
        }
        images_with_bad_objects.send_replace(health.images_with_bad_objects);
    }
}

#[cfg(test)]
mod tests {
    use std::sync::{Arc, Mutex};

    use axum::routing::post;
    use axum::{Json, Router};
    use k8s_openapi::api::core::v1::ObjectReference;
    use kube::core::Selector;
    use serde_json::Value;
    use testkit::fake_cache_node::FakeCacheNode;

    use super::*;
    use crate::statefulset::scale::Size;

    fn reply(has_quorum: impl Into<Option<bool>>, failure_tolerance: impl Into<Option<u32>>) -> ListNodesReply {
        ListNodesReply {
            has_quorum: has_quorum.into(),
            failure_tolerance: failure_tolerance.into(),
            ..ListNodesReply::default()
        }
    }

    #[test]
    fn quorum_is_lost_only_if_no_node_has_it() {
        let (alone, earlier) = (reply(false, 0), reply(None, None));
        let (starting, settled) = (reply(true, 0), reply(true, 1));
        let table = [
            (vec![], None),
            (vec![alone.clone(), alone.clone()], Some(Availability::NoQuorum)),
            (vec![alone.clone(), settled.clone()], Some(Availability::Tolerates(1))),
            (vec![starting, settled], Some(Availability::Tolerates(1))),
            (vec![alone, earlier.clone()], None),
            (vec![earlier], None),
        ];
        for (replies, expected) in table {
            assert_eq!(Availability::of(&replies), expected, "{replies:?}");
        }
    }

    /// Returns the reasons of all events about a cache that stays in each state for the given number of minutes.
    fn reasons(replicas: u32, states: &[(Availability, u64)]) -> Vec<&'static str> {
        let (mut problems, mut now, mut reasons) = (Problems::new(), Instant::now(), Vec::new());
        for (availability, minutes) in states {
            for _check in 0..minutes * 6 {
                let due = problems.observe(Some(*availability), replicas, now);
                reasons.extend(due.iter().map(|notice| notice.reason));
                now += CHECK_INTERVAL;
            }
        }
        reasons
    }

    #[test]
    fn events_follow_the_loss_of_two_cache_nodes_and_their_return() {
        use Availability::{NoQuorum, Tolerates};
        let states = [
            (Tolerates(1), 10),
            (Tolerates(0), 10),
            (NoQuorum, 10),
            (Tolerates(0), 10),
            (Tolerates(1), 10),
        ];
        let expected = ["NoRedundancy", "NoQuorum", "QuorumRestored", "RedundancyRestored"];
        assert_eq!(reasons(3, &states), expected);
        assert_eq!(
            reasons(2, &states),
            ["NoQuorum", "QuorumRestored"],
            "two nodes have no redundancy"
        );
    }

    #[test]
    fn restarts_of_single_cache_nodes_are_no_problem() {
        use Availability::Tolerates;
        assert_eq!(reasons(3, &[(Tolerates(0), 3), (Tolerates(1), 1)].repeat(5)), [""; 0]);
    }

    const THREE_NODES: Size = Size {
        replicas: 3,
        created_at: 1,
        generation: 1,
    };

    /// Returns the events of the first minutes of a cache of this size, of which one node responds.
    async fn events(node: &FakeCacheNode, size: Option<Size>) -> Vec<Value> {
        let events = Arc::new(Mutex::new(Vec::new()));
        let written = Arc::clone(&events);
        let write = async move |Json(event): Json<Value>| {
            written.lock().unwrap().push(event.clone());
            Json(event)
        };
        let routes = Router::new().route("/apis/events.k8s.io/v1/namespaces/kuik-system/events", post(write));
        let reference = ObjectReference {
            name: Some("kuik-registry".to_owned()),
            namespace: Some("kuik-system".to_owned()),
            ..ObjectReference::default()
        };
        let set = CacheNodeSet {
            awaited_revision: None,
            reference,
            pods: Selector::default(),
            size,
        };
        let (_sets, receiver) = watch::channel(Some(set));
        let (client, cache_nodes) = (Client::new(routes, "kuik-system"), CacheNodes::of_fakes(&[node]));
        let watching = watch(
            client,
            cache_nodes,
            receiver,
            watch::channel(None).1,
            watch::Sender::default(),
        );
        tokio::select! {
            never = watching => match never {},
            () = sleep(NO_REDUNDANCY_AFTER * 2) => {}
        }
        events.lock().unwrap().clone()
    }

    #[tokio::test(start_paused = true)]
    async fn lost_quorum_is_reported_on_the_stateful_set_unless_the_cache_is_paused() {
        let node = FakeCacheNode::default();
        node.set_availability(false, 0);
        let events = events(&node, Some(THREE_NODES)).await;
        assert_eq!(events.len(), 1, "{events:?}");
        assert_eq!(
            (&events[0]["reason"], &events[0]["type"]),
            (&"NoQuorum".into(), &"Warning".into())
        );
        assert_eq!(events[0]["regarding"]["name"], "kuik-registry");
        assert_eq!(self::events(&node, None).await, Vec::<Value>::new());
    }

    #[tokio::test(start_paused = true)]
    async fn corrupt_blobs_are_reported_with_the_number_of_their_cache_node() {
        let node = FakeCacheNode::default();
        node.set_bad_copies(3);
        let events = events(&node, Some(THREE_NODES)).await;
        assert_eq!(events.len(), 1, "{events:?}");
        assert_eq!(
            (&events[0]["reason"], &events[0]["type"]),
            (&"CorruptBlobs".into(), &"Warning".into())
        );
        assert!(events[0]["note"].as_str().unwrap().contains("cache node 0: 3 blobs"));
    }
}
