//! Decides which images are removed. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use meta::{UnusedImage, Usage};
use oci::ImageReference;

/// Images found in one search. The next one finds the others.
pub(super) const FOUND_MAX: usize = 5000;
/// If more than half of all images were removed at once, their grace is a day: somebody may have deleted all CachedImages by
/// mistake.
const GRACE_OF_MOST: Duration = Duration::from_secs(24 * 3600);
/// Those images are counted again after this time, so that the report ends soon after they are desired again.
const RECOUNT_AFTER_S: u64 = 60;
/// Nodes take this long to delete the blobs of an image. It goes earlier by as much, so that its space is free when the grace
/// ends.
const DELETION: Duration = Duration::from_secs(30);
/// Fewer images than this are fetched again quickly.
const FEW: usize = 10;
/// Most images that make room at a time.
pub(super) const OLDEST_MAX: usize = 1000;
/// Most images that room is made for at a time, of those that were used within [`NEW_WITHIN`].
const NEWEST_MAX: usize = 100;
const NEW_WITHIN: Duration = Duration::from_secs(10 * 60);

/// How long images stay.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Retention {
    /// How long an image that was removed can still be used, and stays then.
    pub removed: Duration,
    /// How long an image stays that nobody uses or desires; `None` as long as there is room.
    pub unused: Option<Duration>,
}

/// A search for images to remove.
#[derive(Debug)]
pub(super) struct Selection {
    retention: Retention,
    /// The cluster's uptime.
    now_s: u64,
    n_images: usize,
    n_removed: usize,
    removed: Vec<UnusedImage>,
    expired: Vec<UnusedImage>,
    /// The images that can make room: removed ones first, even during their grace, then the least recently used.
    oldest: BTreeMap<Position, Usage>,
    /// The images that were used last, by that time.
    newest: BTreeSet<(u64, ImageReference)>,
    /// The earliest last use of an image that can expire.
    first_used_at_s: u64,
    needs_room: bool,
}

/// Whether the image was not removed, and its last use.
type Position = (bool, u64, ImageReference);

/// The images that a search has found.
#[derive(Debug, Default)]
pub(super) struct Found {
    /// Images that go now.
    pub(super) due: Vec<UnusedImage>,
    /// Further ones that can make room for others, the first ones first.
    pub(super) oldest: Vec<UnusedImage>,
    /// Images that may be waiting for that room, the most recently used first.
    pub(super) newest: Vec<ImageReference>,
    /// The uptime before which another search would find nothing that is due, whatever happens until then.
    pub(super) next_at_s: u64,
    /// Number of removed images that stay for longer, because they are the majority.
    pub(super) n_kept_longer: usize,
}

impl Selection {
    /// Begins a search at this uptime. With `needs_room`, it also finds the least recently used images.
    pub(super) fn new(retention: Retention, now_s: u64, needs_room: bool) -> Self {
        Self {
            retention,
            now_s,
            n_images: 0,
            n_removed: 0,
            removed: Vec::new(),
            expired: Vec::new(),
            oldest: BTreeMap::new(),
            newest: BTreeSet::new(),
            first_used_at_s: now_s,
            needs_room,
        }
    }

    /// Whether an image of this usage may go although nobody has removed it. Only then do other reasons to keep it matter.
    pub(super) fn may_go_unasked(&self, usage: Usage) -> bool {
        usage.released_at_s.is_none() && (self.needs_room || self.has_expired(usage))
    }

    fn has_expired(&self, usage: Usage) -> bool {
        let unused_for = self.seconds_since(usage.used_at_s);
        self.retention.unused.is_some_and(|unused| unused_for >= unused)
    }

    /// Looks at the next image. One that `is_kept` stays whatever its usage.
    pub(super) fn add(&mut self, reference: &ImageReference, usage: Usage, is_kept: bool) {
        self.n_images += 1;
        let unused_for = self.seconds_since(usage.used_at_s);
        if self.needs_room && unused_for < NEW_WITHIN && usage.released_at_s.is_none() {
            self.newest.insert((usage.used_at_s, reference.clone()));
            if self.newest.len() > NEWEST_MAX {
                self.newest.pop_first();
            }
        }
        if is_kept {
            return;
        }
        let image = || UnusedImage {
            reference: reference.clone(),
            usage,
        };
        if usage.released_at_s.is_some() {
            self.n_removed += 1;
            if self.removed.len() < FOUND_MAX {
                self.removed.push(image());
            }
        } else if self.has_expired(usage) {
            if self.expired.len() < FOUND_MAX {
                self.expired.push(image());
            }
            return;
        } else {
            self.first_used_at_s = self.first_used_at_s.min(usage.used_at_s);
        }
        if self.needs_room {
            let position = (usage.released_at_s.is_none(), usage.used_at_s, reference.clone());
            self.oldest.insert(position, usage);
        }
        if self.oldest.len() > OLDEST_MAX {
            self.oldest.pop_last();
        }
    }

    fn seconds_since(&self, at_s: u64) -> Duration {
        Duration::from_secs(self.now_s.saturating_sub(at_s))
    }

    /// Returns the images that were found.
    pub(super) fn end(self) -> Found {
        let is_most = self.n_removed > FEW && self.n_removed * 2 > self.n_images;
        let grace = match self.retention.removed {
            Duration::ZERO => Duration::ZERO,
            grace if is_most => grace.max(GRACE_OF_MOST),
            grace => grace,
        };
        let is_due = |image: &UnusedImage| {
            let since = image.usage.released_at_s;
            since.is_some_and(|since| self.seconds_since(since) >= served_for(grace))
        };
        let oldest = self.oldest.iter().map(|((_, _, reference), usage)| UnusedImage {
            reference: reference.clone(),
            usage: *usage,
        });
        let due = self.removed.iter().filter(|image| is_due(image));
        let n_kept_longer = match grace > self.retention.removed {
            true => self.n_removed - due.clone().count(),
            false => 0,
        };
        Found {
            due: due.chain(&self.expired).cloned().collect(),
            oldest: oldest.filter(|image| !is_due(image)).collect(),
            newest: self.newest.iter().rev().map(|(_, image)| image.clone()).collect(),
            next_at_s: match n_kept_longer {
                0 => self.next_at_s(grace),
                _ => self.next_at_s(grace).min(self.now_s + RECOUNT_AFTER_S),
            },
            n_kept_longer,
        }
    }

    fn next_at_s(&self, grace: Duration) -> u64 {
        if self.removed.len().max(self.expired.len()) == FOUND_MAX {
            return self.now_s;
        }
        let after = |at_s: u64, time: Duration| at_s.saturating_add(time.as_secs());
        let removed = self.removed.iter().filter_map(|image| image.usage.released_at_s);
        let ends = removed
            .map(|at_s| after(at_s, served_for(grace)))
            .filter(|at_s| *at_s > self.now_s);
        let expiry = self.retention.unused.map(|unused| after(self.first_used_at_s, unused));
        // Any image may be removed in the next second.
        ends.chain(expiry)
            .fold(after(self.now_s, served_for(self.retention.removed)), u64::min)
    }
}

/// Returns how long a removed image stays in the state: at least half of its grace.
fn served_for(grace: Duration) -> Duration {
    grace - DELETION.min(grace / 2)
}

#[cfg(test)]
mod tests {
    use super::*;

    const RETENTION: Retention = Retention {
        removed: Duration::from_secs(3600),
        unused: Some(Duration::from_secs(30 * 24 * 3600)),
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

    /// Searches images with these usages.
    fn found(retention: Retention, images: &[(Usage, bool)]) -> Found {
        let mut selection = Selection::new(retention, NOW_S, true);
        for (number, (usage, is_desired)) in images.iter().enumerate() {
            selection.add(&image(number), *usage, *is_desired);
        }
        selection.end()
    }

    fn numbers(found: &[UnusedImage]) -> Vec<usize> {
        let number = |found: &UnusedImage| found.reference.tag.as_ref()?.as_str().parse().ok();
        found.iter().filter_map(number).collect()
    }

    /// Returns the numbers of the images that go now, of those with these usages.
    fn due(retention: Retention, images: &[(Usage, bool)]) -> Vec<usize> {
        numbers(&found(retention, images).due)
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
    fn removed_images_make_room_first_and_then_the_least_recently_used() {
        let images = [
            (usage(7200, Some(3600)), false),
            (usage(90, None), false),
            (usage(100, None), true),
            (usage(95, None), false),
            (usage(70, Some(60)), false),
        ];
        let Found {
            due, oldest, newest, ..
        } = found(RETENTION, &images);
        assert_eq!((numbers(&due), numbers(&oldest)), (vec![0], vec![4, 3, 1]));
        assert_eq!(newest, [1, 3, 2].map(image));
        let many: Vec<_> = (0..1100).map(|seconds| (usage(seconds, None), false)).collect();
        let expected: Vec<usize> = (1100 - OLDEST_MAX..1100).rev().collect();
        assert_eq!(numbers(&found(RETENTION, &many).oldest), expected);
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
