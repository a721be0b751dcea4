//! The status of a cluster: members, leader, lag, replicas and running fills, merged from the reports of all reachable
//! nodes.

mod backlog;
mod jobs;
mod object_store;
mod proxies;
mod stopping;
mod summary;
mod view;

use std::collections::BTreeSet;

use proto::object_store::ObjectStoreStatus;
use proto::report::{
    CopyCount, FillProgress, LostVolume, NodeStatus, Role, SourceAnswer, SourceTrouble, reason_about_peer,
    source_of_reason,
};
use proto::shared_machine::SharedMachine;
use serde::Serialize;

use crate::answer::{Answer, is_latest_epoch};
use crate::text::Environment;
pub use backlog::Backlog;
pub use object_store::text as object_store_text;
pub use proxies::Proxies;
pub use stopping::MayStop;
pub(crate) use summary::cache as summary;
pub(crate) use view::Fact;
pub use view::role as role_name;

/// The merged status of the cluster. The JSON output has the same fields, which must stay stable.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct ClusterStatus {
    pub cluster_id: Option<String>,
    /// Node id of the leader, if a reachable node is or follows one in the newest term.
    pub leader: Option<u64>,
    pub term: Option<u64>,
    /// Whether the leader and a majority of the voters respond, so that new metadata can be written.
    pub quorum: bool,
    pub voters: Vec<u64>,
    pub learners: Vec<u64>,
    #[serde(rename = "copies")]
    pub replicas: ReplicaStatus,
    /// `None` if the caller does not look for proxies.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub proxies: Option<Proxies>,
    /// The object store, if there is one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub object_store: Option<ObjectStoreStatus>,
    /// Number of images that the controllers keep cached: fetched before the first pull, and again if they are lost.
    pub desired_images: u64,
    /// Number of nodes that can still be lost before there is no quorum, or no replica of an image in use. It is 0 if
    /// there is a `shared_machine`.
    pub failure_tolerance: Option<u32>,
    /// A Kubernetes node that runs more cache nodes than can be lost.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub shared_machine: Option<SharedMachine>,
    /// The work that is under way after a resize, a failure or a move of the blobs.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub backlog: Option<Backlog>,
    pub nodes: Vec<MemberStatus>,
    pub fills: Vec<FillStatus>,
    /// Registries and repositories whose last request from a node failed, and why.
    pub sources: Vec<SourceTrouble>,
    /// Problems with the settings for source registries and the files that they name.
    pub warnings: Vec<String>,
    #[serde(skip)]
    pub environment: Environment,
    #[serde(skip)]
    pub lists_all_jobs: bool,
}

/// Sums of the replicas on all nodes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub struct ReplicaStatus {
    pub expected: u64,
    pub missing: u64,
    /// Total size of the missing replicas.
    pub missing_bytes: u64,
    /// Whether every node responded, has counted its replicas, and misses none.
    pub complete: bool,
}

/// The status of one node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct MemberStatus {
    pub name: String,
    /// Process id, if the node runs on this machine and this user may see it.
    pub pid: Option<u32>,
    pub state: MemberState,
    /// Why the node sent no status.
    pub error: Option<String>,
    /// The lost volume that keeps the node from starting, if the controllers have reported it to the other nodes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub lost_volume: Option<LostVolume>,
    /// Number of log entries that the node has not applied yet, compared to the longest log of any node.
    pub lag: Option<u64>,
    /// Whether the node, or its machine, may be stopped now, as in a drain.
    pub may_stop: MayStop,
    /// The node's own report.
    pub status: Option<NodeStatus>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum MemberState {
    Ok,
    /// The node serves, but reports problems.
    Degraded,
    /// The node responds, but not with its status.
    Failing,
    Unreachable,
}

/// A fill in progress and the node that fetches the blob.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct FillStatus {
    pub node: String,
    #[serde(flatten)]
    pub progress: FillProgress,
}

impl MemberStatus {
    /// Adds the node's lost volume if the node is down and `lost` lists it. On Kubernetes, nodes are named like their
    /// pods.
    fn with_volume(mut self, lost: &[LostVolume]) -> Self {
        let own = lost.iter().find(|volume| volume.pod == self.name);
        self.lost_volume = own.filter(|_| self.status.is_none()).cloned();
        self
    }
}

impl ClusterStatus {
    /// Whether the cache fails at its job: it records no new images, or no pull reaches it.
    pub fn is_down(&self) -> bool {
        !self.quorum || self.proxies.as_ref().is_some_and(Proxies::are_down)
    }

    /// Whether a cache node is not ok, or a proxy is not ready.
    pub fn is_degraded(&self) -> bool {
        let are_nodes_ok = self.nodes.iter().all(|node| node.state == MemberState::Ok);
        !are_nodes_ok || self.proxies.as_ref().and_then(Proxies::caveat).is_some()
    }

    /// Takes into account that cache nodes on the same machine are lost together. `machines` pairs each pod with its
    /// machine.
    pub fn check_machines(&mut self, machines: &[(String, String)], namespace: &str) {
        let pods = machines.iter().map(|(pod, machine)| (pod.as_str(), machine.as_str()));
        self.shared_machine = SharedMachine::find(pods, self.failure_tolerance.unwrap_or(0));
        if let Some(shared) = &self.shared_machine {
            self.failure_tolerance = Some(0);
            self.warnings.push(shared.advice(namespace));
            for node in self.nodes.iter_mut().filter(|node| shared.pods.contains(&node.name)) {
                node.may_stop = MayStop::on_shared_machine(shared);
            }
        }
    }
}

/// Merges the nodes' answers into one status. Pure.
pub fn merge(answers: Vec<Answer<NodeStatus>>) -> ClusterStatus {
    let statuses: Vec<&NodeStatus> = answers
        .iter()
        .filter_map(|answer| answer.result.as_ref().ok())
        .collect();
    let is_current = is_latest_epoch(&mut statuses.iter().map(|status| status.epoch));
    let current: Vec<&NodeStatus> = statuses
        .iter()
        .filter(|status| is_current(status.epoch))
        .copied()
        .collect();
    let newest = newest_view(&current);
    let leader = newest.and_then(|status| status.leader);
    let voters = newest.map_or_else(Vec::new, |status| status.voters.clone());
    let last_log_index = current.iter().map(|status| status.last_log_index).max().unwrap_or(0);
    let sources = source_failures(&answers);
    let lost_volumes: Vec<LostVolume> = statuses.iter().flat_map(|status| status.lost_volumes.clone()).collect();
    let down = answers.iter().enumerate().filter(|(_, answer)| answer.result.is_err());
    let about_down_nodes: Vec<String> = down.map(|(ordinal, _)| reason_about_peer(ordinal)).collect();
    let mut status = ClusterStatus {
        cluster_id: statuses.iter().find_map(|status| status.cluster_id.clone()),
        leader,
        term: newest.map(|status| status.term),
        quorum: has_quorum(&current, leader, &voters),
        learners: newest.map_or_else(Vec::new, |status| status.learners.clone()),
        voters,
        replicas: replicas(&statuses, answers.len()),
        object_store: object_store::merge(&statuses),
        desired_images: newest.map_or(0, |status| status.desired_images),
        failure_tolerance: newest.and_then(|status| failure_tolerance(status, &statuses, answers.len())),
        shared_machine: None,
        proxies: None,
        backlog: None,
        fills: fills(&answers),
        warnings: warnings(&statuses),
        environment: Environment::default(),
        lists_all_jobs: false,
        nodes: answers
            .into_iter()
            .map(|answer| member(answer, last_log_index, &about_down_nodes).with_volume(&lost_volumes))
            .collect(),
        sources,
    };
    let verdicts: Vec<MayStop> = status.nodes.iter().map(|node| MayStop::of(node, &status)).collect();
    for (node, verdict) in status.nodes.iter_mut().zip(verdicts) {
        node.may_stop = verdict;
    }
    status.backlog = Backlog::of(&status);
    status
}

/// Returns the most recent view: the newest term first, then a node that knows a leader, then the leader itself.
fn newest_view<'status>(statuses: &[&'status NodeStatus]) -> Option<&'status NodeStatus> {
    let rank = |status: &&&NodeStatus| (status.term, status.leader.is_some(), status.role == Role::Leader);
    statuses.iter().max_by_key(rank).copied()
}

fn has_quorum(statuses: &[&NodeStatus], leader: Option<u64>, voters: &[u64]) -> bool {
    let answers = |id: u64| statuses.iter().any(|status| status.node_id == Some(id));
    let n_answering = voters.iter().filter(|voter| answers(**voter)).count();
    leader.is_some_and(answers) && n_answering > voters.len() / 2
}

/// Returns how many nodes can still be lost. The nodes count only the replicas of desired images. If no image is
/// desired, as without Kubernetes, every image counts. Then the worst case is assumed: all nodes that lack replicas or
/// do not respond lack the same image.
fn failure_tolerance(newest: &NodeStatus, statuses: &[&NodeStatus], n_nodes: usize) -> Option<u32> {
    // A node notices only after some seconds that another node is down.
    let is_voter = |status: &&&NodeStatus| status.node_id.is_some_and(|id| newest.voters.contains(&id));
    let n_spare_voters = statuses
        .iter()
        .filter(is_voter)
        .count()
        .saturating_sub(newest.voters.len() / 2 + 1);
    let reported = newest
        .failure_tolerance?
        .min(u32::try_from(n_spare_voters).unwrap_or(u32::MAX));
    let Some(replicas) = newest.copies_per_blob.filter(|_| newest.desired_images == 0) else {
        return Some(reported);
    };
    let n_complete = statuses.iter().filter(|status| has_all_replicas(status)).count();
    let n_lacking = u32::try_from(n_nodes.saturating_sub(n_complete)).unwrap_or(u32::MAX);
    let fewest_replicas = replicas.saturating_sub(n_lacking);
    Some(reported.min(fewest_replicas.saturating_sub(1)))
}

fn has_all_replicas(status: &NodeStatus) -> bool {
    status.copies.missing == 0 && !status.is_counting
}

fn replicas(statuses: &[&NodeStatus], n_nodes: usize) -> ReplicaStatus {
    let sum = |of: fn(&CopyCount) -> u64| statuses.iter().map(|status| of(&status.copies)).sum();
    let missing = sum(|count| count.missing);
    ReplicaStatus {
        expected: sum(|count| count.expected),
        missing,
        missing_bytes: sum(|count| count.missing_bytes),
        complete: statuses.iter().all(|status| has_all_replicas(status)) && statuses.len() == n_nodes,
    }
}

fn fills(answers: &[Answer<NodeStatus>]) -> Vec<FillStatus> {
    let of_node = |answer: &Answer<NodeStatus>| {
        let fills = answer.result.as_ref().map_or(&[][..], |status| &status.fills);
        let fill = |progress: &FillProgress| FillStatus {
            node: answer.node.clone(),
            progress: progress.clone(),
        };
        fills.iter().map(fill).collect::<Vec<_>>()
    };
    answers.iter().flat_map(of_node).collect()
}

/// Returns the current problems with source registries. Each is listed once, with the time of its last failure, even if
/// several nodes report it.
pub fn source_failures(answers: &[Answer<NodeStatus>]) -> Vec<SourceTrouble> {
    let statuses = || answers.iter().filter_map(|answer| answer.result.as_ref().ok());
    let answered: Vec<&SourceAnswer> = statuses().flat_map(|status| &status.answered).collect();
    let reported = statuses().flat_map(|status| &status.sources);
    let mut all: Vec<SourceTrouble> = reported.filter_map(|failure| current(failure, &answered)).collect();
    // Puts entries that differ only in time next to each other, the latest first.
    all.sort_by(|one, other| {
        let key = |failure: &SourceTrouble| {
            (
                failure.registry.clone(),
                failure.repository.clone(),
                failure.cause.clone(),
            )
        };
        (key(one), one.failed_ms_ago).cmp(&(key(other), other.failed_ms_ago))
    });
    all.dedup_by(|later, first| {
        (&later.registry, &later.repository, &later.cause) == (&first.registry, &first.repository, &first.cause)
    });
    all
}

/// Returns the problem as it stands after the registry has `answered` other nodes. If it answered for other
/// repositories since the failure, the problem is limited to the repository of the failed request.
fn current(failure: &SourceTrouble, answered: &[&SourceAnswer]) -> Option<SourceTrouble> {
    let is_later = |answer: &&&SourceAnswer| {
        answer.registry == failure.registry && Some(answer.answered_ms_ago) < failure.failed_ms_ago
    };
    let mut later = answered.iter().filter(is_later).peekable();
    let concerned = failure.repository.as_ref().or(failure.asked_for.as_ref());
    match concerned {
        None => later.peek().is_none().then(|| failure.clone()),
        Some(_) if later.peek().is_none() => Some(failure.clone()),
        Some(repository) => later
            .all(|answer| answer.repository != *repository)
            .then(|| SourceTrouble {
                repository: Some(repository.clone()),
                ..failure.clone()
            }),
    }
}

fn warnings(statuses: &[&NodeStatus]) -> Vec<String> {
    let all: BTreeSet<&String> = statuses.iter().flat_map(|status| &status.warnings).collect();
    let only_copies = statuses.iter().find_map(|status| status.irreplaceable?.warning());
    all.into_iter().cloned().chain(only_copies.map(str::to_owned)).collect()
}

/// The reasons `about_down_nodes` do not make this node degraded: those nodes are listed with their own state.
fn member(answer: Answer<NodeStatus>, last_log_index: u64, about_down_nodes: &[String]) -> MemberStatus {
    let reachable = answer.is_reachable();
    let (status, error) = match answer.result {
        Ok(mut status) => {
            // The cluster's list of sources already takes the registries' answers into account, and lost volumes are
            // listed with the nodes that they belong to.
            status.answered.clear();
            status.lost_volumes.clear();
            // Nodes of earlier releases report themselves as degraded when a source registry is down.
            status.degraded.retain(|reason| source_of_reason(reason).is_none());
            (Some(status), None)
        }
        Err(error) => (None, Some(error.to_string())),
    };
    let state = match &status {
        Some(status) if status.degraded.iter().all(|reason| about_down_nodes.contains(reason)) => MemberState::Ok,
        Some(_) => MemberState::Degraded,
        None if reachable => MemberState::Failing,
        None => MemberState::Unreachable,
    };
    MemberStatus {
        name: answer.node,
        pid: None,
        state,
        error,
        lost_volume: None,
        may_stop: MayStop::default(),
        lag: status
            .as_ref()
            .map(|status| last_log_index.saturating_sub(status.applied_index)),
        status,
    }
}

#[cfg(test)]
mod tests;
