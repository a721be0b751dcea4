//! `kuik status`: members, leader, lag, replicas and running fills, merged from the reports of all reachable nodes.

mod jobs;
mod object_store;
mod view;

use std::collections::BTreeSet;

use clap::Args;
use daemon::runtime::Failure;
use daemon::shutdown::Ended;
use proto::object_store::ObjectStoreStatus;
use proto::report::{
    CopyCount, FillProgress, LostVolume, NodeStatus, Role, SourceAnswer, SourceTrouble, source_of_reason,
};
use proto::shared_machine::SharedMachine;
use serde::Serialize;

use crate::args::QueryArguments;
use crate::local::cluster::Cluster;
use crate::local::port_owner::PortOwner;
use crate::output::text::Environment;
use crate::target::query::{self, Answer, RunningCluster};

/// The arguments of `kuik status`.
#[derive(Debug, Args)]
pub(crate) struct StatusArguments {
    #[command(flatten)]
    query: QueryArguments,
    /// List all background jobs of the cache nodes, not only the failing jobs
    #[arg(long)]
    jobs: bool,
}

/// The merged status of the cluster. The JSON output has the same fields, which must stay stable.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(crate) struct ClusterStatus {
    pub(crate) cluster_id: Option<String>,
    /// Node id of the leader, if a reachable node is or follows one in the newest term.
    pub(crate) leader: Option<u64>,
    pub(crate) term: Option<u64>,
    /// Whether the leader and a majority of the voters respond, so that new metadata can be written.
    pub(crate) quorum: bool,
    pub(crate) voters: Vec<u64>,
    pub(crate) learners: Vec<u64>,
    #[serde(rename = "copies")]
    pub(crate) replicas: ReplicaStatus,
    /// The object store, if there is one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) object_store: Option<ObjectStoreStatus>,
    /// Number of images that the controllers keep cached: fetched before the first pull, and again if they are lost.
    pub(crate) desired_images: u64,
    /// Number of nodes that can still be lost before there is no quorum, or no replica of an image in use. It is 0 if
    /// there is a `shared_machine`.
    pub(crate) failure_tolerance: Option<u32>,
    /// A Kubernetes node that runs more cache nodes than can be lost.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) shared_machine: Option<SharedMachine>,
    pub(crate) nodes: Vec<MemberStatus>,
    pub(crate) fills: Vec<FillStatus>,
    /// Registries and repositories whose last request from a node failed, and why.
    pub(crate) sources: Vec<SourceTrouble>,
    /// Problems with the settings for source registries and the files that they name.
    pub(crate) warnings: Vec<String>,
    #[serde(skip)]
    pub(crate) environment: Environment,
    #[serde(skip)]
    pub(crate) lists_all_jobs: bool,
}

/// Sums of the replicas on all nodes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub(crate) struct ReplicaStatus {
    pub(crate) expected: u64,
    pub(crate) missing: u64,
    /// Total size of the missing replicas.
    pub(crate) missing_bytes: u64,
    /// Whether every node responded, has counted its replicas, and misses none.
    pub(crate) complete: bool,
}

/// The status of one node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(crate) struct MemberStatus {
    pub(crate) name: String,
    /// Process id, if the node runs on this machine and this user may see it.
    pub(crate) pid: Option<u32>,
    pub(crate) state: MemberState,
    /// Why the node sent no status.
    pub(crate) error: Option<String>,
    /// The lost volume that keeps the node from starting, if the controllers have reported it to the other nodes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) lost_volume: Option<LostVolume>,
    /// Number of log entries that the node has not applied yet, compared to the longest log of any node.
    pub(crate) lag: Option<u64>,
    /// The node's own report.
    pub(crate) status: Option<NodeStatus>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum MemberState {
    Ok,
    /// The node serves, but reports problems.
    Degraded,
    /// The node responds, but not with its status.
    Failing,
    Unreachable,
}

/// A fill in progress and the node that fetches the blob.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(crate) struct FillStatus {
    pub(crate) node: String,
    #[serde(flatten)]
    pub(crate) progress: FillProgress,
}

pub(crate) async fn run(arguments: StatusArguments) -> Result<Ended, Failure> {
    let (arguments, lists_all_jobs) = (arguments.query, arguments.jobs);
    let cluster = RunningCluster::find(&arguments.cluster)
        .await
        .map_err(Failure::failed)?;
    let mut status = merge(cluster.ask("/status").await.map_err(Failure::failed)?);
    status.environment = cluster.environment();
    status.lists_all_jobs = lists_all_jobs;
    if let Some(cluster) = cluster.local() {
        status.find_processes(cluster);
    }
    if let Some(installation) = cluster.installation() {
        match installation.machines(&arguments.cluster).await {
            Some(machines) => status.check_machines(&machines, &installation.namespace),
            None => status
                .warnings
                .push("cache nodes may share a machine: kubectl get pods failed".to_owned()),
        }
    }
    let restores = cluster.prepared_restores();
    // A running node reports its own prepared restore, so remove the duplicate.
    status.warnings.retain(|warning| !restores.contains(warning));
    status.warnings.extend(restores.into_iter().chain(cluster.warning()));
    query::print(&status, arguments.output)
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
    /// Takes into account that cache nodes on the same machine are lost together. `machines` pairs each pod with its
    /// machine.
    fn check_machines(&mut self, machines: &[(String, String)], namespace: &str) {
        let pods = machines.iter().map(|(pod, machine)| (pod.as_str(), machine.as_str()));
        self.shared_machine = SharedMachine::find(pods, self.failure_tolerance.unwrap_or(0));
        if let Some(shared) = &self.shared_machine {
            self.failure_tolerance = Some(0);
            self.warnings.push(shared.advice(namespace));
        }
    }

    /// Adds the process ids, which the nodes do not report. Both lists are in the order of ordinals.
    fn find_processes(&mut self, cluster: &Cluster) {
        for (member, node) in self.nodes.iter_mut().zip(&cluster.nodes) {
            member.pid = PortOwner::of(node.listen.admin.port()).child_pid();
        }
    }
}

/// Merges the nodes' answers into one status. Pure.
pub(crate) fn merge(answers: Vec<Answer<NodeStatus>>) -> ClusterStatus {
    let statuses: Vec<&NodeStatus> = answers
        .iter()
        .filter_map(|answer| answer.result.as_ref().ok())
        .collect();
    let newest = newest_view(&statuses);
    let leader = newest.and_then(|status| status.leader);
    let voters = newest.map_or_else(Vec::new, |status| status.voters.clone());
    let last_log_index = statuses.iter().map(|status| status.last_log_index).max().unwrap_or(0);
    let sources = source_failures(&answers);
    let lost_volumes: Vec<LostVolume> = statuses.iter().flat_map(|status| status.lost_volumes.clone()).collect();
    ClusterStatus {
        cluster_id: statuses.iter().find_map(|status| status.cluster_id.clone()),
        leader,
        term: newest.map(|status| status.term),
        quorum: has_quorum(&statuses, leader, &voters),
        learners: newest.map_or_else(Vec::new, |status| status.learners.clone()),
        voters,
        replicas: replicas(&statuses, answers.len()),
        object_store: object_store::merge(&statuses),
        desired_images: newest.map_or(0, |status| status.desired_images),
        failure_tolerance: newest.and_then(|status| failure_tolerance(status, &statuses, answers.len())),
        shared_machine: None,
        fills: fills(&answers),
        warnings: warnings(&statuses),
        environment: Environment::default(),
        lists_all_jobs: false,
        nodes: answers
            .into_iter()
            .map(|answer| member(answer, last_log_index).with_volume(&lost_volumes))
            .collect(),
        sources,
    }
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
    let reported = newest.failure_tolerance?;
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
pub(crate) fn source_failures(answers: &[Answer<NodeStatus>]) -> Vec<SourceTrouble> {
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
    all.into_iter().cloned().collect()
}

fn member(answer: Answer<NodeStatus>, last_log_index: u64) -> MemberStatus {
    let reachable = answer.is_reachable();
    let (status, error) = match answer.result {
        Ok(mut status) => {
            // The cluster's list of sources already takes the registries' answers into account, and lost volumes are listed
            // with the nodes that they belong to.
            status.answered.clear();
            status.lost_volumes.clear();
            // Nodes of earlier releases report themselves as degraded when a source registry is down.
            status.degraded.retain(|reason| source_of_reason(reason).is_none());
            (Some(status), None)
        }
        Err(error) => (None, Some(error.to_string())),
    };
    let state = match &status {
        Some(status) if status.degraded.is_empty() => MemberState::Ok,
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
        lag: status
            .as_ref()
            .map(|status| last_log_index.saturating_sub(status.applied_index)),
        status,
    }
}

#[cfg(test)]
pub(crate) mod tests;
