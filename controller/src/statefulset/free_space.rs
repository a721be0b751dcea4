//! Whether the cache has free space for new images, as its nodes report it. Pure.
//!
//! While space is short, the cache evicts unused images. If that does not help, users must be told that no new images are
//! cached.

use std::collections::BTreeSet;
use std::time::Duration;

use proto::shortage::Shortage;
use proto::v1::SetSizeReply;
use tokio::time::Instant;

use super::problem::{Problem, Report};
use crate::kubernetes::events::Notice;

/// How long space must be short before the cache is reported as full. Unused images expire early during this time, but
/// no sooner than ten minutes after their last use.
const FULL_AFTER: Duration = Duration::from_secs(15 * 60);

/// Returns whether most cache nodes need free space, given their replies and their wanted number. `None` if no node
/// reports whether it needs space, as before an upgrade.
pub(super) fn is_needed(replies: &[SetSizeReply], replicas: u32) -> Option<bool> {
    let n_short = replies.iter().filter(|reply| reply.needs_room()).count();
    let n_nodes = replies.len().max(usize::try_from(replicas).unwrap_or(usize::MAX));
    replies
        .iter()
        .any(|reply| reply.needs_room.is_some())
        .then_some(n_short * 2 > n_nodes)
}

/// Decides when to report that the cache is full.
pub(super) struct Fullness {
    full: Problem,
    /// Most images were removed at the same time, so they stay on the disks for a day.
    kept: Problem,
    only_copies: Problem,
    /// The evicted only copies of the last report.
    evicted: BTreeSet<String>,
}

impl Fullness {
    pub(super) fn new() -> Self {
        Self {
            full: Problem::new(FULL_AFTER),
            kept: Problem::new(Duration::ZERO),
            only_copies: Problem::new(Duration::ZERO),
            evicted: BTreeSet::new(),
        }
    }

    /// Returns the event that is due. `needs_space` is `None` if it is unknown.
    pub(super) fn observe(
        &mut self,
        needs_space: Option<bool>,
        shortage: Option<&Shortage>,
        now: Instant,
    ) -> Option<Notice> {
        // Waiting images count too, because the nodes do not ask for free space for an image that is too large for the
        // disks.
        let is_waiting = shortage.is_some_and(|shortage| shortage.waiting_count > 0);
        let report = self
            .full
            .observe(if is_waiting { Some(true) } else { needs_space }, now);
        report.map(|report| notice(report, shortage))
    }

    /// Returns the event that is due while `n_images` removed images stay for a day.
    pub(super) fn observe_kept(&mut self, n_images: u64, now: Instant) -> Option<Notice> {
        let Report::Exists = self.kept.observe(Some(n_images > 0), now)? else {
            return None;
        };
        let text = format!(
            "{n_images} images were removed together, which may have been a mistake, so they stay on the disks for a \
             day. Create their CachedImages again to keep them, or run kubectl kuik gc to reclaim their space now"
        );
        Some(Notice::warning("RemovalDelayed", text))
    }

    /// Returns the events for the leader's `warning` about only copies, and for the only copies that it has `evicted` lately.
    pub(super) fn observe_only_copies(
        &mut self,
        warning: &str,
        evicted: BTreeSet<String>,
        now: Instant,
    ) -> Vec<Notice> {
        let mut notices = Vec::new();
        if let Some(Report::Exists) = self.only_copies.observe(Some(!warning.is_empty()), now) {
            notices.push(Notice::warning("OnlyCopiesAtRisk", warning.to_owned()));
        }
        for image in evicted.difference(&self.evicted) {
            let text = format!("{image} was unused, and has made room for another image. The cache had the only copy");
            notices.push(Notice::warning("OnlyCopyEvicted", text));
        }
        self.evicted = evicted;
        notices
    }

    /// Returns whether the cache is full. `None` if that is unknown, or if the cache may still reclaim enough space.
    pub(super) fn is_full(&self, needs_space: Option<bool>) -> Option<bool> {
        if self.full.is_reported() {
            Some(true)
        } else {
            needs_space.filter(|needs_space| !needs_space)
        }
    }
}

fn notice(report: Report, shortage: Option<&Shortage>) -> Notice {
    // The image names come last, because the text of an event may be truncated.
    let details = shortage.map(|shortage| format!(": {shortage}")).unwrap_or_default();
    match report {
        Report::Exists => Notice::warning(
            "CacheFull",
            format!(
                "pulls work, but new images are not stored, or with too few replicas. Enlarge the volumes of the cache \
                 nodes, add cache nodes, or remove spec.retain from CachedImages. The images that are used or retained \
                 need more space{details}"
            ),
        ),
        Report::Ended => Notice::normal("CacheHasRoom", "the cache has free space for new images again"),
    }
}

#[cfg(test)]
mod tests {
    use proto::shortage::ImageSize;

    use super::*;

    fn reply(needs_space: impl Into<Option<bool>>) -> SetSizeReply {
        SetSizeReply {
            needs_room: needs_space.into(),
            blob_bytes: 0,
        }
    }

    #[test]
    fn space_is_needed_if_most_nodes_say_so() {
        let (short, has_space, earlier) = (reply(true), reply(false), reply(None));
        let table = [
            (vec![], 3, None),
            (vec![earlier, earlier], 2, None),
            (vec![short, short, has_space], 3, Some(true)),
            (vec![short, has_space, has_space], 3, Some(false)),
            (vec![short, short, earlier], 3, Some(true)),
            (vec![short, earlier, earlier], 3, Some(false)),
            (vec![short], 3, Some(false)),
            (vec![short, has_space], 2, Some(false)),
            (vec![short], 1, Some(true)),
            // Nodes are being decommissioned.
            (vec![short, short, has_space, has_space, has_space], 3, Some(false)),
        ];
        for (replies, replicas, expected) in table {
            assert_eq!(is_needed(&replies, replicas), expected, "{replies:?}");
        }
    }

    #[test]
    fn only_copies_get_a_warning_and_then_one_event_each() {
        let (mut fullness, now) = (Fullness::new(), Instant::now());
        let mut observe = |warning: &str, evicted: &[&str]| -> Vec<String> {
            let evicted = evicted.iter().map(|image| (*image).to_owned()).collect();
            let notices = fullness.observe_only_copies(warning, evicted, now);
            notices
                .iter()
                .map(|one| format!("{} {}", one.reason, &one.text[..1]))
                .collect()
        };
        assert_eq!(observe("", &[]), [""; 0]);
        assert_eq!(observe("w", &[]), ["OnlyCopiesAtRisk w"]);
        assert_eq!(observe("w", &["a"]), ["OnlyCopyEvicted a"]);
        assert_eq!(observe("w", &["a", "b"]), ["OnlyCopyEvicted b"]);
    }

    #[test]
    fn delayed_removal_is_reported_while_it_lasts() {
        let (mut fullness, now) = (Fullness::new(), Instant::now());
        assert_eq!(fullness.observe_kept(0, now), None);
        assert!(fullness.observe_kept(40, now).unwrap().text.starts_with("40 images"));
        assert_eq!(
            [40, 0].map(|n_images| fullness.observe_kept(n_images, now)),
            [None, None]
        );
    }

    #[test]
    fn full_cache_is_reported_once_unused_images_had_time_to_expire() {
        let (mut fullness, began) = (Fullness::new(), Instant::now());
        let mut events = Vec::new();
        for second in (0..3600).step_by(10) {
            // Ten minutes are enough at first. Later, images in use take all the space.
            let needs_space = Some((0..600).contains(&second) || (1200..2700).contains(&second));
            let notice = fullness.observe(needs_space, None, began + Duration::from_secs(second));
            let is_full = fullness.is_full(needs_space);
            assert_eq!(is_full == Some(true), (2100..2730).contains(&second), "{second}");
            assert!(is_full != Some(false) || needs_space == Some(false), "{second}");
            events.extend(notice.map(|notice| (second, notice.reason)));
        }
        assert_eq!(events, [(2100, "CacheFull"), (2730, "CacheHasRoom")]);
    }

    #[test]
    fn event_names_the_image_that_does_not_fit_and_the_missing_space() {
        let (image, size_bytes) = ("registry.test/model:1".to_owned(), 30 << 30);
        let shortage = Shortage {
            missing_bytes: 12 << 30,
            waiting_count: 1,
            waiting: vec![ImageSize { image, size_bytes }],
            largest: Vec::new(),
        };
        let (mut fullness, began) = (Fullness::new(), Instant::now());
        let mut times = (0..1000).step_by(10).map(|second| began + Duration::from_secs(second));
        let notice = times
            .find_map(|now| fullness.observe(Some(false), Some(&shortage), now))
            .unwrap();
        let end = "about 12.0 GiB missing on a disk; no free space for registry.test/model:1 (30.0 GiB)";
        assert!(notice.text.ends_with(end), "{}", notice.text);
    }
}
