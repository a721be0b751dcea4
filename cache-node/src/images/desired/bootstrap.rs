//! Determines how the bootstrap set must change to contain the blobs of the given images (ADR 28). Blobs in that set
//! keep their replicas on disk, because the cluster needs them to reach the object store. Only reads the state.

use std::collections::BTreeSet;

use meta::{BOOTSTRAP_BLOBS_MAX, ChangeBootstrapSet, OBJECTS_AT_ONCE_MAX, Read, ReadError, view};
use oci::{Digest, ImageReference};

use super::platforms;
use super::recorded::RecordedImage;

/// Returns the commands, removals first. Images whose blobs no longer fit in the set are left out.
///
/// # Errors
/// [`ReadError`] if the state cannot be read.
pub(crate) fn changes(state: &impl Read, images: &[ImageReference]) -> Result<Vec<ChangeBootstrapSet>, ReadError> {
    if view::object_store(state)?.is_none() {
        return Ok(Vec::new());
    }
    let (platforms, mut wanted) = (platforms::wanted(state)?, BTreeSet::new());
    for image in images {
        let RecordedImage { served, target, .. } = RecordedImage::read(state, image, &platforms)?;
        if wanted.len() + served.blobs.len() + target.blobs.len() <= BOOTSTRAP_BLOBS_MAX {
            wanted.extend(served.blobs.into_keys().chain(target.blobs.into_keys()));
        }
    }
    let recorded = view::bootstrap_set(state)?;
    let remove: Vec<Digest> = recorded.difference(&wanted).cloned().collect();
    let add: Vec<Digest> = wanted.difference(&recorded).cloned().collect();
    let command = |add: &[Digest], remove: &[Digest]| ChangeBootstrapSet {
        add: add.to_vec(),
        remove: remove.to_vec(),
    };
    let removals = remove.chunks(OBJECTS_AT_ONCE_MAX).map(|some| command(&[], some));
    let additions = add.chunks(OBJECTS_AT_ONCE_MAX).map(|some| command(some, &[]));
    Ok(removals.chain(additions).collect())
}
