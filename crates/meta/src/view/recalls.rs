//! Typed reads of the recalls, and of the manifests that a recall reaches.

use std::collections::BTreeSet;

use oci::{Digest, ImageReference};

use crate::read::{Read, ReadError};
use crate::record::{self, Recall, RecallChanges, Record};
use crate::view;

/// Maximum number of indexes that are looked at above one manifest.
const PARENTS_MAX: usize = 64;

/// Returns the recall of exactly this digest.
///
/// # Errors
/// [`ReadError`], as all functions here.
pub fn recall(state: &impl Read, digest: &Digest) -> Result<Option<Recall>, ReadError> {
    record::get(state, &Recall::key(digest))
}

/// Returns all recalls, in the order of their digests.
///
/// # Errors
/// [`ReadError`].
pub fn recalls(state: &impl Read) -> Result<Vec<Recall>, ReadError> {
    let records = state.scan(Recall::FAMILY, Recall::PREFIX, None, usize::MAX)?;
    records.iter().map(|(_, value)| Recall::from_value(value)).collect()
}

/// Returns how often the recalls have changed; `None` if they have never been set.
///
/// # Errors
/// [`ReadError`].
pub fn recall_changes(state: &impl Read) -> Result<Option<u64>, ReadError> {
    Ok(record::get::<RecallChanges>(state, RecallChanges::KEY)?.map(|changes| changes.0))
}

/// Returns a recall that makes pulls of a manifest fail, on at least one of its stored platforms. A platform that is not
/// stored does not count, because no client may use it.
///
/// # Errors
/// [`ReadError`].
pub fn recall_of(state: &impl Read, digest: &Digest) -> Result<Option<Recall>, ReadError> {
    if !has_recalls(state)? {
        return Ok(None);
    }
    for one in [digest.clone()].into_iter().chain(descendants(state, digest)?) {
        let of_index = state.scan(Recall::FAMILY, &Recall::child_prefix(&one), None, 1)?.pop();
        let of_index = of_index.map_or(Ok(None), |(_, key)| record::get(state, &key))?;
        if let Some(recall) = recall(state, &one)?.or(of_index)
            && (one == *digest || view::manifest(state, &one)?.is_some())
        {
            return Ok(Some(recall));
        }
    }
    Ok(None)
}

/// Returns [`recall_of`] the image that a pull gets.
///
/// # Errors
/// [`ReadError`].
pub fn recall_of_image(state: &impl Read, image: &ImageReference) -> Result<Option<Recall>, ReadError> {
    if !has_recalls(state)? {
        return Ok(None);
    }
    pulled_digest(state, image)?.map_or(Ok(None), |digest| recall_of(state, &digest))
}

/// Most clusters have none, and need not read further records.
fn has_recalls(state: &impl Read) -> Result<bool, ReadError> {
    Ok(!state.scan(Recall::FAMILY, Recall::PREFIX, None, 1)?.is_empty())
}

/// Returns the digest that a pull got at the last check of the source registry. Unlike [`view::served_digest`], it can be a
/// candidate that is not completely cached.
///
/// # Errors
/// [`ReadError`].
pub fn pulled_digest(state: &impl Read, image: &ImageReference) -> Result<Option<Digest>, ReadError> {
    let manifest = image.manifest();
    let Some(tag) = manifest.tag() else {
        return Ok(image.digest.clone());
    };
    let record = view::tag_by_name(state, &image.repository, tag)?.unwrap_or_default();
    let settings = view::tag_settings(state, &image.repository, tag)?;
    let candidate = record.candidate.clone().filter(|_| !settings.holds_back(&record));
    Ok(settings.frozen_at.or(candidate).or(record.serving))
}

/// Returns the manifests that a stored index lists, also through further indexes.
///
/// # Errors
/// [`ReadError`].
pub fn descendants(state: &impl Read, digest: &Digest) -> Result<BTreeSet<Digest>, ReadError> {
    let (mut found, mut indexes) = (BTreeSet::new(), vec![digest.clone()]);
    while let Some(index) = indexes.pop() {
        let children = view::manifest(state, &index)?.map(|record| record.references.children);
        for child in children.into_iter().flatten() {
            if found.insert(child.digest.clone()) && child.media_type.is_index() {
                indexes.push(child.digest);
            }
        }
    }
    Ok(found)
}

/// Returns a digest, its [`descendants`], and the stored indexes that list any of these manifests.
///
/// # Errors
/// [`ReadError`].
pub fn related(state: &impl Read, digest: &Digest) -> Result<BTreeSet<Digest>, ReadError> {
    let mut related = descendants(state, digest)?;
    related.insert(digest.clone());
    for manifest in related.clone() {
        related.extend(view::list_parents(state, &manifest, PARENTS_MAX)?);
    }
    Ok(related)
}
