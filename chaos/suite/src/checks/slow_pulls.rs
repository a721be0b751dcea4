//! Judges the time of cached pulls, by the costs that `docs/reference/limits.md` states for each fault.

use std::time::Duration;

use super::{Promise, Violation, has_source, n_disturbed, overlaps, violation};
use crate::fault::{Kind, Scope};
use crate::history::{History, InjectedFault, Pull, PullResult};

/// The time for the pull itself, with programs of the dev profile that share two cores.
const WITHOUT_FAULT: Duration = Duration::from_secs(2);
const HUNG_NODE: Duration = Duration::from_millis(2200);
const LOST_CONNECTION: Duration = Duration::from_secs(6);
const HUNG_DISK: Duration = Duration::from_secs(5);
const HUNG_SOURCE: Duration = Duration::from_millis(1800);
const BROKEN_RANGES: Duration = Duration::from_secs(2);
/// A storm takes both cores. With programs of the dev profile, any request at its start waits for up to two seconds, and each
/// further request of the pull for up to one.
const STORM: Duration = Duration::from_secs(4);

pub(super) fn of_cached_images(history: &History, promise: Promise) -> Vec<Violation> {
    let judge = |pull: &Pull| {
        let faults = || history.faults.iter().filter(|fault| overlaps(pull.period(), fault));
        let allowed = WITHOUT_FAULT + faults().map(|fault| cost(fault, pull)).sum::<Duration>();
        let time = pull.ended - pull.began;
        (time > allowed).then(|| {
            let names: Vec<String> = faults().map(|fault| fault.fault.to_string()).collect();
            let text = format!("took {time:.1?} although it was cached; the faults {names:?} allow {allowed:.1?}");
            violation(pull, &text)
        })
    };
    let is_judged = |pull: &&Pull| {
        let has_server = has_source(history, pull) || n_disturbed(history, pull.period()) < promise.n_copies;
        // Another check judges the pulls that fail.
        promise.is_timed && pull.was_copied && has_server && !matches!(pull.result, PullResult::Failed { .. })
    };
    history.pulls.iter().filter(is_judged).filter_map(judge).collect()
}

/// Returns the time that a fault may add to a pull.
fn cost(fault: &InjectedFault, pull: &Pull) -> Duration {
    // A node that still sends sets the pace of its readers.
    let until_end = fault.ended.saturating_sub(pull.began.max(fault.began));
    match (fault.fault.kind, fault.fault.kind.scope()) {
        // The queue of the slow link makes TCP's retransmission timeout several seconds long.
        (Kind::Drip, _) => until_end + LOST_CONNECTION,
        (Kind::PacketLoss | Kind::Delay | Kind::Starved, _) => until_end + HUNG_NODE,
        (Kind::HungDisk, _) => HUNG_DISK,
        (Kind::BrokenRanges, _) => BROKEN_RANGES,
        (Kind::ReplaceAll, _) => HUNG_NODE + HUNG_SOURCE,
        (_, Scope::OneNode | Scope::Majority | Scope::AllNodes | Scope::Highest) => HUNG_NODE,
        (_, Scope::Source) => HUNG_SOURCE,
        (_, Scope::Load) => STORM,
        (_, Scope::Store | Scope::Peer) => Duration::ZERO,
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::{PROMISE, fault, seconds};
    use super::*;

    /// Returns the most seconds that a pull from second 12 on may take, with faults from second 10 to 20.
    fn allowed_seconds(was_copied: bool, faults: &[(Kind, &[usize])]) -> Option<u64> {
        let is_violation = |n_seconds: u64| {
            let pull = Pull {
                image: 7,
                began: seconds(12),
                ended: seconds(12 + n_seconds),
                result: PullResult::Correct,
                was_copied,
            };
            let history = History {
                pulls: vec![pull],
                faults: faults.iter().map(|(kind, nodes)| fault(*kind, nodes)).collect(),
                ..History::default()
            };
            !of_cached_images(&history, PROMISE).is_empty()
        };
        (0..30).find(|n_seconds| is_violation(n_seconds + 1))
    }

    #[test]
    fn cached_pull_may_take_only_what_its_faults_cost() {
        let no_source = (Kind::SourceUnreachable, &[][..]);
        assert_eq!(allowed_seconds(true, &[]), Some(2));
        assert_eq!(allowed_seconds(true, &[(Kind::Storm, &[])]), Some(6));
        assert_eq!(allowed_seconds(true, &[(Kind::BrokenRanges, &[])]), Some(4));
        assert_eq!(allowed_seconds(true, &[(Kind::Pause, &[0]), no_source]), Some(6));
        assert_eq!(allowed_seconds(true, &[(Kind::Drip, &[0])]), Some(16));
        assert_eq!(allowed_seconds(true, &[(Kind::Delay, &[0])]), Some(12));
        assert_eq!(allowed_seconds(true, &[(Kind::KillAll, &[0, 1, 2]), no_source]), None);
        assert_eq!(allowed_seconds(false, &[]), None);
    }
}
