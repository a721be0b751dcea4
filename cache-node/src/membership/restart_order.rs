//! Orders the restarts of cache nodes that are told to stop together, so that the cluster keeps its quorum and its
//! replicas.
//!
//! A node that was told to stop asks the leader every second until it is allowed to stop ([`table`] decides).

mod table;

use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use futures::future::join_all;
use meta::{NodeId, view};
use raft::{MetaHandle, RaftStatus};
use tokio::time::error::Elapsed;
use tokio::time::{Instant, sleep, timeout};

use super::state_machine::StateMachine;
use crate::peers::{Ordinal, PeerView, Peers};

pub(crate) use table::{Answer, Boot, Question};
use table::{Cluster, Contact, Node, Permits};

/// How long another node may take to respond. The asking node waits meanwhile, and needs an answer within two seconds.
const CONTACT_TIMEOUT: Duration = Duration::from_millis(700);

/// How long a stopping node tries to transfer the only vote: long enough for a candidate that pauses for a second or
/// two, and short enough for the time that the shutdown reserves for the transfer.
pub(crate) const TRANSFER_MAX: Duration = Duration::from_secs(4);
const TRANSFER_INTERVAL: Duration = Duration::from_millis(250);
/// A node that has been down for this long is not expected to return within [`TRANSFER_MAX`].
const DOWN_FOR_LONG: Duration = Duration::from_secs(10);

/// This node is not the leader, or has no quorum.
#[derive(Debug, thiserror::Error)]
#[error("this node is not the leader, or has no quorum")]
pub(crate) struct NotLeader;

/// Answers nodes that were told to stop, if this node is the leader. Also tells other nodes whether they can rely on
/// this node.
pub(crate) struct RestartOrder {
    metadata: MetaHandle,
    peers: Peers,
    turns: Mutex<Permits>,
    state: StateMachine,
}

impl RestartOrder {
    pub(crate) fn new(metadata: MetaHandle, peers: Peers, state: StateMachine) -> Self {
        Self {
            metadata,
            peers,
            turns: Mutex::default(),
            state,
        }
    }

    /// Whether other nodes can rely on this node: it is ready, and not stopping.
    pub(crate) fn is_ready(&self) -> bool {
        self.state.is_ready()
    }

    /// Whether this node could be the leader. It may still lack replicas of blobs: the metadata does not need them.
    pub(crate) fn could_lead(&self) -> bool {
        self.state.stays() && self.metadata.could_lead()
    }

    /// If this node is the only voter, transfers its vote to another node that could lead. Otherwise the cluster would
    /// have no quorum until this node has returned. Tries for [`TRANSFER_MAX`] at most.
    pub(crate) async fn transfer_only_vote(&self) {
        if retry_transfer(|| self.try_transfer()).await.is_err() {
            tracing::warn!("no other node could take over the only vote, no quorum until this node returns");
        }
    }

    /// Returns false if another attempt may succeed where this one failed.
    async fn try_transfer(&self) -> bool {
        let status = self.metadata.status().borrow().clone();
        if !status.is_leader() || !status.voters.iter().eq([&status.node]) {
            return true;
        }
        let view = self.peers.view();
        let others = view.others().map(|peer| peer.ordinal);
        let staying: Vec<_> = others.filter(|ordinal| !view.is_leaving(*ordinal)).collect();
        let replies = staying
            .iter()
            .map(|ordinal| timeout(CONTACT_TIMEOUT, self.peers.get_boot(*ordinal)));
        let replies = join_all(replies).await;
        // An earlier version does not say whether it could lead.
        let candidates = replies.into_iter().flatten().flatten().filter(|reply| reply.could_lead);
        for candidate in candidates {
            let successor = NodeId::new(candidate.node_id);
            if self.metadata.transfer_only_vote(successor).await {
                tracing::info!(%successor, "only vote transferred to another node");
                return true;
            }
        }
        staying
            .iter()
            .all(|ordinal| view.has_been_down_for(*ordinal, DOWN_FOR_LONG))
    }

    /// Answers a node that asks whether it may stop. If it may, other nodes wait until it has returned.
    ///
    /// # Errors
    /// [`NotLeader`]: another node may be the leader.
    pub(crate) async fn answer(&self, question: &Question) -> Result<Answer, NotLeader> {
        let status = self.metadata.status().borrow().clone();
        if !status.is_leader() || !status.has_quorum {
            return Err(NotLeader);
        }
        let view = self.peers.view();
        if view.is_leaving(question.ordinal) || self.has_left(question) {
            // The node is wanted again, and claims its ordinal within seconds. Until then, the other nodes would not
            // wait for it.
            return Ok(Answer::Wait(Vec::new()));
        }
        let all = view.others().map(|peer| peer.ordinal).chain([view.own()]);
        let staying = all.filter(|ordinal| !view.is_leaving(*ordinal));
        let nodes = join_all(staying.map(|ordinal| self.observe(&view, &status, ordinal))).await;
        let cluster = Cluster {
            nodes,
            leader: view.own(),
            copies: view.copies(),
        };
        let mut turns = self.turns.lock().unwrap_or_else(PoisonError::into_inner);
        Ok(turns.answer(question, &cluster, Instant::now()))
    }

    /// Whether the asking node was decommissioned and has no ordinal. The peer view learns that up to a second later.
    fn has_left(&self, question: &Question) -> bool {
        let layout = view::layout(&self.metadata.local());
        layout.is_ok_and(|layout| {
            layout.left.contains_key(&NodeId::new(question.boot.node_id))
                && !layout.slots.contains_key(&question.ordinal)
        })
    }

    /// Returns the current boot of this node.
    pub(crate) fn own_boot(&self) -> Boot {
        Boot {
            node_id: self.metadata.member().node.get(),
            count: self.metadata.boot_count(),
        }
    }

    /// Whether one of these nodes responds, but lacks its vote or replicas, or is stopping.
    pub(crate) async fn is_any_unready(&self, ordinals: &[Ordinal]) -> bool {
        let view = self.peers.view();
        let contacts = join_all(ordinals.iter().map(|ordinal| self.contact(&view, *ordinal))).await;
        let is_unready = |contact: &Contact| matches!(contact, Contact::Responds { is_ready: false, .. });
        contacts.iter().any(is_unready)
    }

    async fn observe(&self, view: &PeerView, status: &RaftStatus, ordinal: Ordinal) -> Node {
        let members = status.members.iter();
        let ids = members.filter(|(_, info)| view.ordinal_at(&info.address) == Some(ordinal));
        let ids: Vec<_> = ids.map(|(id, _)| *id).collect();
        Node {
            ordinal,
            // While the voters change, `status.voters` has neither the replaced node nor the new one.
            votes: ids.iter().any(|id| !status.learners.contains(id)),
            newest_id: ids.iter().max().map_or(0, |id| id.get()),
            contact: self.contact(view, ordinal).await,
        }
    }

    async fn contact(&self, view: &PeerView, ordinal: Ordinal) -> Contact {
        if ordinal == view.own() {
            return Contact::Responds {
                boot: self.own_boot(),
                is_ready: self.is_ready(),
            };
        }
        match timeout(CONTACT_TIMEOUT, self.peers.get_boot(ordinal)).await {
            Ok(Ok(reply)) => Contact::Responds {
                boot: Boot {
                    node_id: reply.node_id,
                    count: reply.boot_count,
                },
                is_ready: reply.is_ready,
            },
            Ok(Err(error)) if error.is_unimplemented() => Contact::EarlierVersion,
            Ok(Err(_)) | Err(_) => Contact::Silent {
                down_for: view.down_for(ordinal).unwrap_or_default(),
            },
        }
    }
}

/// Repeats an `attempt` to transfer the vote until it returns true. The timeout also cancels an attempt that hangs.
async fn retry_transfer<F: Future<Output = bool>>(attempt: impl Fn() -> F) -> Result<(), Elapsed> {
    let attempts = async {
        while !attempt().await {
            sleep(TRANSFER_INTERVAL).await;
        }
    };
    timeout(TRANSFER_MAX, attempts).await
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::future::pending;

    use super::*;

    /// Tries to transfer the vote. Attempt `successful` would succeed. Returns whether it did, and the time that it took.
    async fn transfer(successful: u32) -> (bool, Duration) {
        let (started, n_attempts) = (Instant::now(), Cell::new(0));
        let attempt = || async {
            n_attempts.set(n_attempts.get() + 1);
            n_attempts.get() == successful
        };
        let is_transferred = retry_transfer(attempt).await.is_ok();
        (is_transferred, started.elapsed())
    }

    #[tokio::test(start_paused = true)]
    async fn transfer_of_the_vote_is_retried_for_a_limited_time() {
        assert_eq!(transfer(1).await, (true, Duration::ZERO));
        assert_eq!(transfer(3).await, (true, TRANSFER_INTERVAL * 2));
        assert_eq!(transfer(100).await, (false, TRANSFER_MAX));
    }

    #[tokio::test(start_paused = true)]
    async fn candidate_that_hangs_delays_the_stop_for_a_limited_time() {
        let started = Instant::now();
        assert!(retry_transfer(pending).await.is_err());
        assert_eq!(started.elapsed(), TRANSFER_MAX);
    }
}
