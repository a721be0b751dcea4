//! The times without a commit. Pure.

use std::collections::BTreeMap;
use std::iter::once;
use std::time::Duration;

use crate::fault::{Kind, Scope};
use crate::history::{History, InjectedFault};

/// Returns the longest time between two commits of which some part was during a fault, until the recovery from it.
/// `commits` are in order. Without a commit before or after the fault, only the time of the fault itself counts.
pub(crate) fn longest_gap(commits: &[Duration], fault: &InjectedFault) -> Duration {
    let first = commits.partition_point(|at| *at <= fault.began);
    let end = commits.partition_point(|at| *at < fault.recovered).max(first);
    let before = first.checked_sub(1).map_or(fault.began, |last| commits[last]);
    let after = commits.get(end).copied().unwrap_or(fault.recovered);
    let later = commits[first..end].iter().copied().chain(once(after));
    let earlier = once(before).chain(commits[first..end].iter().copied());
    let gaps = later.zip(earlier).map(|(later, earlier)| later - earlier);
    gaps.max().unwrap_or_default()
}

/// Returns the longest time without a commit for each kind of fault. A fault of anything but a node only counts if
/// no node had one at the same time, which would explain it.
pub(crate) fn longest_gaps(history: &History) -> BTreeMap<Kind, Duration> {
    let of_nodes =
        |fault: &&InjectedFault| !matches!(fault.fault.kind.scope(), Scope::Source | Scope::Store | Scope::Peer);
    let explained = |fault: &InjectedFault| {
        let mut others = history.faults.iter().filter(of_nodes);
        !of_nodes(&fault) && others.any(|other| other.began <= fault.recovered && fault.began <= other.recovered)
    };
    let mut gaps = BTreeMap::new();
    for fault in history.faults.iter().filter(|fault| !explained(fault)) {
        let longest: &mut Duration = gaps.entry(fault.fault.kind).or_default();
        *longest = longest_gap(&history.commits, fault).max(*longest);
    }
    gaps
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fault::Fault;

    fn seconds(number: u64) -> Duration {
        Duration::from_secs(number)
    }

    /// A fault after which the cluster has recovered two seconds later.
    fn fault(kind: Kind, began: u64, ended: u64) -> InjectedFault {
        let nodes = Vec::new();
        InjectedFault {
            fault: Fault { kind, nodes },
            began: seconds(began),
            ended: seconds(ended),
            recovered: seconds(ended + 2),
            evidence: String::new(),
        }
    }

    /// The longest gap in seconds during a fault from second 10 to 20, recovery included.
    fn gap(commits: &[u64]) -> u64 {
        let commits: Vec<Duration> = commits.iter().copied().map(seconds).collect();
        longest_gap(&commits, &fault(Kind::Kill, 10, 18)).as_secs()
    }

    #[test]
    fn gap_counts_completely_if_a_part_of_it_was_during_the_fault() {
        assert_eq!(gap(&[1, 9, 11, 14, 19, 21, 40]), 5);
        assert_eq!(gap(&[1, 7, 13, 15, 17, 19, 20, 40]), 6);
        assert_eq!(gap(&[9, 11, 13, 15, 17, 26, 40]), 9);
        assert_eq!(gap(&[2, 30, 60]), 28);
    }

    #[test]
    fn gaps_before_and_after_the_fault_do_not_count() {
        assert_eq!(gap(&[1, 10, 12, 14, 16, 18, 20, 40]), 2);
    }

    #[test]
    fn fault_without_commits_is_one_gap() {
        assert_eq!(gap(&[]), 10);
        assert_eq!(gap(&[7]), 13);
        assert_eq!(gap(&[23]), 13);
        assert_eq!(gap(&[12, 13]), 7);
    }

    #[test]
    fn source_has_a_gap_of_its_own_only_if_no_node_explains_it() {
        let mut history = History {
            faults: vec![fault(Kind::Kill, 10, 20), fault(Kind::SourceStopped, 11, 20)],
            commits: [9, 13, 22, 23, 24, 29, 31, 33, 40].map(seconds).to_vec(),
            ..History::default()
        };
        assert_eq!(longest_gaps(&history), [(Kind::Kill, seconds(9))].into());
        history.faults.push(fault(Kind::SourceStopped, 24, 30));
        history.faults.push(fault(Kind::Kill, 34, 37));
        let expected = [(Kind::Kill, seconds(9)), (Kind::SourceStopped, seconds(5))];
        assert_eq!(longest_gaps(&history), expected.into());
    }
}
