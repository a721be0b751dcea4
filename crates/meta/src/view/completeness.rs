//! Whether an image is complete, which means that each blob that its manifest names is present. For an index, only the
//! platforms that somebody requested count. An image is complete in a repository only if the repository may serve all
//! of it.

use std::collections::BTreeSet;

use oci::{Digest, Repository};

use crate::read::{Read, ReadError};
use crate::record::{ManifestRecord, TagRecord};
use crate::view::{self, Links, links};

/// The children of an index that somebody requested: those whose manifest is known.
///
/// # Errors
/// [`ReadError`] if the state cannot be read.
pub fn requested_children(state: &impl Read, record: &ManifestRecord) -> Result<Vec<Digest>, ReadError> {
    let mut requested = Vec::new();
    for child in &record.references.children {
        if view::manifest(state, &child.digest)?.is_some() {
            requested.push(child.digest.clone());
        }
    }
    Ok(requested)
}

/// Whether every blob of the manifest is present. For an index, only its requested children count.
///
/// # Errors
/// [`ReadError`] if the state cannot be read.
pub fn is_complete(state: &impl Read, digest: &Digest) -> Result<bool, ReadError> {
    match view::manifest(state, digest)? {
        Some(record) => Ok(record.is_complete_for(&requested_children(state, &record)?)),
        None => Ok(false),
    }
}

/// The children of an index that somebody requested from `repository`. If the cache holds private content, only the
/// children that the repository has proofs for count, because it may be unable to get children that were requested from
/// other repositories.
///
/// # Errors
/// [`ReadError`] if the state cannot be read.
pub fn requested_children_in(
    state: &impl Read,
    repository: &Repository,
    record: &ManifestRecord,
) -> Result<Vec<Digest>, ReadError> {
    let known = requested_children(state, record)?;
    if known.is_empty() || !links::requires_proofs(state)? {
        return Ok(known);
    }
    let links = Links::of(state, repository)?;
    let mut requested = Vec::new();
    for child in known {
        if links.is_proven(&child)? {
            requested.push(child);
        }
    }
    Ok(requested)
}

/// Whether an image is complete, and `repository` can serve it without its source.
///
/// # Errors
/// [`ReadError`] if the state cannot be read.
pub fn is_complete_in(state: &impl Read, repository: &Repository, digest: &Digest) -> Result<bool, ReadError> {
    if !links::requires_proofs(state)? {
        return is_complete(state, digest);
    }
    holds_for_image(state, repository, digest, |links, content| {
        Ok(!links.needs_delivery(content)?)
    })
}

/// Whether an image is complete, and `repository` has proofs for all of it, so that it depends on no other repository.
///
/// # Errors
/// [`ReadError`] if the state cannot be read.
pub fn is_proven_in(state: &impl Read, repository: &Repository, digest: &Digest) -> Result<bool, ReadError> {
    holds_for_image(state, repository, digest, |links, content| links.is_proven(content))
}

/// Returns a tag's candidate if that is complete or the tag has no other image, and otherwise the image that it serves.
///
/// # Errors
/// [`ReadError`] if the state cannot be read.
#[deprecated(note = "ignores cool-downs and private repositories: use `TagRecord::image_to_serve`")]
pub fn image_to_serve(state: &impl Read, tag: &TagRecord) -> Result<Option<Digest>, ReadError> {
    Ok(match &tag.candidate {
        Some(candidate) if tag.serving.is_none() || is_complete(state, candidate)? => Some(candidate.clone()),
        _ => tag.serving.clone(),
    })
}

/// Whether an image is complete for the children requested from `repository`, and `holds` is true of each of its manifests
/// and required blobs.
fn holds_for_image<R: Read>(
    state: &R,
    repository: &Repository,
    root: &Digest,
    holds: impl Fn(&Links<'_, R>, &Digest) -> Result<bool, ReadError>,
) -> Result<bool, ReadError> {
    let links = Links::of(state, repository)?;
    let (mut next, mut seen) = (vec![root.clone()], BTreeSet::new());
    let mut has_image = false;
    while let Some(digest) = next.pop() {
        let Some(record) = links.manifest(&digest)? else {
            return Ok(false);
        };
        let children = requested_children_in(state, repository, &record)?;
        if !record.is_complete_for(&children) {
            return Ok(false);
        }
        for content in record.required_blobs(&digest).chain([&digest]) {
            if !holds(&links, content)? {
                return Ok(false);
            }
        }
        has_image |= record.references.children.is_empty();
        next.extend(children.into_iter().filter(|child| seen.insert(child.clone())));
    }
    Ok(has_image)
}
