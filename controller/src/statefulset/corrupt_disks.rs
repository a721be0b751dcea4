//! Reports cache nodes whose disks lose data: a scrub or a pull found replicas of blobs corrupt or missing.

use std::collections::BTreeMap;
use std::time::Duration;

use proto::v1::BadCopies;
use tokio::time::Instant;

use crate::kubernetes::events::Notice;

/// Minimum time between two reports. After a disk failure, bad replicas are found one after another, and each report
/// with different counts would create a new event.
const REPORT_EVERY: Duration = Duration::from_secs(10 * 60);
/// Maximum age of a finding that is reported. An event lasts an hour, and a new leader must not report older findings
/// again.
const NEWS_MS: u64 = 3600 * 1000;

/// Decides when to report corrupt disks. Pure.
#[derive(Default)]
pub(super) struct CorruptDisks {
    /// The number of bad replicas in the last report, by ordinal.
    reported: BTreeMap<u32, u64>,
    reported_at: Option<Instant>,
}

impl CorruptDisks {
    /// Returns the event that is due. `found` has the bad replicas by the ordinal of their node.
    pub(super) fn observe(&mut self, found: &BTreeMap<u32, BadCopies>, now: Instant) -> Option<Notice> {
        // A node resets its count after a week.
        self.reported
            .retain(|ordinal, count| found.get(ordinal).is_none_or(|bad| bad.blobs >= *count));
        let is_news = |(ordinal, bad): (&u32, &BadCopies)| {
            bad.found_ms_ago < NEWS_MS && self.reported.get(ordinal).is_none_or(|count| bad.blobs > *count)
        };
        let is_recent = |at: Instant| now.saturating_duration_since(at) < REPORT_EVERY;
        if !found.iter().any(is_news) || self.reported_at.is_some_and(is_recent) {
            return None;
        }
        self.reported_at = Some(now);
        self.reported
            .extend(found.iter().map(|(ordinal, bad)| (*ordinal, bad.blobs)));
        Some(Notice::warning("CorruptBlobs", text(found)))
    }
}

fn text(found: &BTreeMap<u32, BadCopies>) -> String {
    let nodes = found.iter().map(|(ordinal, bad)| {
        let blobs = if bad.blobs == 1 { "blob" } else { "blobs" };
        format!("cache node {ordinal}: {} {blobs}", bad.blobs)
    });
    let nodes: Vec<String> = nodes.collect();
    format!(
        "files on the disk were corrupt or missing, and are fetched again: {}. If more follow, replace the disk",
        nodes.join(", ")
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn found(counts: &[(u32, u64)], found_ms_ago: u64) -> BTreeMap<u32, BadCopies> {
        let bad = |blobs| BadCopies { blobs, found_ms_ago };
        counts.iter().map(|(ordinal, count)| (*ordinal, bad(*count))).collect()
    }

    #[test]
    fn new_findings_are_reported_at_most_every_ten_minutes() {
        let (mut disks, began) = (CorruptDisks::default(), Instant::now());
        let mut reports = Vec::new();
        for second in (0..3600).step_by(10) {
            // One more bad replica is found each minute, for 15 minutes.
            let counts = [(1, (second / 60 + 1).min(15)), (2, 1)];
            let notice = disks.observe(&found(&counts, 0), began + Duration::from_secs(second));
            reports.extend(notice.map(|notice| (second, notice.warning, notice.text)));
        }
        let seconds: Vec<u64> = reports.iter().map(|(second, ..)| *second).collect();
        assert_eq!(seconds, [0, 600, 1200]);
        assert!(reports.iter().all(|(_, warning, _)| *warning));
        assert!(
            reports[2].2.contains("cache node 1: 15 blobs, cache node 2: 1 blob."),
            "{reports:?}"
        );
    }

    #[test]
    fn new_leader_does_not_repeat_old_findings() {
        let (mut disks, now) = (CorruptDisks::default(), Instant::now());
        assert_eq!(disks.observe(&found(&[(0, 7)], 2 * NEWS_MS), now), None);
        assert_eq!(disks.observe(&found(&[], 0), now), None);
        assert!(disks.observe(&found(&[(0, 8)], 0), now).is_some());
    }
}
