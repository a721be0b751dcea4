//! Judges the history of a run. Each check is a pure function in [`CHECKS`].

mod slow_pulls;
mod tag_reads;

use std::collections::BTreeSet;
use std::time::Duration;

use drill::timeline::Cause;

use crate::fault::{Kind, Scope};
use crate::gaps::longest_gap;
use crate::history::{History, InjectedFault, Pull, PullResult};

/// The limits of a cluster that decide what it promises.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Promise {
    /// Number of copies of each blob.
    pub(crate) n_copies: usize,
    pub(crate) n_nodes: usize,
    /// Whether a mirror replaces a source that is stopped.
    pub(crate) has_mirror: bool,
    /// Whether the limits for the time of a pull apply. The first release does not keep them.
    pub(crate) is_timed: bool,
}

/// A broken promise of the product, or a failed step of the run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Violation {
    pub(crate) at: Duration,
    pub(crate) text: String,
}

type Check = fn(&History, Promise) -> Vec<Violation>;

const CHECKS: [Check; 14] = [
    failed_steps,
    wrong_bytes,
    ignored_rules,
    failed_pulls,
    slow_pulls::of_cached_images,
    lost_images,
    second_clusters,
    lost_quorums,
    leaks,
    recalled_pulls,
    tag_reads::outdated,
    tag_reads::backwards,
    tag_reads::incomplete,
    tag_reads::stuck,
];

/// Longest time without a commit in a planned change. Leadership moves within two seconds on a quiet machine; a busy one
/// takes several times as long. More than this means that the quorum was lost.
const PLANNED_GAP_MAX: Duration = Duration::from_secs(15);

/// Returns all violations in the order of their times.
pub(crate) fn violations(history: &History, promise: Promise) -> Vec<Violation> {
    let mut found: Vec<Violation> = CHECKS.iter().flat_map(|check| check(history, promise)).collect();
    found.sort_by_key(|violation| violation.at);
    found
}

fn failed_steps(history: &History, _: Promise) -> Vec<Violation> {
    let steps = history.failed_steps.iter();
    steps
        .map(|step| Violation {
            at: step.at,
            text: step.error.clone(),
        })
        .collect()
}

fn wrong_bytes(history: &History, _: Promise) -> Vec<Violation> {
    let pulls = history.pulls.iter().chain(&history.read_back);
    pulls
        .filter_map(|pull| match &pull.result {
            PullResult::Wrong(text) => Some(violation(pull, &format!("has wrong bytes: {text}"))),
            PullResult::Correct | PullResult::NotHeld | PullResult::Failed { .. } => None,
        })
        .collect()
}

/// Only the proxy may ignore a freeze or a cool-down, when it asks the source because no cache node answers.
fn ignored_rules(history: &History, promise: Promise) -> Vec<Violation> {
    let pulls = history.pulls.iter().filter(|pull| pull.result == PullResult::NotHeld);
    pulls
        .filter(|pull| n_disturbed(history, pull.period()) < promise.n_nodes)
        .map(|pull| {
            violation(
                pull,
                "got an image that a rule holds back, although a cache node was healthy",
            )
        })
        .collect()
}

fn failed_pulls(history: &History, promise: Promise) -> Vec<Violation> {
    let judge = |pull: &Pull| {
        let PullResult::Failed { error, .. } = &pull.result else {
            return None;
        };
        let reason = broken_promise(history, pull, promise)?;
        Some(violation(pull, &format!("{reason}: {error}")))
    };
    history.pulls.iter().filter_map(judge).collect()
}

/// Returns why a failed pull should have worked, or `None` if it could not.
///
/// A pull must work if a direct one does. Without the source, it must work if all copies existed and some of them are on
/// healthy nodes, or if only the source is stopped and it has a mirror.
fn broken_promise(history: &History, pull: &Pull, promise: Promise) -> Option<&'static str> {
    let direct_works = matches!(pull.result, PullResult::Failed { direct_works: true, .. });
    let mut faults = history.faults.iter().filter(|fault| overlaps(pull.period(), fault));
    if has_source(history, pull) {
        // A source that lies corrupts every blob. The direct pull follows the failed one, so the fault may end between them.
        let needed_lying_source = !pull.was_copied && faults.any(|fault| fault.fault.kind == Kind::SourceLies);
        return (direct_works && !needed_lying_source).then_some("failed, but a direct one works");
    }
    if promise.has_mirror && faults.all(|fault| fault.fault.kind == Kind::SourceStopped) {
        return Some("failed, although the mirror has the image");
    }
    let is_served = pull.was_copied && n_disturbed(history, pull.period()) < promise.n_copies;
    is_served.then_some("of a cached image failed while its source was away")
}

/// Returns the cause and the error of a pull that has failed, or got wrong bytes.
pub(crate) fn failure<'pull>(history: &History, pull: &'pull Pull, promise: Promise) -> Option<(Cause, &'pull str)> {
    let error = match &pull.result {
        PullResult::Correct | PullResult::NotHeld => return None,
        PullResult::Wrong(error) => return Some((Cause::WrongBytes, error)),
        PullResult::Failed { error, .. } => error,
    };
    let cause = match broken_promise(history, pull, promise) {
        Some(_) => Cause::Unexplained,
        None if has_source(history, pull) => Cause::SourceFails,
        None if pull.was_copied => Cause::ReplicasDown,
        None => Cause::NotCached,
    };
    Some((cause, error))
}

fn has_source(history: &History, pull: &Pull) -> bool {
    let mut outages = history.faults.iter().filter(|fault| fault.fault.kind.stops_source());
    !outages.any(|fault| overlaps(pull.period(), fault))
}

fn leaks(history: &History, _: Promise) -> Vec<Violation> {
    let leak = |(at, url): &(Duration, String)| Violation {
        at: *at,
        text: format!("a client without access got a private image: {url}"),
    };
    history.leaks.iter().map(leak).collect()
}

fn recalled_pulls(history: &History, _: Promise) -> Vec<Violation> {
    let pull = |(at, url): &(Duration, String)| Violation {
        at: *at,
        text: format!("a client got a recalled image: {url}"),
    };
    history.recalled_pulls.iter().map(pull).collect()
}

fn lost_images(history: &History, _: Promise) -> Vec<Violation> {
    let pulls = history.read_back.iter();
    pulls
        .filter_map(|pull| match &pull.result {
            PullResult::Failed { error, .. } => {
                Some(violation(pull, &format!("was acknowledged and is lost: {error}")))
            }
            PullResult::Correct | PullResult::NotHeld | PullResult::Wrong(_) => None,
        })
        .collect()
}

/// A cluster keeps its id, also if it continues after the loss of most disks. Only then does it begin a new epoch.
fn second_clusters(history: &History, _: Promise) -> Vec<Violation> {
    let mut ids: Vec<_> = history.cluster_ids.iter().collect();
    ids.sort_by_key(|(_, at)| **at);
    let clusters = ids.into_iter().skip(1).map(|(id, at)| Violation {
        at: *at,
        text: format!("a second cluster formed: {id}"),
    });
    let recoveries = history
        .faults
        .iter()
        .filter(|fault| fault.fault.kind == Kind::WipedMajority);
    let epochs = history
        .epochs
        .iter()
        .skip(1 + recoveries.count())
        .map(|(epoch, at)| Violation {
            at: *at,
            text: format!("epoch {epoch} began, although most disks were not lost"),
        });
    clusters.chain(epochs).collect()
}

fn lost_quorums(history: &History, _: Promise) -> Vec<Violation> {
    let planned = history.faults.iter().filter(|fault| fault.fault.kind.is_planned());
    planned
        .map(|fault| (fault, longest_gap(&history.commits, fault)))
        .filter(|(_, gap)| *gap > PLANNED_GAP_MAX)
        .map(|(fault, gap)| Violation {
            at: fault.began,
            text: format!("{}: nothing was committed for {:.1} s", fault.fault, gap.as_secs_f64()),
        })
        .collect()
}

fn violation(pull: &Pull, text: &str) -> Violation {
    Violation {
        at: pull.began,
        text: format!("pull of app-{} {text}", pull.image),
    }
}

fn is_of_source(fault: &InjectedFault) -> bool {
    fault.fault.kind.scope() == Scope::Source
}

/// Whether a fault was in progress during a period. A fault of nodes lasts until they are ready again.
fn overlaps((began, ended): (Duration, Duration), fault: &InjectedFault) -> bool {
    let end = if is_of_source(fault) {
        fault.ended
    } else {
        fault.recovered
    };
    began <= end && fault.began <= ended
}

/// Returns the number of nodes that had a fault during a period. Those that are replaced in turn do not count, because the
/// others always have enough copies.
fn n_disturbed(history: &History, period: (Duration, Duration)) -> usize {
    let faults = history.faults.iter().filter(|fault| overlaps(period, fault));
    let faults = faults.filter(|fault| fault.fault.kind != Kind::ReplaceAll);
    let nodes: BTreeSet<usize> = faults.flat_map(|fault| fault.fault.nodes.iter().copied()).collect();
    nodes.len()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fault::Fault;

    pub(super) const PROMISE: Promise = Promise {
        n_copies: 3,
        n_nodes: 3,
        has_mirror: false,
        is_timed: true,
    };

    pub(super) fn seconds(number: u64) -> Duration {
        Duration::from_secs(number)
    }

    fn failed(began: u64, direct_works: bool, was_copied: bool) -> Pull {
        let error = "reset".to_owned();
        Pull {
            image: 7,
            began: seconds(began),
            ended: seconds(began + 1),
            result: PullResult::Failed { error, direct_works },
            was_copied,
        }
    }

    /// A fault from second 10 to 20.
    pub(super) fn fault(kind: Kind, nodes: &[usize]) -> InjectedFault {
        let nodes = nodes.to_vec();
        InjectedFault {
            fault: Fault { kind, nodes },
            began: seconds(10),
            ended: seconds(20),
            recovered: seconds(25),
            evidence: String::new(),
        }
    }

    fn n_violations(pulls: Vec<Pull>, faults: Vec<InjectedFault>) -> usize {
        let history = History {
            pulls,
            faults,
            ..History::default()
        };
        violations(&history, PROMISE).len()
    }

    #[test]
    fn failed_pull_counts_only_if_a_direct_one_works() {
        let kill = || vec![fault(Kind::KillAll, &[0, 1, 2])];
        assert_eq!(n_violations(vec![failed(12, true, false)], kill()), 1);
        assert_eq!(n_violations(vec![failed(12, false, false)], kill()), 0);
        // The source returned just before the direct pull.
        let away = || vec![fault(Kind::SourceStopped, &[])];
        assert_eq!(n_violations(vec![failed(19, true, false)], away()), 0);
        assert_eq!(n_violations(vec![failed(21, true, false)], away()), 1);
    }

    #[test]
    fn source_that_lies_excuses_only_the_pulls_that_needed_it() {
        let lies = || vec![fault(Kind::SourceLies, &[])];
        assert_eq!(n_violations(vec![failed(19, true, false)], lies()), 0);
        assert_eq!(n_violations(vec![failed(19, true, true)], lies()), 1);
        assert_eq!(n_violations(vec![failed(21, true, false)], lies()), 1);
    }

    #[test]
    fn mirror_must_replace_a_stopped_source() {
        let n_violations = |kind| {
            let history = History {
                pulls: vec![failed(12, false, false)],
                faults: vec![fault(kind, &[])],
                ..History::default()
            };
            let has_mirror = true;
            violations(&history, Promise { has_mirror, ..PROMISE }).len()
        };
        assert_eq!(n_violations(Kind::SourceStopped), 1);
        assert_eq!(n_violations(Kind::SourceUnreachable), 0);
    }

    #[test]
    fn copied_images_must_be_served_without_the_source_and_without_quorum() {
        let away = |kind, nodes: &[usize]| vec![fault(Kind::SourceUnreachable, &[]), fault(kind, nodes)];
        let pull = || vec![failed(12, false, true)];
        assert_eq!(n_violations(pull(), away(Kind::KillMajority, &[0, 2])), 1);
        assert_eq!(n_violations(pull(), away(Kind::KillAll, &[0, 1, 2])), 0);
        assert_eq!(n_violations(vec![failed(12, false, false)], away(Kind::Pause, &[1])), 0);
        let replaced = || vec![fault(Kind::ReplaceAll, &[0, 1, 2])];
        assert_eq!(n_violations(pull(), replaced()), 1);
        assert_eq!(n_violations(vec![failed(12, true, false)], replaced()), 0);
    }

    #[test]
    fn rules_for_tags_must_hold_while_a_cache_node_is_healthy() {
        let pull = || {
            vec![Pull {
                result: PullResult::NotHeld,
                ..failed(12, true, true)
            }]
        };
        assert_eq!(n_violations(pull(), vec![fault(Kind::KillMajority, &[0, 2])]), 1);
        assert_eq!(n_violations(pull(), vec![fault(Kind::KillAll, &[0, 1, 2])]), 0);
    }

    #[test]
    fn planned_change_must_not_cost_the_quorum() {
        let n_violations = |kind, commits: [u64; 2]| {
            let history = History {
                faults: vec![fault(kind, &[0, 1, 2])],
                commits: commits.map(seconds).to_vec(),
                ..History::default()
            };
            violations(&history, PROMISE).len()
        };
        assert_eq!(n_violations(Kind::RollingRestart, [9, 25]), 1);
        assert_eq!(n_violations(Kind::RollingRestart, [9, 24]), 0);
        assert_eq!(n_violations(Kind::KillAll, [9, 25]), 0);
    }

    #[test]
    fn wrong_bytes_lost_images_and_second_clusters_are_always_violations() {
        let wrong = Pull {
            result: PullResult::Wrong("other".to_owned()),
            ..failed(1, false, false)
        };
        let history = History {
            pulls: vec![wrong],
            read_back: vec![failed(90, false, true)],
            cluster_ids: [("b".to_owned(), seconds(30)), ("a".to_owned(), seconds(2))].into(),
            epochs: [(1, seconds(2)), (1000, seconds(100))].into(),
            ..History::default()
        };
        let texts: Vec<String> = violations(&history, PROMISE)
            .into_iter()
            .map(|found| found.text)
            .collect();
        assert_eq!(texts.len(), 4, "{texts:?}");
        assert!(texts[3].starts_with("epoch 1000 began"));
        assert!(texts[0].contains("wrong bytes") && texts[1].ends_with("formed: b") && texts[2].contains("lost"));
    }
}
