//! Reads all images, a page at a time, to find those that are due, and the candidates for eviction.

use std::time::Duration;

use meta::{FeatureLevel, Read, ReadError, RemovalReason, TagRecord, UnusedImage, Usage, view};
use oci::{Digest, ImageReference, ManifestReference};
use tokio::task::yield_now;
use tokio::time::Instant;

use super::candidates::{Candidate, Candidates, Lineup, Rank, in_use_for};
use super::confirmations::Confirmations;
use super::contents::{by_digest, only_copy, was_never_complete};
use super::expiry::{Found, Selection, Standing};
use super::offers::Offer;
use super::requests::GcRequests;
use crate::clock::now_ms;

/// Images read at a time.
const PAGE: usize = 1000;

/// One scan.
pub(super) struct Scan<'a, R> {
    pub(super) state: &'a R,
    pub(super) confirmations: &'a Confirmations,
    pub(super) requests: &'a GcRequests,
    /// The cluster's uptime.
    pub(super) now_s: u64,
    pub(super) selection: Selection,
    /// `None` if the scan is not for an eviction.
    pub(super) candidates: Option<Candidates>,
}

impl<R: Read> Scan<'_, R> {
    /// # Errors
    /// [`ReadError`].
    pub(super) async fn run(mut self) -> Result<(Found, Lineup), ReadError> {
        let mut after = None;
        loop {
            let page = view::list_images(self.state, after.as_ref(), PAGE)?;
            let Some(last) = page.last() else { break };
            after = Some(last.cursor.clone());
            for image in page {
                let reference = ImageReference::new(image.repository, ManifestReference::Tag(image.tag));
                self.add(&reference, image.record.usage.unwrap_or_default(), Some(&image.record))?;
            }
            yield_now().await;
        }
        let mut after = None;
        loop {
            let page = view::list_digest_images(self.state, after.as_ref(), PAGE)?;
            for (reference, usage) in page.images {
                self.add(&reference, usage, None)?;
            }
            let Some(next) = page.next else { break };
            after = Some(next);
            yield_now().await;
        }
        Ok((
            self.selection.end(),
            self.candidates.map(Candidates::end).unwrap_or_default(),
        ))
    }

    fn add(&mut self, image: &ImageReference, usage: Usage, tag: Option<&TagRecord>) -> Result<(), ReadError> {
        let must_stay = view::must_stay(self.state, image)?;
        let standing = if must_stay {
            Standing::Kept
        } else if usage.released_at_s.is_none() && self.selection.has_expired(usage) {
            self.standing(image)?
        } else {
            Standing::Replaceable
        };
        self.selection.add(image, usage, standing);
        let Some(mut candidates) = self.candidates.take() else {
            return Ok(());
        };
        let unused = UnusedImage {
            reference: image.clone(),
            usage,
            reason: Some(RemovalReason::Evicted),
        };
        if let Some(tag) = tag {
            self.line_up_versions(&mut candidates, &unused, tag)?;
        }
        self.line_up(&mut candidates, unused, tag, must_stay)?;
        self.candidates = Some(candidates);
        Ok(())
    }

    /// Returns the standing of an image that nobody has removed, and that is neither pinned nor in use.
    fn standing(&self, image: &ImageReference) -> Result<Standing, ReadError> {
        Ok(if view::is_attached(self.state, image)? {
            Standing::Kept
        } else if self.confirmations.must_wait(image)
            || (self.confirmations.is_required() && only_copy(self.state, image)?.is_some())
        {
            Standing::Unconfirmed
        } else {
            Standing::Replaceable
        })
    }

    fn line_up(
        &self,
        candidates: &mut Candidates,
        mut image: UnusedImage,
        tag: Option<&TagRecord>,
        must_stay: bool,
    ) -> Result<(), ReadError> {
        let (reference, usage) = (&image.reference, image.usage);
        let offer = offer_of(self.state, self.requests, reference)?;
        let unused_for = offer.map_or(Duration::MAX, |offer| offer.unused_for);
        let used_at_s = usage.used_at_s.max(self.now_s.saturating_sub(unused_for.as_secs()));
        let is_in_use = candidates.is_in_use(used_at_s);
        if is_in_use && usage.released_at_s.is_none() {
            candidates.add_recent(reference, used_at_s);
        }
        if must_stay && offer.is_none() {
            let newest = tag.and_then(|tag| tag.candidate.as_ref().or(tag.serving.as_ref()));
            if let Some(digest) = newest.or(reference.digest.as_ref())
                && !view::completeness::is_complete(self.state, digest)?
            {
                candidates.add_desired(reference);
            }
            return Ok(());
        }
        let served = tag.and_then(TagRecord::image_to_serve).or(reference.digest.as_ref());
        let rank = if usage.released_at_s.is_some() && !must_stay {
            Some(Rank::Removed)
        } else {
            self.rank(reference, served, is_in_use)?
        };
        if rank == Some(Rank::Removed) {
            image.reason = Some(RemovalReason::Removed);
        }
        if let Some(rank) = rank {
            candidates.add(Candidate {
                rank,
                age: used_at_s,
                image,
                version: None,
                is_offered: offer.is_some(),
            });
        }
        Ok(())
    }

    /// Returns the rank of an image that nobody has removed; `None` if it cannot be evicted now.
    fn rank(
        &self,
        image: &ImageReference,
        served: Option<&Digest>,
        is_in_use: bool,
    ) -> Result<Option<Rank>, ReadError> {
        Ok(match (self.standing(image)?, served) {
            (Standing::Kept, _) => None,
            (Standing::Unconfirmed, _) => {
                // A registry that refuses everything for a moment must not cost an image.
                let marked_before_ms = now_ms().saturating_sub(crate::clock::milliseconds(in_use_for()));
                let mark = only_copy(self.state, image)?.filter(|mark| mark.since_ms <= marked_before_ms);
                (mark.is_some() && !is_in_use).then_some(Rank::OnlyCopy)
            }
            (_, Some(digest)) if !is_in_use && was_never_complete(self.state, digest)? => Some(Rank::Incomplete),
            (Standing::Replaceable, _) => Some(Rank::Served),
        })
    }

    fn line_up_versions(
        &self,
        candidates: &mut Candidates,
        image: &UnusedImage,
        tag: &TagRecord,
    ) -> Result<(), ReadError> {
        for version in tag.kept_versions() {
            let candidate = Candidate {
                rank: Rank::EarlierVersion,
                age: version.replaced_at_ms,
                image: image.clone(),
                version: Some(version.digest.clone()),
                is_offered: false,
            };
            if view::feature_level(self.state)? >= FeatureLevel::VERSIONS
                && !view::must_stay(self.state, &by_digest(&image.reference, &version.digest))?
                && !self.confirmations.must_wait(&candidate.subject())
            {
                candidates.add(candidate);
            }
        }
        Ok(())
    }
}

/// Returns the controllers' offer of an image, if only its CachedImage keeps the image.
pub(super) fn offer_of(
    state: &impl Read,
    requests: &GcRequests,
    image: &ImageReference,
) -> Result<Option<Offer>, ReadError> {
    let Some(offer) = requests.offers().get(image, Instant::now()) else {
        return Ok(None);
    };
    let is_only_desired = view::desired(state, image)?.is_some_and(|desired| !desired.retain);
    Ok((is_only_desired && !view::is_frozen(state, image)?).then_some(offer))
}
