//! Watches openraft: publishes the status, and ends the node if consensus has failed.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use meta::NodeId;
use openraft::async_runtime::WatchReceiver;
use openraft::{Instant, RaftMetrics, ServerState};
use tokio::sync::watch;

use super::Node;
use crate::environment::runtime::Runtime;
use crate::metrics;
use crate::state::store::StateStore;
use crate::status::{RaftStatus, Role};
use crate::types::{StoredMembership, TypeConfig};

/// How often the status is checked when openraft reports no change, because the last contact can expire without any
/// event.
const REFRESH: Duration = Duration::from_millis(200);
/// Shortest interval between two status updates. Each write changes openraft's metrics several times.
const PAUSE: Duration = Duration::from_millis(4);

impl<RT: Runtime, S: StateStore> Node<RT, S> {
    /// Publishes the status until the node stops.
    pub(crate) async fn publish(self: Arc<Self>, status: watch::Sender<RaftStatus>) {
        let mut changes = self.raft.metrics();
        loop {
            let metrics = self.metrics();
            let current = self.status(&metrics);
            metrics::report(&current);
            status.send_if_modified(|published| {
                let is_new = *published != current;
                *published = current;
                is_new
            });
            if let Err(error) = &metrics.running_state
                && !self.stop.is_cancelled()
            {
                self.on_fatal.fatal(&format!("consensus has failed: {error}"));
                return;
            }
            let refresh = tokio::time::timeout(REFRESH, async {
                tokio::time::sleep(PAUSE).await;
                changes.changed().await
            });
            let refreshed = tokio::select! {
                biased;
                () = self.stop.cancelled() => break,
                refreshed = refresh => refreshed,
            };
            // Consensus reports why it stops before this channel closes, unless it panics.
            if matches!(refreshed, Ok(Err(_))) {
                self.on_fatal.fatal("consensus has failed: it panicked");
                return;
            }
        }
        status.send_modify(|status| status.role = Role::Stopped);
    }

    pub(crate) fn status(&self, metrics: &RaftMetrics<TypeConfig<RT>>) -> RaftStatus {
        let membership = &metrics.membership_config;
        let voters = voters(membership);
        let members: std::collections::BTreeMap<NodeId, _> = membership
            .nodes()
            .map(|(id, info)| (NodeId::new(*id), info.clone()))
            .collect();
        let index = |log_id: Option<u64>| log_id.unwrap_or(0);
        let matched = metrics.replication.iter().flatten();
        // Right after a start, the cluster's committed index is not known yet.
        let cluster_committed = metrics.cluster_committed.max(metrics.local_committed);
        RaftStatus {
            node: self.member.node,
            cluster: self.member.cluster,
            role: role(metrics),
            term: metrics.current_term,
            leader: metrics.current_leader.map(NodeId::new),
            last_log_index: index(metrics.last_log_index),
            committed: index(metrics.local_committed.map(|log_id| log_id.index)),
            cluster_committed: index(cluster_committed.map(|log_id| log_id.index)),
            applied: index(metrics.last_applied.map(|log_id| log_id.index)),
            learners: membership.membership().non_write_voter_ids().map(NodeId::new).collect(),
            has_quorum: self.has_quorum(metrics),
            state_differs: self.state_differs.load(Ordering::Relaxed),
            matched: matched
                .filter_map(|(id, log_id)| Some((NodeId::new(*id), log_id.as_ref()?.index)))
                .collect(),
            voters,
            votes: metrics
                .committed_membership_config
                .voter_ids()
                .any(|id| id == metrics.id),
            members,
        }
    }

    fn has_quorum(&self, metrics: &RaftMetrics<TypeConfig<RT>>) -> bool {
        if metrics.state != ServerState::Leader {
            return metrics.current_leader.is_some() && self.leader_contact.is_within(self.contact_max);
        }
        let only_voter = metrics.membership_config.voter_ids().eq([self.member.node.get()]);
        only_voter
            || metrics
                .last_quorum_acked
                .is_some_and(|at| at.elapsed() <= self.contact_max)
    }
}

/// Returns the nodes that vote in every configuration: while one set of voters replaces another, neither counts as
/// formed.
fn voters(membership: &StoredMembership) -> BTreeSet<NodeId> {
    let mut configs = membership.get_joint_config().iter().cloned();
    let first = configs.next().unwrap_or_default();
    let in_all = configs.fold(first, |in_all, config| &in_all & &config);
    in_all.into_iter().map(NodeId::new).collect()
}

fn role<RT: Runtime>(metrics: &RaftMetrics<TypeConfig<RT>>) -> Role {
    match metrics.state {
        ServerState::Leader => Role::Leader,
        ServerState::Follower => Role::Follower,
        ServerState::Candidate => Role::Candidate,
        ServerState::Learner => Role::Learner,
        ServerState::Shutdown => Role::Stopped,
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Mutex;
    use std::sync::atomic::AtomicBool;

    use meta::ClusterId;
    use tokio::sync::mpsc;
    use tokio_util::sync::CancellationToken;

    use super::*;
    use crate::config::Config;
    use crate::disk::health::LogDisk;
    use crate::disk::identity::Member;
    use crate::environment::System;
    use crate::environment::fatal::{Observed, OnFatal};
    use crate::environment::runtime::Tokio;
    use crate::log::memory::MemoryLog;
    use crate::log::store::{Driver, LogStore};
    use crate::network::Network;
    use crate::network::connect::{Peers, PlainConnect};
    use crate::node::{LeaderContact, Raft, Replica};
    use crate::state::machine::StateMachine;
    use crate::state::memory::MemoryStore;
    use crate::types::NodeInfo;

    const MEMBER: Member = Member {
        cluster: ClusterId::new(7),
        node: NodeId::FIRST,
        bootstrapping: None,
    };

    async fn only_node(fatal: &Observed) -> Arc<Node<Tokio, MemoryStore>> {
        let on_fatal: Arc<dyn OnFatal> = Arc::new(fatal.clone());
        let config = Config::new(0, Vec::new(), meta::Addresses::default());
        let (log, closed) = LogStore::open(
            MemoryLog::new(),
            Driver::Thread,
            Arc::clone(&on_fatal),
            LogDisk::default(),
        )
        .unwrap();
        let state = StateMachine::open(MemoryStore::new(), LogDisk::default()).unwrap();
        let peers = Arc::new(Peers::new(Arc::new(PlainConnect)));
        let network = Network {
            stop: Default::default(),
            peers: Arc::clone(&peers),
            member: MEMBER,
        };
        let openraft = Arc::new(config.to_openraft().unwrap());
        let raft = Raft::new(MEMBER.node.get(), openraft, network, log, state.clone()).await;
        let (membership, _) = mpsc::channel(1);
        let node = Arc::new(Node {
            member: MEMBER,
            raft: raft.unwrap(),
            state,
            clock: Arc::new(System),
            on_fatal,
            disk: LogDisk::default(),
            peers,
            state_differs: AtomicBool::new(false),
            membership,
            leader_contact: LeaderContact::default(),
            contact_max: config.timing.contact_max(),
            log_verified: AtomicBool::new(false),
            stop: CancellationToken::new(),
            closed: Mutex::new(Some(closed)),
        });
        node.initialize(NodeInfo::default()).await.unwrap();
        node
    }

    fn publish(node: &Arc<Node<Tokio, MemoryStore>>) -> tokio::task::JoinHandle<()> {
        let (status, _) = watch::channel(RaftStatus::unknown(MEMBER.cluster, MEMBER.node));
        tokio::spawn(Arc::clone(node).publish(status))
    }

    async fn ends(publishing: tokio::task::JoinHandle<()>) {
        let ended = tokio::time::timeout(Duration::from_secs(20), publishing).await;
        ended.expect("it ends").unwrap();
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_node_ends_if_consensus_panics() {
        let fatal = Observed::default();
        let node = only_node(&fatal).await;
        let publishing = publish(&node);

        node.raft
            .external_request(|_| panic!("caused by this test"))
            .await
            .unwrap();

        ends(publishing).await;
        assert_eq!(fatal.reasons(), ["consensus has failed: it panicked"]);
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_shutdown_is_not_reported_as_a_failure() {
        let fatal = Observed::default();
        let node = only_node(&fatal).await;
        let publishing = publish(&node);

        node.shutdown().await;

        ends(publishing).await;
        assert!(fatal.reasons().is_empty(), "{:?}", fatal.reasons());
    }
}
