//! Decides which members vote and which are removed. No IO and no state, so a new leader reaches the same decision.
//!
//! A member's address identifies its position in the cluster. If a disk is lost, its node returns at the same address
//! with a new id and takes over the vote. An unresponsive node never reduces the number of voters, because it may be
//! restarting. The number only drops when nodes are decommissioned, when it is even and no learner can make it odd, or when
//! one of three zones would have the majority of five votes.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::config::{VOTERS_OF_UNEVEN_ZONES, voters_for};

/// After this time without a response, a voter loses its vote to a learner at another address, if there is one.
pub(super) const SILENT_TOO_LONG: Duration = Duration::from_secs(600);
/// A decommissioned node counts as stopped after this time without a response.
const STOPPED_AFTER: Duration = Duration::from_secs(10);

/// A member as the leader sees it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Member<'a> {
    pub(super) id: u64,
    pub(super) address: &'a str,
    pub(super) zone: &'a str,
    pub(super) votes: bool,
    pub(super) leads: bool,
    /// It is being decommissioned: the replicated state no longer counts it.
    pub(super) leaves: bool,
    /// It responded to the leader within a few heartbeats.
    pub(super) responds: bool,
    /// How long it has not responded, counted at most from when the leader took over or the member joined.
    pub(super) silent_for: Duration,
    /// Its log is as long as the leader's, up to a few entries.
    pub(super) caught_up: bool,
}

impl Member<'_> {
    /// Whether it can take over a vote.
    fn is_candidate(&self) -> bool {
        !self.votes && !self.leaves && self.responds && self.caught_up
    }
}

/// A change of the membership.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Change {
    /// These members are to vote, and no others.
    SetVoters(BTreeSet<u64>),
    /// Remove these members, which were replaced by other nodes or decommissioned.
    Remove(BTreeSet<u64>),
    /// The leader is being decommissioned, and must transfer leadership first.
    HandOver,
}

/// Returns the next change, if one is due. `members` includes the leader.
pub(super) fn next_change(members: &[Member<'_>]) -> Option<Change> {
    let current: BTreeSet<u64> = members
        .iter()
        .filter(|member| member.votes)
        .map(|member| member.id)
        .collect();
    let has_successor = members
        .iter()
        .any(|member| member.votes && !member.leaves && member.responds && member.caught_up);
    let leader_leaves = members.iter().any(|member| member.leads && member.leaves);
    if leader_leaves && has_successor {
        return Some(Change::HandOver);
    }
    let wanted = if leader_leaves {
        with_successor(members, &current)
    } else {
        wanted_voters(members)
    };
    if wanted != current && is_majority_responsive(members, &wanted) {
        return Some(Change::SetVoters(wanted));
    }
    let has_left = |member: &Member<'_>| member.leaves && member.silent_for >= STOPPED_AFTER;
    let removed: BTreeSet<u64> = members
        .iter()
        .filter(|member| !member.votes && (has_left(member) || is_replaced(member, members)))
        .map(|member| member.id)
        .collect();
    (!removed.is_empty()).then_some(Change::Remove(removed))
}

/// Returns the voters after the leader, the only voter, has given its vote to `successor`; `None` if it cannot. The
/// leader stays a member. Nothing reverts this change, so the successor keeps the vote.
pub(super) fn after_transfer(members: &[Member<'_>], successor: u64) -> Option<BTreeSet<u64>> {
    let only_leader_votes = members.iter().all(|member| member.votes == member.leads);
    let mut candidates = members.iter().filter(|member| member.is_candidate());
    let can_vote = candidates.any(|candidate| candidate.id == successor);
    (only_leader_votes && can_vote).then(|| BTreeSet::from([successor]))
}

/// Returns the current voters plus one learner, to which a leader that is being decommissioned can transfer leadership.
fn with_successor(members: &[Member<'_>], current: &BTreeSet<u64>) -> BTreeSet<u64> {
    let successor = members.iter().filter(|member| member.is_candidate());
    let successor = successor.map(|member| member.id).min();
    current.iter().copied().chain(successor).collect()
}

/// Returns the members that should vote: the current voters that are neither replaced nor being decommissioned, plus
/// learners up to the largest possible odd number. If the number of nodes is even and all of them vote, one gives up
/// its vote.
fn wanted_voters(members: &[Member<'_>]) -> BTreeSet<u64> {
    let mut voters: BTreeMap<u64, &Member<'_>> = members
        .iter()
        .filter(|member| member.votes)
        .map(|member| (member.id, member))
        .collect();
    let mut candidates: Vec<&Member<'_>> = members.iter().filter(|member| member.is_candidate()).collect();

    let silent: Vec<&Member<'_>> = voters.values().copied().filter(|voter| !voter.responds).collect();
    for voter in silent {
        let successor = candidates
            .iter()
            .position(|candidate| candidate.address == voter.address);
        if let Some(successor) = successor {
            let successor = candidates.swap_remove(successor);
            voters.remove(&voter.id);
            voters.insert(successor.id, successor);
        }
    }
    // An address that already has a voter must not get a second vote.
    candidates.retain(|candidate| voters.values().all(|voter| voter.address != candidate.address));

    let silent: Vec<&Member<'_>> = voters
        .values()
        .copied()
        .filter(|voter| voter.silent_for >= SILENT_TOO_LONG)
        .collect();
    for voter in silent {
        voters.remove(&voter.id);
        match take_best(&mut candidates, &voters) {
            Some(successor) => voters.insert(successor.id, successor),
            None => voters.insert(voter.id, voter),
        };
    }

    voters.retain(|_, voter| !voter.leaves);

    let n_wanted = n_voters_wanted(members);
    // An even number of voters tolerates no more failures than the odd number below it.
    let possible = n_wanted.min(voters_for(voters.len() + candidates.len()));
    while voters.len() < possible {
        let Some(candidate) = take_best(&mut candidates, &voters) else {
            break;
        };
        voters.insert(candidate.id, candidate);
    }
    // There can be too many voters after a decommission, or after the decommission of the previous leader was
    // cancelled.
    while voters.len() > n_wanted {
        let Some(voter) = least_useful(&voters) else {
            break;
        };
        voters.remove(&voter.id);
    }
    spread_over_zones(&mut voters, &mut candidates);
    voters.into_keys().collect()
}

/// Returns how many nodes should vote. If one zone has three of five nodes, only three nodes vote, so that the quorum
/// survives the loss of that zone.
fn n_voters_wanted(members: &[Member<'_>]) -> usize {
    // A node that replaces another one at its address has the higher id, and the zone.
    let staying = members.iter().filter(|member| !member.leaves);
    let zones: BTreeMap<&str, &str> = staying.map(|member| (member.address, member.zone)).collect();
    let n_voters = voters_for(zones.len());
    let mut sizes: BTreeMap<&str, usize> = BTreeMap::new();
    for (address, zone) in zones {
        *sizes.entry(if zone.is_empty() { address } else { zone }).or_default() += 1;
    }
    let n_without_majority: usize = sizes.values().map(|size| (*size).min(n_voters / 2)).sum();
    if sizes.len() >= VOTERS_OF_UNEVEN_ZONES && n_without_majority < n_voters {
        VOTERS_OF_UNEVEN_ZONES
    } else {
        n_voters
    }
}

/// Moves votes to the candidates of zones that have at least two votes fewer.
fn spread_over_zones<'a>(voters: &mut BTreeMap<u64, &'a Member<'a>>, candidates: &mut Vec<&'a Member<'a>>) {
    candidates.retain(|candidate| !candidate.zone.is_empty());
    while let Some(candidate) = take_best(candidates, voters) {
        let crowded = voters.values().filter(|voter| !voter.leads);
        let crowded = crowded.max_by_key(|voter| (n_in_zone(voters, voter.zone), voter.silent_for, voter.id));
        match crowded {
            Some(&voter) if n_in_zone(voters, voter.zone) > n_in_zone(voters, candidate.zone) + 1 => {
                voters.remove(&voter.id);
                voters.insert(candidate.id, candidate);
            }
            _ => return,
        }
    }
}

/// Returns the voter that gives up its vote first: a silent one, then one of the zone with the most voters.
fn least_useful<'a>(voters: &BTreeMap<u64, &'a Member<'a>>) -> Option<&'a Member<'a>> {
    let followers = voters.values().copied().filter(|voter| !voter.leads);
    followers.max_by_key(|voter| {
        let silent_for = (!voter.responds).then_some(voter.silent_for);
        (silent_for, n_in_zone(voters, voter.zone), voter.silent_for, voter.id)
    })
}

/// Returns the number of voters in a zone. A node without a zone shares it with no other node.
fn n_in_zone(voters: &BTreeMap<u64, &Member<'_>>, zone: &str) -> usize {
    let is_in_zone = |voter: &&&Member<'_>| !zone.is_empty() && voter.zone == zone;
    voters.values().filter(is_in_zone).count()
}

/// Removes and returns the best candidate to add to `voters`: from the zone with the fewest voters, then with the
/// lowest id. Also removes the other candidates at its address.
fn take_best<'a>(
    candidates: &mut Vec<&'a Member<'a>>,
    voters: &BTreeMap<u64, &'a Member<'a>>,
) -> Option<&'a Member<'a>> {
    let best = *candidates
        .iter()
        .min_by_key(|candidate| (n_in_zone(voters, candidate.zone), candidate.id))?;
    candidates.retain(|candidate| candidate.address != best.address);
    Some(best)
}

/// Whether a majority of `voters` responds, so that they can complete the change.
fn is_majority_responsive(members: &[Member<'_>], voters: &BTreeSet<u64>) -> bool {
    let responsive = members
        .iter()
        .filter(|member| member.responds && voters.contains(&member.id));
    responsive.count() * 2 > voters.len()
}

/// Whether another node responds at the address of a member that does not.
fn is_replaced(member: &Member<'_>, members: &[Member<'_>]) -> bool {
    let at_same_address = |other: &&Member<'_>| other.id != member.id && other.address == member.address;
    !member.responds && members.iter().filter(at_same_address).any(|other| other.responds)
}

#[cfg(test)]
mod tests;
