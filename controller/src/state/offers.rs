//! The unused images that the controller offers to the cache, and those that the cache lets go. Pure.
//!
//! Only the cache nodes know the disks and can ask the registries, so they decide. The plan checks again whether anything
//! uses an image.

use std::collections::{BTreeMap, BTreeSet};

use jiff::{SignedDuration, Timestamp};
use proto::OFFERED_IMAGES_MAX;
use proto::v1::{OfferImagesReply, OfferImagesRequest, OfferedImage};

use super::{State, Touched, is_deleting};
use crate::crd::CachedImage;
use crate::image::Image;

/// Minimum time for which an image must be unused before it can be evicted: the next job of the same kind may need it.
const UNUSED_MIN: SignedDuration = SignedDuration::from_secs(10 * 60);

/// The cache's last answer to an offer.
#[derive(Debug, Default)]
pub(crate) struct Approvals {
    expire: BTreeSet<String>,
    evict: BTreeSet<String>,
}

impl Approvals {
    /// Whether the image's expired CachedImages may be deleted.
    pub(crate) fn may_expire(&self, image: &Image) -> bool {
        [&self.expire, &self.evict]
            .iter()
            .any(|images| images.contains(&image.to_string()))
    }

    /// Whether the cache needs the space of an image that has been unused since that time.
    pub(crate) fn evicts(&self, image: &Image, unused_since: Timestamp, now: Timestamp) -> bool {
        now.duration_since(unused_since) >= UNUSED_MIN && self.evict.contains(&image.to_string())
    }

    /// Replaces the answer, and touches the repositories of the approved images.
    pub(super) fn replace(&mut self, reply: OfferImagesReply, touched: &mut Touched) {
        for image in reply.expire.iter().chain(&reply.evict) {
            touched.reference(image);
        }
        self.expire = reply.expire.into_iter().collect();
        self.evict = reply.evict.into_iter().collect();
    }
}

impl State {
    /// Returns the unused images, as their objects describe them. `None` until everything is known.
    ///
    /// If there are too many, the registries take turns, each with its expired and oldest images first. So images that
    /// cannot go never crowd out the images of another registry. Only copies come last, because the cache evicts one if
    /// it knows of no replaceable image.
    pub(crate) fn offer(&self, now: Timestamp) -> Option<OfferImagesRequest> {
        if !self.is_synced() || self.is_clock_wrong {
            return None;
        }
        let unused = self
            .images
            .iter()
            .filter_map(|(name, object)| Some((position(object, now)?, name)));
        let mut unused: Vec<_> = unused.collect();
        unused.sort_unstable();
        let mut named = BTreeSet::new();
        let mut turns = BTreeMap::new();
        let offered = unused
            .into_iter()
            .filter_map(|((is_only_copy, is_current, since), name)| {
                let image = self.images.image_of(name).filter(|image| named.insert(image.clone()))?;
                let turn: &mut usize = turns.entry(image.repository().host.clone()).or_default();
                *turn += 1;
                let offered = OfferedImage {
                    reference: image.to_string(),
                    unused_seconds: now.duration_since(since).as_secs().max(0).unsigned_abs(),
                    expired: !is_current,
                };
                Some(((is_only_copy, *turn), offered))
            });
        let mut offered: Vec<_> = offered.collect();
        if offered.len() > OFFERED_IMAGES_MAX {
            offered.sort_by_key(|(rank, _)| *rank);
            offered.truncate(OFFERED_IMAGES_MAX);
        }
        let images = offered.into_iter().map(|(_, image)| image).collect();
        Some(OfferImagesRequest { images })
    }
}

/// Returns whether the cache has the only copy, whether the object has yet to expire, and since when it is unused. `None`
/// if the object is not on offer.
fn position(object: &CachedImage, now: Timestamp) -> Option<(bool, bool, Timestamp)> {
    let status = object.status.as_ref()?;
    let since = status.unused_since.as_ref()?.0;
    let has_expired = status.expires_at.as_ref().is_some_and(|at| at.0 <= now);
    let is_kept = object.spec.retain == Some(true) || is_deleting(object);
    let is_offered = !is_kept && (has_expired || now.duration_since(since) >= UNUSED_MIN);
    is_offered.then_some((status.only_copy().is_some(), !has_expired, since))
}
