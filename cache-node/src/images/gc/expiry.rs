//! Decides which images are removed or expire. Pure.
//!
//! An image with a CachedImage stays until the controller lets that object expire, in its `plan/expiry.rs`.

use std::collections::BTreeMap;
use std::time::Duration;

use daemon::policy_timer::scaled;
use meta::{RemovalReason, UnusedImage, Usage};
use oci::ImageReference;

/// Maximum number of removed images, and of expired images, that one scan finds. The next scan finds the rest.
pub(super) const FOUND_MAX: usize = 5000;
/// If more than half of all images were removed together, their grace period is a day: somebody may have deleted all
/// CachedImages by mistake.
const GRACE_OF_MOST: Duration = Duration::from_secs(24 * 3600);
/// Images with the one-day grace period are counted again after this time, so that they stop being reported soon after
/// they are desired again. Expired images that their registries have not confirmed are also looked at again.
const RECOUNT_AFTER: Duration = Duration::from_secs(60);
/// Nodes take this long to delete the blobs of an image. The image is deleted that much earlier, so that its space is
/// free when the grace period ends.
const DELETION: Duration = Duration::from_secs(30);
/// Up to this many images never get the one-day grace period, as they can be fetched again quickly.
const FEW: usize = 10;

/// How long images are kept.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Retention {
    /// The grace period: how long a removed image can still be used. Using the image in that time keeps it.
    pub removed: Duration,
    /// How long an image that nobody uses or desires is kept; `None` keeps it as long as there is free space.
    pub unused: Option<Duration>,
    /// Whether an image expires or is evicted only if its registry still has it.
    pub keeps_only_copies: bool,
}

/// A scan for images to remove.
#[derive(Debug)]
pub(super) struct Selection {
    retention: Retention,
    /// The cluster's uptime.
    now_s: u64,
    /// Images that were removed up to this uptime have [`GRACE_OF_MOST`], even if they are no longer the majority.
    delayed_through_s: Option<u64>,
    n_images: usize,
    /// Number of removed images, by the time of their removal.
    n_removed: BTreeMap<u64, usize>,
    removed: Vec<UnusedImage>,
    expired: Vec<UnusedImage>,
    /// The earliest last use of an image that can expire.
    first_used_at_s: u64,
    /// Whether an image has expired that its registry has yet to confirm.
    has_unconfirmed: bool,
}

/// Whether an image may go.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Standing {
    /// It can be fetched again, as far as is known.
    Replaceable,
    /// Its registry has lost it, refuses it or does not answer. It goes only if somebody has removed it.
    Unconfirmed,
    /// It stays regardless of its usage.
    Kept,
}

/// The images that a scan has found.
#[derive(Debug, Default)]
pub(super) struct Found {
    pub(super) n_images: usize,
    /// Removed images whose grace period is over.
    pub(super) removed: Vec<UnusedImage>,
    /// Images that expire if their registries still have them.
    pub(super) expired: Vec<UnusedImage>,
    /// The uptime before which another scan would find nothing that is due, whatever happens until then.
    pub(super) next_at_s: u64,
    /// Number of removed images that have the one-day grace period, because they are or were the majority.
    pub(super) n_kept_longer: usize,
    /// Images that were removed up to this uptime have the one-day grace period. The caller must record the value.
    pub(super) delayed_through_s: Option<u64>,
}

impl Selection {
    /// Begins a scan at this uptime.
    pub(super) fn new(retention: Retention, now_s: u64, delayed_through_s: Option<u64>) -> Self {
        Self {
            retention,
            now_s,
            delayed_through_s,
            n_images: 0,
            n_removed: BTreeMap::new(),
            removed: Vec::new(),
            expired: Vec::new(),
            first_used_at_s: now_s,
            has_unconfirmed: false,
        }
    }

    /// Whether an image with this usage has been unused for too long.
    pub(super) fn has_expired(&self, usage: Usage) -> bool {
        let unused_for = self.seconds_since(usage.used_at_s);
        self.retention.unused.is_some_and(|unused| unused_for >= unused)
    }

    /// Examines the next image.
    pub(super) fn add(&mut self, reference: &ImageReference, usage: Usage, standing: Standing) {
        self.n_images += 1;
        if standing == Standing::Kept {
            return;
        }
        let image = |reason| UnusedImage {
            reference: reference.clone(),
            usage,
            reason: Some(reason),
        };
        if let Some(at_s) = usage.released_at_s {
            *self.n_removed.entry(at_s).or_default() += 1;
            if self.removed.len() < FOUND_MAX && self.goes_at_s(at_s) <= self.now_s {
                self.removed.push(image(RemovalReason::Removed));
            }
        } else if !self.has_expired(usage) {
            self.first_used_at_s = self.first_used_at_s.min(usage.used_at_s);
        } else {
            self.has_unconfirmed = true;
            if standing == Standing::Replaceable && self.expired.len() < FOUND_MAX {
                self.expired.push(image(RemovalReason::Expired));
            }
        }
    }

    fn seconds_since(&self, at_s: u64) -> Duration {
        Duration::from_secs(self.now_s.saturating_sub(at_s))
    }

    fn grace(&self, removed_at_s: u64) -> Duration {
        match self.retention.removed {
            Duration::ZERO => Duration::ZERO,
            grace if Some(removed_at_s) <= self.delayed_through_s => grace.max(GRACE_OF_MOST),
            grace => grace,
        }
    }

    fn goes_at_s(&self, removed_at_s: u64) -> u64 {
        // A removal may be dated ahead of now: a new leader does not count the time since the last GC run as uptime.
        let served_for = served_for(self.grace(removed_at_s));
        removed_at_s.min(self.now_s).saturating_add(served_for.as_secs())
    }

    /// Returns the images that were found.
    pub(super) fn end(mut self) -> Found {
        let n_removed: usize = self.n_removed.values().sum();
        if n_removed > FEW && n_removed * 2 > self.n_images && !self.retention.removed.is_zero() {
            let last_s = self.n_removed.keys().next_back().copied();
            self.delayed_through_s = self.delayed_through_s.max(last_s);
        }
        let is_due = |usage: Usage| {
            usage
                .released_at_s
                .is_some_and(|at_s| self.goes_at_s(at_s) <= self.now_s)
        };
        let due = self.removed.iter().filter(|image| is_due(image.usage));
        let is_kept_longer = |at_s| self.grace(at_s) > self.retention.removed && self.goes_at_s(at_s) > self.now_s;
        let kept_longer = self.n_removed.iter().filter(|(at_s, _)| is_kept_longer(**at_s));
        let n_kept_longer = kept_longer.map(|(_, n_images)| n_images).sum();
        Found {
            n_images: self.n_images,
            removed: due.cloned().collect(),
            next_at_s: if n_kept_longer > 0 || self.has_unconfirmed {
                self.next_at_s().min(self.now_s + scaled(RECOUNT_AFTER).as_secs())
            } else {
                self.next_at_s()
            },
            n_kept_longer,
            delayed_through_s: self.delayed_through_s,
            expired: self.expired,
        }
    }

    fn next_at_s(&self) -> u64 {
        if self.removed.len().max(self.expired.len()) == FOUND_MAX {
            return self.now_s;
        }
        let after = |at_s: u64, time: Duration| at_s.saturating_add(time.as_secs());
        let ends = self.n_removed.keys().map(|at_s| self.goes_at_s(*at_s));
        let expiry = self.retention.unused.map(|unused| after(self.first_used_at_s, unused));
        // Any image may be removed in the next second.
        ends.filter(|at_s| *at_s > self.now_s)
            .chain(expiry)
            .fold(after(self.now_s, served_for(self.retention.removed)), u64::min)
    }
}

/// Returns how long a removed image stays in the state: at least half of its grace period.
fn served_for(grace: Duration) -> Duration {
    grace - DELETION.min(grace / 2)
}

#[cfg(test)]
mod tests {
    use super::*;

    const RETENTION: Retention = Retention {
        removed: Duration::from_secs(3600),
        unused: Some(Duration::from_secs(30 * 24 * 3600)),
        keeps_only_copies: true,
    };
    const NOW_S: u64 = 100 * 24 * 3600;

    fn image(number: usize) -> ImageReference {
        format!("source.test/app:{number}").parse().unwrap()
    }

    fn usage(used_before_s: u64, removed_before_s: Option<u64>) -> Usage {
        Usage {
            used_at_s: NOW_S - used_before_s,
            released_at_s: removed_before_s.map(|before| NOW_S - before),
            by_digest: false,
        }
    }

    /// Scans images with these usages.
    fn found(retention: Retention, images: &[(Usage, bool)]) -> Found {
        found_after(None, retention, images)
    }

    fn found_after(delayed_through_s: Option<u64>, retention: Retention, images: &[(Usage, bool)]) -> Found {
        let mut selection = Selection::new(retention, NOW_S, delayed_through_s);
        for (number, (usage, is_desired)) in images.iter().enumerate() {
            let standing = if *is_desired {
                Standing::Kept
            } else {
                Standing::Replaceable
            };
            selection.add(&image(number), *usage, standing);
        }
        selection.end()
    }

    fn numbers(found: &[UnusedImage]) -> Vec<usize> {
        let number = |found: &UnusedImage| found.reference.tag.as_ref()?.as_str().parse().ok();
        found.iter().filter_map(number).collect()
    }

    /// Scans images with these usages, and returns the numbers of the images that are due.
    fn due(retention: Retention, images: &[(Usage, bool)]) -> Vec<usize> {
        let Found { removed, expired, .. } = found(retention, images);
        numbers(&[removed, expired].concat())
    }

    #[test]
    fn image_that_was_removed_before_an_election_goes_when_the_operator_asks() {
        let dated_ahead = Usage {
            released_at_s: Some(NOW_S + 50),
            ..usage(0, None)
        };
        let without_grace = Retention {
            removed: Duration::ZERO,
            ..RETENTION
        };
        assert_eq!(due(without_grace, &[(dated_ahead, false)]), [0]);
        assert!(due(RETENTION, &[(dated_ahead, false)]).is_empty());
    }

    #[test]
    fn removed_images_go_at_the_end_of_their_grace_and_unused_ones_when_they_expire() {
        let month = 30 * 24 * 3600;
        let images = [
            (usage(7200, Some(3570)), false),
            (usage(7200, Some(3569)), false),
            (usage(month, None), false),
            (usage(month - 1, None), false),
            (usage(month, None), true),
            (usage(0, None), false),
        ];
        assert_eq!(due(RETENTION, &images), [0, 2]);
        let ever = Retention {
            unused: None,
            ..RETENTION
        };
        assert_eq!(due(ever, &images), [0]);
        let now = Retention {
            removed: Duration::ZERO,
            ..ever
        };
        assert_eq!(due(now, &images), [0, 1]);
    }

    #[test]
    fn unconfirmed_image_does_not_expire_but_can_be_removed() {
        let (mut selection, months) = (Selection::new(RETENTION, NOW_S, None), 90 * 24 * 3600);
        selection.add(&image(0), usage(months, None), Standing::Unconfirmed);
        selection.add(&image(1), usage(months, Some(7200)), Standing::Unconfirmed);
        let found = selection.end();
        assert_eq!((numbers(&found.expired), numbers(&found.removed)), (vec![], vec![1]));
        assert_eq!(found.next_at_s, NOW_S + 60, "its registry may be back by then");
    }

    #[test]
    fn most_images_are_kept_for_a_day_if_they_are_removed_at_once() {
        let removed = |before_s, n_removed: usize| -> Vec<(Usage, bool)> {
            let gone = std::iter::repeat_n((usage(before_s, Some(before_s)), false), n_removed);
            gone.chain(std::iter::repeat_n((usage(0, None), true), 20)).collect()
        };
        assert_eq!(due(RETENTION, &removed(7200, 20)).len(), 20);
        assert_eq!(due(RETENTION, &removed(7200, 21)).len(), 0);
        assert_eq!(due(RETENTION, &removed(24 * 3600, 21)).len(), 21);
        let n_kept_longer = [(7200, 20), (7200, 21), (24 * 3600, 21)]
            .map(|(before_s, n_removed)| found(RETENTION, &removed(before_s, n_removed)).n_kept_longer);
        assert_eq!(n_kept_longer, [0, 21, 0]);
    }

    #[test]
    fn promised_day_holds_when_the_removed_images_are_no_majority_any_more() {
        let mut images = vec![(usage(7200, Some(7200)), false); 24];
        let promised = found(RETENTION, &images).delayed_through_s;
        images[..12].fill((usage(0, None), true));
        images[0] = (usage(3600, Some(3600)), false);
        images.extend([(usage(0, None), false); 5]);
        let later = found_after(promised, RETENTION, &images);
        assert_eq!((numbers(&later.removed), later.n_kept_longer), (vec![0], 12));
        let now = Retention {
            removed: Duration::ZERO,
            ..RETENTION
        };
        assert_eq!(found_after(promised, now, &images).removed.len(), 13, "kuik gc ends it");
    }

    #[test]
    fn next_search_is_when_an_image_can_be_due_at_the_earliest() {
        let month = 30 * 24 * 3600;
        for (image, is_desired, after_s) in [
            (usage(0, None), false, 3570),
            (usage(600, Some(600)), false, 2970),
            (usage(month - 5, None), false, 5),
            (usage(month - 5, None), true, 3570),
        ] {
            assert_eq!(
                found(RETENTION, &[(image, is_desired)]).next_at_s,
                NOW_S + after_s,
                "{image:?}"
            );
        }
        let too_many = vec![(usage(month, None), false); FOUND_MAX + 1];
        assert_eq!(found(RETENTION, &too_many).next_at_s, NOW_S);
    }
}
