//! Decommissions nodes of a running cluster, for `kuik up --nodes N` with fewer nodes than before.
//!
//! A node decommissions itself when it stops: it waits until the remaining nodes have replicas of its blobs, and gives
//! up its vote. `cluster.toml` and the data directories do not change meanwhile. So after an interruption the next
//! `kuik up` starts all nodes again, and either resumes the decommissioning or keeps the nodes.

use std::collections::BTreeSet;
use std::time::Duration;

use futures::future::join_all;
use proto::object_store::Home;
use proto::report::NodeStatus;
use reports::client::{RequestError, ask};
use reports::text;
use tokio::time::Instant;

use crate::local::cluster::{Cluster, NodeAddresses};
use crate::local::readiness::{Children, FormedCluster};
use crate::local::size::{Size, SizeError};
use crate::local::supervisor::{ChildState, Supervised};
use crate::output::console::Console;

/// Replication runs at 50 MB/s, so this is enough for 180 GB. After a timeout, the next run resumes the work.
const DECOMMISSION_TIMEOUT: Duration = Duration::from_secs(3600);
/// A node that was down catches up within seconds, and a decommissioned node rejoins within half a minute.
const CURRENT_TIMEOUT: Duration = Duration::from_secs(60);
/// A node evicts images when its free space for blobs is below its disk size divided by this number, or below
/// `KEPT_FREE_BYTES_MAX` if that is less.
const KEPT_FREE_SHARE: u64 = 20;
const KEPT_FREE_BYTES_MAX: u64 = 1 << 30;
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// Interval of the notes about progress, which are also printed without a terminal.
const NOTE_INTERVAL: Duration = Duration::from_secs(30);

/// Why the nodes were not decommissioned.
#[derive(Debug, thiserror::Error)]
pub(crate) enum DecommissionError {
    #[error(
        "nodes can be decommissioned once the remaining nodes are ready: {missing}; start kuik up without --nodes \
         until they are"
    )]
    NotReady { missing: String },
    #[error(
        "the blobs need {} on each remaining node, but only {} is available, so images would be evicted. Start kuik \
         up without --nodes, and remove images or raise the quota; or add --force",
        text::size(*needed),
        text::size(*available)
    )]
    NoSpace { needed: u64, available: u64 },
    #[error(transparent)]
    Size(#[from] SizeError),
    #[error(
        "{name} ended before the other nodes had replicas of its blobs: {reason}; see its log {log}, then start kuik \
         up again: no data is lost"
    )]
    Ended { name: String, reason: String, log: String },
    #[error(
        "decommissioning {names} timed out after {after:?}{progress}: start kuik up with --nodes {n_staying} again to \
         resume, or without --nodes to keep all nodes; no data is lost"
    )]
    Timeout {
        names: String,
        after: Duration,
        progress: String,
        n_staying: usize,
    },
}

/// The nodes of a cluster, of which the first `n_staying` stay.
pub(crate) struct Decommission<'run> {
    pub(crate) cluster: &'run Cluster,
    pub(crate) children: &'run Children,
    pub(crate) n_staying: usize,
    /// Whether to proceed even if images would be evicted.
    pub(crate) force: bool,
    pub(crate) console: &'run Console,
}

impl Decommission<'_> {
    /// Decommissions all nodes but the first `n_staying`. They have stopped when it returns. Cancel safe.
    pub(crate) async fn run(&self, formed: &FormedCluster, size: &Size) -> Result<(), DecommissionError> {
        if formed.members.node_ids.iter().take(self.n_staying).any(Option::is_none) {
            let missing = formed.missing.join("; ");
            return Err(DecommissionError::NotReady { missing });
        }
        if !self.force {
            check_free_space(&self.counted().await, self.n_staying)?;
        }
        let (names, n_staying) = (self.names(), self.n_staying);
        self.console.note(&format!(
            "decommissioning {names}: the other nodes replicate their blobs first, for up to {}. After Ctrl-C, kuik up \
             --nodes {n_staying} resumes, and kuik up keeps all nodes",
            text::age(DECOMMISSION_TIMEOUT)
        ));
        size.record().await?;
        self.wait_until_current().await;
        // A node that does not run has nothing to hand over. The leader removes it after a minute.
        let surplus = &self.children.nodes[n_staying..];
        let running: Vec<_> = surplus.iter().filter(|child| child.pid().is_some()).collect();
        surplus.iter().for_each(Supervised::decommission);
        self.wait(&running).await
    }

    async fn statuses(&self) -> Vec<NodeStatus> {
        let statuses = join_all(self.cluster.nodes.iter().map(|node| ask(node.listen.admin, "/status"))).await;
        statuses.into_iter().flatten().collect()
    }

    /// Returns the status of the nodes that respond, once they have counted their replicas.
    async fn counted(&self) -> Vec<NodeStatus> {
        let began_at = Instant::now();
        loop {
            let statuses = self.statuses().await;
            if statuses.iter().all(|status| !status.is_counting) || began_at.elapsed() >= CURRENT_TIMEOUT {
                return statuses;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Waits until the nodes to be removed have caught up with the cluster. A node that does not know the new cluster
    /// size would stop without being decommissioned. The wait ends after a minute: such a node is then probably not a
    /// member.
    async fn wait_until_current(&self) {
        let current = async {
            let latest = self.statuses().await.iter().map(position).max().unwrap_or_default();
            while !surplus_is_current(&self.statuses().await, self.n_staying, latest) {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        };
        let _elapsed = tokio::time::timeout(CURRENT_TIMEOUT, current).await;
    }

    /// Returns the names of the nodes that are decommissioned.
    pub(crate) fn names(&self) -> String {
        let names: Vec<_> = self.surplus().iter().map(NodeAddresses::name).collect();
        names.join(", ")
    }

    /// Returns how many replicas the remaining nodes lack, for example because a removed node had lost its disk.
    pub(crate) async fn missing_replicas(&self) -> u64 {
        self.counted().await.iter().map(|node| node.copies.missing).sum()
    }

    fn surplus(&self) -> &[NodeAddresses] {
        &self.cluster.nodes[self.n_staying..]
    }

    async fn wait(&self, running: &[&Supervised]) -> Result<(), DecommissionError> {
        let (started, mut noted) = (Instant::now(), Instant::now());
        loop {
            if let Some(error) = running.iter().find_map(|child| ended_early(child)) {
                return Err(error);
            }
            let staying = self.staying().await;
            let have_stopped = self.children.nodes[self.n_staying..].iter().all(Supervised::has_ended);
            if have_stopped && staying.as_ref().is_ok_and(|staying| have_all_votes(staying)) {
                return Ok(());
            }
            let staying = staying.unwrap_or_default();
            let (names, progress) = (self.names(), progress(&staying));
            if started.elapsed() >= DECOMMISSION_TIMEOUT {
                return Err(DecommissionError::Timeout {
                    names,
                    after: DECOMMISSION_TIMEOUT,
                    progress,
                    n_staying: self.n_staying,
                });
            }
            let message = format!("decommissioning {names}{progress}");
            if noted.elapsed() >= NOTE_INTERVAL {
                noted = Instant::now();
                self.console.note(&format!("still {message}"));
            }
            match staying.iter().map(|node| node.copies.missing_bytes).sum() {
                0 => self.console.awaiting(&message),
                left => {
                    let detail = format!("{} left to replicate", text::size(left));
                    self.console
                        .counting_down(&format!("decommissioning {names}"), left, &detail);
                }
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    async fn staying(&self) -> Result<Vec<NodeStatus>, RequestError> {
        let nodes = self.cluster.nodes[..self.n_staying].iter();
        let statuses = join_all(nodes.map(|node| ask(node.listen.admin, "/status"))).await;
        statuses.into_iter().collect()
    }
}

/// The epoch and the index of the last log entry that a node has applied.
type Position = (Option<u64>, u64);

fn position(node: &NodeStatus) -> Position {
    (node.epoch, node.applied_index)
}

/// Whether all `nodes` but the first `n_staying` follow a leader, and have applied its log up to `latest`.
fn surplus_is_current(nodes: &[NodeStatus], n_staying: usize, latest: Position) -> bool {
    let mut surplus = nodes.iter().filter(|node| node.ordinal as usize >= n_staying);
    surplus.all(|node| node.has_quorum() && position(node) >= latest)
}

/// Checks that the replicas of all `nodes` fit on the first `n_staying`, besides the space that a node keeps free.
fn check_free_space(nodes: &[NodeStatus], n_staying: usize) -> Result<(), DecommissionError> {
    let own_bytes = |node: &NodeStatus| {
        let is_only_a_cache = node
            .object_store
            .as_ref()
            .is_some_and(|store| store.home == Home::Store);
        let extra_bytes = node.extra_copies.map_or(node.blobs.bytes, |extra| extra.bytes);
        (node.blobs.bytes + node.copies.missing_bytes).saturating_sub(extra_bytes) * u64::from(!is_only_a_cache)
    };
    let needed = nodes.iter().map(own_bytes).sum::<u64>() / n_staying as u64;
    let staying = nodes.iter().filter(|node| (node.ordinal as usize) < n_staying);
    let kept_free = |node: &NodeStatus| (node.disk.total_bytes / KEPT_FREE_SHARE).min(KEPT_FREE_BYTES_MAX);
    let available = |node: &NodeStatus| {
        (node.blobs.bytes + node.disk.free_bytes)
            .saturating_sub(kept_free(node))
            .max(own_bytes(node))
    };
    match staying.map(available).min() {
        Some(available) if available < needed => Err(DecommissionError::NoSpace { needed, available }),
        _ => Ok(()),
    }
}

fn ended_early(child: &Supervised) -> Option<DecommissionError> {
    let ChildState::Ended { reason } = child.state() else {
        return None;
    };
    Some(DecommissionError::Ended {
        name: child.name.clone(),
        reason,
        log: child.log.display().to_string(),
    })
}

/// Whether all of `nodes` know that they are the only voters. Until then, they may need the removed nodes for a quorum.
fn have_all_votes(nodes: &[NodeStatus]) -> bool {
    let ids: BTreeSet<u64> = nodes.iter().filter_map(|node| node.node_id).collect();
    let mut voters = nodes.iter().map(|node| &node.voters);
    voters.all(|voters| !voters.is_empty() && voters.iter().all(|voter| ids.contains(voter)))
}

fn progress(staying: &[NodeStatus]) -> String {
    let missing: u64 = staying.iter().map(|node| node.copies.missing).sum();
    let bytes = staying.iter().map(|node| node.copies.missing_bytes).sum();
    match missing {
        0 => String::new(),
        _ => format!(", {missing} replicas ({}) are still to be made", text::size(bytes)),
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use testkit::node_status;

    use super::*;

    #[test]
    fn node_that_lags_is_not_stopped_before_it_knows_the_new_size() {
        let is_current = |applied: [u64; 3]| {
            let nodes = (0..).zip(applied).map(|(ordinal, applied_index)| NodeStatus {
                applied_index,
                ..node_status(ordinal)
            });
            surplus_is_current(&nodes.collect::<Vec<_>>(), 1, (Some(1), 9))
        };
        assert_eq!([[8, 9, 10], [9, 9, 8]].map(is_current), [true, false]);
    }

    #[test]
    fn nodes_are_removed_once_all_others_know_that_their_votes_are_gone() {
        let with_voters = |ordinal, voters: &[u64]| NodeStatus {
            node_id: Some(u64::from(ordinal) + 1),
            voters: voters.to_vec(),
            ..node_status(ordinal)
        };
        let three = [1, 2, 3];
        assert!(have_all_votes(&[with_voters(0, &[1])]));
        assert!(!have_all_votes(&[with_voters(0, &three)]));
        assert!(!have_all_votes(&[with_voters(0, &[])]), "it has not joined");
        let behind = [
            with_voters(0, &three),
            with_voters(1, &three),
            with_voters(2, &[1, 2, 3, 4, 5]),
        ];
        assert!(!have_all_votes(&behind));
    }

    #[test]
    fn nodes_are_not_removed_if_their_replicas_do_not_fit_on_the_others() {
        let node = |ordinal| {
            let mut node = node_status(ordinal);
            (
                node.blobs.bytes,
                node.copies.missing_bytes,
                node.disk.free_bytes,
                node.disk.total_bytes,
            ) = (150, 0, 30, 200);
            node.extra_copies = Some(proto::report::BlobCount { count: 1, bytes: 70 });
            node
        };
        let nodes = [0, 1, 2].map(node);
        assert!(check_free_space(&nodes, 2).is_ok());
        let refused = check_free_space(&nodes, 1);
        assert_matches!(
            refused,
            Err(DecommissionError::NoSpace {
                needed: 240,
                available: 170
            })
        );
    }

    #[test]
    fn progress_names_the_missing_replicas() {
        let mut node = node_status(0);
        node.copies.missing = 0;
        assert_eq!(progress(std::slice::from_ref(&node)), "");
        (node.copies.missing, node.copies.missing_bytes) = (2, 1024 * 1024);
        assert_eq!(progress(&[node]), ", 2 replicas (1.0 MiB) are still to be made");
    }
}
