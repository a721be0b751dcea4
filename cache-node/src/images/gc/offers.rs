//! Tracks the unused images that have a CachedImage. The controllers offer these images to the leader for deletion, and
//! delete a CachedImage only after the leader has approved that. Pure.

use std::collections::HashMap;
use std::time::Duration;

use meta::RemovalReason;
use oci::ImageReference;
use tokio::time::Instant;

/// How long an offer and an approval hold. The controllers repeat their offer every five seconds.
const VALID_FOR: Duration = Duration::from_secs(30);

/// An image that nothing in the cluster uses.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Offer {
    pub(crate) unused_for: Duration,
    /// Whether its CachedImage is past its expiry date.
    pub(crate) has_expired: bool,
}

/// The images of the latest offer, and the images whose deletion the leader has approved.
#[derive(Debug, Default)]
pub(super) struct Offers {
    offered: HashMap<ImageReference, Offer>,
    offered_at: Option<Instant>,
    /// Whether the latest offer came after the last scan, and has an expired image that is not approved.
    has_news: bool,
    approved: HashMap<ImageReference, (Offer, RemovalReason, Instant)>,
}

impl Offers {
    /// Replaces the offer, and returns the offered images whose deletion is approved.
    pub(super) fn replace(
        &mut self,
        offered: HashMap<ImageReference, Offer>,
        now: Instant,
    ) -> Vec<(ImageReference, RemovalReason)> {
        (self.offered, self.offered_at) = (offered, Some(now));
        self.approved.retain(|_, (_, _, at)| now < *at + VALID_FOR);
        let is_open =
            |(image, offer): (&ImageReference, &Offer)| offer.has_expired && !self.approved.contains_key(image);
        self.has_news = self.offered.iter().any(is_open);
        let approved = self
            .approved
            .iter()
            .filter(|(image, _)| self.offered.contains_key(image));
        approved
            .map(|(image, (_, reason, _))| (image.clone(), *reason))
            .collect()
    }

    /// Returns the offer of an image. An approved image stays on offer while its CachedImage is being deleted, so that
    /// no other image is evicted in its place.
    pub(super) fn get(&self, image: &ImageReference, now: Instant) -> Option<Offer> {
        self.offered_at.filter(|at| now < *at + VALID_FOR)?;
        let approved = || self.approved.get(image).map(|(offer, _, _)| offer);
        self.offered.get(image).or_else(approved).copied()
    }

    /// Whether a scan would find an expired CachedImage that waits for its approval.
    pub(super) fn has_news(&self) -> bool {
        self.has_news
    }

    /// Returns all offers, for a scan.
    pub(super) fn take(&mut self, now: Instant) -> HashMap<ImageReference, Offer> {
        self.has_news = false;
        let images = self.offered.keys().chain(self.approved.keys());
        images
            .filter_map(|image| Some((image.clone(), self.get(image, now)?)))
            .collect()
    }

    pub(super) fn approve(&mut self, image: &ImageReference, reason: RemovalReason, now: Instant) {
        if let Some(offer) = self.get(image, now) {
            self.approved.insert(image.clone(), (offer, reason, now));
        }
    }

    /// Returns the reason for which the deletion of an image was approved, if the approval is still valid.
    pub(super) fn reason(&self, image: &ImageReference, now: Instant) -> Option<RemovalReason> {
        let (_, reason, at) = self.approved.get(image)?;
        (now < *at + VALID_FOR).then_some(*reason)
    }
}

#[cfg(test)]
mod tests {
    use super::super::fixture::reference;
    use super::*;

    fn offer(numbers: &[usize]) -> HashMap<ImageReference, Offer> {
        let offer = |number: &usize| Offer {
            unused_for: Duration::from_hours(1),
            has_expired: *number == 0,
        };
        numbers
            .iter()
            .map(|number| (reference(*number), offer(number)))
            .collect()
    }

    #[test]
    fn approval_is_for_an_image_that_is_still_offered_and_does_not_last() {
        let (mut offers, now) = (Offers::default(), Instant::now());
        assert_eq!(offers.replace(offer(&[0, 1]), now), []);
        assert!(offers.has_news());
        assert_eq!(offers.take(now), offer(&[0, 1]));
        assert!(!offers.has_news());
        offers.approve(&reference(0), RemovalReason::Expired, now);
        offers.approve(&reference(2), RemovalReason::Evicted, now);
        assert_eq!(
            offers.replace(offer(&[0, 2]), now),
            [(reference(0), RemovalReason::Expired)]
        );
        assert!(!offers.has_news());
        assert_eq!(offers.replace(offer(&[1]), now), [], "a pod uses it again");
        assert_eq!(offers.replace(offer(&[0]), now + VALID_FOR), []);
        assert_eq!(offers.get(&reference(0), now + VALID_FOR * 2), None);
    }
}
