//! Decides what an empty node does, from what its peers report. No IO.

use std::collections::{BTreeMap, BTreeSet};

use daemon::defect::Defect;
use meta::{ClusterId, LogPosition, NodeId, StorageId};

use crate::config::Config;
use crate::error::FormationError;

/// Only this node bootstraps a cluster, so that there is never a second cluster.
const BOOTSTRAP_ORDINAL: u32 = 0;

/// The state that a peer reports.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum PeerState {
    Empty { ordinal: u32 },
    Member(PeerMember),
}

/// A peer that belongs to a cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct PeerMember {
    pub(super) cluster: ClusterId,
    pub(super) node: NodeId,
    /// Whether it is a leader with a quorum. Earlier releases do not report this.
    pub(super) leads: bool,
    /// `None` if it has no state yet.
    pub(super) epoch: Option<Epoch>,
    /// The end of its log, unless it runs an earlier release.
    pub(super) last_log: Option<LogPosition>,
}

/// The epoch of a cluster. Epochs with the same storage id belong to one cluster, which was recovered in between.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Epoch {
    pub(super) storage: StorageId,
    pub(super) number: u64,
}

impl Epoch {
    /// Whether this is a later epoch of the same cluster as `other`.
    pub(super) fn continues(&self, other: &Self) -> bool {
        self.storage == other.storage && self.number > other.number
    }
}

/// The peers' states by address; `None` for peers that did not respond.
pub(super) type PeerStates = BTreeMap<String, Option<PeerState>>;

/// Returns the epoch of each cluster that a peer belongs to. A node that is catching up reports an earlier epoch.
pub(super) fn epochs(peers: &PeerStates) -> BTreeMap<ClusterId, Epoch> {
    let mut epochs: BTreeMap<ClusterId, Epoch> = BTreeMap::new();
    for (_, member) in members(peers) {
        let Some(reported) = member.epoch else { continue };
        let latest = epochs.entry(member.cluster).or_insert(reported);
        latest.number = latest.number.max(reported.number);
    }
    epochs
}

/// Returns the clusters in which a responding peer is a leader with a quorum.
fn led(peers: &PeerStates) -> BTreeSet<ClusterId> {
    let leaders = members(peers).filter(|(_, member)| member.leads);
    leaders.map(|(_, member)| member.cluster).collect()
}

/// Returns the cluster that a node without any state should join instead of `ours`, because the peers have abandoned
/// `ours`.
pub(super) fn replacement(ours: ClusterId, peers: &PeerStates) -> Option<ClusterId> {
    if members(peers).any(|(_, member)| member.cluster == ours && member.epoch.is_some()) {
        return None;
    }
    match join(peers) {
        Ok(Some(Plan::Join { cluster, .. })) => Some(cluster).filter(|cluster| *cluster != ours),
        _ => None,
    }
}

/// Returns the cluster that replaces `ours` in a later epoch than `own`, if that cluster has a quorum. If it has none,
/// `ours` may be needed again.
pub(super) fn successor(ours: ClusterId, own: Epoch, peers: &PeerStates) -> Option<ClusterId> {
    let mut epochs = epochs(peers);
    // This node's state may lag, even behind the epoch of its own cluster.
    let own = epochs
        .remove(&ours)
        .filter(|epoch| epoch.continues(&own))
        .unwrap_or(own);
    let led = led(peers);
    let later = epochs
        .into_iter()
        .filter(|(cluster, epoch)| epoch.continues(&own) && led.contains(cluster));
    later.max_by_key(|(_, epoch)| epoch.number).map(|(cluster, _)| cluster)
}

pub(super) fn members(peers: &PeerStates) -> impl Iterator<Item = (&String, &PeerMember)> {
    peers.iter().filter_map(|(address, state)| match state {
        Some(PeerState::Member(member)) => Some((address, member)),
        _ => None,
    })
}

/// The next step of an empty node.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Plan {
    /// Bootstrap a cluster, after the [`BootstrapWait`](super::BootstrapWait).
    Bootstrap,
    /// Request an id from these members, in turn.
    Join {
        cluster: ClusterId,
        through: Vec<String>,
    },
    Wait {
        reason: String,
    },
}

/// `n_nodes` is how many nodes there should be, if this node was told. `peers` has the state of each peer by address;
/// `None` for peers that did not respond.
pub(super) fn plan(config: &Config, n_nodes: Option<u32>, peers: &PeerStates) -> Result<Plan, FormationError> {
    if Defect::EagerBootstrap.is_on() && config.ordinal == BOOTSTRAP_ORDINAL {
        return Ok(Plan::Bootstrap);
    }
    if let Some(join) = join(peers)? {
        return Ok(join);
    }
    let wait = |reason: String| Ok(Plan::Wait { reason });
    if config.ordinal != BOOTSTRAP_ORDINAL {
        return wait(format!(
            "no member responds; only node {BOOTSTRAP_ORDINAL} may bootstrap the cluster"
        ));
    }
    if !config.allow_genesis {
        return wait("no member responds, and bootstrapping a cluster is not allowed".to_owned());
    }
    for peer in config.others_of(n_nodes) {
        match peers.get(&peer.address).copied().flatten() {
            Some(PeerState::Empty { ordinal }) if ordinal == peer.ordinal => {}
            Some(PeerState::Empty { ordinal }) => {
                return wait(format!(
                    "{} reports that it is node {ordinal}, not {}",
                    peer.address, peer.ordinal
                ));
            }
            // A peer that does not respond may be a member of a running cluster.
            _ => {
                let advice = match n_nodes {
                    Some(_) => "it may have the data of a cluster, so start it",
                    None if !config.search.is_empty() => {
                        "if it was removed, a controller must report that: check the controller pods"
                    }
                    None => "if it was removed, reduce the number of nodes in the configuration too",
                };
                return wait(format!("{} does not respond; {advice}", peer.address));
            }
        }
    }
    Ok(Plan::Bootstrap)
}

/// Plans to join the cluster of the peers. If they are in several epochs of one cluster, chooses the latest epoch with
/// a quorum, or else the latest epoch.
fn join(peers: &PeerStates) -> Result<Option<Plan>, FormationError> {
    let led = led(peers);
    let mut last: Option<(ClusterId, Epoch)> = None;
    for (cluster, epoch) in epochs(peers) {
        last = match last {
            Some((one, earlier)) if epoch.storage == earlier.storage => {
                let rank = |(cluster, epoch): &(ClusterId, Epoch)| (led.contains(cluster), epoch.number);
                [(one, earlier), (cluster, epoch)].into_iter().max_by_key(rank)
            }
            Some((one, _)) => return Err(FormationError::SplitPeers { one, other: cluster }),
            None => Some((cluster, epoch)),
        };
    }
    let Some((cluster, _)) = last else {
        return Ok(None);
    };
    let through = members(peers)
        .filter(|(_, member)| member.cluster == cluster)
        .map(|(address, _)| address.clone())
        .collect();
    Ok(Some(Plan::Join { cluster, through }))
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use meta::Addresses;

    use super::*;
    use crate::config::Peer;

    fn config(ordinal: u32) -> Config {
        let peer = |ordinal| Peer {
            ordinal,
            address: format!("node-{ordinal}"),
        };
        let mut config = Config::new(ordinal, (0..3).map(peer).collect(), Addresses::default());
        config.allow_genesis = true;
        config
    }

    fn peers(states: [Option<PeerState>; 2]) -> PeerStates {
        (1..).map(|n| format!("node-{n}")).zip(states).collect()
    }

    const EMPTY_1: Option<PeerState> = Some(PeerState::Empty { ordinal: 1 });
    const EMPTY_2: Option<PeerState> = Some(PeerState::Empty { ordinal: 2 });

    fn member(cluster: u128) -> Option<PeerState> {
        Some(PeerState::Member(PeerMember {
            cluster: ClusterId::new(cluster),
            node: NodeId::new(2),
            leads: true,
            epoch: Some(Epoch {
                storage: StorageId::new(cluster),
                number: 0,
            }),
            last_log: None,
        }))
    }

    /// A member of the cluster with that id and epoch, which uses `storage`.
    fn in_epoch(number: u64, storage: u128) -> Option<PeerState> {
        let Some(PeerState::Member(member)) = member(number.into()) else {
            unreachable!("a member");
        };
        let storage = StorageId::new(storage);
        Some(PeerState::Member(PeerMember {
            epoch: Some(Epoch { storage, number }),
            ..member
        }))
    }

    #[test]
    fn node_0_bootstraps_when_every_peer_responds_and_is_empty() {
        assert_eq!(
            plan(&config(0), None, &peers([EMPTY_1, EMPTY_2])).unwrap(),
            Plan::Bootstrap
        );
    }

    #[test]
    fn an_unresponsive_or_misplaced_peer_prevents_the_bootstrap() {
        for states in [[EMPTY_1, None], [EMPTY_1, EMPTY_1]] {
            assert_matches!(plan(&config(0), None, &peers(states)).unwrap(), Plan::Wait { .. });
        }
    }

    /// The configuration of node 0 on Kubernetes, where `kubectl scale` changes the number of nodes.
    fn scalable(n_configured: usize) -> Config {
        let mut config = config(0);
        config.search = config.peers.clone();
        config.peers.truncate(n_configured);
        config
    }

    #[test]
    fn wanted_number_of_nodes_counts_instead_of_the_configured_one() {
        let bootstraps = |n_configured, n_nodes, states| {
            let plan = plan(&scalable(n_configured), n_nodes, &peers(states)).unwrap();
            plan == Plan::Bootstrap
        };
        // Installed with one node, and scaled up since then. The others may be unreachable.
        assert!(!bootstraps(1, Some(3), [None, None]));
        assert!(!bootstraps(1, Some(3), [EMPTY_1, None]));
        assert!(bootstraps(1, Some(3), [EMPTY_1, EMPTY_2]));
        assert!(bootstraps(1, Some(1), [None, None]));
        // Installed with three nodes.
        assert!(!bootstraps(3, None, [EMPTY_1, None]));
        assert!(bootstraps(3, None, [EMPTY_1, EMPTY_2]));
        assert!(bootstraps(3, Some(1), [None, None]), "scaled down");
    }

    #[test]
    fn only_node_0_bootstraps_and_only_if_allowed() {
        assert_matches!(
            plan(&config(1), None, &peers([EMPTY_1, EMPTY_2])).unwrap(),
            Plan::Wait { .. }
        );
        let forbidden = Config {
            allow_genesis: false,
            ..config(0)
        };
        assert_matches!(
            plan(&forbidden, None, &peers([EMPTY_1, EMPTY_2])).unwrap(),
            Plan::Wait { .. }
        );
    }

    #[test]
    fn an_existing_cluster_is_joined_even_if_other_peers_do_not_respond() {
        let join = Plan::Join {
            cluster: ClusterId::new(7),
            through: vec!["node-2".to_owned()],
        };
        assert_eq!(plan(&config(0), None, &peers([None, member(7)])).unwrap(), join);
    }

    #[test]
    fn two_clusters_among_the_peers_are_an_error() {
        let result = plan(&config(0), None, &peers([member(7), member(8)]));
        assert_matches!(result, Err(FormationError::SplitPeers { .. }));
    }

    #[test]
    fn the_last_epoch_of_a_cluster_is_joined() {
        for states in [[in_epoch(7, 1), in_epoch(8, 1)], [in_epoch(8, 1), in_epoch(7, 1)]] {
            let Plan::Join { cluster, through } = plan(&config(0), None, &peers(states)).unwrap() else {
                panic!("there is a cluster");
            };
            assert_eq!((cluster, through.len()), (ClusterId::new(8), 1));
        }
        let unrelated = plan(&config(0), None, &peers([in_epoch(7, 1), in_epoch(8, 2)]));
        assert_matches!(unrelated, Err(FormationError::SplitPeers { .. }));
    }

    #[test]
    fn members_without_a_state_say_nothing_about_their_cluster() {
        let Some(PeerState::Member(starting)) = member(9) else {
            unreachable!("a member");
        };
        let starting = Some(PeerState::Member(PeerMember {
            epoch: None,
            ..starting
        }));
        let join = plan(&config(0), None, &peers([starting, member(7)])).unwrap();
        assert_matches!(join, Plan::Join { cluster, .. } if cluster == ClusterId::new(7));
        let alone = plan(&config(0), None, &peers([EMPTY_1, starting])).unwrap();
        assert_matches!(alone, Plan::Wait { .. }, "no cluster is bootstrapped beside it");
    }

    #[test]
    fn only_a_later_epoch_with_a_quorum_is_followed() {
        let (ours, storage) = (ClusterId::new(7), StorageId::new(1));
        let own = Epoch { storage, number: 7 };
        let without_quorum = |state: Option<PeerState>| match state {
            Some(PeerState::Member(member)) => Some(PeerState::Member(PeerMember { leads: false, ..member })),
            other => other,
        };
        let of = |states| successor(ours, own, &peers(states));
        assert_eq!(of([in_epoch(8, 1), in_epoch(7, 1)]), Some(ClusterId::new(8)));
        assert_eq!(of([without_quorum(in_epoch(8, 1)), EMPTY_2]), None);
        assert_eq!(of([in_epoch(6, 1), in_epoch(8, 2)]), None);
        // This node replays the log of its own cluster, and has not applied yet that a new epoch began.
        let behind = Epoch { storage, number: 5 };
        assert_eq!(successor(ours, behind, &peers([in_epoch(7, 1), in_epoch(6, 1)])), None);
    }

    #[test]
    fn epoch_with_a_quorum_is_joined_before_a_later_one_without() {
        let Some(PeerState::Member(later)) = in_epoch(8, 1) else {
            unreachable!("a member");
        };
        let later = Some(PeerState::Member(PeerMember { leads: false, ..later }));
        let join = plan(&config(0), None, &peers([later, in_epoch(7, 1)])).unwrap();
        assert_matches!(join, Plan::Join { cluster, .. } if cluster == ClusterId::new(7));
    }
}
