//! The facts about a desired image in the replicated state. Only reads the state.

use std::collections::BTreeSet;

use meta::{OnlyCopy, OnlyCopyReason, Platform, Read, ReadError, TagRecord, Visibility, view};
use oci::{Digest, ImageReference};
use proto::report::TagHistory;

use super::assess::{Assessment, ResolvedReference, assess, resolve};
use super::noted_reads::{ContentId, NotedReads};
use crate::images::history::read_history;

pub(super) struct RecordedImage {
    pub(super) resolved: ResolvedReference,
    /// The content of the newest digest from the source.
    pub(super) target: Assessment,
    /// The content of the digest that is served without a request to the source.
    pub(super) served: Assessment,
    pub(super) history: TagHistory,
    pub(super) visibility: Option<Visibility>,
    pub(super) only_copy: Option<OnlyCopy>,
    /// The manifests and blobs whose records were read.
    pub(super) contents: BTreeSet<ContentId>,
}

impl RecordedImage {
    /// Reads the facts about an image that is cached for these platforms.
    ///
    /// # Errors
    /// [`ReadError`] if the state cannot be read.
    pub(super) fn read(
        state: &impl Read,
        reference: &ImageReference,
        platforms: &[Platform],
    ) -> Result<Self, ReadError> {
        let state = NotedReads::new(state);
        let resolved = resolve(&state, reference)?;
        let assess = |digest: Option<&Digest>| match digest {
            Some(digest) => assess(&state, reference, digest, platforms),
            None => Ok(Assessment::default()),
        };
        let target = assess(resolved.target.as_ref())?;
        let served = if resolved.served == resolved.target {
            target.clone()
        } else {
            assess(resolved.served.as_ref())?
        };
        let visibility = view::visibility(&state, &reference.repository)?;
        Ok(Self {
            history: read_history(&state, &reference.repository, resolved.tag.as_ref(), &resolved.settings)?,
            resolved,
            target,
            served,
            visibility,
            only_copy: view::only_copy(&state, reference)?,
            contents: state.into_contents(),
        })
    }

    /// Whether the source has a newer image than the served one. Returns `false` if the newer image is completely
    /// cached and only held back, as by a cool-down, because no work is left then.
    pub(super) fn is_outdated(&self) -> bool {
        self.resolved.served != self.resolved.target && !(self.is_held_back() && self.target.is_complete)
    }

    /// Whether the image is a completely cached tag whose digest came from a mirror, and still has to be confirmed by
    /// the source registry.
    pub(super) fn awaits_source(&self) -> bool {
        let is_from_mirror = self.resolved.tag.as_ref().is_some_and(TagRecord::is_from_mirror);
        let is_gone = self.only_copy.is_some_and(|copy| copy.reason == OnlyCopyReason::Gone);
        is_from_mirror && self.target.is_complete && !self.history.frozen && !is_gone
    }

    /// Marks blobs as missing if `is_lost` returns true for them. If the served image is then incomplete during a
    /// cool-down, it becomes the target, because pulls get no other image.
    pub(super) fn without_lost_blobs(mut self, is_lost: impl Fn(&Digest) -> bool) -> Self {
        self.target = self.target.without_lost_blobs(&is_lost);
        self.served = self.served.without_lost_blobs(&is_lost);
        if self.is_held_back() && !self.served.is_complete {
            self.resolved.target.clone_from(&self.resolved.served);
            self.target = self.served.clone();
        }
        self
    }

    /// Makes the incomplete new image of a tag the served one if the old image is recalled. The old image then helps no
    /// pod, so the status must not say that the tag is cached.
    ///
    /// # Errors
    /// [`ReadError`] if the state cannot be read.
    pub(super) fn without_recalled_predecessor(mut self, state: &impl Read) -> Result<Self, ReadError> {
        if let Some(old) = self.resolved.served.as_ref().filter(|_| self.is_outdated())
            && !self.is_held_back()
            && !self.target.is_complete
            && view::recall_of(state, old)?.is_some()
        {
            self.resolved.served.clone_from(&self.resolved.target);
            self.served = self.target.clone();
        }
        Ok(self)
    }

    fn is_held_back(&self) -> bool {
        self.history.held_back.is_some()
    }
}
