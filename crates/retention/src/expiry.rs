//! Finds the images that are due for deletion: removed images at the end of their grace period, and expired images.

use std::collections::BTreeMap;

use crate::image::{Image, Kind};
use crate::rules::Rules;

/// Maximum number of removed images, and of expired images, that one scan finds. The next scan finds the rest.
pub(crate) const FOUND_MAX: usize = 5000;
/// If more than half of all images were removed together, their grace period is a day: somebody may have deleted all
/// CachedImages by mistake.
const GRACE_OF_MOST_S: u64 = 24 * 3600;
/// A removal of at most this many images never gets the one-day grace period, as they can be fetched again quickly.
const FEW: usize = 10;
/// Images with the one-day grace period are counted again after this time, so that they stop being reported soon after
/// they are desired again. Expired images that their registries have not confirmed are also looked at again.
pub(crate) const RESCAN_S: u64 = 60;
/// Nodes take this long to delete the blobs of an image. The image is deleted that much earlier, so that its space is
/// free when the grace period ends.
const DELETION_S: u64 = 30;

/// Collects the images that are due.
#[derive(Debug)]
pub(crate) struct Expiry {
    rules: Rules,
    now_s: u64,
    /// Whether `kuik gc` has asked for the scan.
    is_gc: bool,
    due: Due,
    /// The number of removed images, by the time of their removal.
    n_removed: BTreeMap<u64, usize>,
    /// The earliest last use of an image that has yet to expire.
    first_used_at_s: u64,
    has_expired: bool,
}

/// The images that are due.
#[derive(Debug, Default)]
pub(crate) struct Due {
    pub(crate) n_images: usize,
    pub(crate) removed: Vec<Image>,
    /// These images go if their registries still have them.
    pub(crate) expired: Vec<Image>,
    /// The earliest time at which another scan could find an image that is due, even if images are removed meanwhile.
    pub(crate) next_at_s: u64,
    /// The number of removed images that have the one-day grace period, because they are or were the majority.
    pub(crate) n_kept_longer: usize,
    /// Images that were removed up to this time have the one-day grace period.
    pub(crate) delayed_through_s: Option<u64>,
}

impl Expiry {
    pub(crate) fn new(rules: Rules, is_gc: bool, delayed_through_s: Option<u64>, now_s: u64) -> Self {
        Self {
            rules,
            now_s,
            is_gc,
            due: Due {
                delayed_through_s,
                ..Due::default()
            },
            n_removed: BTreeMap::new(),
            first_used_at_s: now_s,
            has_expired: false,
        }
    }

    pub(crate) fn has_expired(&self, image: &Image) -> bool {
        let unused_s = image.unused_s(self.now_s);
        match image.kind {
            Kind::Pulled | Kind::Leftover => self.rules.expiry_s.is_some_and(|expiry_s| unused_s >= expiry_s),
            kind => kind == Kind::OfferedAsExpired,
        }
    }

    /// Examines the next image. `is_unconfirmed` means that its registry has lost it, denies access or does not answer.
    pub(crate) fn add(&mut self, image: &Image, is_unconfirmed: bool) {
        self.due.n_images += usize::from(!image.is_version());
        if let (Kind::Removed, Some(at_s)) = (image.kind, image.usage.released_at_s) {
            *self.n_removed.entry(at_s).or_default() += 1;
            if self.goes_at_s(at_s) <= self.now_s {
                push_bounded(&mut self.due.removed, image);
            }
        } else if image.kind == Kind::Leftover && self.is_gc {
            push_bounded(&mut self.due.removed, image);
        } else if self.has_expired(image) {
            self.has_expired = true;
            if !is_unconfirmed {
                push_bounded(&mut self.due.expired, image);
            }
        } else if matches!(image.kind, Kind::Pulled | Kind::Leftover) {
            self.first_used_at_s = self.first_used_at_s.min(image.used_at_s);
        }
    }

    pub(crate) fn end(mut self) -> Due {
        let n_removed: usize = self.n_removed.values().sum();
        if n_removed > FEW && n_removed * 2 > self.due.n_images && !self.is_immediate() {
            let last_s = self.n_removed.keys().next_back().copied();
            self.due.delayed_through_s = self.due.delayed_through_s.max(last_s);
        }
        let waits = |at_s: u64| self.goes_at_s(at_s) > self.now_s;
        let is_kept_longer = |at_s: u64| self.grace_s(at_s) > self.rules.grace_s && waits(at_s);
        let kept_longer = self.n_removed.iter().filter(|(at_s, _)| is_kept_longer(**at_s));
        let n_kept_longer = kept_longer.map(|(_, n_images)| n_images).sum();
        let is_due = |image: &&Image| !image.usage.released_at_s.is_some_and(waits);
        let removed: Vec<Image> = self.due.removed.iter().filter(is_due).cloned().collect();
        let next_at_s = if removed.len().max(self.due.expired.len()) == FOUND_MAX {
            self.now_s
        } else if n_kept_longer > 0 || self.has_expired {
            self.next_at_s().min(self.now_s + self.rules.scaled(RESCAN_S))
        } else {
            self.next_at_s()
        };
        Due {
            removed,
            next_at_s,
            n_kept_longer,
            ..self.due
        }
    }

    fn is_immediate(&self) -> bool {
        self.is_gc || self.rules.grace_s == 0
    }

    fn grace_s(&self, removed_at_s: u64) -> u64 {
        if self.is_immediate() {
            0
        } else if Some(removed_at_s) <= self.due.delayed_through_s {
            self.rules.grace_s.max(GRACE_OF_MOST_S)
        } else {
            self.rules.grace_s
        }
    }

    fn goes_at_s(&self, removed_at_s: u64) -> u64 {
        // A removal may be dated in the future, because a new leader does not count the time since the last GC run as
        // uptime.
        let served_s = served_s(self.grace_s(removed_at_s));
        removed_at_s.min(self.now_s).saturating_add(served_s)
    }

    fn next_at_s(&self) -> u64 {
        let ends = self.n_removed.keys().map(|at_s| self.goes_at_s(*at_s));
        let expiry = self
            .rules
            .expiry_s
            .map(|expiry_s| self.first_used_at_s.saturating_add(expiry_s));
        // An image that is removed right after this scan is due at this time, so the next scan must not come later.
        let of_next_removal = self.now_s.saturating_add(served_s(self.rules.grace_s));
        let later = ends.filter(|at_s| *at_s > self.now_s);
        later.chain(expiry).fold(of_next_removal, u64::min)
    }
}

/// Returns how long a removed image stays in the state: its grace period minus the time that nodes take to delete the
/// blobs, but at least half of the grace period.
fn served_s(grace_s: u64) -> u64 {
    grace_s - DELETION_S.min(grace_s / 2)
}

fn push_bounded(images: &mut Vec<Image>, image: &Image) {
    if images.len() < FOUND_MAX {
        images.push(image.clone());
    }
}

#[cfg(test)]
mod tests;
