//! Decides whether this node is to recover a cluster that has permanently lost its quorum. No IO.
//!
//! Recovery is safe only if no other majority can form: so many voters must have lost their disks that the remaining
//! voters can never elect a leader. A disk counts as lost if the node at its address now has a different disk. A node
//! that does not respond may return with its disk, or may be recovering the cluster on the other side of a network
//! partition. So only an operator can declare its disk lost.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use meta::{ClusterId, LogPosition, NodeId};

use super::plan::{Epoch, PeerState, PeerStates, members};
use crate::disk::identity::Member;

/// This node, and its last membership.
#[derive(Debug, Clone)]
pub(super) struct Survivor<'a> {
    pub(super) member: Member,
    pub(super) epoch: Epoch,
    pub(super) address: &'a str,
    pub(super) last_log: LogPosition,
    pub(super) voter_sets: Vec<BTreeSet<u64>>,
    /// The members' addresses by node id.
    pub(super) addresses: BTreeMap<u64, String>,
}

/// What a node can do when its cluster has permanently lost its quorum.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum WayOut {
    /// Begin the next epoch.
    Continue(Lost),
    /// Join another epoch of the cluster, which has a quorum.
    Join(ClusterId),
}

/// The disks that a recovery gives up as lost.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Lost {
    /// The voters whose disks are lost.
    pub(super) voters: BTreeSet<u64>,
    /// Addresses of the nodes that do not respond, voters or not. Their disks may still exist.
    pub(super) silent: BTreeSet<String>,
}

/// Why this node can neither recover the cluster nor join another epoch now.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Hold {
    /// A node does not respond now.
    Silent(String),
    /// The cluster has a leader, or can elect one.
    NotNeeded(String),
    /// Another node may recover the cluster, but this node may not.
    NotThisNode(String),
}

impl WayOut {
    /// Returns the action if a node may take it automatically after a wait, which requires that it gives up no
    /// unresponsive node.
    pub(super) fn without_a_person(self) -> Result<Self, Hold> {
        let silent = match &self {
            Self::Continue(lost) => lost.silent.first(),
            Self::Join(_) => None,
        };
        match silent {
            Some(address) => Err(Hold::Silent(format!(
                "{address} does not respond: start that node, with an empty disk if its own is lost, or run kuik recover"
            ))),
            None => Ok(self),
        }
    }
}

/// Decides what this node can do about a cluster without a leader. Nodes that do not respond count as lost.
pub(super) fn check(node: &Survivor<'_>, peers: &PeerStates) -> Result<WayOut, Hold> {
    let not_needed = |reason: String| Err(Hold::NotNeeded(reason));
    let not_this_node = |reason: String| Err(Hold::NotThisNode(reason));
    for (address, other) in members(peers) {
        if other.cluster == node.member.cluster {
            if other.leads {
                return not_needed(format!("{address} leads with a quorum"));
            }
            continue;
        }
        // A node without any state is as good as an empty disk.
        let Some(epoch) = other.epoch else { continue };
        if epoch.storage != node.epoch.storage {
            return not_this_node(format!("{address} is in cluster {}", other.cluster));
        }
        if other.leads {
            return Ok(WayOut::Join(other.cluster));
        }
        if !node.epoch.continues(&epoch) {
            return not_this_node(format!("{address} is in a later epoch and recovers the cluster"));
        }
    }
    let lost = lost(node, peers);
    if !lacks_majority(node, &lost) {
        return not_needed("no leader yet, but a majority of the voters has its disks and can elect one".to_owned());
    }
    let rank = |last_log: Option<LogPosition>, id: NodeId| (last_log, Reverse(id));
    let own = rank(Some(node.last_log), node.member.node);
    let mut others = members(peers).filter(|(_, other)| other.cluster == node.member.cluster);
    match others.find(|(_, other)| rank(other.last_log, other.node) > own) {
        Some((address, _)) => not_this_node(format!(
            "{address} has at least as long a log, so that node recovers the cluster"
        )),
        None => Ok(WayOut::Continue(lost)),
    }
}

/// Whether the voters that remain are too few for a quorum.
pub(super) fn lacks_majority(node: &Survivor<'_>, lost: &Lost) -> bool {
    let is_dead = |voters: &BTreeSet<u64>| (voters - &lost.voters).len() * 2 <= voters.len();
    node.voter_sets.iter().any(is_dead)
}

/// Returns the nodes that do not respond, and the voters whose disks are unreachable or have been replaced.
pub(super) fn lost(node: &Survivor<'_>, peers: &PeerStates) -> Lost {
    let is_lost = |voter: &u64| match node.addresses.get(voter) {
        Some(address) if address == node.address => *voter != node.member.node.get(),
        Some(address) => match peers.get(address) {
            Some(Some(PeerState::Member(other))) => other.node.get() != *voter || other.cluster != node.member.cluster,
            Some(Some(PeerState::Empty { .. }) | None) => true,
            None => false,
        },
        None => false,
    };
    let silent = peers.iter().filter(|(_, state)| state.is_none());
    Lost {
        voters: node.voter_sets.iter().flatten().copied().filter(is_lost).collect(),
        silent: silent.map(|(address, _)| address.clone()).collect(),
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use meta::StorageId;

    use super::super::plan::PeerMember;
    use super::*;

    const CLUSTER: ClusterId = ClusterId::new(7);
    const SILENT: Option<PeerState> = None;
    const EMPTY: Option<PeerState> = Some(PeerState::Empty { ordinal: 9 });

    fn log(index: u64) -> LogPosition {
        LogPosition { term: 2, index }
    }

    fn epoch(number: u64) -> Epoch {
        let storage = StorageId::new(1);
        Epoch { storage, number }
    }

    /// Node 1 at `n0`. Nodes 2 and 3 vote too, at `n1` and `n2`.
    fn survivor() -> Survivor<'static> {
        Survivor {
            member: Member {
                cluster: CLUSTER,
                node: NodeId::new(1),
                bootstrapping: None,
            },
            epoch: epoch(5),
            address: "n0",
            last_log: log(50),
            voter_sets: vec![BTreeSet::from([1, 2, 3])],
            addresses: (1..=5).map(|id| (id, format!("n{}", id - 1))).collect(),
        }
    }

    fn member(node: u64, index: u64) -> Option<PeerState> {
        Some(PeerState::Member(PeerMember {
            cluster: CLUSTER,
            node: NodeId::new(node),
            leads: false,
            epoch: Some(epoch(5)),
            last_log: Some(log(index)),
        }))
    }

    fn peers(states: &[Option<PeerState>]) -> PeerStates {
        (1..).map(|n| format!("n{n}")).zip(states.iter().copied()).collect()
    }

    fn without(voters: &[u64], silent: &[&str]) -> WayOut {
        WayOut::Continue(Lost {
            voters: voters.iter().copied().collect(),
            silent: silent.iter().map(|address| (*address).to_owned()).collect(),
        })
    }

    #[test]
    fn survivor_continues_only_if_most_disks_are_lost() {
        let check = |states: &[Option<PeerState>]| check(&survivor(), &peers(states));
        assert_eq!(check(&[EMPTY, EMPTY]), Ok(without(&[2, 3], &[])));
        // Another node, with an id that was never a voter, is in the place of node 3.
        assert_eq!(check(&[EMPTY, member(6, 40)]), Ok(without(&[2, 3], &[])));
        for (states, reason) in [
            ([EMPTY, member(3, 40)], "majority"),
            ([SILENT, member(3, 40)], "majority"),
            ([EMPTY, member(6, 51)], "as long a log"),
        ] {
            let refused = format!("{:?}", check(&states).unwrap_err());
            assert!(refused.contains(reason), "{refused}");
        }
    }

    #[test]
    fn only_a_person_can_declare_the_disk_of_a_silent_node_lost() {
        let found = check(&survivor(), &peers(&[EMPTY, SILENT])).unwrap();
        assert_eq!(found, without(&[2, 3], &["n2"]));
        let Err(Hold::Silent(reason)) = found.without_a_person() else {
            panic!("node 3 may return");
        };
        assert!(reason.starts_with("n2 does not respond: "), "{reason}");
        let found = check(&survivor(), &peers(&[EMPTY, EMPTY])).unwrap();
        assert!(found.without_a_person().is_ok());
    }

    /// The nodes of a cluster whose voters are all of them, at `n0` and so on.
    struct Outage {
        n_voters: u64,
        /// Nodes with another disk, as bits.
        replaced: u64,
        /// Nodes that respond to nobody.
        down: u64,
        /// The nodes on one side of a broken network. The others are on the other side.
        side: u64,
    }

    impl Outage {
        fn ids(&self, bits: u64) -> impl Iterator<Item = u64> + use<> {
            (1..=self.n_voters).filter(move |id| bits >> (id - 1) & 1 == 1)
        }

        /// Nodes that run with their old disks.
        fn alive(&self) -> u64 {
            !(self.replaced | self.down)
        }

        /// Returns what node `id` would do.
        fn check(&self, id: u64) -> Result<WayOut, Hold> {
            let address = format!("n{}", id - 1);
            let node = Survivor {
                member: Member {
                    node: NodeId::new(id),
                    ..survivor().member
                },
                address: &address,
                voter_sets: vec![(1..=self.n_voters).collect()],
                ..survivor()
            };
            let is_here = |other: u64| self.side >> (other - 1) & 1 == self.side >> (id - 1) & 1;
            let state = |other: u64| match (self.replaced >> (other - 1) & 1, self.down >> (other - 1) & 1) {
                _ if !is_here(other) => SILENT,
                (_, 1) => SILENT,
                (1, _) => EMPTY,
                _ => member(other, 50),
            };
            let others = (1..=self.n_voters).filter(|other| *other != id);
            check(
                &node,
                &others.map(|other| (format!("n{}", other - 1), state(other))).collect(),
            )
        }
    }

    /// Calls `case` for all clusters of up to five voters, and everything that can happen to each node.
    fn for_all_outages(mut case: impl FnMut(&Outage)) {
        for n_voters in 1..=5 {
            let all = 1 << n_voters;
            for (replaced, down) in (0..all).flat_map(|replaced| (0..all).map(move |down| (replaced, down))) {
                for side in (0..all).filter(|_| replaced & down == 0) {
                    case(&Outage {
                        n_voters,
                        replaced,
                        down,
                        side,
                    });
                }
            }
        }
    }

    #[test]
    fn cluster_never_gets_two_leaders_automatically() {
        let mut n_recovered = 0;
        for_all_outages(|outage| {
            let continues = |id: &u64| outage.check(*id).and_then(WayOut::without_a_person).is_ok();
            let survivors: Vec<u64> = outage.ids(outage.alive()).filter(continues).collect();
            n_recovered += survivors.len();
            assert!(survivors.len() <= 1, "{survivors:?} recover the cluster, each alone");
            // All nodes that are down may return with their disks, and the network too.
            let n_old = outage.ids(!outage.replaced).count() as u64;
            let has_old_majority = n_old * 2 > outage.n_voters;
            assert!(
                survivors.is_empty() || !has_old_majority,
                "{survivors:?} and the old epoch"
            );
        });
        assert!(n_recovered > 0);
    }

    #[test]
    fn cluster_never_gets_two_leaders_if_a_person_was_right_about_the_lost_disks() {
        let mut n_recovered = 0;
        for_all_outages(|outage| {
            let is_alive = |address: &String| outage.ids(outage.alive()).any(|id| *address == format!("n{}", id - 1));
            // The person declares a disk lost only if it never returns. It may seem lost in a broken network.
            let continues = |id: &u64| match outage.check(*id) {
                Ok(WayOut::Continue(lost)) => !lost.silent.iter().any(is_alive),
                _ => false,
            };
            let survivors: Vec<u64> = outage.ids(outage.alive()).filter(continues).collect();
            n_recovered += survivors.len();
            assert!(survivors.len() <= 1, "{survivors:?} recover the cluster, each alone");
            let has_old_majority = outage.ids(outage.alive()).count() as u64 * 2 > outage.n_voters;
            assert!(
                survivors.is_empty() || !has_old_majority,
                "{survivors:?} and the old epoch"
            );
        });
        assert!(n_recovered > 0);
    }

    #[test]
    fn the_longest_log_continues_and_the_lowest_id_among_equals() {
        let mut first = survivor();
        first.voter_sets = vec![BTreeSet::from([1, 2, 3, 4, 5])];
        let check = |second| check(&first, &peers(&[second, EMPTY, EMPTY, EMPTY]));
        assert!(check(member(2, 50)).is_ok());
        assert!(check(member(2, 51)).is_err());
        let of_an_earlier_release = Some(PeerState::Member(PeerMember {
            cluster: CLUSTER,
            node: NodeId::new(2),
            leads: false,
            epoch: Some(epoch(5)),
            last_log: None,
        }));
        assert!(check(of_an_earlier_release).is_ok());
    }

    #[test]
    fn a_leader_elsewhere_ends_the_attempt() {
        let Some(PeerState::Member(peer)) = member(6, 1) else {
            unreachable!("a member");
        };
        let leads = Some(PeerState::Member(PeerMember { leads: true, ..peer }));
        let refused = check(&survivor(), &peers(&[EMPTY, leads])).unwrap_err();
        assert_matches!(refused, Hold::NotNeeded(reason) if reason.contains("leads"));
    }

    #[test]
    fn one_dead_set_of_a_change_is_enough() {
        let mut node = survivor();
        node.voter_sets = vec![BTreeSet::from([1, 2, 3]), BTreeSet::from([1, 4, 5])];
        let states = [member(2, 9), member(3, 9), EMPTY, EMPTY];
        assert_eq!(check(&node, &peers(&states)), Ok(without(&[4, 5], &[])));
    }

    #[test]
    fn nodes_of_other_epochs_are_joined_waited_for_or_ignored() {
        let in_epoch = |number: u64, leads: bool| {
            Some(PeerState::Member(PeerMember {
                cluster: ClusterId::new(100 + u128::from(number)),
                node: NodeId::new(2),
                leads,
                epoch: Some(epoch(number)),
                last_log: Some(log(900)),
            }))
        };
        let check = |state| check(&survivor(), &peers(&[state, EMPTY]));
        for number in [4, 6] {
            let theirs = ClusterId::new(100 + u128::from(number));
            assert_eq!(check(in_epoch(number, true)), Ok(WayOut::Join(theirs)));
        }
        assert_matches!(
            check(in_epoch(4, false)),
            Ok(WayOut::Continue(_)),
            "its disk is out of date"
        );
        assert_matches!(check(in_epoch(6, false)), Err(Hold::NotThisNode(_)));
    }
}
