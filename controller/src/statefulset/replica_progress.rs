//! Reports the progress while the cache nodes create missing replicas of blobs, for example after a disk was replaced.

use std::time::Duration;

use proto::v1::{ListNodesReply, MissingCopies};
use tokio::time::Instant;

use super::problem::{Problem, Report};
use crate::kubernetes::events::Notice;

/// How long replicas must be missing before that is reported. Replicating a new image takes seconds, and is not worth
/// an event.
const REPORT_AFTER: Duration = Duration::from_secs(60);
/// Interval between progress reports. Each report has different counts, and so creates a new event.
const REPEAT_AFTER: Duration = Duration::from_secs(10 * 60);

/// Adds up the replicas of blobs that the nodes lack, given the reply of each node. `None` if the sum is unknown: a
/// reply has no count, or the responding nodes lack nothing but another node did not respond.
pub(super) fn missing(replies: &[Option<ListNodesReply>]) -> Option<MissingCopies> {
    let reported = replies.iter().flatten().map(|reply| reply.missing_copies);
    let reported: Vec<MissingCopies> = reported.collect::<Option<_>>()?;
    let sum = MissingCopies {
        blobs: reported.iter().map(|missing| missing.blobs).sum(),
        bytes: reported.iter().map(|missing| missing.bytes).sum(),
    };
    (sum.blobs > 0 || reported.len() == replies.len()).then_some(sum)
}

/// Decides when to report missing replicas of blobs.
pub(super) struct CopyProgress {
    missing: Problem,
}

impl CopyProgress {
    pub(super) fn new() -> Self {
        Self {
            missing: Problem::new(REPORT_AFTER).repeated_after(REPEAT_AFTER),
        }
    }

    /// Returns the event that is due. `missing` is `None` if it is unknown.
    pub(super) fn observe(&mut self, missing: Option<MissingCopies>, now: Instant) -> Option<Notice> {
        let report = self.missing.observe(missing.map(|missing| missing.blobs > 0), now)?;
        Some(match report {
            Report::Exists => Notice::normal("CopyingImages", copying_text(missing.unwrap_or_default())),
            Report::Ended => Notice::normal("ImagesCopied", "every cache node has all its replicas"),
        })
    }
}

fn copying_text(missing: MissingCopies) -> String {
    let (blobs, size) = (missing.blobs, proto::units::size(missing.bytes));
    format!("{size} of replicas are missing ({blobs} blobs): the cache nodes copy them while they have free space")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn reply(blobs: impl Into<Option<u64>>) -> Option<ListNodesReply> {
        let missing_copies = blobs.into().map(|blobs| MissingCopies {
            blobs,
            bytes: blobs << 20,
        });
        Some(ListNodesReply {
            missing_copies,
            ..ListNodesReply::default()
        })
    }

    #[test]
    fn missing_copies_of_all_nodes_are_added_up() {
        let blobs = |replies: &[_]| missing(replies).map(|missing| missing.blobs);
        assert_eq!(blobs(&[reply(2), reply(0), reply(3)]), Some(5));
        assert_eq!(blobs(&[reply(0), reply(0)]), Some(0));
        assert_eq!(blobs(&[reply(2), None]), Some(2));
        assert_eq!(blobs(&[reply(0), None]), None, "the other node may lack some");
        assert_eq!(blobs(&[reply(2), reply(None)]), None, "a node of an earlier version");
    }

    #[test]
    fn progress_is_reported_every_ten_minutes_and_at_the_end() {
        let (mut progress, began) = (CopyProgress::new(), Instant::now());
        let mut events = Vec::new();
        for second in (0..3600).step_by(10) {
            // 100 blobs of 40 MiB are copied each minute, for 20 minutes.
            let blobs = 2000_u64.saturating_sub(second * 100 / 60);
            let missing = Some(MissingCopies {
                blobs,
                bytes: blobs * (40 << 20),
            });
            let notice = progress.observe(missing, began + Duration::from_secs(second));
            events.extend(notice.map(|notice| (second, notice.reason, notice.text)));
        }
        let reasons: Vec<_> = events.iter().map(|(second, reason, _)| (*second, *reason)).collect();
        let expected = [(60, "CopyingImages"), (660, "CopyingImages"), (1230, "ImagesCopied")];
        assert_eq!(reasons, expected);
        assert!(
            events[0].2.starts_with("74.2 GiB of replicas are missing (1900 blobs)"),
            "{}",
            events[0].2
        );
    }

    #[test]
    fn copies_of_new_images_are_no_news() {
        let (mut progress, began) = (CopyProgress::new(), Instant::now());
        for second in (0..600).step_by(10) {
            let missing = Some(MissingCopies {
                blobs: u64::from(second % 60 < 40),
                bytes: 1,
            });
            assert_eq!(progress.observe(missing, began + Duration::from_secs(second)), None);
        }
    }
}
