//! Decommissions this node before it stops, if it will not return.
//!
//! A pod is not told whether it is restarted or removed. The node learns that from the wanted number of nodes in the
//! replicated state, which the controller records as soon as it changes. A node beyond that number gives up its vote
//! and its ordinal, and keeps serving until the other nodes have the replicas that they need.

use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use daemon::kill_point;
use daemon::runtime::one_line;
use meta::{Command, Outcome, ReadError, Rejected, RemoveNodes, view};
use oci::Digest;
use proto::v1::LayoutVersion;
use raft::MetaHandle;
use tokio::time::{Instant, sleep, sleep_until, timeout, timeout_at};

use super::restart_permit::StopTurn;
use crate::blob_store::{BlobStat, BlobStore, StoreError};
use crate::peers::{Ordinal, PeerView, Peers};

/// How long after the stop signal a change of the wanted number of nodes may take to arrive.
const NEWS_MAX: Duration = Duration::from_secs(2);
/// How long the cluster may take to record that this node is being decommissioned. That needs a quorum.
const RECORD_MAX: Duration = Duration::from_secs(30);
/// A node that is being decommissioned stops if no remaining node has responded for this long. This is longer than the
/// reboot of a machine, because the cache node on that machine still needs the replicas.
const ALONE_MAX: Duration = Duration::from_secs(120);
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// Number of blobs that are looked up on the other nodes at a time.
const PAGE: usize = 1000;
/// Interval between progress reports.
const REPORT_INTERVAL: Duration = Duration::from_secs(10);

/// The parts that a node needs to decommission itself.
pub(crate) struct Departure {
    pub(crate) ordinal: Ordinal,
    pub(crate) metadata: MetaHandle,
    pub(crate) peers: Peers,
    pub(crate) store: Arc<dyn BlobStore>,
    /// Timeout of the decommissioning, including any wait for other nodes.
    pub(crate) time_max: Duration,
}

/// Why a node stops without having handed over all its replicas.
#[derive(Debug, thiserror::Error)]
enum LeaveError {
    #[error("read the replicated state")]
    State(#[from] ReadError),
    #[error("list the blobs on this disk")]
    Store(#[from] StoreError),
    #[error("the cluster did not record that this node leaves, probably without a quorum")]
    NotRecorded,
    #[error("the cluster does not let this node leave: {0}")]
    Refused(Rejected),
    #[error("this node is wanted again")]
    Wanted,
    #[error("no node that stays has responded for {} seconds", ALONE_MAX.as_secs())]
    Alone,
}

impl Departure {
    /// Waits for this node's `turn` to stop. If the node will not return, which it may also learn while it waits,
    /// decommissions it instead. The node may stop afterwards.
    pub(crate) async fn run(self, turn: Option<StopTurn>) {
        let told_at = Instant::now();
        while self.is_removed(told_at, turn.as_ref()).await {
            tracing::info!("this node is removed from the cluster, handing over its copies");
            let leaving = async {
                tokio::select! {
                    left = self.leave() => left,
                    () = self.wait_until_alone() => Err(LeaveError::Alone),
                }
            };
            match timeout_at(told_at + NEWS_MAX + self.time_max, leaving).await {
                Ok(Ok(())) => tracing::info!("the other nodes have all copies, this node has left the cluster"),
                Ok(Err(LeaveError::Wanted)) => {
                    // The node must still stop, and may have the last replicas of some blobs.
                    tracing::info!("this node is wanted again, waiting for its turn to stop");
                    continue;
                }
                Ok(Err(error)) => {
                    tracing::warn!(error = one_line(&error), "stopping without handing over all copies");
                }
                Err(_) => {
                    tracing::warn!(after = ?told_at.elapsed(), "stopping, not all copies were handed over in time");
                }
            }
            return;
        }
    }

    /// Whether this node is beyond the wanted number of nodes, now or at any time before it may stop.
    async fn is_removed(&self, told_at: Instant, turn: Option<&StopTurn>) -> bool {
        // Node 0 is never removed, so it need not wait for a change of the wanted number.
        let news_max = if self.ordinal == 0 { Duration::ZERO } else { NEWS_MAX };
        let wait_for_turn = async {
            if let Some(turn) = turn {
                turn.wait(told_at).await;
            }
        };
        let may_stop = pin!(async { tokio::join!(sleep_until(told_at + news_max), wait_for_turn) });
        let is_removed = becomes_true_before(may_stop, || self.is_surplus()).await;
        is_removed.unwrap_or_else(|error| {
            tracing::error!(error = one_line(&error), "replicated state unreadable, stopping");
            false
        })
    }

    fn is_surplus(&self) -> Result<bool, ReadError> {
        Ok(view::layout(&self.metadata.local())?.is_surplus(self.ordinal))
    }

    async fn leave(&self) -> Result<(), LeaveError> {
        let recorded = timeout(RECORD_MAX, self.record()).await;
        let without_this = recorded.map_err(|_| LeaveError::NotRecorded)??;
        kill_point!("removal-recorded");
        while !self.has_applied(&without_this)? {
            self.wait_while_surplus().await?;
        }
        self.hand_over_copies(&without_this).await?;
        kill_point!("copies-handed-over");
        while self.metadata.status().borrow().votes {
            self.wait_while_surplus().await?;
        }
        Ok(())
    }

    /// Whether this node has applied the record of its own decommissioning. From then on, it confirms no replicas to
    /// other nodes. If two nodes are decommissioned concurrently, the later node also sees that the earlier node no
    /// longer counts.
    fn has_applied(&self, without_this: &LayoutVersion) -> Result<bool, ReadError> {
        let layout = view::layout(&self.metadata.local())?;
        Ok(layout.version >= without_this.version && self.peers.view().is_leaving(self.ordinal))
    }

    /// Waits until no other node can take over the replicas, as when the cache is uninstalled during the
    /// decommissioning.
    async fn wait_until_alone(&self) {
        while !is_alone(&self.peers.view()) {
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Waits for one poll interval. Fails if this node is wanted again.
    async fn wait_while_surplus(&self) -> Result<(), LeaveError> {
        sleep(POLL_INTERVAL).await;
        match self.is_surplus()? {
            true => Ok(()),
            false => Err(LeaveError::Wanted),
        }
    }

    /// Records that this node is being decommissioned, as soon as there is a quorum. Returns the version of the layout
    /// without this node.
    async fn record(&self) -> Result<LayoutVersion, LeaveError> {
        let member = self.metadata.member();
        let nodes = BTreeMap::from([(member.node, self.ordinal)]);
        loop {
            let command = Command::RemoveNodes(RemoveNodes { nodes: nodes.clone() });
            match self.metadata.write(command).await {
                Ok(Outcome::LayoutSet { version }) => {
                    let cluster_id = member.cluster.to_string();
                    return Ok(LayoutVersion { cluster_id, version });
                }
                Ok(Outcome::Rejected(reason)) => return Err(LeaveError::Refused(reason)),
                Ok(outcome) => tracing::debug!(?outcome, "departure not recorded, retrying"),
                Err(error) => tracing::debug!(error = one_line(&error), "departure not recorded, retrying"),
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Waits until the other nodes have applied the layout without this node, and have a replica of every blob on this
    /// disk that needs replicas.
    async fn hand_over_copies(&self, without_this: &LayoutVersion) -> Result<(), LeaveError> {
        let mut after = None;
        let mut reported = Instant::now();
        loop {
            let page = self.store.list(after.as_ref(), PAGE).await?;
            let Some(last) = page.last().map(|stat| stat.key.clone()) else {
                return Ok(());
            };
            loop {
                // A blob may reach the object store meanwhile.
                let blobs = self.needing_copies(&page)?;
                let n_missing = self.count_missing(&blobs, without_this).await;
                if n_missing == 0 {
                    break;
                }
                if reported.elapsed() >= REPORT_INTERVAL {
                    reported = Instant::now();
                    tracing::info!(n_missing, next = %blobs[0], "other nodes still lack copies of blobs on this disk");
                }
                self.wait_while_surplus().await?;
            }
            after = Some(last);
        }
    }

    fn needing_copies(&self, page: &[BlobStat]) -> Result<Vec<Digest>, ReadError> {
        let state = self.metadata.local();
        let mut blobs = Vec::new();
        for stat in page {
            let digest = &stat.key.digest;
            if view::needs_copies(&state, digest)? {
                blobs.push(digest.clone());
            }
        }
        Ok(blobs)
    }

    /// Returns how many replicas the other nodes lack. Nodes that are down do not count, but a blob whose other replica
    /// nodes are all down counts as one missing replica.
    async fn count_missing(&self, blobs: &[Digest], without_this: &LayoutVersion) -> usize {
        let view = self.peers.view();
        let mut n_missing = 0;
        let mut expected: BTreeMap<Ordinal, Vec<Digest>> = BTreeMap::new();
        for digest in blobs {
            let holders = view.holders(digest.as_str()).into_iter();
            let mut holders = holders
                .filter(|holder| *holder != self.ordinal && view.is_up(*holder))
                .peekable();
            n_missing += usize::from(holders.peek().is_none());
            for holder in holders {
                expected.entry(holder).or_default().push(digest.clone());
            }
        }
        for (holder, digests) in expected {
            let stored = self.peers.have_blobs_under(holder, &digests, without_this.clone());
            n_missing += match stored.await {
                Ok(stored) => stored.iter().filter(|is_stored| !**is_stored).count(),
                Err(error) => {
                    tracing::debug!(
                        peer = holder,
                        error = one_line(&error),
                        "peer did not report its copies"
                    );
                    digests.len()
                }
            };
        }
        n_missing
    }
}

/// Whether all remaining nodes have been down for [`ALONE_MAX`].
fn is_alone(view: &PeerView) -> bool {
    let others = view.others().map(|peer| peer.ordinal);
    let mut staying = others.filter(|ordinal| !view.is_leaving(*ordinal)).peekable();
    staying.peek().is_some() && staying.all(|ordinal| view.has_been_down_for(ordinal, ALONE_MAX))
}

/// Whether `condition` becomes true before `end` completes, or is true at that moment.
async fn becomes_true_before<E>(
    mut end: impl Future + Unpin,
    condition: impl Fn() -> Result<bool, E>,
) -> Result<bool, E> {
    while !condition()? {
        if timeout(POLL_INTERVAL, &mut end).await.is_ok() {
            return condition();
        }
    }
    Ok(true)
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;

    use super::*;
    use crate::peers::test_view;

    /// Returns when a node that may stop after 30 seconds knows whether it is removed, and the answer. The news arrives after
    /// `news`.
    async fn learns(news: Duration) -> (bool, Duration) {
        let started = Instant::now();
        let end = pin!(sleep(Duration::from_secs(30)));
        let is_surplus = || Ok::<_, Infallible>(started.elapsed() >= news);
        let is_removed = becomes_true_before(end, is_surplus).await.unwrap();
        (is_removed, started.elapsed())
    }

    #[tokio::test(start_paused = true)]
    async fn node_is_alone_once_all_others_have_been_down_for_long() {
        let view = test_view(2, 3);
        view.mark_down(0, "no response");
        tokio::time::advance(ALONE_MAX).await;
        assert!(!is_alone(&view), "node 1 responds");
        view.mark_down(1, "no response");
        assert!(!is_alone(&view), "node 1 may be restarting");
        tokio::time::advance(ALONE_MAX).await;
        assert!(is_alone(&view));
        assert!(!is_alone(&test_view(0, 1)), "the others are not known yet");
    }

    #[tokio::test(start_paused = true)]
    async fn news_of_the_removal_counts_until_the_node_may_stop() {
        for seconds in [0, 1, 10, 30] {
            let news = Duration::from_secs(seconds);
            let (is_removed, after) = learns(news).await;
            assert!(is_removed && after <= news + POLL_INTERVAL, "{news:?}: {after:?}");
        }
        let (is_removed, after) = learns(Duration::from_secs(40)).await;
        assert!(!is_removed && after < Duration::from_secs(31), "{after:?}");
    }
}
