//! What an image consists of, as far as garbage collection needs to know. Only reads the state.

use std::collections::{BTreeMap, BTreeSet};

use meta::{ManifestReferences, OnlyCopy, Read, ReadError, TagRecord, view};
use oci::{Digest, ImageReference, ManifestReference};

/// Blobs with their sizes.
pub(super) type Blobs = BTreeMap<Digest, u64>;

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

/// Returns the blobs that have never been stored. Lost blobs, such as those of a restored backup, are not among them.
pub(super) fn never_stored(state: &impl Read, blobs: &Blobs) -> Result<Blobs, ReadError> {
    let mut absent = Blobs::new();
    for (digest, size_bytes) in blobs {
        if view::blob(state, digest)?.is_none() {
            absent.insert(digest.clone(), *size_bytes);
        }
    }
    Ok(absent)
}

/// Whether the deletion of an image loses nothing: it was never complete, or it is a blob that no manifest names and no
/// client has pulled, as of an abandoned load.
pub(super) fn is_worthless(state: &impl Read, image: &ImageReference, served: &Digest) -> Result<bool, ReadError> {
    if view::manifest(state, served)?.is_none() && view::is_lone_blob(state, served)? {
        return Ok(view::usage(state, image)?.is_none_or(|usage| !usage.by_digest));
    }
    was_never_complete(state, served)
}

/// Whether the cache could never serve this digest, so that its deletion loses nothing.
pub(super) fn was_never_complete(state: &impl Read, digest: &Digest) -> Result<bool, ReadError> {
    if view::manifest(state, digest)?.is_some_and(|manifest| manifest.is_complete()) {
        return Ok(false);
    }
    let blobs = blobs_of(state, vec![digest.clone()])?;
    Ok(blobs.is_empty() || !never_stored(state, &blobs)?.is_empty())
}

/// Returns the mark of an image that only the cache has. An image that was never complete is no copy.
pub(super) fn only_copy(state: &impl Read, image: &ImageReference) -> Result<Option<OnlyCopy>, ReadError> {
    let Some(mark) = view::only_copy(state, image)? else {
        return Ok(None);
    };
    match view::served_digest(state, image)? {
        Some(served) if !is_worthless(state, image, &served)? => Ok(Some(mark)),
        _ => Ok(None),
    }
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
