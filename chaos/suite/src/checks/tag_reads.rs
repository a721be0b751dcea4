//! Judges the answers for the moving tag by the rules in docs/design/consistency.md.

use std::time::Duration;

use super::{Promise, Violation, n_disturbed};
use crate::fault::Kind;
use crate::history::{History, TagRead};

/// Pulls share a check for a second, and a check may take two seconds.
const AGE_MAX: Duration = Duration::from_secs(3);
/// Longer than any fault of cache nodes keeps a proxy from the source registry, or a registry counts as down after its return.
const STUCK_AFTER: Duration = Duration::from_secs(60);

/// An answer that is not marked as stale has a version that the source had shortly before.
pub(super) fn outdated(history: &History, _: Promise) -> Vec<Violation> {
    let judge = |read: &TagRead| {
        let age = read.began.checked_sub(*history.tag_moves.get(read.version + 1)?)?;
        (!read.is_stale && age > AGE_MAX)
            .then(|| violation(read, &format!("{age:.1?} after it had moved, without a mark")))
    };
    history.tag_reads.iter().filter_map(judge).collect()
}

/// While the source registry is healthy, the tag does not stay stale or unreadable.
pub(super) fn stuck(history: &History, _: Promise) -> Vec<Violation> {
    let fresh = history
        .tag_reads
        .iter()
        .filter(|read| !read.is_stale)
        .map(|read| read.began);
    let (first, last) = (history.tag_moves.first().copied(), history.tag_moves.last().copied());
    let times: Vec<Duration> = first.into_iter().chain(fresh).chain(last).collect();
    let is_stuck = |gap: &&[Duration]| {
        let mut outages = history.faults.iter().filter(|fault| fault.fault.kind.stops_source());
        gap[1] > gap[0] + STUCK_AFTER
            && !outages.any(|fault| fault.began <= gap[0] + STUCK_AFTER && gap[1] <= fault.recovered + STUCK_AFTER)
    };
    let violation = |gap: &[Duration]| Violation {
        at: gap[0],
        text: format!(
            "the moving tag had no answer without a mark for {:.0?}",
            gap[1] - gap[0]
        ),
    };
    times.windows(2).filter(is_stuck).map(violation).collect()
}

/// An answer without a mark is never older than an earlier answer. A stale answer goes back to the last complete image,
/// but not behind an earlier stale answer, unless the nodes that know the newer image may be down or lost.
pub(super) fn backwards(history: &History, _: Promise) -> Vec<Violation> {
    let (mut newest, mut newest_stale, mut violations) = (0, None::<TagRead>, Vec::new());
    for read in &history.tag_reads {
        let is_excused = |earlier: &TagRead| {
            let mut losses = history
                .faults
                .iter()
                .filter(|fault| fault.fault.kind == Kind::WipedMajority);
            n_disturbed(history, (read.began, read.ended)) > 0
                || losses.any(|loss| earlier.began <= loss.recovered && loss.began <= read.ended)
        };
        let floor = if read.is_stale {
            newest_stale
                .filter(|earlier| !is_excused(earlier))
                .map_or(0, |earlier| earlier.version)
        } else {
            newest
        };
        if read.version < floor {
            violations.push(violation(read, &format!("after version {floor}, so it went backwards")));
        }
        newest = newest.max(read.version);
        if read.is_stale && newest_stale.is_none_or(|earlier| earlier.version <= read.version) {
            newest_stale = Some(*read);
        }
    }
    violations
}

/// A stale answer has an image that can be pulled without the source.
pub(super) fn incomplete(history: &History, _: Promise) -> Vec<Violation> {
    let reads = history
        .tag_reads
        .iter()
        .filter(|read| read.is_stale && !read.is_complete);
    reads
        .map(|read| violation(read, "as a stale answer, although that image was never complete"))
        .collect()
}

fn violation(read: &TagRead, text: &str) -> Violation {
    Violation {
        at: read.began,
        text: format!("the moving tag served version {} {text}", read.version),
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::{PROMISE, fault, seconds};
    use super::super::violations;
    use super::*;

    /// Returns the violations of reads, each with its second, its version and whether it is stale. The tag moves every
    /// ten seconds, odd versions are incomplete, and node 0 is down from second 10 to 25.
    fn judged(reads: &[(u64, usize, bool)]) -> Vec<String> {
        let read = |&(at, version, is_stale): &(u64, usize, bool)| TagRead {
            began: seconds(at),
            ended: seconds(at),
            version,
            is_complete: version.is_multiple_of(2),
            is_stale,
        };
        let history = History {
            tag_moves: [0, 10, 20, 30].map(seconds).to_vec(),
            tag_reads: reads.iter().map(read).collect(),
            faults: vec![fault(Kind::Kill, &[0])],
            ..History::default()
        };
        violations(&history, PROMISE)
            .into_iter()
            .map(|found| found.text)
            .collect()
    }

    #[test]
    fn tag_may_lag_briefly_and_go_back_to_the_last_complete_image_with_a_mark() {
        let reads = [
            (13, 0, false),
            (14, 1, false),
            (19, 0, true),
            (21, 2, true),
            (22, 0, true),
            (40, 2, true),
        ];
        assert_eq!(judged(&reads), [""; 0]);
    }

    #[test]
    fn outdated_backward_and_incomplete_answers_are_violations() {
        for (reads, expected) in [
            (&[(14, 0, false)][..], "without a mark"),
            (&[(11, 1, false), (12, 0, false)], "went backwards"),
            (&[(21, 2, true), (26, 0, true)], "went backwards"),
            (&[(11, 1, true)], "never complete"),
            (
                &[(1, 0, false), (40, 0, true), (70, 3, false)],
                "without a mark for 69s",
            ),
        ] {
            let found = judged(reads);
            assert!(found.len() == 1 && found[0].ends_with(expected), "{reads:?}: {found:?}");
        }
    }
}
