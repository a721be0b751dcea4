//! Begins the next epoch of a cluster that has permanently lost its quorum, as an earlier process of this node planned.

use std::io;
use std::time::Duration;

use daemon::kill_point;
use meta::ClusterId;
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::plan::{PeerState, PeerStates};
use super::{Dependencies, probe};
use crate::config::Config;
use crate::disk::data_dir::DataDir;
use crate::disk::identity::{Identity, IdentityStore, Member};
use crate::disk::next_epoch::NextEpoch;
use crate::error::OpenError;
use crate::log::only_voter::become_only_voter;
use crate::log::rocks::RocksLog;
use crate::network::connect::Peers;
use crate::types::NodeInfo;

/// Maximum rounds of probes, one per second, to get a response from every node whose disk is not declared lost.
const ATTEMPTS: u32 = 20;
/// Consecutive probes that a node must miss if it was declared lost. One missed probe proves little: the network may
/// not be up yet.
const SILENT_ROUNDS: u32 = 5;
/// Plans older than this are dropped. A node restarts much faster, even if it crashes a few times. After a longer time,
/// the other nodes may have a quorum again.
const PLAN_AGE_MAX: Duration = Duration::from_secs(600);
/// Timeout of a connection to this node's own address.
const CONNECT_DEADLINE: Duration = Duration::from_secs(1);

/// Makes this node bootstrap the planned epoch, if there is one. The plan is dropped if it is old, or if a lost disk
/// has returned in the meantime: the old epoch may have a quorum again.
pub(crate) async fn begin_planned_epoch(
    config: &Config,
    dependencies: &Dependencies,
    directory: &DataDir,
) -> Result<(), OpenError> {
    let next = directory.next_epoch().map_err(OpenError::Identity)?;
    let identity = directory.load().map_err(OpenError::Identity)?;
    let Some((next, identity)) = next.zip(identity) else {
        return Ok(());
    };
    let Some(member) = identity.member else {
        return Ok(());
    };
    // If an earlier attempt crashed halfway, this node already belongs to the next epoch.
    let has_begun = member.cluster == next.cluster;
    if !has_begun && let Err(reason) = check_need(config, &next, member.cluster, dependencies).await {
        tracing::warn!(reason, "planned recovery cancelled");
        return directory.forget_epoch().map_err(OpenError::Identity);
    }
    tracing::warn!(
        cluster = %next.cluster,
        node = config.ordinal,
        "recovering the cluster from the state of this node"
    );
    let bootstrap_node = Member {
        cluster: next.cluster,
        node: member.node,
        bootstrapping: Some(next.epoch),
    };
    // The identity goes first: until the log is written too, this node has no majority in either cluster.
    let identity = Identity {
        member: Some(bootstrap_node),
        ..identity
    };
    directory.store(&identity).map_err(OpenError::Identity)?;
    kill_point!("epoch-identity-stored");
    let log = RocksLog::open(&directory.join("log")).map_err(OpenError::log)?;
    let info = NodeInfo {
        address: next.address,
        zone: next.zone,
    };
    become_only_voter(&log, member.node.get(), info).map_err(OpenError::log)?;
    kill_point!("epoch-log-written");
    directory.forget_epoch().map_err(OpenError::Identity)
}

/// Checks that the plan is recent, and that the other nodes have not changed since it was made.
///
/// # Errors
/// The reason why the epoch does not begin.
async fn check_need(
    config: &Config,
    next: &NextEpoch,
    ours: ClusterId,
    dependencies: &Dependencies,
) -> Result<(), &'static str> {
    if !is_recent(next, dependencies.clock.now_ms()) {
        return Err("planned more than ten minutes ago, or the clock of this node has changed since");
    }
    let peers = Peers::new(std::sync::Arc::clone(&dependencies.connect));
    let mut rounds = Rounds::default();
    for _ in 0..ATTEMPTS {
        let own = reaches_itself(&config.addresses.grpc);
        let (states, reaches_itself) = tokio::join!(probe::all(&peers, &next.others), own);
        match rounds.next(next, ours, &states, reaches_itself) {
            Some(true) => return Ok(()),
            Some(false) => return Err("another node has returned"),
            None => tokio::time::sleep(Duration::from_secs(1)).await,
        }
    }
    Err("another node does not respond, or this node does not reach its own address")
}

/// Whether the epoch was planned a short time ago. The clock may have been set back a little since, but a plan from far in
/// the future is of unknown age.
fn is_recent(next: &NextEpoch, now_ms: u64) -> bool {
    Duration::from_millis(next.planned_at_ms.abs_diff(now_ms)) <= PLAN_AGE_MAX
}

/// Whether this node's own address leads to a host. If not, the names of other nodes may not resolve yet either. This
/// node serves nothing yet, so a refused connection is as good as an open one.
async fn reaches_itself(address: &str) -> bool {
    match timeout(CONNECT_DEADLINE, TcpStream::connect(address)).await {
        Ok(Err(error)) => error.kind() == io::ErrorKind::ConnectionRefused,
        Ok(Ok(_)) => true,
        Err(_) => false,
    }
}

/// Counts the probes in a row that only nodes declared lost have missed.
#[derive(Default)]
struct Rounds {
    n_silent: u32,
}

impl Rounds {
    /// Records one round of probes. Returns whether the epoch begins; `None` if another round is needed.
    fn next(&mut self, next: &NextEpoch, ours: ClusterId, peers: &PeerStates, reaches_itself: bool) -> Option<bool> {
        let decision = decide(next, ours, peers);
        if decision == Some(true) && peers.values().any(Option::is_none) {
            self.n_silent = if reaches_itself { self.n_silent + 1 } else { 0 };
            return (self.n_silent >= SILENT_ROUNDS).then_some(true);
        }
        self.n_silent = 0;
        decision
    }
}

/// Decides whether the epoch begins: not if a node leads, or has returned with a disk that counted as lost. `None` while
/// another node does not respond.
fn decide(next: &NextEpoch, ours: ClusterId, peers: &PeerStates) -> Option<bool> {
    let has_returned = |(address, state): (&String, &Option<PeerState>)| match state {
        Some(PeerState::Member(member)) => {
            let was_lost = next.gone.contains(&member.node.get()) || next.declared_lost.contains(address);
            member.leads || member.cluster == ours && was_lost
        }
        _ => false,
    };
    if peers.iter().any(has_returned) {
        return Some(false);
    }
    let is_known =
        |(address, state): (&String, &Option<PeerState>)| state.is_some() || next.declared_lost.contains(address);
    peers.iter().all(is_known).then_some(true)
}

#[cfg(test)]
mod tests {
    use meta::NodeId;

    use super::super::plan::PeerMember;
    use super::*;

    const CLUSTER: ClusterId = ClusterId::new(7);
    const EMPTY: Option<PeerState> = Some(PeerState::Empty { ordinal: 9 });

    fn member(node: u64, leads: bool) -> Option<PeerState> {
        Some(PeerState::Member(PeerMember {
            cluster: CLUSTER,
            node: NodeId::new(node),
            leads,
            epoch: None,
            last_log: None,
        }))
    }

    /// Nodes 3 and 4, at `n2` and `n3`, were declared lost. Node 4 never voted.
    fn next_epoch() -> NextEpoch {
        NextEpoch {
            cluster: ClusterId::new(8),
            epoch: 8,
            planned_at_ms: 1_700_000_000_000,
            address: "n0".to_owned(),
            zone: String::new(),
            gone: [2, 3].into(),
            declared_lost: ["n2".to_owned(), "n3".to_owned()].into(),
            others: ["n1", "n2", "n3"].map(str::to_owned).into(),
        }
    }

    fn peers(states: [Option<PeerState>; 3]) -> PeerStates {
        (1..).map(|n| format!("n{n}")).zip(states).collect()
    }

    #[test]
    fn planned_epoch_begins_only_if_no_lost_disk_has_returned() {
        for (states, expected) in [
            ([EMPTY, None, None], Some(true)),
            ([EMPTY, EMPTY, EMPTY], Some(true)),
            ([None, None, None], None),
            ([EMPTY, member(3, false), None], Some(false)),
            ([EMPTY, None, member(4, false)], Some(false)),
            ([member(5, true), None, None], Some(false)),
        ] {
            assert_eq!(decide(&next_epoch(), CLUSTER, &peers(states)), expected, "{states:?}");
        }
    }

    #[test]
    fn nodes_declared_lost_must_be_silent_for_several_rounds_in_a_row() {
        let silent = [EMPTY, None, None];
        let mut rounds = Rounds::default();
        let mut next = |states, reaches_itself| rounds.next(&next_epoch(), CLUSTER, &peers(states), reaches_itself);
        for (states, reaches_itself) in [(silent, false), ([None; 3], true)] {
            for _ in 1..SILENT_ROUNDS {
                assert_eq!(next(silent, true), None);
            }
            assert_eq!(next(states, reaches_itself), None, "{states:?}");
        }
        for _ in 1..SILENT_ROUNDS {
            assert_eq!(next(silent, true), None);
        }
        assert_eq!(next(silent, true), Some(true));
        assert_eq!(next([EMPTY, member(3, false), None], true), Some(false));
        assert_eq!(next([EMPTY; 3], false), Some(true), "nobody is silent");
    }

    #[test]
    fn only_a_recent_plan_counts() {
        const MINUTE_MS: u64 = 60_000;
        let next = next_epoch();
        for (now_ms, expected) in [
            (next.planned_at_ms + 9 * MINUTE_MS, true),
            (next.planned_at_ms - MINUTE_MS, true),
            (next.planned_at_ms + 11 * MINUTE_MS, false),
            (0, false),
        ] {
            assert_eq!(is_recent(&next, now_ms), expected, "{now_ms}");
        }
    }

    #[tokio::test]
    async fn node_reaches_itself_only_if_its_address_leads_to_a_host() {
        let socket = tokio::net::TcpSocket::new_v4().unwrap();
        socket.bind("127.0.0.1:0".parse().unwrap()).unwrap();
        let address = socket.local_addr().unwrap().to_string();
        assert!(reaches_itself(&address).await, "a refusal is an answer too");
        let _listener = socket.listen(1).unwrap();
        assert!(reaches_itself(&address).await);
        assert!(!reaches_itself("no port").await);
    }
}
