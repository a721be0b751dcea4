//! Tracks the desired images, and finds the images that must be rechecked after a change. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::iter;
use std::ops::Bound::{Excluded, Included, Unbounded};
use std::sync::Arc;

use meta::{Change, DesiredRecord, Read, ReadError, view};
use oci::{Digest, ImageReference, Repository};

use super::noted_reads::ContentId;

/// Maximum number of images per round: about 20 ms of work.
const ROUND_MAX: usize = 500;
/// Maximum number of unfinished, unchanged images to recheck per round. There may be thousands, for example with
/// misspelt names.
const UNSETTLED_MAX: usize = 200;

/// The reference of a desired image, as text.
pub(super) type ImageName = Arc<str>;

#[derive(Debug, Default)]
pub(super) struct DesiredImages {
    images: BTreeMap<ImageName, DesiredImage>,
    /// For each manifest or blob, the images whose last check read its record.
    by_content: BTreeSet<(ContentId, ImageName)>,
    /// The images that a change has affected since their last check.
    concerned: BTreeSet<ImageName>,
    unsettled: BTreeSet<ImageName>,
    /// The images whose status shows the current failure of their source registry.
    showing_failure: BTreeSet<ImageName>,
    /// The last unfinished image that the previous round rechecked.
    cursor: Option<ImageName>,
}

#[derive(Debug)]
pub(super) struct DesiredImage {
    pub(super) reference: ImageReference,
    pub(super) record: DesiredRecord,
    pub(super) last_look: Look,
}

/// The results of checking an image, which decide when it is checked again.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Look {
    /// The manifests and blobs whose records were read.
    pub(super) contents: BTreeSet<ContentId>,
    /// The blobs whose replicas are counted.
    pub(super) blobs: Vec<Digest>,
    /// Whether this node owns the image's name.
    pub(super) is_own: bool,
    /// Whether no work is left, so that the image's status can change only through an input that the observer follows.
    pub(super) is_settled: bool,
    /// Whether the status shows the current failure of the source registry.
    pub(super) shows_failure: bool,
}

impl DesiredImages {
    /// Adds a desired image, or updates its record.
    pub(super) fn put(&mut self, reference: ImageReference, record: DesiredRecord) -> ImageName {
        let name = ImageName::from(reference.to_string());
        if let Some(known) = self.images.get_mut(&name) {
            // Only these two fields require a recheck. The others change whenever the controller sends its list.
            let is_same =
                (known.record.completed_at_ms, &known.record.error) == (record.completed_at_ms, &record.error);
            known.record = record;
            if is_same {
                return name;
            }
        } else {
            let last_look = Look::default();
            let image = DesiredImage {
                reference,
                record,
                last_look,
            };
            self.images.insert(Arc::clone(&name), image);
        }
        self.concerned.insert(Arc::clone(&name));
        name
    }

    /// Removes an image that is no longer desired.
    pub(super) fn remove(&mut self, name: &str) -> Option<DesiredImage> {
        let (name, image) = self.images.remove_entry(name)?;
        for content in &image.last_look.contents {
            self.by_content.remove(&(*content, Arc::clone(&name)));
        }
        for names in [&mut self.concerned, &mut self.unsettled, &mut self.showing_failure] {
            names.remove(&name);
        }
        Some(image)
    }

    pub(super) fn get(&self, name: &str) -> Option<&DesiredImage> {
        self.images.get(name)
    }

    pub(super) fn len(&self) -> usize {
        self.images.len()
    }

    pub(super) fn names(&self) -> BTreeSet<ImageName> {
        self.images.keys().cloned().collect()
    }

    /// Marks the images that the change of a record affects. If the change is that an image is no longer desired,
    /// returns that image.
    ///
    /// # Errors
    /// [`ReadError`] if the state cannot be read.
    pub(super) fn follow(&mut self, change: &Change, state: &impl Read) -> Result<Option<ImageReference>, ReadError> {
        match change {
            Change::Desired(reference) => match view::desired(state, reference)? {
                Some(record) => {
                    self.put(reference.clone(), record);
                }
                None => return Ok(Some(reference.clone())),
            },
            Change::Tag(repository, tag) => {
                if let Some(repository) = view::repository(state, *repository)? {
                    self.concern(&format!("{repository}:{tag}"));
                }
            }
            Change::Manifest(digest) | Change::Blob(digest) => self.concern_content(digest),
            Change::Link(repository, digest) => self.concern_noted(ContentId::of_link(*repository, digest)),
            Change::Access(repository) | Change::TagRules(repository) => self.concern_repository(repository),
            Change::OnlyCopy(image) => self.concern(&image.to_string()),
            // This record changes whenever the controller sends its list, so the platforms are compared in each round
            // instead.
            Change::Wanted => {}
        }
        Ok(None)
    }

    fn concern(&mut self, name: &str) {
        if let Some((name, _)) = self.images.get_key_value(name) {
            self.concerned.insert(Arc::clone(name));
        }
    }

    /// Marks the images that need a manifest or blob for a recheck.
    pub(super) fn concern_content(&mut self, digest: &Digest) {
        self.concern_noted(ContentId::of(digest));
    }

    fn concern_noted(&mut self, content: ContentId) {
        let from = (content, ImageName::from(""));
        let images = self.by_content.range(from..).take_while(|(other, _)| *other == content);
        self.concerned.extend(images.map(|(_, name)| Arc::clone(name)));
    }

    fn concern_repository(&mut self, repository: &Repository) {
        // In an image's name, the repository is followed by `:TAG` or `@DIGEST`.
        for prefix in [format!("{repository}:"), format!("{repository}@")] {
            let from = (Included(prefix.as_str()), Unbounded);
            let images = self.images.range::<str, _>(from).map(|(name, _)| name);
            let images = images.take_while(|name| name.starts_with(&prefix));
            self.concerned.extend(images.cloned());
        }
    }

    pub(super) fn concern_all(&mut self) {
        self.concerned = self.names();
    }

    /// Marks the images that this node has begun or ceased to own for a recheck.
    pub(super) fn concern_changed_owners(&mut self, is_own: impl Fn(&str) -> bool) {
        let changed = self.images.iter();
        let changed = changed.filter(|(name, image)| image.last_look.is_own != is_own(name));
        self.concerned.extend(changed.map(|(name, _)| Arc::clone(name)));
    }

    /// Marks the images that show a failure of their source registry for a recheck, if `has_changed` is true for their
    /// repository.
    pub(super) fn concern_showing_failure(&mut self, has_changed: impl Fn(&Repository) -> bool) {
        let showing = self.showing_failure.iter();
        let changed = showing.filter(|name| {
            let image = self.images.get(*name);
            image.is_some_and(|image| has_changed(&image.reference.repository))
        });
        self.concerned.extend(changed.cloned());
    }

    /// Whether any image is marked for a recheck.
    pub(super) fn has_concerned(&self) -> bool {
        !self.concerned.is_empty()
    }

    /// Returns the images to check now: first the images that a change has affected, then the next unfinished images if
    /// the round is not full.
    pub(super) fn next_round(&mut self) -> Vec<ImageName> {
        let mut round: Vec<ImageName> = iter::from_fn(|| self.concerned.pop_first()).take(ROUND_MAX).collect();
        let room = UNSETTLED_MAX.min(ROUND_MAX - round.len());
        if room == 0 {
            return round;
        }
        let after = self.cursor.as_deref().map_or(Unbounded, Excluded);
        let unsettled = self.unsettled.range::<str, _>((after, Unbounded));
        let unsettled = unsettled.filter(|name| round.binary_search(name).is_err());
        let page: Vec<ImageName> = unsettled.take(room).cloned().collect();
        self.cursor = page.last().cloned().filter(|_| page.len() == room);
        round.extend(page);
        round
    }

    /// Records the results of checking an image. Returns the results of the previous check.
    pub(super) fn note(&mut self, name: &ImageName, look: Look) -> Look {
        let Some(image) = self.images.get_mut(name) else {
            return look;
        };
        let before = std::mem::replace(&mut image.last_look, look);
        let look = &image.last_look;
        for content in before.contents.difference(&look.contents) {
            self.by_content.remove(&(*content, Arc::clone(name)));
        }
        let new = look.contents.difference(&before.contents);
        self.by_content.extend(new.map(|content| (*content, Arc::clone(name))));
        for (names, is_member) in [
            (&mut self.unsettled, !look.is_settled),
            (&mut self.showing_failure, look.shows_failure),
        ] {
            if is_member {
                names.insert(Arc::clone(name))
            } else {
                names.remove(name)
            };
        }
        before
    }
}

#[cfg(test)]
mod tests;
