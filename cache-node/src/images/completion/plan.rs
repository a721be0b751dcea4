//! Determines the next step to complete an image. Only reads the state.

use std::slice;

use meta::view::Links;
use meta::view::completeness::{requested_children, requested_children_in};
use meta::{CHILDREN_COMPLETED_AT_ONCE_MAX, ManifestRecord, Platform, Read, ReadError, view};
use oci::{Digest, Repository};

use crate::images::desired::platforms::{is_attestation, serves};

/// Maximum number of indexes of one image that are searched for platforms. Few images have more than one.
const INDEXES_MAX: usize = 64;

/// The next step to complete an image.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum NextStep {
    /// Wait until its manifest is recorded.
    AwaitManifest,
    /// Fetch these blobs. They are missing, or the repository may serve them only after its own source has sent them.
    Fetch(Vec<MissingBlob>),
    /// Propose the repository's link to the manifest again. The repository has only claimed the content so far. The
    /// content has become public since then, so the new link is recorded as a proof.
    Link,
    /// Wait until a client requests a child of the index, or until these children are Complete.
    AwaitChildren(Vec<Digest>),
    /// Propose that the manifest is Complete. For an index, lists the newly complete children, as many as fit in one
    /// log entry.
    Complete(Vec<Digest>),
    Done,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct MissingBlob {
    pub(super) digest: Digest,
    pub(super) size_bytes: u64,
}

pub(super) fn next_step(state: &impl Read, repository: &Repository, digest: &Digest) -> Result<NextStep, ReadError> {
    let Some(record) = view::manifest(state, digest)? else {
        return Ok(NextStep::AwaitManifest);
    };
    // When a child becomes complete, every index that lists it is updated, even an index that this repository may not
    // serve. `links` is then `None`, and no proofs are checked.
    let links = Links::of(state, repository)?;
    let links = links.may_serve(digest)?.then_some(&links);
    let missing = missing_blobs(state, links, digest, &record)?;
    if !missing.is_empty() {
        return Ok(NextStep::Fetch(missing));
    }
    if let Some(links) = links {
        for content in record.required_blobs(digest).chain([digest]) {
            if !links.is_proven(content)? {
                return Ok(NextStep::Link);
            }
        }
    }
    if record.references.children.is_empty() {
        return Ok(if record.is_complete() {
            NextStep::Done
        } else {
            NextStep::Complete(Vec::new())
        });
    }
    let requested = match links {
        Some(_) => requested_children_in(state, repository, &record)?,
        None => requested_children(state, &record)?,
    };
    let mut complete = Vec::new();
    let mut incomplete = Vec::new();
    for child in requested {
        match view::manifest(state, &child)? {
            Some(child_record) if child_record.is_complete() => complete.push(child),
            _ => incomplete.push(child),
        }
    }
    let is_new = |child: &&Digest| !record.is_complete_for(slice::from_ref(*child));
    let new: Vec<Digest> = complete
        .iter()
        .filter(is_new)
        .take(CHILDREN_COMPLETED_AT_ONCE_MAX)
        .cloned()
        .collect();
    if !new.is_empty() {
        return Ok(NextStep::Complete(new));
    }
    Ok(if incomplete.is_empty() && !complete.is_empty() {
        NextStep::Done
    } else {
        NextStep::AwaitChildren(incomplete)
    })
}

/// Returns the manifests and blobs whose changes may let an image advance beyond `step`.
pub(super) fn awaited(state: &impl Read, digest: &Digest, step: &NextStep) -> Result<Vec<Digest>, ReadError> {
    let mut awaited = vec![digest.clone()];
    match step {
        NextStep::Fetch(blobs) => awaited.extend(blobs.iter().map(|blob| blob.digest.clone())),
        NextStep::AwaitChildren(_) => {
            let children = view::manifest(state, digest)?.map(|record| record.references.children);
            awaited.extend(children.into_iter().flatten().map(|child| child.digest));
        }
        NextStep::Link => {
            let blobs = view::manifest(state, digest)?.map(|record| record.references.blobs);
            awaited.extend(blobs.into_iter().flatten().map(|blob| blob.digest));
        }
        NextStep::AwaitManifest | NextStep::Complete(_) | NextStep::Done => {}
    }
    Ok(awaited)
}

/// Returns the platforms for which `repository` can serve the index `root`.
pub(super) fn served_platforms(
    state: &impl Read,
    repository: &Repository,
    root: &Digest,
) -> Result<Vec<Platform>, ReadError> {
    let links = Links::of(state, repository)?;
    let mut served = Vec::new();
    for index in indexes(&links, root)? {
        for child in index.references.children {
            if links.manifest(&child.digest)?.is_some_and(|child| child.is_complete()) {
                served.extend(child.platform.filter(|platform| !is_attestation(platform)));
            }
        }
    }
    Ok(served)
}

/// Returns the manifests that the index `root` offers for these platforms but is not complete for, and the nested
/// indexes that are not fetched yet and may list such manifests.
pub(super) fn lacking_children(
    state: &impl Read,
    repository: &Repository,
    root: &Digest,
    platforms: &[Platform],
) -> Result<Vec<Digest>, ReadError> {
    let links = Links::of(state, repository)?;
    let mut lacking = Vec::new();
    for index in indexes(&links, root)? {
        for child in &index.references.children {
            let is_lacking = match &child.platform {
                Some(own) if !platforms.iter().any(|platform| serves(own, platform)) => false,
                Some(_) => !index.is_complete_for(slice::from_ref(&child.digest)) || !links.may_serve(&child.digest)?,
                None => {
                    child.media_type.is_index() && !platforms.is_empty() && links.manifest(&child.digest)?.is_none()
                }
            };
            lacking.extend(is_lacking.then(|| child.digest.clone()));
        }
    }
    Ok(lacking)
}

/// Returns the manifest `root` and the indexes below it, as far as they are known.
fn indexes<R: Read>(links: &Links<'_, R>, root: &Digest) -> Result<Vec<ManifestRecord>, ReadError> {
    let (mut next, mut indexes) = (vec![root.clone()], Vec::new());
    while let Some(digest) = next.pop().filter(|_| indexes.len() < INDEXES_MAX) {
        let Some(index) = links.manifest(&digest)? else {
            continue;
        };
        let nested = index
            .references
            .children
            .iter()
            .filter(|child| child.media_type.is_index());
        next.extend(nested.map(|child| child.digest.clone()));
        indexes.push(index);
    }
    Ok(indexes)
}

fn missing_blobs<R: Read>(
    state: &R,
    links: Option<&Links<'_, R>>,
    digest: &Digest,
    record: &ManifestRecord,
) -> Result<Vec<MissingBlob>, ReadError> {
    let named = record.references.blobs.iter().filter(|blob| blob.required);
    let own = (!record.inline).then_some((digest, record.size));
    let mut missing = Vec::new();
    for (digest, size_bytes) in named.map(|blob| (&blob.digest, blob.size)).chain(own) {
        if !is_present(state, digest)? || links.map_or(Ok(false), |links| links.needs_delivery(digest))? {
            let digest = digest.clone();
            missing.push(MissingBlob { digest, size_bytes });
        }
    }
    Ok(missing)
}

fn is_present(state: &impl Read, digest: &Digest) -> Result<bool, ReadError> {
    Ok(view::blob(state, digest)?.is_some_and(|blob| blob.present().is_some()))
}

#[cfg(test)]
mod tests;
