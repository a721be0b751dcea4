//! Chooses the voter to which a leader transfers leadership.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use openraft::{Instant as _, RaftMetrics};
use tokio::time::Instant;

use crate::types::TypeConfig;

/// How many entries a successor may lag behind the most up-to-date voter. It can catch up during the election.
const BEHIND_MAX: u64 = 100;

/// When each voter was last tried as successor. All other voters are tried before a voter is tried again.
#[derive(Debug, Default)]
pub(super) struct TriedSuccessors(BTreeMap<u64, Instant>);

impl TriedSuccessors {
    pub(super) fn note(&mut self, voter: u64) {
        self.0.insert(voter, Instant::now());
    }
}

/// A voter other than the leader.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Voter {
    id: u64,
    matched: u64,
    leaves: bool,
    /// Time since it was tried as successor.
    tried: Option<Duration>,
}

/// Returns the other nodes that responded to the leader within `recent`. A leader that transfers leadership to any
/// other node proposes nothing until there is a new leader, which may be never.
fn responsive_nodes<RT: crate::environment::runtime::Runtime>(
    metrics: &RaftMetrics<TypeConfig<RT>>,
    myself: u64,
    recent: Duration,
) -> BTreeSet<u64> {
    let answers = metrics.heartbeat.iter().flatten();
    answers
        .filter(|(_, at)| at.as_ref().is_some_and(|at| at.elapsed() <= recent))
        .map(|(id, _)| *id)
        .filter(|id| *id != myself)
        .collect()
}

/// Returns the voter that should replace `myself` as the leader. Skips voters that were tried within `again_after`.
/// Chooses a voter that is being decommissioned (`leaving`) only if there is no other.
pub(super) fn successor<RT: crate::environment::runtime::Runtime>(
    metrics: &RaftMetrics<TypeConfig<RT>>,
    myself: u64,
    recent: Duration,
    tried: &TriedSuccessors,
    again_after: Duration,
    leaving: &BTreeSet<u64>,
) -> Option<u64> {
    let responsive = responsive_nodes(metrics, myself, recent);
    let replication = metrics.replication.as_ref()?;
    let voters = metrics
        .membership_config
        .voter_ids()
        .filter(|id| responsive.contains(id));
    let voters = voters.map(|id| Voter {
        id,
        leaves: leaving.contains(&id),
        matched: replication
            .get(&id)
            .and_then(Option::as_ref)
            .map_or(0, |log_id| log_id.index),
        tried: tried.0.get(&id).map(Instant::elapsed),
    });
    choose(&voters.collect::<Vec<_>>(), again_after)
}

/// Whether the voters that respond could elect a leader without `myself`.
pub(super) fn could_elect<RT: crate::environment::runtime::Runtime>(
    metrics: &RaftMetrics<TypeConfig<RT>>,
    myself: u64,
    recent: Duration,
) -> bool {
    let responsive = responsive_nodes(metrics, myself, recent);
    is_quorum(&responsive, metrics.membership_config.membership().get_joint_config())
}

/// Whether `present` is a majority of every set of voters.
fn is_quorum(present: &BTreeSet<u64>, configs: &[BTreeSet<u64>]) -> bool {
    configs
        .iter()
        .all(|voters| voters.intersection(present).count() * 2 > voters.len())
}

fn choose(voters: &[Voter], again_after: Duration) -> Option<u64> {
    let best = voters.iter().map(|voter| voter.matched).max()?;
    let near = |voter: &&Voter| voter.matched.saturating_add(BEHIND_MAX) >= best;
    let rested = |voter: &&Voter| voter.tried.is_none_or(|ago| ago >= again_after);
    let eligible = voters.iter().filter(near).filter(rested);
    // Prefer voters that are not being decommissioned, then voters never tried, then the voter tried longest ago, then
    // the most up-to-date voter.
    let chosen = eligible.max_by_key(|voter| (!voter.leaves, voter.tried.unwrap_or(Duration::MAX), voter.matched));
    chosen.map(|voter| voter.id)
}

#[cfg(test)]
mod tests {
    use super::*;

    const AGAIN: Duration = Duration::from_secs(60);

    fn voter(id: u64, matched: u64, tried_secs: Option<u64>) -> Voter {
        Voter {
            id,
            matched,
            leaves: false,
            tried: tried_secs.map(Duration::from_secs),
        }
    }

    #[test]
    fn all_up_to_date_voters_are_tried_before_one_is_tried_again() {
        for (voters, expected) in [
            (vec![], None),
            (vec![voter(1, 500, None), voter(2, 501, None)], Some(2)),
            (vec![voter(1, 500, None), voter(2, 501, Some(3))], Some(1)),
            (vec![voter(1, 500, Some(5)), voter(2, 501, Some(3))], None),
            (vec![voter(1, 500, Some(63)), voter(2, 501, Some(61))], Some(1)),
            (vec![voter(1, 400, None), voter(2, 501, Some(61))], Some(2)),
            (vec![voter(1, 0, None), voter(2, 501, Some(3))], None),
        ] {
            assert_eq!(choose(&voters, AGAIN), expected, "{voters:?}");
        }
    }

    #[test]
    fn node_that_leaves_becomes_leader_only_if_there_is_no_other() {
        let leaving = Voter {
            leaves: true,
            ..voter(1, 501, None)
        };
        assert_eq!(choose(&[leaving, voter(2, 500, Some(3))], Duration::ZERO), Some(2));
        assert_eq!(choose(&[leaving], AGAIN), Some(1));
    }

    #[test]
    fn a_quorum_is_a_majority_of_every_set_of_voters() {
        let set = |ids: &[u64]| ids.iter().copied().collect::<BTreeSet<_>>();
        for (present, configs, expected) in [
            (set(&[]), vec![set(&[1])], false),
            (set(&[2]), vec![set(&[1, 2])], false),
            (set(&[2]), vec![set(&[1, 2, 3])], false),
            (set(&[2, 3]), vec![set(&[1, 2, 3])], true),
            (set(&[2, 9]), vec![set(&[1, 2, 3])], false),
            (set(&[2, 3]), vec![set(&[1, 2, 3]), set(&[1, 2, 3, 4, 5])], false),
        ] {
            assert_eq!(is_quorum(&present, &configs), expected, "{present:?} {configs:?}");
        }
    }
}
