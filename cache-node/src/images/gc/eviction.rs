//! Decides how many of the least recently used images to evict. Only reads the state.

use std::collections::{BTreeMap, BTreeSet};

use meta::{ManifestReferences, Overlay, Read, ReadError, TagRecord, UnusedImage, simulate_removal, view};
use oci::{Digest, ImageReference};
use tokio::task::yield_now;

use super::expiry::{Found, OLDEST_MAX};

/// The free space that a node asks for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct EvictionRequest {
    /// Space that is missing for a refused blob. Reclaiming only a part of it does not help.
    pub(crate) blob_bytes: u64,
    /// Space that is missing until the node has enough free space.
    pub(crate) missing_bytes: u64,
    /// Maximum space to reclaim, however much is missing.
    pub(crate) spare_bytes: u64,
}

/// Returns the images to remove: the images that are `due` anyway, and as many of the `oldest` as it takes to reclaim
/// the requested space. Layers that other images still need or that were never stored do not count.
pub(super) async fn choose(
    state: impl Read,
    request: EvictionRequest,
    Found {
        due, oldest, newest, ..
    }: Found,
) -> Result<Vec<UnusedImage>, ReadError> {
    let missing_bytes = request.missing_bytes.min(request.spare_bytes);
    let mut waiting = waiting_bytes(&state, &newest, request.spare_bytes)?;
    let wanted = |waiting: &BTreeMap<_, u64>| waiting.values().sum::<u64>().clamp(missing_bytes, request.spare_bytes);
    let blob_bytes = Some(request.blob_bytes)
        .filter(|bytes| *bytes <= request.spare_bytes)
        .unwrap_or(0);
    let (n_due, has_more) = (due.len(), due.len() + oldest.len() >= OLDEST_MAX);
    let mut images = [due, oldest].concat();
    let freed = freed_bytes(state, &images, wanted(&waiting).max(blob_bytes)).await?;
    let n_for = |bytes: u64| {
        freed
            .iter()
            .position(|freed| *freed >= bytes)
            .or(has_more.then_some(images.len()))
    };
    // If the images in use leave too little to reclaim, still keep the most recently used images, and the images whose
    // eviction would reclaim nothing more.
    let n_that_help = || {
        let n_old = images
            .iter()
            .take_while(|image| !newest.contains(&image.reference))
            .count();
        n_for(*freed.get(n_old)?)
    };
    // An image that is itself evicted no longer needs free space.
    let n_for_waiting = freed.iter().enumerate().position(|(n_gone, freed)| {
        if let Some(last) = n_gone.checked_sub(1) {
            waiting.remove(&images[last].reference);
        }
        *freed >= wanted(&waiting)
    });
    let n_for_waiting = n_for_waiting.or(has_more.then_some(images.len()));
    let for_disk = n_for_waiting.or(n_for(missing_bytes)).or_else(n_that_help);
    images.truncate(for_disk.max(n_for(blob_bytes)).unwrap_or(0).max(n_due));
    Ok(images)
}

/// Returns the space that removing the first 0, 1, 2 and more images reclaims. Stops once that reaches `enough_bytes`.
pub(super) async fn freed_bytes(
    state: impl Read,
    images: &[UnusedImage],
    enough_bytes: u64,
) -> Result<Vec<u64>, ReadError> {
    let (mut state, mut freed, mut total_bytes) = (Overlay::new(state), vec![0], 0);
    for image in images {
        if total_bytes >= enough_bytes {
            break;
        }
        total_bytes += simulate_removal(&mut state, image)?;
        freed.push(total_bytes);
        yield_now().await;
    }
    Ok(freed)
}

/// Returns the size of the blobs that are not stored yet, for each image that space is reclaimed for. A shared blob
/// counts for the first of its images.
///
/// The images may never be fetched. So an image counts only if it needs at most half of `spare_bytes`, and all images
/// together count for at most three quarters.
fn waiting_bytes(
    state: &impl Read,
    images: &[ImageReference],
    spare_bytes: u64,
) -> Result<BTreeMap<ImageReference, u64>, ReadError> {
    let (mut counted, mut waiting, mut left_bytes) = (BTreeSet::new(), BTreeMap::new(), spare_bytes / 4 * 3);
    for image in images {
        let mut absent = absent_blobs(state, image)?;
        absent.retain(|digest, _| !counted.contains(digest));
        let bytes = absent.values().copied().fold(0, u64::saturating_add);
        if bytes <= left_bytes.min(spare_bytes / 2) {
            left_bytes -= bytes;
            waiting.insert(image.clone(), bytes);
            counted.extend(absent.into_keys());
        }
    }
    Ok(waiting)
}

/// Returns the blobs that an image needs and that are not stored, with their sizes.
fn absent_blobs(state: &impl Read, image: &ImageReference) -> Result<BTreeMap<Digest, u64>, ReadError> {
    let tag = match (&image.tag, view::repository_id(state, &image.repository)?) {
        (Some(tag), Some(repository)) => view::tag(state, repository, tag)?,
        _ => None,
    };
    let newest = tag.and_then(|TagRecord { candidate, serving, .. }| candidate.or(serving));
    let mut manifests: Vec<Digest> = newest.into_iter().chain(image.digest.clone()).collect();
    let (mut seen, mut absent) = (BTreeSet::new(), BTreeMap::new());
    while let Some(digest) = manifests.pop() {
        let Some(manifest) = view::manifest(state, &digest)?.filter(|_| seen.insert(digest)) else {
            continue;
        };
        let ManifestReferences { blobs, children, .. } = manifest.references;
        manifests.extend(children.into_iter().map(|child| child.digest));
        for blob in blobs.into_iter().filter(|blob| blob.required) {
            // Skip lost blobs, such as the blobs of a restored backup: they may never arrive.
            if view::blob(state, &blob.digest)?.is_none() {
                absent.insert(blob.digest, blob.size);
            }
        }
    }
    Ok(absent)
}

#[cfg(test)]
mod tests {
    use meta::{Command, CommitBlob, Gen, NodeId};

    use super::super::fixture::{State, manifest, put_image, reference};
    use super::*;

    /// Ten images of 10 bytes on a common layer of 1000. The own layers of 0, 8 and 9 are not stored.
    fn state() -> State {
        let (mut state, base) = (State::new(), [0; 1000]);
        for number in 0..10_u8 {
            let own = [number; 10];
            state.apply(put_image(number.into(), manifest([&base, &own])));
            let stored: &[u8] = if (1..8).contains(&number) { &own } else { &base };
            state.apply(Command::CommitBlob(CommitBlob {
                digest: Digest::sha256(stored),
                size: stored.len() as u64,
                generation: Gen {
                    epoch: 1,
                    node: NodeId::new(1),
                    boot_count: 1,
                    counter: number.into(),
                },
                repository: reference(0).repository,
                collection: view::last_collection(&state.records).unwrap(),
            }));
        }
        state
    }

    async fn n_removed(missing_bytes: u64, spare_bytes: u64, n_due: usize, newest: &[usize]) -> usize {
        let request = EvictionRequest {
            blob_bytes: 0,
            missing_bytes,
            spare_bytes,
        };
        n_removed_for(request, n_due, newest).await
    }

    /// Image 9 is pinned, and so the common layer stays.
    async fn n_removed_for(request: EvictionRequest, n_due: usize, newest: &[usize]) -> usize {
        let state = state();
        let found = Found {
            due: (0..n_due).filter_map(|number| state.unused(number)).collect(),
            oldest: (n_due..9).filter_map(|number| state.unused(number)).collect(),
            newest: newest.iter().copied().map(reference).collect(),
            ..Found::default()
        };
        choose(&state.records, request, found).await.unwrap().len()
    }

    #[tokio::test]
    async fn shared_and_absent_layers_make_no_space() {
        assert_eq!(n_removed(30, 1000, 0, &[]).await, 4);
    }

    #[tokio::test]
    async fn images_that_are_due_count_and_all_go() {
        assert_eq!(n_removed(30, 1000, 2, &[]).await, 4);
        assert_eq!(n_removed(30, 1000, 6, &[]).await, 6);
    }

    #[tokio::test]
    async fn space_is_made_for_new_images_that_wait_within_a_limit() {
        assert_eq!(n_removed(1, 28, 0, &[9, 8, 7]).await, 3);
        assert_eq!(n_removed(1, 27, 0, &[9, 8, 7]).await, 2);
        assert_eq!(n_removed(0, 19, 0, &[9]).await, 0);
    }

    #[tokio::test]
    async fn no_space_is_made_for_an_image_that_goes_itself() {
        assert_eq!(n_removed(10, 1000, 0, &[9, 8, 0]).await, 3);
    }

    #[tokio::test]
    async fn no_more_is_freed_than_the_node_can_spare() {
        assert_eq!(n_removed(5000, 20, 0, &[]).await, 3);
    }

    #[tokio::test]
    async fn images_go_for_a_large_blob_only_if_it_fits_then() {
        for (blob_bytes, expected) in [(70, 8), (71, 0)] {
            let request = EvictionRequest {
                blob_bytes,
                missing_bytes: 0,
                spare_bytes: 1000,
            };
            assert_eq!(n_removed_for(request, 0, &[]).await, expected, "{blob_bytes}");
        }
    }

    #[tokio::test]
    async fn new_images_and_those_that_free_nothing_stay_if_there_is_never_enough_space() {
        assert_eq!(n_removed(500, 1000, 0, &[]).await, 8);
        assert_eq!(n_removed(500, 1000, 0, &[8, 7, 6]).await, 6);
    }
}
