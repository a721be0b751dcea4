//! What an image consists of, as far as garbage collection needs to know. Only reads the state.

use std::collections::{BTreeMap, BTreeSet};

use meta::{ManifestReferences, OnlyCopy, Read, ReadError, TagRecord, Usage, view};
use oci::{Digest, ImageReference, ManifestReference};

/// Blobs with their sizes.
type Blobs = BTreeMap<Digest, u64>;

/// Returns the image with this digest in the repository of `image`.
pub(super) fn by_digest(image: &ImageReference, digest: &Digest) -> ImageReference {
    ImageReference::new(image.repository.clone(), ManifestReference::Digest(digest.clone()))
}

/// Returns the record of an image that is named by a tag.
pub(super) fn tag_of(state: &impl Read, image: &ImageReference) -> Result<Option<TagRecord>, ReadError> {
    match &image.tag {
        Some(tag) => view::tag_by_name(state, &image.repository, tag),
        None => Ok(None),
    }
}

/// Returns the digests that an image has now, the newest last. Earlier versions of a tag are left out.
pub(super) fn digests_of(state: &impl Read, image: &ImageReference) -> Result<Vec<Digest>, ReadError> {
    Ok(match tag_of(state, image)? {
        Some(tag) => tag.serving.into_iter().chain(tag.candidate).collect(),
        None => image.digest.iter().cloned().collect(),
    })
}

/// Returns the blobs that these manifests need for their requested platforms, whether or not the blobs are stored. A
/// digest may also be that of a blob.
pub(super) fn blobs_of(state: &impl Read, mut digests: Vec<Digest>) -> Result<Blobs, ReadError> {
    let (mut seen, mut needed) = (BTreeSet::new(), Blobs::new());
    while let Some(digest) = digests.pop() {
        if !seen.insert(digest.clone()) {
            continue;
        }
        if let Some(blob) = view::blob(state, &digest)? {
            needed.insert(digest.clone(), blob.size);
        }
        if let Some(manifest) = view::manifest(state, &digest)? {
            let ManifestReferences { blobs, children, .. } = manifest.references;
            digests.extend(children.into_iter().map(|child| child.digest));
            let required = blobs.into_iter().filter(|blob| blob.required);
            needed.extend(required.map(|blob| (blob.digest, blob.size)));
        }
    }
    Ok(needed)
}

/// Whether an image is a blob that no manifest names and no client has pulled, as after a failed load.
pub(super) fn is_leftover(state: &impl Read, image: &ImageReference, usage: Usage) -> Result<bool, ReadError> {
    let Some(digest) = image.digest.as_ref().filter(|_| !usage.by_digest) else {
        return Ok(false);
    };
    Ok(view::manifest(state, digest)?.is_none() && view::is_lone_blob(state, digest)?)
}

/// Whether the cache has never had all the content of this digest, so that deleting it loses nothing. A blob that is
/// recorded as lost, as after the restore of a backup, counts as content that the cache once had.
pub(super) fn was_never_complete(state: &impl Read, digest: &Digest) -> Result<bool, ReadError> {
    if view::manifest(state, digest)?.is_some_and(|manifest| manifest.is_complete()) {
        return Ok(false);
    }
    let blobs = blobs_of(state, vec![digest.clone()])?;
    for blob in blobs.keys() {
        if view::blob(state, blob)?.is_none() {
            return Ok(true);
        }
    }
    Ok(blobs.is_empty())
}

/// Returns the record that marks an image as an only copy: its registry has lost it or denies access. Returns `None`
/// for a leftover and for an image that was never complete, because the cache has no usable copy of these either.
pub(super) fn only_copy(state: &impl Read, image: &ImageReference) -> Result<Option<OnlyCopy>, ReadError> {
    let Some(mark) = view::only_copy(state, image)? else {
        return Ok(None);
    };
    let (Some(served), Some(usage)) = (view::served_digest(state, image)?, view::usage(state, image)?) else {
        return Ok(None);
    };
    Ok((!is_leftover(state, image, usage)? && !was_never_complete(state, &served)?).then_some(mark))
}

/// Whether an image is desired, but neither pinned nor frozen, so that only its CachedImage keeps it.
pub(super) fn is_only_desired(state: &impl Read, image: &ImageReference) -> Result<bool, ReadError> {
    let is_unpinned = view::desired(state, image)?.is_some_and(|desired| !desired.retain);
    Ok(is_unpinned && !view::is_frozen(state, image)?)
}

/// Returns the size of the stored blobs of these images. A blob that they share counts once.
pub(super) fn stored_bytes(state: &impl Read, images: &[ImageReference]) -> Result<u64, ReadError> {
    let mut digests = Vec::new();
    for image in images {
        digests.extend(digests_of(state, image)?);
    }
    let mut bytes = 0;
    for (digest, size_bytes) in blobs_of(state, digests)? {
        if view::blob(state, &digest)?.is_some_and(|blob| blob.present().is_some()) {
            bytes += size_bytes;
        }
    }
    Ok(bytes)
}
