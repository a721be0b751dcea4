//! The command `recover`: reports why a cluster has no quorum, and recovers it without the disks that are lost.
//!
//! Each member decides from its own view (`raft/src/formation/recovery_request.rs`). This command asks all members, and
//! sends the recovery request to the member that can recover the cluster.

use std::collections::BTreeSet;
use std::fmt;
use std::time::Duration;

use daemon::tls::TlsError;
use futures::future::join_all;
use proto::v1::raft_client::RaftClient;
use proto::v1::recover_response::Verdict;
use proto::v1::{DiskState, RecoverRequest, RecoverResponse, RecoveryNode};
use raft::{BadAddress, Connect};
use tonic::{Code, Status};

use crate::config::Config;
use crate::node::tls::PeerConnect;

/// Timeout of the requests. A node first probes the other nodes, and may have to wait for some of them.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);

/// Why the command failed. Nothing has changed then, except perhaps after [`RecoverError::Unconfirmed`].
#[derive(Debug, thiserror::Error)]
pub enum RecoverError {
    /// The certificates are invalid.
    #[error("certificates of this node")]
    Tls(#[from] TlsError),
    /// The URL of a peer is invalid.
    #[error("configuration key peers")]
    Address(#[from] BadAddress),
    /// No node can recover the cluster now.
    #[error("no cache node can recover the cluster: {}", .0.join("; "))]
    NoSurvivor(Vec<String>),
    /// The first node would recover the cluster without the second node, although the second node is running.
    #[error("node {0} does not reach node {1}, which runs: try again, or repair the network between them")]
    Partition(String, String),
    /// The node did not confirm the recovery, but may still run it. Contains the node's name and the cause.
    #[error("node {0} did not confirm the recovery, but may still run it: check with kuik status ({1})")]
    Unconfirmed(String, String),
    /// The disks that were declared lost differ from the disks that are lost now.
    #[error("the disks of {} are lost, not those of {}: check them again", nodes(.found), nodes(.declared))]
    Changed {
        /// The nodes that were declared lost.
        declared: Vec<String>,
        /// The nodes that are lost or do not respond.
        found: Vec<String>,
    },
}

/// The result of the command, to be printed.
#[derive(Debug, PartialEq)]
pub enum Recovery {
    /// The cluster has a leader, or can elect one. Contains the reason.
    NotNeeded(String),
    /// The cluster can be recovered if an operator confirms which disks are lost.
    Possible(Plan),
    /// A node restarts and recovers the cluster.
    Begun(Plan),
}

/// The nodes of a cluster that has lost its quorum.
#[derive(Debug, PartialEq)]
pub struct Plan {
    /// The first node recovers the cluster.
    nodes: Vec<RecoveryNode>,
    /// Names of the nodes whose disks are lost, or which do not respond.
    lost: Vec<String>,
}

/// Asks all nodes about the quorum, as the node of `config`. If `lost` names exactly the nodes whose disks are lost,
/// makes the best remaining node recover the cluster.
///
/// # Errors
/// [`RecoverError`]. The cluster is then unchanged, except perhaps after [`RecoverError::Unconfirmed`].
pub async fn recover(config: &Config, lost: Option<&[String]>) -> Result<Recovery, RecoverError> {
    let connect = PeerConnect::load(config.tls.clone())?;
    let requests = config.grpc_addresses().into_iter().map(async |address| {
        let answer = ask(&connect, address, RecoverRequest::default()).await;
        answer.map(|answer| (address, answer))
    });
    let answers: Vec<_> = join_all(requests).await.into_iter().collect::<Result<_, _>>()?;
    let (survivor, plan) = match choose(answers)? {
        Choice::NotNeeded(reason) => return Ok(Recovery::NotNeeded(reason)),
        Choice::Survivor(address, plan) => (address, plan),
    };
    let Some(declared) = lost else {
        return Ok(Recovery::Possible(plan));
    };
    check_declared(declared, &plan.lost)?;
    let order = RecoverRequest {
        apply: true,
        lost: plan.lost.clone(),
    };
    let reply = ask(&connect, survivor, order).await?;
    conclude(survivor, plan, reply.map(|answer| answer.verdict))
}

/// Returns the result of the command, given the reply of the node at `survivor` to the recovery request.
fn conclude(survivor: &str, plan: Plan, reply: Result<Option<Verdict>, Status>) -> Result<Recovery, RecoverError> {
    match reply {
        Ok(Some(Verdict::Begun(_))) => Ok(Recovery::Begun(plan)),
        Ok(Some(Verdict::Possible(now))) => Err(RecoverError::Changed {
            declared: plan.lost,
            found: now.nodes,
        }),
        Ok(Some(Verdict::NotNeeded(reason))) => Ok(Recovery::NotNeeded(reason)),
        Ok(Some(Verdict::Refused(reason))) => Err(RecoverError::NoSurvivor(vec![reason])),
        Ok(None) => Err(RecoverError::NoSurvivor(vec![format!(
            "{survivor} runs another version"
        )])),
        Err(status) if is_from_node(&status) => Err(RecoverError::NoSurvivor(vec![refusal(survivor, &status)])),
        Err(status) => Err(RecoverError::Unconfirmed(
            plan.survivor().to_owned(),
            status.message().to_owned(),
        )),
    }
}

/// Sends a request to one node.
async fn ask(
    connect: &PeerConnect,
    address: &str,
    request: RecoverRequest,
) -> Result<Result<RecoverResponse, Status>, BadAddress> {
    let mut client = RaftClient::new(connect.channel(address)?);
    let answer = tokio::time::timeout(REQUEST_TIMEOUT, client.recover(request)).await;
    let answer = answer.unwrap_or_else(|_| Err(Status::deadline_exceeded("no response in time")));
    Ok(answer.map(tonic::Response::into_inner))
}

fn refusal(address: &str, status: &Status) -> String {
    match status.code() {
        Code::Unimplemented => format!("{address} runs another version"),
        _ => format!("{address}: {}", status.message()),
    }
}

/// Whether a node itself refused the request, because it runs an earlier release or is busy with another request. Any
/// other status code may also mean a broken connection.
fn is_from_node(status: &Status) -> bool {
    matches!(status.code(), Code::Unimplemented | Code::ResourceExhausted)
}

#[derive(Debug, PartialEq)]
enum Choice<'a> {
    NotNeeded(String),
    /// The address of the node that can recover the cluster.
    Survivor(&'a str, Plan),
}

/// Finds the node that can recover the cluster, given the answer from each address.
fn choose<'a>(
    answers: impl IntoIterator<Item = (&'a str, Result<RecoverResponse, Status>)>,
) -> Result<Choice<'a>, RecoverError> {
    let (mut running, mut survivors, mut refusals) = (BTreeSet::new(), Vec::new(), Vec::new());
    for (address, answer) in answers {
        let RecoverResponse { nodes, verdict } = match answer {
            Ok(answer) => answer,
            Err(status) => {
                if is_from_node(&status) {
                    running.insert(address);
                }
                refusals.push(refusal(address, &status));
                continue;
            }
        };
        running.insert(address);
        match verdict {
            Some(Verdict::NotNeeded(reason)) => return Ok(Choice::NotNeeded(reason)),
            Some(Verdict::Possible(lost)) => survivors.push((
                address,
                Plan {
                    nodes,
                    lost: lost.nodes,
                },
            )),
            Some(Verdict::Refused(reason)) => refusals.push(format!("{address}: {reason}")),
            Some(Verdict::Begun(_)) | None => {}
        }
    }
    let Some((address, plan)) = survivors.pop() else {
        return Err(RecoverError::NoSurvivor(refusals));
    };
    if let Some(node) = plan.silent().find(|node| running.contains(node.address.as_str())) {
        return Err(RecoverError::Partition(plan.survivor().to_owned(), node.name.clone()));
    }
    Ok(Choice::Survivor(address, plan))
}

/// Checks that the operator has declared exactly the lost disks.
fn check_declared(declared: &[String], found: &[String]) -> Result<(), RecoverError> {
    let set = |names: &[String]| names.iter().cloned().collect::<BTreeSet<_>>();
    if set(declared) == set(found) {
        return Ok(());
    }
    Err(RecoverError::Changed {
        declared: declared.to_vec(),
        found: found.to_vec(),
    })
}

impl Plan {
    fn survivor(&self) -> &str {
        self.nodes.first().map_or("unknown", |node| &node.name)
    }

    /// The nodes that do not respond. Their disks may still exist.
    fn silent(&self) -> impl Iterator<Item = &RecoveryNode> {
        self.nodes.iter().filter(|node| node.disk() == DiskState::Unknown)
    }
}

impl fmt::Display for Recovery {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NotNeeded(reason) => writeln!(f, "no recovery needed: {reason}"),
            Self::Possible(plan) => plan.fmt(f),
            Self::Begun(plan) => writeln!(
                f,
                "node {} restarts and recovers the cluster; the other nodes join it within a minute",
                plan.survivor()
            ),
        }
    }
}

impl fmt::Display for Plan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for node in &self.nodes {
            let vote = if node.votes { "voter" } else { "no vote" };
            let disk = match node.disk() {
                DiskState::Present if node.last_log.is_none() => "has an empty disk",
                DiskState::Present => "has its disk",
                DiskState::Replaced => "lost its disk, runs with a new disk",
                DiskState::Unknown | DiskState::Unspecified => "does not respond",
            };
            let log = node.last_log.as_ref();
            let log = log.map(|last| format!(", log ends with entry {} of term {}", last.index, last.term));
            writeln!(f, "node {}  {vote}, {disk}{}", node.name, log.unwrap_or_default())?;
        }
        let (survivor, lost) = (self.survivor(), nodes(&self.lost));
        writeln!(
            f,
            "\nThe cluster has no quorum. Node {survivor} can recover it without the disks of {lost}."
        )?;
        writeln!(
            f,
            "Images that only those nodes recorded are then forgotten, and blobs that only they stored are fetched again."
        )?;
        let silent: Vec<String> = self.silent().map(|node| node.name.clone()).collect();
        if silent.is_empty() {
            writeln!(
                f,
                "The cluster recovers automatically after five minutes, in which a lost disk may return."
            )?
        } else {
            writeln!(
                f,
                "If a disk of {} still exists, start its node or repair its network instead: what it recorded alone would be lost.",
                nodes(&silent)
            )?
        }
        writeln!(
            f,
            "To recover the cluster now, run this command with: --apply --lost {}",
            self.lost.join(",")
        )
    }
}

/// Formats node names as `node 1` or `nodes 1 and 2`.
fn nodes(names: &[String]) -> String {
    match names {
        [] => "no node".to_owned(),
        [name] => format!("node {name}"),
        [others @ .., last] => format!("nodes {} and {last}", others.join(", ")),
    }
}

#[cfg(test)]
mod tests {
    use proto::v1::{LogId, LostDisks};

    use super::*;

    fn answer(verdict: Verdict) -> Result<RecoverResponse, Status> {
        let node = |name: &str, disk: DiskState, last_log| RecoveryNode {
            name: name.to_owned(),
            address: format!("n{name}"),
            votes: true,
            disk: disk.into(),
            last_log,
        };
        let last_log = Some(LogId { term: 3, index: 90 });
        Ok(RecoverResponse {
            nodes: vec![
                node("0", DiskState::Present, last_log),
                node("1", DiskState::Replaced, None),
                node("2", DiskState::Unknown, None),
                node("3", DiskState::Present, None),
            ],
            verdict: Some(verdict),
        })
    }

    fn possible() -> Result<RecoverResponse, Status> {
        let nodes = vec!["1".to_owned(), "2".to_owned()];
        answer(Verdict::Possible(LostDisks { nodes }))
    }

    fn joining() -> Result<RecoverResponse, Status> {
        Err(Status::unavailable("not a member"))
    }

    #[test]
    fn cluster_with_a_leader_needs_no_recovery() {
        let led = answer(Verdict::NotNeeded("n1 leads".to_owned()));
        let choice = choose([("n0", possible()), ("n1", led), ("n2", joining())]).unwrap();
        assert_eq!(choice, Choice::NotNeeded("n1 leads".to_owned()));
    }

    #[test]
    fn plan_names_the_lost_disks_and_the_way_on() {
        let Choice::Survivor("n0", plan) = choose([("n0", possible()), ("n1", joining())]).unwrap() else {
            panic!("n0 has the only disk");
        };
        let text = plan.to_string();
        for part in [
            "node 0  voter, has its disk, log ends with entry 90 of term 3",
            "node 1  voter, lost its disk",
            "node 2  voter, does not respond",
            "node 3  voter, has an empty disk",
            "Node 0 can recover it without the disks of nodes 1 and 2",
            "If a disk of node 2 still exists, start its node or repair its network instead",
            "--apply --lost 1,2",
        ] {
            assert!(text.contains(part), "{text}");
        }
    }

    #[test]
    fn node_that_runs_is_not_left_behind_in_a_broken_network() {
        let refused = answer(Verdict::Refused("its log is shorter".to_owned()));
        let earlier_release = Err(Status::unimplemented(""));
        for other in [possible(), refused, earlier_release] {
            let error = choose([("n0", possible()), ("n2", other)]).unwrap_err().to_string();
            assert!(error.starts_with("node 0 does not reach node 2"), "{error}");
        }
    }

    #[test]
    fn error_says_why_no_node_can_recover() {
        let refused = answer(Verdict::Refused("the disk is full".to_owned()));
        let error = choose([("n0", refused), ("n1", joining())]).unwrap_err().to_string();
        assert!(error.ends_with("n0: the disk is full; n1: not a member"), "{error}");
    }

    #[test]
    fn order_without_a_reply_may_have_been_carried_out() {
        let order = |status| {
            let Choice::Survivor(survivor, plan) = choose([("n0", possible())]).unwrap() else {
                panic!("n0 has the only disk");
            };
            conclude(survivor, plan, Err(status)).unwrap_err().to_string()
        };
        let error = order(Status::deadline_exceeded("no response in time"));
        assert!(error.starts_with("node 0 did not confirm"), "{error}");
        assert!(error.contains("check with kuik status"), "{error}");
        let error = order(Status::resource_exhausted("busy"));
        assert_eq!(error, "no cache node can recover the cluster: n0: busy");
    }

    #[test]
    fn only_the_disks_of_the_present_plan_can_be_declared_lost() {
        let names = |text: &str| text.split(',').map(str::to_owned).collect::<Vec<_>>();
        check_declared(&names("2,1"), &names("1,2")).unwrap();
        for declared in ["1", "1,2,3", "0,1"] {
            check_declared(&names(declared), &names("1,2")).unwrap_err();
        }
    }
}
