//! Typed reads of which images are used.

use std::collections::BTreeSet;

use oci::{Digest, ImageReference, Repository};

use crate::family::Family;
use crate::feature_level::FeatureLevel;
use crate::id::RepositoryId;
use crate::read::{Read, ReadError};
use crate::record::{
    self, CollectionRecord, Lookup, ManifestUse, OnlyCopy, Record, ReferenceKey, Removal, Usage, bad_key,
};
use crate::view;

/// Maximum number of tags and indexes that are checked for one manifest.
const USES_MAX: usize = 16;
/// Levels of indexes that are looked at above a manifest. More are rare.
const INDEXES_ABOVE_MAX: usize = 2;
/// Longest chain of artifacts that stays with an image, such as the signature of its SBOM.
const ATTACHMENT_DEPTH_MAX: usize = 3;

/// A position in the listing of images that were pulled by digest.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DigestImageCursor(Vec<u8>);

impl DigestImageCursor {
    /// Returns the position of an image, whether or not it exists.
    pub fn at(repository: RepositoryId, digest: &Digest) -> Self {
        Self(ManifestUse::prefix_in(digest, repository))
    }
}

/// A page of images that were pulled by digest.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DigestImages {
    /// The images, and when they were last used.
    pub images: Vec<(ImageReference, Usage)>,
    /// Where the next page begins; `None` after the last one.
    pub next: Option<DigestImageCursor>,
}

/// An image that keeps a manifest.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Keeper {
    /// The image, by tag or by digest.
    pub image: ImageReference,
    /// The manifest itself, or the index above it that the image has.
    pub root: Digest,
}

/// Returns the progress of garbage collection.
///
/// # Errors
/// [`ReadError`], as all functions here.
pub fn collection(state: &impl Read) -> Result<CollectionRecord, ReadError> {
    Ok(record::get(state, CollectionRecord::KEY)?.unwrap_or_default())
}

/// Returns the cluster's uptime at this logical time. It begins with the first GC run.
///
/// # Errors
/// [`ReadError`].
pub fn uptime_s(state: &impl Read, now_ms: u64) -> Result<u64, ReadError> {
    let collection = collection(state)?;
    Ok(if collection.at_ms > 0 {
        collection.uptime_at(now_ms)
    } else {
        0
    })
}

/// Whether controllers decide which images are desired, and which rules tags have.
///
/// # Errors
/// [`ReadError`].
pub fn has_controller(state: &impl Read) -> Result<bool, ReadError> {
    Ok(view::wanted(state)?.list > 0)
}

/// Whether an image is desired or frozen, so that it is never deleted. That does not hold for a recalled image that
/// somebody has removed.
///
/// # Errors
/// [`ReadError`].
pub fn must_stay(state: &impl Read, image: &ImageReference) -> Result<bool, ReadError> {
    if !is_wanted(state, image)? {
        return Ok(false);
    }
    Ok(view::recall_of_image(state, image)?.is_none()
        || usage(state, image)?.is_none_or(|usage| usage.released_at_s.is_none()))
}

/// Whether a user may remove an image: it is neither desired nor frozen, or it is recalled.
///
/// # Errors
/// [`ReadError`].
pub fn may_remove(state: &impl Read, image: &ImageReference) -> Result<bool, ReadError> {
    Ok(!is_wanted(state, image)? || view::recall_of_image(state, image)?.is_some())
}

fn is_wanted(state: &impl Read, image: &ImageReference) -> Result<bool, ReadError> {
    Ok(view::desired(state, image)?.is_some() || view::is_frozen(state, image)?)
}

/// Whether a tag is recorded, or a digest is kept as an image of its own.
///
/// # Errors
/// [`ReadError`].
pub fn is_image(state: &impl Read, image: &ImageReference) -> Result<bool, ReadError> {
    Ok(
        match (
            view::repository_id(state, &image.repository)?,
            &image.tag,
            &image.digest,
        ) {
            (Some(id), Some(tag), None) => view::tag(state, id, tag)?.is_some(),
            (Some(id), None, Some(digest)) => state
                .get(Family::ManifestUses, &ManifestUse::prefix_in(digest, id))?
                .is_some(),
            _ => false,
        },
    )
}

/// Returns why and since when the cache has the only copy of an image, if it has.
///
/// # Errors
/// [`ReadError`].
pub fn only_copy(state: &impl Read, image: &ImageReference) -> Result<Option<OnlyCopy>, ReadError> {
    record::get(state, &OnlyCopy::key(image))
}

/// Returns up to `limit` of the images of which the cache has the only copy.
///
/// # Errors
/// [`ReadError`].
pub fn only_copies(state: &impl Read, limit: usize) -> Result<Vec<ImageReference>, ReadError> {
    let records = state.scan(Family::OnlyCopies, b"", None, limit)?;
    let images = records
        .iter()
        .map(|(key, _)| record::text_of_key(Family::OnlyCopies, key));
    images.collect()
}

/// Returns the number that [`CommitBlob::collection`](crate::CommitBlob::collection) has to have now.
///
/// # Errors
/// [`ReadError`].
pub fn last_collection(state: &impl Read) -> Result<Option<u64>, ReadError> {
    if view::feature_level(state)? >= FeatureLevel::COLLECTION {
        Ok(Some(collection(state)?.number))
    } else {
        Ok(None)
    }
}

/// Returns when an image was last used; `None` if it is not stored. An image that is named by digest may be kept because of
/// tags in its repository, or be part of other images. Their last use counts then.
///
/// # Errors
/// [`ReadError`].
pub fn usage(state: &impl Read, image: &ImageReference) -> Result<Option<Usage>, ReadError> {
    let Some(repository) = view::repository_id(state, &image.repository)? else {
        return Ok(None);
    };
    match (&image.tag, &image.digest) {
        (Some(tag), None) => Ok(view::tag(state, repository, tag)?.map(|tag| tag.usage.unwrap_or_default())),
        (None, Some(digest)) => {
            let mut latest: Option<Usage> = None;
            for manifest_use in uses_in(state, repository, digest)? {
                let usage = match &manifest_use.tag {
                    Some(tag) => view::tag(state, repository, tag)?.and_then(|tag| tag.usage),
                    None => record::get::<Usage>(state, &manifest_use.encode())?,
                };
                if manifest_use.tag.is_none() && manifest_use.manifest == *digest {
                    return Ok(usage);
                }
                let used_at_s = usage
                    .unwrap_or_default()
                    .used_at_s
                    .max(latest.unwrap_or_default().used_at_s);
                // Whether the other image was removed does not matter.
                latest = Some(Usage {
                    used_at_s,
                    ..Usage::default()
                });
            }
            Ok(latest)
        }
        _ => Ok(None),
    }
}

/// Returns the last removal of an image, if it is still remembered. Reads all remembered removals.
///
/// # Errors
/// [`ReadError`].
pub fn last_removal(state: &impl Read, image: &ImageReference) -> Result<Option<Removal>, ReadError> {
    let of_image = removals(state)?.into_iter().filter(|removal| removal.image == *image);
    Ok(of_image.max_by_key(|removal| removal.at_ms))
}

/// Returns all removals that are still remembered, in no particular order.
///
/// # Errors
/// [`ReadError`].
pub fn removals(state: &impl Read) -> Result<Vec<Removal>, ReadError> {
    let records = state.scan(Family::Removals, b"", None, usize::MAX)?;
    records.iter().map(|(_, value)| Removal::from_value(value)).collect()
}

/// Returns the reasons why a repository keeps a manifest: the manifest's own reasons, or else the reasons of the
/// indexes that name it. At most [`USES_MAX`] of each.
pub(crate) fn uses_in(
    state: &impl Read,
    repository: RepositoryId,
    digest: &Digest,
) -> Result<Vec<ManifestUse>, ReadError> {
    let mut manifests = vec![digest.clone()];
    for _ in 0..=INDEXES_ABOVE_MAX {
        let (mut uses, mut parents) = (Vec::new(), Vec::new());
        for manifest in &manifests {
            let prefix = ManifestUse::prefix_in(manifest, repository);
            for (key, _) in state.scan(Family::ManifestUses, &prefix, None, USES_MAX)? {
                uses.push(ManifestUse::decode(&key)?);
            }
            parents.extend(view::list_parents(state, manifest, USES_MAX)?);
        }
        if !uses.is_empty() || parents.is_empty() {
            return Ok(uses);
        }
        parents.truncate(USES_MAX);
        manifests = parents;
    }
    Ok(Vec::new())
}

/// Reads up to `limit` records, and returns the images among them that were pulled by digest.
///
/// # Errors
/// [`ReadError`].
pub fn list_digest_images(
    state: &impl Read,
    after: Option<&DigestImageCursor>,
    limit: usize,
) -> Result<DigestImages, ReadError> {
    let after = after.map(|cursor| cursor.0.as_slice());
    let page = state.scan(Family::ManifestUses, b"", after, limit)?;
    let next = page.last().map(|(key, _)| DigestImageCursor(key.clone()));
    let mut images = Vec::new();
    for (key, value) in page {
        let manifest_use = ManifestUse::decode(&key)?;
        if manifest_use.tag.is_none() {
            images.push((image_of_use(state, manifest_use)?, Usage::from_value(&value)?));
        }
    }
    Ok(DigestImages { images, next })
}

/// Whether any manifest names a blob, or consists of it.
///
/// # Errors
/// [`ReadError`].
pub fn is_blob_named(state: &impl Read, digest: &Digest) -> Result<bool, ReadError> {
    let names = state.scan(Family::BlobReferences, &ReferenceKey::prefix(digest), None, 1)?;
    Ok(!names.is_empty())
}

/// Whether a blob is recorded although no manifest names it.
///
/// # Errors
/// [`ReadError`].
pub fn is_lone_blob(state: &impl Read, digest: &Digest) -> Result<bool, ReadError> {
    Ok(view::blob(state, digest)?.is_some() && !is_blob_named(state, digest)?)
}

/// Whether a digest is that of a stored manifest, or of a blob that no manifest names.
pub(crate) fn can_be_image(state: &impl Read, digest: &Digest) -> Result<bool, ReadError> {
    Ok(view::manifest(state, digest)?.is_some() || is_lone_blob(state, digest)?)
}

/// Returns some of the repositories whose images have a blob.
///
/// # Errors
/// [`ReadError`].
pub fn repositories_of_blob(state: &impl Read, digest: &Digest) -> Result<BTreeSet<Repository>, ReadError> {
    let images = images_of_blob(state, digest)?;
    Ok(images.into_iter().map(|image| image.repository).collect())
}

/// Returns some of the images that have a blob.
///
/// # Errors
/// [`ReadError`].
pub fn images_of_blob(state: &impl Read, digest: &Digest) -> Result<Vec<ImageReference>, ReadError> {
    let keepers = keepers_of_blob(state, digest)?;
    Ok(keepers.into_iter().map(|keeper| keeper.image).collect())
}

/// Returns some of the images that have a blob, each with the version that has it.
///
/// # Errors
/// [`ReadError`].
pub fn keepers_of_blob(state: &impl Read, digest: &Digest) -> Result<Vec<Keeper>, ReadError> {
    let mut images = Vec::new();
    for (key, _) in state.scan(Family::BlobReferences, &ReferenceKey::prefix(digest), None, USES_MAX)? {
        let manifest = ReferenceKey::decode(Family::BlobReferences, &key)?.from;
        images.extend(keepers(state, &manifest, None)?);
    }
    Ok(images)
}

/// Returns some of the images that have a manifest, directly or through an index. `within` limits the result to one
/// repository.
///
/// # Errors
/// [`ReadError`].
pub fn keepers(state: &impl Read, digest: &Digest, within: Option<&Repository>) -> Result<Vec<Keeper>, ReadError> {
    let within = match within.map(|name| view::repository_id(state, name)).transpose()? {
        Some(None) => return Ok(Vec::new()),
        id => id.flatten(),
    };
    let (mut manifests, mut keepers) = (vec![digest.clone()], Vec::new());
    for _ in 0..=INDEXES_ABOVE_MAX {
        for root in std::mem::take(&mut manifests).iter().take(USES_MAX) {
            let prefix = within.map_or_else(|| ManifestUse::prefix(root), |id| ManifestUse::prefix_in(root, id));
            for (key, _) in state.scan(Family::ManifestUses, &prefix, None, USES_MAX)? {
                let manifest_use = ManifestUse::decode(&key)?;
                let (root, image) = (root.clone(), image_of_use(state, manifest_use)?);
                keepers.push(Keeper { image, root });
            }
            manifests.extend(view::list_parents(state, root, USES_MAX)?);
        }
    }
    Ok(keepers)
}

/// Whether an image is a signature, an attestation or another artifact about an image that is stored.
///
/// # Errors
/// [`ReadError`].
pub fn is_attached(state: &impl Read, image: &ImageReference) -> Result<bool, ReadError> {
    // Tags can be named after each other's manifests, so only a chain that ends at an ordinary image counts.
    let mut subjects = subjects_of(state, image)?;
    for _ in 0..ATTACHMENT_DEPTH_MAX {
        for subject in std::mem::take(&mut subjects).iter().take(USES_MAX) {
            for keeper in keepers(state, subject, None)? {
                let further = subjects_of(state, &keeper.image)?;
                if further.is_empty() {
                    return Ok(true);
                }
                subjects.extend(further);
            }
        }
    }
    Ok(false)
}

/// Returns the other manifests that an image is about, by the name of its tag and by its `subject`.
fn subjects_of(state: &impl Read, image: &ImageReference) -> Result<Vec<Digest>, ReadError> {
    let own = match (&image.tag, view::repository_id(state, &image.repository)?) {
        (Some(tag), Some(id)) => view::tag(state, id, tag)?.and_then(|tag| tag.image_to_serve().cloned()),
        _ => image.digest.clone(),
    };
    let Some(own) = own else { return Ok(Vec::new()) };
    let named = image.tag.as_ref().and_then(Lookup::subject_of);
    let subject = view::manifest(state, &own)?.and_then(|manifest| manifest.references.subject);
    Ok(named.into_iter().chain(subject).filter(|other| *other != own).collect())
}

fn image_of_use(state: &impl Read, manifest_use: ManifestUse) -> Result<ImageReference, ReadError> {
    let repository = view::repository(state, manifest_use.repository)?;
    Ok(ImageReference {
        repository: repository.ok_or_else(|| bad_key(Family::ManifestUses))?,
        digest: manifest_use.tag.is_none().then_some(manifest_use.manifest),
        tag: manifest_use.tag,
    })
}
