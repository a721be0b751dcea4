//! Tells the cache nodes how many of them there should be: `spec.replicas` of their StatefulSet.
//!
//! A cache node that is stopped is decommissioned if its ordinal is beyond that size, and otherwise only restarts. The
//! node waits just a second or two for a new size, so a change is sent immediately. The replies say whether the nodes
//! need free space.

use std::convert::Infallible;
use std::future::pending;
use std::time::Duration;

use daemon::runtime::one_line;
use k8s_openapi::api::apps::v1::StatefulSet;
use proto::v1::{LostVolumes, SetSizeRequest};
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use super::free_space;
use super::observed::CacheNodeSet;
use crate::cache_nodes::CacheNodes;

/// Pause after no node accepted the size. The first node waits for the size before it bootstraps a cluster. During an
/// installation, that node looks for other nodes for longer than this pause anyway.
const RETRY_AFTER: Duration = Duration::from_secs(1);
/// If no node accepts the size for this long, a warning says why. An empty cache cannot bootstrap without the size.
const WARN_AFTER: Duration = Duration::from_secs(60);
/// Pause after a node accepted the size.
const RESEND_INTERVAL: Duration = Duration::from_secs(10);

/// How many cache nodes there should be, and the version of the StatefulSet that says so.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Size {
    pub(super) replicas: u32,
    /// When the StatefulSet was created, in seconds since 1970.
    pub(super) created_at: u64,
    pub(super) generation: u64,
}

impl Size {
    fn request(self, lost_volumes: Option<LostVolumes>) -> SetSizeRequest {
        SetSizeRequest {
            replicas: self.replicas,
            created_at: self.created_at,
            generation: self.generation,
            lost_volumes,
        }
    }
}

/// Returns the size to send. `None` if the size should stay as it is: a StatefulSet that is scaled to 0 is paused, and
/// one that is being deleted is being uninstalled. In both cases the cache nodes remain members of the cluster.
pub(super) fn wanted_size(set: &StatefulSet) -> Option<Size> {
    if set.metadata.deletion_timestamp.is_some() {
        return None;
    }
    let replicas = u32::try_from(set.spec.as_ref()?.replicas?).ok()?;
    let created_at = set.metadata.creation_timestamp.as_ref()?.0.as_second();
    (replicas > 0).then_some(Size {
        replicas,
        created_at: u64::try_from(created_at).ok()?,
        generation: u64::try_from(set.metadata.generation?).ok()?,
    })
}

/// Sends the size after each change of the StatefulSet, and periodically in between. Each request includes the
/// currently lost volumes. After each request, `needs_space` receives whether the cache needs free space, or `None` if
/// that is unknown.
pub(crate) async fn keep_sending(
    cache_nodes: CacheNodes,
    mut sets: watch::Receiver<Option<CacheNodeSet>>,
    lost_volumes: watch::Receiver<Option<LostVolumes>>,
    needs_space: watch::Sender<Option<bool>>,
) {
    loop {
        let size = sets.borrow_and_update().as_ref().and_then(|set| set.size);
        let sending = async {
            match size {
                Some(size) => send_repeatedly(&cache_nodes, size, &lost_volumes, &needs_space).await,
                None => {
                    needs_space.send_replace(None);
                    pending().await
                }
            }
        };
        tokio::select! {
            changed = sets.changed() => if changed.is_err() {
                return;
            },
            never = sending => match never {},
        }
    }
}

async fn send_repeatedly(
    cache_nodes: &CacheNodes,
    size: Size,
    lost_volumes: &watch::Receiver<Option<LostVolumes>>,
    needs_space: &watch::Sender<Option<bool>>,
) -> Infallible {
    let (mut is_accepted, mut refused_since) = (false, None);
    loop {
        let request = size.request(lost_volumes.borrow().clone());
        let sent = cache_nodes.set_size(&request).await;
        let replies = sent.as_deref().unwrap_or_default();
        needs_space.send_replace(free_space::is_needed(replies, size.replicas));
        if sent.is_ok() && !is_accepted {
            tracing::info!(replicas = size.replicas, "cache nodes accepted the cluster size");
        }
        is_accepted = sent.is_ok();
        let pause = match sent {
            Ok(_) => {
                refused_since = None;
                RESEND_INTERVAL
            }
            // Expected for some time: at an upgrade from an earlier version, and without a quorum.
            Err(error) => {
                if is_worth_a_warning(&mut refused_since, Instant::now()) {
                    let error = one_line(&error);
                    tracing::warn!(
                        error,
                        replicas = size.replicas,
                        "no cache node accepts the cluster size, retrying"
                    );
                }
                RETRY_AFTER
            }
        };
        sleep(pause).await;
    }
}

/// Whether a warning is due: once in each [`WARN_AFTER`] without an accepted size.
fn is_worth_a_warning(refused_since: &mut Option<Instant>, now: Instant) -> bool {
    let is_due = now.duration_since(*refused_since.get_or_insert(now)) >= WARN_AFTER;
    if is_due {
        *refused_since = Some(now);
    }
    is_due
}

#[cfg(test)]
mod tests {
    use k8s_openapi::api::core::v1::ObjectReference;
    use kube::core::Selector;
    use serde_json::{Value, json};
    use testkit::fake_cache_node::FakeCacheNode;
    use tokio::time::timeout;

    use super::*;

    const CREATED: &str = "2026-01-01T00:00:00Z";

    fn size_of(metadata: Value, replicas: Value) -> Option<Size> {
        let spec = json!({"replicas": replicas, "selector": {}, "template": {}, "serviceName": "peers"});
        let set = json!({"apiVersion": "apps/v1", "kind": "StatefulSet", "metadata": metadata, "spec": spec});
        wanted_size(&serde_json::from_value(set).unwrap())
    }

    #[test]
    fn refused_size_is_worth_a_warning_once_a_minute() {
        let (began, mut refused_since) = (Instant::now(), None);
        let warned_at: Vec<u64> = (0..=180)
            .filter(|second| is_worth_a_warning(&mut refused_since, began + Duration::from_secs(*second)))
            .collect();
        assert_eq!(warned_at, [60, 120, 180]);
    }

    #[test]
    fn replicas_are_sent_unless_the_cache_is_paused_or_uninstalled() {
        let installed = json!({"creationTimestamp": CREATED, "generation": 7});
        let size = Size {
            replicas: 3,
            created_at: 1_767_225_600,
            generation: 7,
        };
        assert_eq!(size_of(installed.clone(), json!(3)), Some(size));
        assert_eq!(size_of(installed, json!(0)), None, "a pause");
        let uninstalled = json!({"creationTimestamp": CREATED, "generation": 8, "deletionTimestamp": CREATED});
        assert_eq!(size_of(uninstalled, json!(3)), None, "an uninstall");
    }

    fn set(size: Option<Size>) -> Option<CacheNodeSet> {
        Some(CacheNodeSet {
            awaited_revision: None,
            reference: ObjectReference::default(),
            pods: Selector::default(),
            size,
        })
    }

    fn sized(replicas: u32) -> Option<CacheNodeSet> {
        let size = Size {
            replicas,
            created_at: 1,
            generation: u64::from(replicas),
        };
        set(Some(size))
    }

    /// Runs `scenario` while the sizes that it publishes are sent to these nodes.
    async fn while_sending(nodes: &[&FakeCacheNode], scenario: impl AsyncFnOnce(watch::Sender<Option<CacheNodeSet>>)) {
        while_watching_space(nodes, async |sets, _| scenario(sets).await).await;
    }

    /// Like `while_sending`, for a scenario that also observes whether the cache needs free space.
    async fn while_watching_space(
        nodes: &[&FakeCacheNode],
        scenario: impl AsyncFnOnce(watch::Sender<Option<CacheNodeSet>>, watch::Receiver<Option<bool>>),
    ) {
        let (sets, receiver) = watch::channel(None);
        let (needs_space, space) = watch::channel(None);
        let sending = keep_sending(
            CacheNodes::of_fakes(nodes),
            receiver,
            watch::channel(None).1,
            needs_space,
        );
        tokio::select! {
            () = sending => panic!("it ended"),
            told = timeout(Duration::from_secs(600), scenario(sets, space)) => told.unwrap(),
        }
    }

    async fn until(condition: impl Fn() -> bool) {
        while !condition() {
            sleep(Duration::from_millis(10)).await;
        }
    }

    #[tokio::test(start_paused = true)]
    async fn change_reaches_the_cluster_within_a_second_though_a_node_hangs() {
        let (hangs, works) = (FakeCacheNode::answering_after(Duration::MAX), FakeCacheNode::default());
        while_sending(&[&hangs, &works], async |sets| {
            for replicas in [5, 3] {
                let began = Instant::now();
                sets.send_replace(sized(replicas));
                until(|| works.sizes().last() == Some(&replicas)).await;
                assert!(began.elapsed() < Duration::from_secs(1), "{:?}", began.elapsed());
            }
            assert_eq!(works.sizes(), [5, 3]);
        })
        .await;
    }

    #[tokio::test(start_paused = true)]
    async fn size_also_reaches_nodes_that_have_not_joined_the_cluster() {
        let (member, empty) = (FakeCacheNode::default(), FakeCacheNode::default());
        while_sending(&[&member, &empty], async |sets| {
            sets.send_replace(sized(3));
            until(|| empty.sizes() == [3]).await;
            assert_eq!(member.sizes(), [3]);
        })
        .await;
    }

    #[tokio::test(start_paused = true)]
    async fn size_is_repeated_until_the_nodes_are_upgraded_and_seldom_afterwards() {
        let node = FakeCacheNode::of_earlier_version();
        while_sending(&[&node], async |sets| {
            sets.send_replace(sized(3));
            sleep(Duration::from_secs(60)).await;
            assert_eq!(node.sizes(), [0; 0]);
            node.upgrade();
            sleep(Duration::from_secs(5)).await;
            assert_eq!(node.sizes(), [3]);
            sleep(Duration::from_secs(300)).await;
            assert!((10..40).contains(&node.sizes().len()), "{:?}", node.sizes());
        })
        .await;
    }

    #[tokio::test(start_paused = true)]
    async fn cache_needs_space_while_most_nodes_say_so() {
        let (one, another, earlier) = (
            FakeCacheNode::default(),
            FakeCacheNode::default(),
            FakeCacheNode::default(),
        );
        while_watching_space(&[&one, &another, &earlier], async |sets, space| {
            sets.send_replace(sized(3));
            let steps = [
                ([None, None], None),
                ([Some(true), None], Some(false)),
                ([Some(true), Some(true)], Some(true)),
                ([Some(true), Some(false)], Some(false)),
                ([Some(true), Some(true)], Some(true)),
            ];
            for ([first, second], expected) in steps {
                one.set_needs_room(first);
                another.set_needs_room(second);
                sleep(RESEND_INTERVAL * 2).await;
                assert_eq!(*space.borrow(), expected, "{first:?}, {second:?}");
            }
            sets.send_replace(set(None));
            sleep(RESEND_INTERVAL).await;
            assert_eq!(*space.borrow(), None, "the cache is paused");
        })
        .await;
    }

    #[tokio::test(start_paused = true)]
    async fn nothing_is_sent_after_an_uninstall() {
        let node = FakeCacheNode::default();
        while_sending(&[&node], async |sets| {
            sets.send_replace(sized(3));
            until(|| !node.sizes().is_empty()).await;
            for gone in [None, set(None)] {
                sets.send_replace(gone);
                sleep(RESEND_INTERVAL * 2).await;
                assert_eq!(node.sizes(), [3]);
            }
        })
        .await;
    }
}
