//! Counts how many nodes actually store each blob of the desired images.
//!
//! Every node is asked regularly whether it may have lost any replicas. All nodes are asked about a particular blob
//! only after such a report, while the blob has too few replicas, and about twice a day ([`counts`]).
//!
//! If all cache nodes respond twice in a row that they do not have a blob, the blob is recorded as lost, and completion
//! fetches it again. This node must know all nodes for that, so it rereads the list of nodes after each such count. If
//! a node that is down may still have the blob, the blob is also shown as lost and fetched again, but not recorded as
//! lost: the node may return with its replica.
//!
//! The daily scan of each disk is too slow for this purpose: a count needs every node's answer within seconds of a
//! change.

mod counts;
mod nodes;
mod tally;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use daemon::backoff::Backoff;
use daemon::runtime::one_line;
use futures::future::join_all;
use meta::{Command, Gen, MarkLost};
use oci::{Digest, Repository};
use raft::MetaHandle;
use tokio::time::Instant;

use self::counts::{Answers, COUNT_EVERY, COUNT_MISSING_EVERY, Counts};
use self::nodes::NodeState;
use self::tally::{Loss, NodeAnswer};
use crate::peers::{Ordinal, Owner, Peer, PeerView, Peers, nodes_with_blobs};
use crate::proposals::Proposals;
use crate::pull::blobs::Blobs;
use crate::retries::Retries;

/// Blobs per query.
const BATCH_MAX: usize = 2048;
/// Pause before a lost blob is fetched again. It doubles up to the maximum, as the source may be unavailable or may not
/// have the blob either.
const REFETCH_AFTER: Duration = Duration::from_secs(10);
const REFETCH_AFTER_MAX: Duration = Duration::from_secs(300);
/// Maximum number of lost blobs with a remembered backoff.
const REFETCHES_MAX: usize = 100_000;

/// A blob whose replicas are counted.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct DesiredBlob {
    pub(super) digest: Digest,
    pub(super) size_bytes: u64,
    pub(super) generation: Gen,
    /// Whether the object store has it. Such a blob is counted only while the object store is down, and is never lost.
    pub(super) has_object: bool,
    /// A repository to fetch it from.
    pub(super) repository: Repository,
}

/// The dependencies of [`ReplicaCounter`].
pub(super) struct CounterParts {
    pub(super) metadata: MetaHandle,
    pub(super) peers: Peers,
    pub(super) blobs: Arc<Blobs>,
    pub(super) proposals: Proposals,
}

pub(super) struct ReplicaCounter {
    parts: CounterParts,
    counts: Counts,
    /// When the nodes were last asked whether they may have lost replicas.
    nodes_queried_at: Option<Instant>,
    refetches: Retries<Digest>,
}

impl ReplicaCounter {
    pub(super) fn new(parts: CounterParts) -> Self {
        Self {
            parts,
            counts: Counts::default(),
            nodes_queried_at: None,
            refetches: Retries::new(Backoff::new(REFETCH_AFTER, REFETCH_AFTER_MAX), REFETCHES_MAX),
        }
    }

    /// Replaces the blobs that an image needs. Forgets the blobs that no image needs any more.
    pub(super) fn replace(&mut self, before: &[Digest], now: Vec<DesiredBlob>) {
        let at = Instant::now();
        // Add before removing, so that blobs in both lists keep their counts.
        now.into_iter().for_each(|blob| self.counts.add(blob, at));
        before.iter().for_each(|digest| self.counts.remove(digest));
    }

    /// Returns the number of replicas on nodes that respond; 0 before the first count.
    pub(super) fn copies(&self, digest: &Digest) -> u32 {
        u32::try_from(self.counts.copies(digest)).unwrap_or(u32::MAX)
    }

    /// Whether no available node has the blob, even if the state has it as present.
    pub(super) fn is_lost(&self, digest: &Digest) -> bool {
        self.counts.is_lost(digest)
    }

    /// Counts the replicas of the blobs that are due, at most one batch. Returns the blobs whose result has changed.
    pub(super) async fn update(&mut self) -> Vec<Digest> {
        let mut changed = self.query_tokens().await;
        let now = Instant::now();
        let due = self.counts.due(BATCH_MAX, now);
        if due.is_empty() {
            return changed;
        }
        let mut answers = self.query_nodes(&due).await;
        if answers.lack_a_blob(due.len()) {
            answers.cluster = self.all_nodes().await;
        }
        for (index, digest) in due.into_iter().enumerate() {
            let Some(counted) = self.counts.record(&digest, index, &answers, now) else {
                continue;
            };
            match counted.loss {
                Loss::No if counted.copies > 0 => self.refetches.forget(&digest),
                Loss::No => {}
                _ if self.counts.blob(&digest).is_some_and(|blob| blob.has_object) => {}
                Loss::Possible => self.refetch(&digest, now),
                Loss::Certain => self.mark_lost(&digest),
            }
            changed.extend(counted.has_changed.then_some(digest));
        }
        changed
    }

    /// Asks all nodes whether they may have lost replicas, if that query is due. Returns the blobs whose replica count
    /// has changed.
    async fn query_tokens(&mut self) -> Vec<Digest> {
        let (now, view) = (Instant::now(), self.parts.peers.view());
        let interval = if self.is_outdated(&view) {
            COUNT_MISSING_EVERY
        } else {
            COUNT_EVERY
        };
        if self
            .nodes_queried_at
            .is_some_and(|at| now.duration_since(at) < interval)
        {
            return Vec::new();
        }
        self.nodes_queried_at = Some(now);
        let own = NodeState::Up {
            token: self.parts.blobs.copies_token(),
        };
        let others = view.others().map(|peer| self.query_token(&view, peer.ordinal));
        let mut states: BTreeMap<Ordinal, NodeState> = join_all(others).await.into_iter().collect();
        states.insert(view.own(), own);
        self.counts.set_nodes(&states, view.copies(), now)
    }

    /// Whether a node has returned or joined since the last query, or the wanted number of replicas has changed.
    fn is_outdated(&self, view: &PeerView) -> bool {
        let has_returned =
            |peer: &Arc<Peer>| view.is_up(peer.ordinal) && !self.counts.nodes().has_responded(peer.ordinal);
        view.copies() != self.counts.copies_wanted() || view.others().any(has_returned)
    }

    async fn query_token(&self, view: &PeerView, ordinal: Ordinal) -> (Ordinal, NodeState) {
        let state = match view.is_up(ordinal) {
            true => match self.parts.peers.copies_token(ordinal).await {
                Ok(token) => NodeState::Up { token },
                Err(error) => {
                    let error = one_line(&error);
                    tracing::debug!(peer = ordinal, error, "peer did not report whether replicas are gone");
                    NodeState::NoResponse
                }
            },
            false if view.is_gone(ordinal) => NodeState::Down,
            false => NodeState::NoResponse,
        };
        (ordinal, state)
    }

    /// Fetches a blob again if this node is its owner.
    fn refetch(&mut self, digest: &Digest, now: Instant) {
        let Some(blob) = self.counts.blob(digest) else {
            return;
        };
        if self.parts.peers.view().owner(digest.as_str()) == Owner::ThisNode && self.refetches.try_now(digest, now) {
            tracing::warn!(%digest, "no reachable node has this blob, fetching it again");
            self.parts
                .blobs
                .fetch_in_background(&blob.repository, digest, Some(blob.size_bytes));
        }
    }

    fn mark_lost(&self, digest: &Digest) {
        let Some(blob) = self.counts.blob(digest) else {
            return;
        };
        tracing::warn!(%digest, "blob lost on every node");
        self.parts.proposals.propose(Command::MarkLost(MarkLost {
            digest: digest.clone(),
            generation: blob.generation,
        }));
    }

    /// Returns all nodes that may have blobs. Returns `None` without a quorum, or if this node has not applied the log
    /// in time, because its list of nodes may then be out of date.
    async fn all_nodes(&self) -> Option<BTreeSet<Ordinal>> {
        let metadata = &self.parts.metadata;
        // Without a quorum, the linearizable read below would block.
        if !metadata.status().borrow().has_quorum {
            return None;
        }
        if let Err(error) = metadata.linearizable().await {
            tracing::debug!(error = one_line(&error), "list of nodes not confirmed");
            return None;
        }
        if metadata.status().borrow().state_differs {
            return None;
        }
        let nodes = nodes_with_blobs(metadata);
        nodes
            .inspect_err(|error| tracing::error!(error = one_line(error), "replicated state unreadable"))
            .ok()
    }

    /// Returns the answers of all known nodes, this node's answer first.
    async fn query_nodes(&self, digests: &[Digest]) -> Answers {
        let own = async {
            let stored = self.parts.blobs.are_stored(digests).await;
            stored.map_or(NodeAnswer::NoResponse, NodeAnswer::Stored)
        };
        let view = self.parts.peers.view();
        let others = view.others().map(|peer| self.query_peer(peer, digests));
        let (own, others) = tokio::join!(own, join_all(others));
        Answers {
            nodes: [view.own()]
                .into_iter()
                .chain(view.others().map(|peer| peer.ordinal))
                .collect(),
            answers: [own].into_iter().chain(others).collect(),
            cluster: None,
        }
    }

    async fn query_peer(&self, peer: &Peer, digests: &[Digest]) -> NodeAnswer {
        if !self.parts.peers.view().is_up(peer.ordinal) {
            return if self.parts.peers.view().is_gone(peer.ordinal) {
                NodeAnswer::Down
            } else {
                NodeAnswer::NoResponse
            };
        }
        match self.parts.peers.have_blobs(peer.ordinal, digests).await {
            Ok(stored) => NodeAnswer::Stored(stored),
            Err(error) => {
                tracing::debug!(
                    peer = peer.ordinal,
                    error = one_line(&error),
                    "peer did not report its replicas"
                );
                NodeAnswer::NoResponse
            }
        }
    }
}
