//! Decommissions this node before it stops, because it will not return.
//!
//! The node gives up its ordinal and its vote, and keeps serving until the other nodes have the replicas that they need.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use daemon::kill_point;
use daemon::runtime::one_line;
use meta::{Command, Outcome, ReadError, Rejected, RemoveNodes, view};
use oci::Digest;
use proto::v1::LayoutVersion;
use raft::MetaHandle;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::state_machine::Event;
use crate::blob_store::{BlobStat, BlobStore, StoreError};
use crate::peers::{Ordinal, PeerView, Peers};

/// How long the cluster may take to record that this node is being decommissioned. That needs a quorum.
const RECORD_MAX: Duration = Duration::from_secs(30);
/// A node that is being decommissioned stops if no remaining node has responded for this long. This is longer than the
/// reboot of a machine, because the cache node on that machine still needs the replicas.
const ALONE_MAX: Duration = Duration::from_secs(120);
/// How often the node checks whether it is wanted, and whether the other nodes have made progress.
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// Number of blobs that are looked up on the other nodes at a time.
const PAGE: usize = 1000;
/// Interval between progress reports.
const REPORT_INTERVAL: Duration = Duration::from_secs(10);

/// The parts that a node needs to decommission itself.
pub(crate) struct Decommission {
    pub(crate) ordinal: Ordinal,
    pub(crate) metadata: MetaHandle,
    pub(crate) peers: Peers,
    pub(crate) store: Arc<dyn BlobStore>,
}

/// Why a node stops without having handed over all its replicas.
#[derive(Debug, thiserror::Error)]
enum DecommissionError {
    #[error("read the replicated state")]
    State(#[from] ReadError),
    #[error("list the blobs on this disk")]
    Store(#[from] StoreError),
    #[error("the cluster did not record the decommissioning, probably without a quorum")]
    NotRecorded,
    #[error("the cluster refuses the decommissioning: {0}")]
    Refused(Rejected),
    #[error("this node is wanted again")]
    Wanted,
    #[error("no remaining node has responded for {} seconds", ALONE_MAX.as_secs())]
    Alone,
    #[error("the grace period is about to end")]
    TimedOut,
}

impl Decommission {
    /// Decommissions this node by the `deadline`, unless it is wanted again meanwhile.
    pub(super) async fn run(&self, deadline: Instant) -> Event {
        tracing::info!("decommissioning this node, handing over its replicas");
        let result = tokio::select! {
            result = timeout_at(deadline, self.hand_over()) => result.unwrap_or(Err(DecommissionError::TimedOut)),
            () = self.wait_until_alone() => Err(DecommissionError::Alone),
        };
        match result {
            Ok(()) => tracing::info!("the other nodes have all replicas, this node is decommissioned"),
            Err(DecommissionError::Wanted) => {
                tracing::info!("this node is wanted again, waiting for a permit to restart");
                return Event::WantedAgain;
            }
            Err(error) => tracing::warn!(error = one_line(&error), "stopping without handing over all replicas"),
        }
        Event::Done
    }

    /// Whether this node is beyond the wanted number of nodes.
    pub(super) fn is_unwanted(&self) -> Result<bool, ReadError> {
        Ok(view::layout(&self.metadata.local())?.is_surplus(self.ordinal))
    }

    async fn hand_over(&self) -> Result<(), DecommissionError> {
        let recorded = timeout(RECORD_MAX, self.record()).await;
        let without_this = recorded.map_err(|_| DecommissionError::NotRecorded)??;
        kill_point!("removal-recorded");
        while !self.has_applied(&without_this)? {
            self.wait_while_unwanted().await?;
        }
        self.hand_over_replicas(&without_this).await?;
        kill_point!("copies-handed-over");
        while self.metadata.status().borrow().votes {
            self.wait_while_unwanted().await?;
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
    async fn wait_while_unwanted(&self) -> Result<(), DecommissionError> {
        sleep(POLL_INTERVAL).await;
        if self.is_unwanted()? {
            Ok(())
        } else {
            Err(DecommissionError::Wanted)
        }
    }

    /// Records that this node is being decommissioned, as soon as there is a quorum. Returns the version of the layout
    /// without this node.
    async fn record(&self) -> Result<LayoutVersion, DecommissionError> {
        let member = self.metadata.member();
        let nodes = BTreeMap::from([(member.node, self.ordinal)]);
        loop {
            let command = Command::RemoveNodes(RemoveNodes { nodes: nodes.clone() });
            match self.metadata.write(command).await {
                Ok(Outcome::LayoutSet { version }) => {
                    let cluster_id = member.cluster.to_string();
                    return Ok(LayoutVersion { cluster_id, version });
                }
                Ok(Outcome::Rejected(reason)) => return Err(DecommissionError::Refused(reason)),
                Ok(outcome) => tracing::debug!(?outcome, "decommissioning not recorded, retrying"),
                Err(error) => tracing::debug!(error = one_line(&error), "decommissioning not recorded, retrying"),
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Waits until the other nodes have applied the layout without this node, and have a replica of every blob on this
    /// disk that needs replicas.
    async fn hand_over_replicas(&self, without_this: &LayoutVersion) -> Result<(), DecommissionError> {
        let mut after = None;
        let mut reported = Instant::now();
        loop {
            let page = self.store.list(after.as_ref(), PAGE).await?;
            let Some(last) = page.last().map(|stat| stat.key.clone()) else {
                return Ok(());
            };
            loop {
                // A blob may reach the object store meanwhile.
                let blobs = self.needing_replicas(&page)?;
                let n_missing = self.count_missing(&blobs, without_this).await;
                if n_missing == 0 {
                    break;
                }
                if reported.elapsed() >= REPORT_INTERVAL {
                    reported = Instant::now();
                    tracing::info!(n_missing, next = %blobs[0], "other nodes still lack replicas of blobs on this disk");
                }
                self.wait_while_unwanted().await?;
            }
            after = Some(last);
        }
    }

    fn needing_replicas(&self, page: &[BlobStat]) -> Result<Vec<Digest>, ReadError> {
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
            let nodes = view.current_replicas(digest).into_iter();
            let mut nodes = nodes
                .filter(|node| *node != self.ordinal && view.is_up(*node))
                .peekable();
            n_missing += usize::from(nodes.peek().is_none());
            for node in nodes {
                expected.entry(node).or_default().push(digest.clone());
            }
        }
        for (node, digests) in expected {
            let stored = self.peers.have_blobs_under(node, &digests, without_this.clone());
            n_missing += match stored.await {
                Ok(stored) => stored.iter().filter(|is_stored| !**is_stored).count(),
                Err(error) => {
                    tracing::debug!(
                        peer = node,
                        error = one_line(&error),
                        "peer did not report its replicas"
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::peers::test_view;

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
}
