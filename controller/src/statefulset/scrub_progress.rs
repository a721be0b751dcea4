//! Reports the progress of each cache node's scrub, which checks the blobs on its disk.

use std::collections::BTreeMap;

use proto::v1::ScrubProgress;

use crate::kubernetes::events::Notice;

/// An event is written each time the progress reaches a multiple of this percentage.
const STEP_PERCENT: u32 = 25;

/// Decides when to report the progress. Pure.
#[derive(Default)]
pub(super) struct ScrubReports {
    /// The furthest progress of the current round, by ordinal. New blobs may lower the percentage for a while.
    known: BTreeMap<u32, ScrubProgress>,
}

impl ScrubReports {
    /// Returns the events that are due. `progress` is by the ordinal of the node.
    pub(super) fn observe(&mut self, progress: &BTreeMap<u32, ScrubProgress>) -> Vec<Notice> {
        let notices = progress
            .iter()
            .filter_map(|(ordinal, now)| self.observe_one(*ordinal, *now));
        notices.collect()
    }

    fn observe_one(&mut self, ordinal: u32, now: ScrubProgress) -> Option<Notice> {
        let before = self.known.remove(&ordinal);
        let same_round = before.filter(|before| before.began_ms_ago <= now.began_ms_ago);
        let percent = same_round.map_or(now.percent, |before| before.percent.max(now.percent));
        self.known.insert(ordinal, ScrubProgress { percent, ..now });
        let text = format!("cache node {ordinal} has checked {percent} % of the blobs on its disk");
        if now.overdue && before.is_none_or(|before| !before.overdue) {
            let advice = "but should have finished long ago. Its disk may be too slow, or refuse writes";
            return Some(Notice::warning("ScrubOverdue", format!("{text}, {advice}")));
        }
        let has_advanced = percent / STEP_PERCENT > same_round?.percent / STEP_PERCENT;
        has_advanced.then(|| Notice::normal("Scrubbing", text))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the events for a node whose rounds have this age in days, and this progress.
    fn events(steps: &[(u64, u32)]) -> Vec<Notice> {
        let mut reports = ScrubReports::default();
        let observe = |(days, percent): &(u64, u32)| {
            let progress = ScrubProgress {
                percent: *percent,
                began_ms_ago: days * 24 * 3600 * 1000,
                overdue: *days > 30,
            };
            reports.observe(&[(2, progress)].into())
        };
        steps.iter().flat_map(observe).collect()
    }

    #[test]
    fn each_quarter_of_a_round_is_reported_once() {
        let steps = [(6, 30), (10, 51), (11, 49), (12, 55), (20, 100), (0, 0), (5, 25)];
        let texts: Vec<String> = events(&steps).into_iter().map(|notice| notice.text).collect();
        let text = |percent| format!("cache node 2 has checked {percent} % of the blobs on its disk");
        assert_eq!(texts, [51, 100, 25].map(text));
    }

    #[test]
    fn overdue_round_is_one_warning() {
        let events = events(&[(29, 10), (31, 10), (32, 11)]);
        assert!(events.len() == 1 && events[0].warning, "{events:?}");
    }
}
