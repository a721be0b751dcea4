//! Keeps track of what each manifest is kept for, and when images were last used.
//!
//! A manifest is kept by the tags that have it, by the indexes that name it, and as an image of its digest. Once the
//! last of these reasons is gone, a later GC run removes the manifest.
//!
//! A manifest may arrive before its tag or index. Until then it is kept as an image of its digest. Afterwards it
//! remains such an image only if somebody has requested it by digest ([`Usage::by_digest`]). The same holds for a blob
//! that no manifest names.

use oci::{Digest, ImageReference, ManifestReference, Repository, Tag};

use super::transaction::Transaction;
use super::{Refusal, only_copies};
use crate::command::{NoteUsage, USAGE_AT_ONCE_MAX};
use crate::family::Family;
use crate::feature_level::FeatureLevel;
use crate::id::RepositoryId;
use crate::outcome::{Outcome, Rejected};
use crate::read::{Read, ReadError};
use crate::record::{
    self, CollectionRecord, ManifestRecord, ManifestUse, ReferenceKey, RemovableFrom, TagRecord, Unneeded, Usage,
    bad_key,
};
use crate::view;

/// Maximum number of a manifest's parent indexes to check. A manifest with more parents may be kept as an image of its
/// digest unnecessarily.
const PARENTS_MAX: usize = 64;

/// Whether every node of the cluster knows the records in this file.
pub(super) fn is_tracked<R: Read>(tx: &Transaction<R>) -> bool {
    tx.cluster()
        .is_ok_and(|cluster| cluster.feature_level >= FeatureLevel::COLLECTION)
}

/// Whether every node supports several simultaneous reasons to keep an image, such as a tag and a pull by digest.
pub(super) fn reasons_add_up<R: Read>(tx: &Transaction<R>) -> bool {
    tx.cluster()
        .is_ok_and(|cluster| cluster.feature_level >= FeatureLevel::KEEPING)
}

pub(super) fn note<R: Read>(tx: &mut Transaction<R>, command: &NoteUsage) -> Result<Outcome, Refusal> {
    check_references(command.used.iter().chain(&command.released))?;
    for image in &command.used {
        note_use(tx, image)?;
    }
    for image in &command.released {
        release(tx, image)?;
    }
    Ok(Outcome::UsageNoted)
}

/// Records the use of every image that is not removed.
pub(super) fn note_pulls<R: Read>(tx: &mut Transaction<R>, images: &[ImageReference]) -> Result<Outcome, Refusal> {
    check_references(images.iter())?;
    for image in images {
        if view::usage(tx, image)?.is_none_or(|usage| usage.released_at_s.is_none()) {
            note_use(tx, image)?;
        }
    }
    Ok(Outcome::UsageNoted)
}

fn check_references<'a>(mut references: impl Iterator<Item = &'a ImageReference> + Clone) -> Result<(), Rejected> {
    if references.clone().count() > USAGE_AT_ONCE_MAX {
        let what = "images".to_owned();
        return Err(Rejected::TooMany { what });
    }
    if !references.all(is_canonical) {
        return Err(Rejected::ReferenceNotCanonical);
    }
    Ok(())
}

/// Whether a reference names either a tag or a digest.
pub(super) fn is_canonical(reference: &ImageReference) -> bool {
    reference.tag.is_some() != reference.digest.is_some()
}

/// Records that an image is used now.
pub(super) fn note_use<R: Read>(tx: &mut Transaction<R>, image: &ImageReference) -> Result<(), ReadError> {
    let Some(repository) = tracked_repository(tx, image)? else {
        return Ok(());
    };
    if let Some(tag) = &image.tag {
        let now = used_now(tx)?;
        return put_tag_usage(tx, repository, tag, |_| now);
    }
    let Some(digest) = &image.digest else {
        return Ok(());
    };
    let now = used_now(tx)?;
    if reasons_add_up(tx) {
        let key = digest_image(repository, digest).encode();
        if view::can_be_image(tx, digest)? {
            let by_digest = true;
            tx.put(&key, &Usage { by_digest, ..now });
        }
        return Ok(());
    }
    keep_by_digest(tx, (repository, &image.repository), digest)?;
    // A removed image stays removed, because the pull may be for another image with the same manifest.
    let used = |usage: Usage| Usage {
        released_at_s: usage.released_at_s,
        ..now
    };
    for manifest_use in view::uses_in(tx, repository, digest)? {
        let key = manifest_use.encode();
        match &manifest_use.tag {
            Some(tag) => put_tag_usage(tx, repository, tag, used)?,
            None if manifest_use.manifest == *digest => tx.put(&key, &now),
            None => {
                let usage = record::get::<Usage>(tx, &key)?.unwrap_or_default();
                tx.put(&key, &used(usage));
            }
        }
    }
    Ok(())
}

/// Records that an image need not be kept any more, if it [may be removed](view::may_remove).
pub(super) fn release<R: Read>(tx: &mut Transaction<R>, image: &ImageReference) -> Result<(), ReadError> {
    let Some(repository) = tracked_repository(tx, image)? else {
        return Ok(());
    };
    if !view::may_remove(tx, image)? {
        return Ok(());
    }
    if reasons_add_up(tx) {
        let mut collection = view::collection(tx)?;
        *collection.n_released.get_or_insert(0) += 1;
        tx.put(CollectionRecord::KEY, &collection);
    }
    let now_s = used_now(tx)?.used_at_s;
    let released = |usage: Usage| Usage {
        released_at_s: usage.released_at_s.or(Some(now_s)),
        ..usage
    };
    if let Some(tag) = &image.tag {
        put_tag_usage(tx, repository, tag, released)?;
    } else if let Some(digest) = &image.digest {
        let key = digest_image(repository, digest).encode();
        if let Some(usage) = record::get::<Usage>(tx, &key)? {
            tx.put(&key, &released(usage));
        }
    }
    Ok(())
}

fn tracked_repository<R: Read>(tx: &Transaction<R>, image: &ImageReference) -> Result<Option<RepositoryId>, ReadError> {
    if is_tracked(tx) {
        view::repository_id(tx, &image.repository)
    } else {
        Ok(None)
    }
}

fn put_tag_usage<R: Read>(
    tx: &mut Transaction<R>,
    repository: RepositoryId,
    tag: &Tag,
    change: impl Fn(Usage) -> Usage,
) -> Result<(), ReadError> {
    if let Some(mut record) = view::tag(tx, repository, tag)? {
        record.usage = Some(change(record.usage.unwrap_or_default()));
        tx.put(&TagRecord::key(repository, tag), &record);
    }
    Ok(())
}

/// Returns the usage of an image that is used now.
pub(super) fn used_now<R: Read>(tx: &Transaction<R>) -> Result<Usage, ReadError> {
    Ok(Usage {
        used_at_s: if reasons_add_up(tx) {
            view::uptime_s(tx, tx.now_ms())?
        } else {
            view::collection(tx)?.uptime_at(tx.now_ms())
        },
        ..Usage::default()
    })
}

/// Stores a changed tag, and notes which manifests it keeps now.
pub(super) fn put_tag<R: Read>(
    tx: &mut Transaction<R>,
    (repository, tag): (RepositoryId, &Tag),
    before: &TagRecord,
    mut after: TagRecord,
) -> Result<(), ReadError> {
    if is_tracked(tx) {
        after.usage = Some(after.usage.map_or_else(|| used_now(tx), Ok)?);
        let (old, new) = (before.kept_digests(), after.kept_digests());
        for digest in new.difference(&old) {
            note_tag_use(tx, (repository, tag), digest)?;
        }
        for digest in old.difference(&new) {
            remove_use(tx, &tag_use((repository, tag), digest))?;
        }
    }
    tx.put(&TagRecord::key(repository, tag), &after);
    Ok(())
}

/// Notes that a tag keeps a manifest. The manifest need not be kept as an image of its digest then.
pub(super) fn note_tag_use<R: Read>(
    tx: &mut Transaction<R>,
    tag: (RepositoryId, &Tag),
    digest: &Digest,
) -> Result<(), ReadError> {
    tx.put_bytes(Family::ManifestUses, tag_use(tag, digest).encode(), Vec::new());
    drop_digest_image(tx, tag.0, digest)
}

pub(super) fn tag_use((repository, tag): (RepositoryId, &Tag), digest: &Digest) -> ManifestUse {
    ManifestUse {
        manifest: digest.clone(),
        repository,
        tag: Some(tag.clone()),
    }
}

pub(super) fn digest_image(repository: RepositoryId, digest: &Digest) -> ManifestUse {
    ManifestUse {
        manifest: digest.clone(),
        repository,
        tag: None,
    }
}

/// Keeps a stored manifest as an image of its digest if that is desired, or if nothing else in the repository keeps it.
pub(super) fn keep_by_digest<R: Read>(
    tx: &mut Transaction<R>,
    (id, repository): (RepositoryId, &Repository),
    digest: &Digest,
) -> Result<(), ReadError> {
    if !is_tracked(tx) || view::manifest(tx, digest)?.is_none() {
        return Ok(());
    }
    let uses = tx.scan(Family::ManifestUses, &ManifestUse::prefix_in(digest, id), None, 1)?;
    let is_kept = !uses.is_empty() || has_parent_in(tx, id, digest)?;
    let key = digest_image(id, digest).encode();
    let image = ImageReference::new(repository.clone(), ManifestReference::Digest(digest.clone()));
    if is_kept && (!view::must_stay(tx, &image)? || tx.get(Family::ManifestUses, &key)?.is_some()) {
        return Ok(());
    }
    let now = used_now(tx)?;
    tx.put(&key, &now);
    Ok(())
}

/// Keeps a blob that no manifest names as an image of its digest. A blob that no client has requested is marked as
/// unneeded instead.
pub(super) fn keep_lone_blob<R: Read>(
    tx: &mut Transaction<R>,
    repository: &Repository,
    digest: &Digest,
) -> Result<(), Refusal> {
    if !reasons_add_up(tx) || *repository == view::reserved_repository() {
        return Ok(mark_unneeded(tx, &Unneeded::Blob(digest.clone()))?);
    }
    let key = digest_image(tx.repository_id(repository)?, digest).encode();
    if tx.get(Family::ManifestUses, &key)?.is_none() {
        let now = used_now(tx)?;
        tx.put(&key, &now);
    }
    Ok(())
}

/// Stops keeping `digest` as an image of its digest, because a manifest or a tag now keeps it. Does nothing if somebody
/// has requested or desired it by digest.
pub(super) fn drop_digest_image<R: Read>(
    tx: &mut Transaction<R>,
    repository: RepositoryId,
    digest: &Digest,
) -> Result<(), ReadError> {
    let key = digest_image(repository, digest).encode();
    if record::get::<Usage>(tx, &key)?.is_none_or(|usage| usage.by_digest) {
        return Ok(());
    }
    let name = view::repository(tx, repository)?.ok_or_else(|| bad_key(Family::ManifestUses))?;
    let image = ImageReference::new(name, ManifestReference::Digest(digest.clone()));
    if !view::must_stay(tx, &image)? {
        only_copies::forget(tx, &image)?;
        tx.delete(Family::ManifestUses, key);
        mark_if_lone_blob(tx, digest)?;
    }
    Ok(())
}

/// Removes a reason to keep a manifest.
pub(super) fn remove_use<R: Read>(tx: &mut Transaction<R>, manifest_use: &ManifestUse) -> Result<(), ReadError> {
    tx.delete(Family::ManifestUses, manifest_use.encode());
    if !is_kept(tx, &manifest_use.manifest)? {
        mark_unneeded(tx, &Unneeded::Manifest(manifest_use.manifest.clone()))?;
    }
    mark_if_lone_blob(tx, &manifest_use.manifest)
}

fn mark_if_lone_blob<R: Read>(tx: &mut Transaction<R>, digest: &Digest) -> Result<(), ReadError> {
    if reasons_add_up(tx) && view::is_lone_blob(tx, digest)? {
        mark_unneeded(tx, &Unneeded::Blob(digest.clone()))
    } else {
        Ok(())
    }
}

/// Whether there is a reason to keep a manifest.
pub(super) fn is_kept<R: Read>(tx: &Transaction<R>, digest: &Digest) -> Result<bool, ReadError> {
    Ok(has_use(tx, digest)? || has_parent(tx, digest)?)
}

/// Whether an image consists of this manifest or blob.
pub(super) fn has_use<R: Read>(tx: &Transaction<R>, digest: &Digest) -> Result<bool, ReadError> {
    let uses = tx.scan(Family::ManifestUses, &ManifestUse::prefix(digest), None, 1)?;
    Ok(!uses.is_empty())
}

fn has_parent<R: Read>(tx: &Transaction<R>, digest: &Digest) -> Result<bool, ReadError> {
    let parents = tx.scan(Family::ManifestParents, &ReferenceKey::prefix(digest), None, 1)?;
    Ok(!parents.is_empty())
}

fn has_parent_in<R: Read>(tx: &Transaction<R>, repository: RepositoryId, digest: &Digest) -> Result<bool, ReadError> {
    for parent in view::list_parents(tx, digest, PARENTS_MAX)? {
        if !reasons_add_up(tx) || view::is_linked(tx, repository, &parent)? {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Marks a manifest or blob for the GC run after next, which removes it unless it is needed by then. The delay protects
/// it while the manifest or tag that needs it is still arriving.
pub(super) fn mark_unneeded<R: Read>(tx: &mut Transaction<R>, what: &Unneeded) -> Result<(), ReadError> {
    let next = view::collection(tx)?.number + 1;
    tx.put(&what.encode(), &RemovableFrom(next + 1));
    Ok(())
}

/// Notes that a manifest keeps its children and its blobs.
pub(super) fn keep_children<R: Read>(
    tx: &mut Transaction<R>,
    repository: RepositoryId,
    manifest: &ManifestRecord,
) -> Result<(), ReadError> {
    if is_tracked(tx) {
        for child in &manifest.references.children {
            drop_digest_image(tx, repository, &child.digest)?;
        }
    }
    if reasons_add_up(tx) {
        for blob in &manifest.references.blobs {
            drop_digest_image(tx, repository, &blob.digest)?;
        }
    }
    Ok(())
}
