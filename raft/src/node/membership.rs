//! The only place that changes the Raft membership: it makes requested changes one at a time, and the changes that
//! [`voters`] decides on.
//!
//! It runs on every node and acts on the leader. Every change is tied to the membership it was decided on, so that two
//! leaders, or a change left half done by a crash, never combine into an unintended membership.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use daemon::kill_point;
use openraft::{ChangeMembers, Instant as _, Precondition, RaftMetrics};
use tokio::sync::{mpsc, oneshot};
use tokio::time::Instant;

use super::successor::TriedSuccessors;
use super::voters::{self, Change, Member};
use super::{Node, ReplicaError};
use crate::environment::runtime::Runtime;
use crate::state::store::StateStore;
use crate::types::{NodeInfo, TypeConfig};

/// Maximum number of queued requests, nearly all of them from joining nodes. Further callers have to retry.
pub(crate) const REQUESTS_MAX: usize = 64;
/// How often the leader checks whether the voters should change.
const STEP_INTERVAL: Duration = Duration::from_millis(200);
/// Timeout of a change. One that takes longer has no quorum; the next step checks what became of it.
const CHANGE_DEADLINE: Duration = Duration::from_secs(5);
/// A learner this close to the leader's log has caught up: the missing entries fit into one message.
const CAUGHT_UP_ENTRIES: u64 = 100;

/// For each member, when this leader first saw it in the membership. A member's silence is counted only from then.
type KnownSince = BTreeMap<u64, Instant>;

/// What a leader remembers from one step to the next.
#[derive(Default)]
struct Leadership {
    known: KnownSince,
    tried: TriedSuccessors,
}

/// A request to change the membership.
pub(crate) struct Request {
    pub(crate) change: Requested,
    pub(crate) done: oneshot::Sender<Result<(), ReplicaError>>,
}

/// A change that is made because somebody requests it.
pub(crate) enum Requested {
    /// Make a node a learner. It has stored its id on disk.
    AddLearner { node: u64, info: NodeInfo },
    /// Give the only vote, that of the leader, to this learner.
    TransferVote { to: u64 },
}

/// Decides on changes of the membership and makes them, until the node stops.
pub(crate) async fn run<RT: Runtime, S: StateStore>(node: Arc<Node<RT, S>>, mut requests: mpsc::Receiver<Request>) {
    let mut leadership = Leadership::default();
    let mut steps = tokio::time::interval(STEP_INTERVAL);
    steps.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    loop {
        tokio::select! {
            biased;
            () = node.stop.cancelled() => return,
            Some(request) = requests.recv() => {
                let result = match request.change {
                    Requested::AddLearner { node: id, info } => add_learner(&node, id, info).await,
                    Requested::TransferVote { to } => transfer_vote(&node, to).await,
                };
                // The caller may have timed out; it retries.
                request.done.send(result).ok();
            }
            _ = steps.tick() => {
                if node.is_leader() { step(&node, &mut leadership).await } else { leadership = Leadership::default() }
            }
        }
    }
}

async fn add_learner<RT: Runtime, S: StateStore>(
    node: &Node<RT, S>,
    id: u64,
    info: NodeInfo,
) -> Result<(), ReplicaError> {
    let metrics = node.metrics();
    if let Some(current) = metrics.membership_config.get_node(&id) {
        // If a request could change an address, a node could take another one's place.
        let is_same = *current == info;
        return if is_same {
            Ok(())
        } else {
            Err(ReplicaError::Failed(format!(
                "node {id} is already a member at {}",
                current.address
            )))
        };
    }
    let nodes = ChangeMembers::AddNodes([(id, info)].into());
    let added = change(node, &metrics, nodes).await;
    kill_point!("learner-added");
    added
}

/// Gives the vote of this node to a learner. Both must acknowledge it.
async fn transfer_vote<RT: Runtime, S: StateStore>(node: &Node<RT, S>, to: u64) -> Result<(), ReplicaError> {
    let metrics = node.metrics();
    // It does not matter here how long a member has been silent.
    let layout = node.layout();
    let members = members(&metrics, &layout, node.contact_max, &KnownSince::new());
    match members.and_then(|members| voters::after_transfer(&members, to)) {
        Some(voters) => change(node, &metrics, ChangeMembers::ReplaceAllVoters(voters)).await,
        None => Err(ReplicaError::Failed(format!(
            "node {to} cannot take over the only vote"
        ))),
    }
}

/// Makes the change that is due, if this node is still the leader.
async fn step<RT: Runtime, S: StateStore>(node: &Node<RT, S>, leadership: &mut Leadership) {
    let metrics = node.metrics();
    if metrics.current_leader != Some(metrics.id) {
        return;
    }
    if metrics.membership_config.membership().get_joint_config().len() > 1 {
        // A leader died in the middle of this change: no one else would ever complete it.
        make(node, &metrics, ChangeMembers::AddVoterIds(BTreeSet::new())).await;
        return;
    }
    let ids: BTreeSet<u64> = metrics.membership_config.nodes().map(|(id, _)| *id).collect();
    let Leadership { known, tried } = leadership;
    known.retain(|id, _| ids.contains(id));
    for id in ids {
        known.entry(id).or_insert_with(Instant::now);
    }
    let layout = node.layout();
    let members = members(&metrics, &layout, node.contact_max, known);
    match members.and_then(|members| voters::next_change(&members)) {
        Some(Change::SetVoters(voters)) => make(node, &metrics, ChangeMembers::ReplaceAllVoters(voters)).await,
        Some(Change::Remove(nodes)) => {
            kill_point!("members-removal-decided");
            make(node, &metrics, ChangeMembers::RemoveNodes(nodes)).await;
        }
        Some(Change::HandOver) => {
            tracing::info!("this node is being decommissioned, transferring leadership");
            node.hand_over_once(tried, Duration::ZERO).await;
        }
        None => {}
    }
}

async fn make<RT: Runtime, S: StateStore>(
    node: &Node<RT, S>,
    metrics: &RaftMetrics<TypeConfig<RT>>,
    changes: ChangeMembers<u64, NodeInfo>,
) {
    kill_point!("members-change-decided");
    match change(node, metrics, changes.clone()).await {
        Ok(()) => tracing::info!(%changes, "cluster members changed"),
        Err(error) => tracing::debug!(?error, %changes, "membership change failed, retrying"),
    }
}

/// Returns what the leader knows about each member; `None` if it has no log or does not replicate yet. The `layout`
/// says which nodes have left the cluster, and has their zones.
fn members<'a, RT: Runtime>(
    metrics: &'a RaftMetrics<TypeConfig<RT>>,
    layout: &'a meta::LayoutRecord,
    contact_max: Duration,
    known: &KnownSince,
) -> Option<Vec<Member<'a>>> {
    let last = metrics.last_log_index?;
    let replication = metrics.replication.as_ref()?;
    let responses = metrics.heartbeat.as_ref()?;
    let voters: BTreeSet<u64> = metrics.membership_config.voter_ids().collect();
    let member = |(id, info): (&u64, &'a NodeInfo)| {
        let is_leader = *id == metrics.id;
        let response = responses.get(id).and_then(Option::as_ref);
        let known_for = known.get(id).map_or(Duration::ZERO, Instant::elapsed);
        let silent_for = if is_leader {
            Duration::ZERO
        } else {
            response.map_or(known_for, |at| at.elapsed().min(known_for))
        };
        let matched = replication.get(id).and_then(Option::as_ref);
        let slot = layout.slots.iter().find(|(_, node)| node.get() == *id);
        let zone = slot.and_then(|(ordinal, _)| layout.zones.get(ordinal));
        Member {
            id: *id,
            address: &info.address,
            zone: zone.unwrap_or(&info.zone),
            votes: voters.contains(id),
            leads: is_leader,
            leaves: layout.left.contains_key(&meta::NodeId::new(*id)),
            responds: is_leader || response.is_some_and(|at| at.elapsed() <= contact_max),
            silent_for,
            caught_up: is_leader || matched.is_some_and(|matched| matched.index + CAUGHT_UP_ENTRIES >= last),
        }
    };
    Some(metrics.membership_config.nodes().map(member).collect())
}

async fn change<RT: Runtime, S: StateStore>(
    node: &Node<RT, S>,
    decided_on: &RaftMetrics<TypeConfig<RT>>,
    changes: ChangeMembers<u64, NodeInfo>,
) -> Result<(), ReplicaError> {
    let last_membership_log_id = *decided_on.membership_config.log_id();
    let unchanged = Precondition::LastMembershipLogId { last_membership_log_id };
    // Removed voters stay as learners.
    let retain = true;
    let change = node.raft.change_membership_if(changes, retain, [unchanged]);
    match tokio::time::timeout(CHANGE_DEADLINE, change).await {
        Ok(Ok(_)) => Ok(()),
        Ok(Err(error)) => Err(ReplicaError::Failed(error.to_string())),
        Err(_) => Err(ReplicaError::Failed(
            "membership change timed out, no quorum".to_owned(),
        )),
    }
}
