//! Waits until a cluster that was just started can serve pulls, and prints what is not ready yet.

use std::fmt;
use std::net::SocketAddr;
use std::time::Duration;

use futures::future::join_all;
use proto::reason::Reason;
use proto::report::NodeStatus;
use reports::client::{RequestError, ask, readiness};
use reports::text::{RECOVER_ADVICE, size};
use tokio::time::Instant;

use crate::local::cluster::{Cluster, ClusterError, node_name};
use crate::local::data_dir::DataDir;
use crate::local::ready_file::Members;
use crate::local::supervisor::{ChildState, Supervised};
use crate::output::console::Console;

/// Timeout for a new cluster to form. Opening the databases after a crash and electing a leader take only seconds.
const FORMING_TIMEOUT: Duration = Duration::from_secs(120);
/// Timeout for a cluster that has formed before. If most of its nodes have lost their disks, the remaining nodes wait
/// five minutes before they recover the cluster.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(480);
/// How long to wait for all nodes. After this the proxy and a quorum are enough, since pulls work with them.
const ALL_NODES_TIMEOUT: Duration = Duration::from_secs(30);
/// How long to wait for all nodes before some are decommissioned. After a crash, a node with much data takes minutes to
/// start, and a recovery takes more than five minutes.
const DECOMMISSION_NODES_TIMEOUT: Duration = Duration::from_secs(420);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// After this a note says what is missing, also without a terminal.
const HINT_AFTER: Duration = Duration::from_secs(15);

/// Why the cluster does not come up.
#[derive(Debug, thiserror::Error)]
pub(crate) enum FormationError {
    #[error("{name} did not start: {reason}; see its log {log}")]
    ChildLost { name: String, reason: String, log: String },
    #[error(
        "no {lacking} after {after:?}: {missing}; see the logs in {logs}, then start kuik up again: no data is lost"
    )]
    Timeout {
        lacking: Lacking,
        after: Duration,
        missing: String,
        logs: String,
    },
    #[error(transparent)]
    Cluster(#[from] ClusterError),
}

/// The part of a cluster that is not ready.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Lacking {
    Quorum,
    Proxy,
    /// Some nodes, which pulls do not need.
    Nodes,
}

impl fmt::Display for Lacking {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Quorum => "quorum",
            Self::Proxy => "proxy",
            Self::Nodes => "complete cluster",
        })
    }
}

/// A cache node or the proxy, and its admin port.
struct Part<'children> {
    child: &'children Supervised,
    admin: SocketAddr,
}

/// A cluster that serves pulls.
pub(crate) struct FormedCluster {
    pub(crate) members: Members,
    /// Parts that are not ready, with the reason; pulls work without them.
    pub(crate) missing: Vec<String>,
    /// Whether the cluster has blobs in an object store that its nodes are not configured with.
    pub(crate) lacks_object_store: bool,
}

/// Waits until the proxy and every node are ready, except nodes that ended and are not restarted. After half a minute
/// the proxy and a quorum are enough.
///
/// Cancel safe.
pub(crate) async fn wait(
    cluster: &Cluster,
    data: &DataDir,
    children: &Children,
    console: &Console,
) -> Result<FormedCluster, FormationError> {
    wait_for_all(ALL_NODES_TIMEOUT, cluster, data, children, console).await
}

/// Does the same as [`wait`], but waits longer for all nodes, because the remaining nodes need the replicas of the
/// nodes that are decommissioned.
pub(crate) async fn wait_before_decommission(
    cluster: &Cluster,
    data: &DataDir,
    children: &Children,
    console: &Console,
) -> Result<FormedCluster, FormationError> {
    wait_for_all(DECOMMISSION_NODES_TIMEOUT, cluster, data, children, console).await
}

async fn wait_for_all(
    all_nodes_timeout: Duration,
    cluster: &Cluster,
    data: &DataDir,
    children: &Children,
    console: &Console,
) -> Result<FormedCluster, FormationError> {
    let started = Instant::now();
    let after = match cluster.cluster_id {
        Some(_) => RECOVERY_TIMEOUT,
        None => FORMING_TIMEOUT,
    };
    let mut hinted = false;
    loop {
        let state = observe(cluster, children).await;
        state.check_members(cluster, data)?;
        if let Some(lost) = children.lost() {
            return Err(lost);
        }
        let waited = started.elapsed();
        let n_required = if waited >= all_nodes_timeout {
            0
        } else {
            children.nodes.iter().filter(|node| !node.has_ended()).count()
        };
        if let Some(formed) = state.formed(n_required) {
            return Ok(formed);
        }
        let (lacking, mut missing) = (state.lacking(), state.missing().join("; "));
        if lacking == Lacking::Quorum && cluster.cluster_id.is_some() {
            missing += &format!(
                "; {RECOVER_ADVICE} --data {} while kuik up waits",
                data.root().display()
            );
        }
        let has_new_disk = Reason::NewDisk.is_in(&missing);
        let missing = Reason::NewDisk.remove_from(&missing);
        // A node that copies blobs to a new disk makes progress, and is ready after half an hour at most.
        if waited >= after && !has_new_disk {
            let logs = data.root().join("log").display().to_string();
            return Err(FormationError::Timeout {
                lacking,
                after,
                missing,
                logs,
            });
        }
        if waited >= HINT_AFTER && !hinted {
            hinted = true;
            console.note(&format!("no {lacking} yet, still waiting: {missing}"));
        }
        let bytes_left = if has_new_disk { missing_bytes(cluster).await } else { 0 };
        match bytes_left {
            0 => console.awaiting(&format!("waiting for {missing}")),
            left => console.counting_down("filling new disks", left, &format!("{} left", size(left))),
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Returns the size of the replicas that the nodes lack.
async fn missing_bytes(cluster: &Cluster) -> u64 {
    let statuses = join_all(
        cluster
            .nodes
            .iter()
            .map(|node| ask::<NodeStatus>(node.listen.admin, "/status")),
    )
    .await;
    statuses
        .iter()
        .flatten()
        .map(|status| status.copies.missing_bytes)
        .sum()
}

/// The supervised parts of a cluster, nodes in the order of ordinals.
pub(crate) struct Children {
    pub(crate) nodes: Vec<Supervised>,
    pub(crate) proxy: Supervised,
}

impl Children {
    /// Returns an error if pulls cannot work, because the proxy or too many nodes ended and are not restarted.
    fn lost(&self) -> Option<FormationError> {
        let ended: Vec<_> = self.nodes.iter().filter(|node| node.has_ended()).collect();
        let n_spare = self.nodes.len() - majority(self.nodes.len());
        let node = ended.get(n_spare).copied();
        let lost = node.or(self.proxy.has_ended().then_some(&self.proxy))?;
        let ChildState::Ended { reason } = lost.state() else {
            return None;
        };
        Some(FormationError::ChildLost {
            name: lost.name.clone(),
            reason,
            log: lost.log.display().to_string(),
        })
    }
}

fn majority(n_nodes: usize) -> usize {
    n_nodes / 2 + 1
}

/// The state of all parts at one check.
#[derive(Debug)]
struct Observation {
    proxy: Result<(), String>,
    nodes: Vec<Result<NodeStatus, String>>,
}

async fn observe(cluster: &Cluster, children: &Children) -> Observation {
    let parts = cluster.nodes.iter().zip(&children.nodes).map(|(node, child)| Part {
        child,
        admin: node.listen.admin,
    });
    let proxy = Part {
        child: &children.proxy,
        admin: cluster.proxy.admin,
    };
    let (proxy, nodes) = tokio::join!(proxy.ready(), join_all(parts.map(Part::status)));
    Observation { proxy, nodes }
}

impl Part<'_> {
    async fn status(self) -> Result<NodeStatus, String> {
        self.ready().await?;
        let status: Result<NodeStatus, RequestError> = ask(self.admin, "/status").await;
        status.map_err(|error| format!("{}: {error}", self.child.name))
    }

    async fn ready(&self) -> Result<(), String> {
        let name = &self.child.name;
        match self.child.state() {
            ChildState::Restarting { reason } | ChildState::Ended { reason } => Err(format!("{name}: {reason}")),
            ChildState::Starting => Err(format!("{name}: starting")),
            ChildState::Decommissioned => Err(format!("{name}: stopped")),
            ChildState::Running { .. } => readiness(self.admin).await.map_err(|error| match error {
                RequestError::Unreachable(_) => format!("{name}: starting"),
                RequestError::Refused(_) | RequestError::NotFound => format!("{name}: {error}"),
            }),
        }
    }
}

impl Observation {
    fn check_members(&self, cluster: &Cluster, data: &DataDir) -> Result<(), ClusterError> {
        let statuses = self.nodes.iter().flatten();
        let mut members = statuses.filter_map(|status| Some((status.ordinal, status.cluster_id.as_ref()?)));
        members.try_for_each(|(ordinal, id)| cluster.check_member(data, &node_name(ordinal), id))
    }

    fn missing(&self) -> Vec<String> {
        let nodes = self.nodes.iter().filter_map(|node| node.as_ref().err());
        nodes.chain(self.proxy.as_ref().err()).cloned().collect()
    }

    fn n_ready(&self) -> usize {
        let ready = self.nodes.iter().flatten();
        ready.filter(|status| status.node_id.is_some()).count()
    }

    /// Whether most nodes are ready, or one ready node reports a quorum. A growing cluster has a quorum without its new
    /// nodes.
    fn has_quorum(&self) -> bool {
        let mut ready = self.nodes.iter().flatten();
        self.n_ready() >= majority(self.nodes.len())
            || ready.any(|status| status.node_id.is_some() && status.has_quorum())
    }

    fn lacking(&self) -> Lacking {
        if !self.has_quorum() {
            Lacking::Quorum
        } else if self.proxy.is_err() {
            Lacking::Proxy
        } else {
            Lacking::Nodes
        }
    }

    /// Returns the cluster if it is up: the proxy, a quorum, and at least `n_required` nodes.
    fn formed(&self, n_required: usize) -> Option<FormedCluster> {
        if self.proxy.is_err() || !self.has_quorum() || self.n_ready() < n_required {
            return None;
        }
        let cluster_id = self
            .nodes
            .iter()
            .flatten()
            .find_map(|status| status.cluster_id.clone())?;
        let id = |node: &Result<NodeStatus, String>| node.as_ref().ok().and_then(|status| status.node_id);
        let node_ids = self.nodes.iter().map(id).collect();
        let mut stores = self.nodes.iter().flatten().flat_map(|status| &status.object_store);
        Some(FormedCluster {
            lacks_object_store: stores.any(|store| store.url.is_none()),
            members: Members { cluster_id, node_ids },
            missing: self.missing(),
        })
    }
}

#[cfg(test)]
mod tests {
    use proto::report::NO_QUORUM;
    use testkit::node_status;

    use super::*;
    use crate::local::cluster::tests::cluster_of;

    fn ready(ordinal: u32) -> Result<NodeStatus, String> {
        Ok(node_status(ordinal))
    }

    fn without_quorum(ordinal: u32) -> Result<NodeStatus, String> {
        let degraded = vec![NO_QUORUM.to_owned()];
        Ok(NodeStatus {
            degraded,
            ..node_status(ordinal)
        })
    }

    fn unready() -> Result<NodeStatus, String> {
        Err("node-2: raft: no leader yet".to_owned())
    }

    #[test]
    fn formed_when_every_part_is_ready() {
        let nodes = vec![ready(0), ready(1), ready(2)];
        let formed = Observation { proxy: Ok(()), nodes }.formed(3).unwrap();
        assert_eq!(formed.members.node_ids, [Some(1), Some(2), Some(3)]);
        assert!(formed.missing.is_empty());
    }

    #[test]
    fn quorum_is_enough_only_after_the_timeout() {
        let state = Observation {
            proxy: Ok(()),
            nodes: vec![ready(0), ready(1), unready()],
        };
        assert!(state.formed(3).is_none());
        let formed = state.formed(0).unwrap();
        assert_eq!(formed.members.node_ids, [Some(1), Some(2), None]);
        assert_eq!(formed.missing, ["node-2: raft: no leader yet"]);
        let minority = Observation {
            proxy: Ok(()),
            nodes: vec![without_quorum(0), unready(), unready()],
        };
        assert!(minority.formed(0).is_none());
    }

    #[test]
    fn cluster_that_grows_is_up_before_its_new_nodes() {
        let state = Observation {
            proxy: Ok(()),
            nodes: vec![ready(0), unready(), unready()],
        };
        assert!(state.formed(3).is_none());
        assert_eq!(state.formed(0).unwrap().members.node_ids, [Some(1), None, None]);
    }

    #[test]
    fn cluster_without_the_proxy_is_not_up() {
        let state = Observation {
            proxy: Err("proxy: starting".to_owned()),
            nodes: vec![ready(0)],
        };
        assert!(state.formed(0).is_none());
        assert_eq!(state.missing(), ["proxy: starting"]);
    }

    #[test]
    fn node_that_has_not_joined_is_not_ready() {
        let mut joining = node_status(0);
        joining.node_id = None;
        let nodes = vec![Ok(joining)];
        assert!(Observation { proxy: Ok(()), nodes }.formed(1).is_none());
    }

    fn children(nodes: [bool; 3], proxy: bool) -> Children {
        let child = |name: String, is_alive: bool| {
            let reason = "bad start".to_owned();
            let state = if is_alive {
                ChildState::Starting
            } else {
                ChildState::Ended { reason }
            };
            Supervised::in_state(name, state)
        };
        let nodes = (0..).zip(nodes).map(|(n, is_alive)| child(node_name(n), is_alive));
        Children {
            nodes: nodes.collect(),
            proxy: child("proxy".to_owned(), proxy),
        }
    }

    #[test]
    fn only_processes_that_pulls_need_fail_the_start() {
        for (nodes, proxy, lost) in [
            ([true, true, true], true, None),
            ([true, false, true], true, None),
            ([false, false, true], true, Some("node-1 did not start: bad start")),
            ([true, true, true], false, Some("proxy did not start: bad start")),
        ] {
            let error = children(nodes, proxy).lost().map(|error| error.to_string());
            assert_eq!(error.is_some(), lost.is_some(), "{error:?}");
            assert!(error.unwrap_or_default().starts_with(lost.unwrap_or_default()));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn timeout_error_names_the_missing_part_and_the_logs() {
        let data = DataDir::find(Some("/d".into())).unwrap();
        let waited = wait(&cluster_of(3), &data, &children([true; 3], true), &Console::new()).await;
        let expected = "no quorum after 120s: node-0: starting; node-1: starting; node-2: starting; proxy: starting; \
                        see the logs in /d/log, then start kuik up again: no data is lost";
        assert_eq!(waited.err().unwrap().to_string(), expected);
    }

    #[tokio::test(start_paused = true)]
    async fn cluster_that_has_lost_its_quorum_is_told_of_recover() {
        let data = DataDir::find(Some("/d".into())).unwrap();
        let mut cluster = cluster_of(3);
        cluster.cluster_id = Some("c1".to_owned());
        let waited = wait(&cluster, &data, &children([true; 3], true), &Console::new()).await;
        let error = waited.err().unwrap().to_string();
        assert!(error.contains("run kuik recover --data /d"), "{error}");
    }

    #[test]
    fn missing_part_is_named() {
        let quorum = || vec![ready(0), ready(1), unready()];
        let late = || Err("proxy: starting".to_owned());
        for (proxy, nodes, expected) in [
            (late(), vec![without_quorum(0), unready(), unready()], "quorum"),
            (late(), quorum(), "proxy"),
            (Ok(()), quorum(), "complete cluster"),
        ] {
            assert_eq!(Observation { proxy, nodes }.lacking().to_string(), expected);
        }
    }
}
