//! Removes unused images, and then the manifests and blobs that only they needed.
//!
//! This never removes what a Complete manifest relies on: a manifest is removed only once no index names it, and the
//! record of a blob only once no manifest names it. Each node deletes the replicas on its own disk: see
//! [`CommitBlob::collection`].
//!
//! [`CommitBlob::collection`]: crate::CommitBlob::collection

use oci::{Digest, ImageReference, ManifestReference};

use super::transaction::Transaction;
use super::usage::{digest_image, has_use, is_canonical, is_kept, put_tag, reasons_add_up, remove_use, tag_use};
use super::{Refusal, lookups, objects, only_copies, tidying};
use crate::command::{CollectGarbage, EarlierVersion, ReleaseVersions, USAGE_AT_ONCE_MAX, UnusedImage};
use crate::family::Family;
use crate::outcome::{Outcome, Rejected};
use crate::overlay::Overlay;
use crate::read::{Read, ReadError};
use crate::record::{
    self, BlobRecord, CollectionRecord, DesiredRecord, ManifestRecord, Record, RemovableFrom, Removal, TagRecord,
    Unneeded, Usage,
};
use crate::view;

/// Maximum time between two GC runs that counts as uptime, in seconds. A leader proposes a run every minute.
const ELAPSED_MAX_S: u64 = 3600;
/// Approximate limit on the records that one log entry deletes, because an entry must stay small.
const DELETIONS_MAX: usize = 2000;
/// Unneeded records read at a time.
const PAGE: usize = 100;

pub(super) fn collect<R: Read>(tx: &mut Transaction<R>, command: &CollectGarbage) -> Result<Outcome, Refusal> {
    if command.images.len() > USAGE_AT_ONCE_MAX {
        let what = "images".to_owned();
        return Err(Rejected::TooMany { what }.into());
    }
    if !command.images.iter().all(|image| is_canonical(&image.reference)) {
        return Err(Rejected::ReferenceNotCanonical.into());
    }
    let mut collection = view::collection(tx)?;
    if collection.is_indexed() {
        collection.number += 1;
    }
    collection.uptime_s += command.elapsed_s.min(ELAPSED_MAX_S);
    collection.at_ms = tx.now_ms();
    collection.delayed_through_s = collection.delayed_through_s.max(command.delayed_through_s);
    tx.put(CollectionRecord::KEY, &collection);
    let pending = if collection.is_indexed() {
        for image in &command.images {
            if remove_image(tx, image)? {
                only_copies::forget(tx, &image.reference)?;
                record_removal(tx, &mut collection, image);
            }
        }
        remove_unneeded(tx, collection.number)?
    } else {
        true
    };
    tidying::walk(tx, &mut collection.walk)?;
    tx.put(CollectionRecord::KEY, &collection);
    Ok(Outcome::GarbageCollected { pending })
}

fn record_removal<R: Read>(tx: &mut Transaction<R>, collection: &mut CollectionRecord, image: &UnusedImage) {
    if let Some(reason) = image.reason {
        let (image, at_ms, number) = (image.reference.clone(), tx.now_ms(), collection.n_removals.unwrap_or(0));
        tx.put(&Removal::key(number), &Removal { image, reason, at_ms });
        collection.n_removals = Some(number + 1);
    }
}

pub(super) fn release_versions<R: Read>(
    tx: &mut Transaction<R>,
    command: &ReleaseVersions,
) -> Result<Outcome, Refusal> {
    if command.versions.len() > USAGE_AT_ONCE_MAX {
        let what = "versions".to_owned();
        return Err(Rejected::TooMany { what }.into());
    }
    for version in &command.versions {
        release_version(tx, version)?;
    }
    Ok(Outcome::UsageNoted)
}

fn release_version<R: Read>(tx: &mut Transaction<R>, version: &EarlierVersion) -> Result<(), ReadError> {
    let EarlierVersion { tag: image, digest } = version;
    let (Some(repository), Some(tag)) = (view::repository_id(tx, &image.repository)?, &image.tag) else {
        return Ok(());
    };
    let Some(before) = view::tag(tx, repository, tag)? else {
        return Ok(());
    };
    let exact = ImageReference::new(image.repository.clone(), ManifestReference::Digest(digest.clone()));
    if view::must_stay(tx, &exact)? {
        return Ok(());
    }
    let mut record = before.clone();
    for entry in record.history.iter_mut().filter(|entry| entry.digest == *digest) {
        entry.released = true;
    }
    put_tag(tx, (repository, tag), &before, record)?;
    remove_now(tx, digest)
}

/// Removes an image from `state` as a GC run would, and returns the size of the stored blobs that only it needed.
///
/// # Errors
/// [`ReadError`].
pub fn simulate_removal<R: Read>(state: &mut Overlay<R>, image: &UnusedImage) -> Result<u64, ReadError> {
    let freed = simulate(state, |tx| remove_image(tx, image).map(drop))?;
    Ok(freed.iter().map(|(_, size_bytes)| size_bytes).sum())
}

/// Removes an image from `state` even if it is desired, or with `version` only that earlier version of a tag. Returns the
/// stored blobs that only it needed, with their sizes. The leader uses this to find out which images to evict.
///
/// # Errors
/// [`ReadError`].
pub fn simulate_eviction<R: Read>(
    state: &mut Overlay<R>,
    image: &UnusedImage,
    version: Option<&Digest>,
) -> Result<Vec<(Digest, u64)>, ReadError> {
    simulate(state, |tx| match version {
        Some(digest) => {
            let (tag, digest) = (image.reference.clone(), digest.clone());
            release_version(tx, &EarlierVersion { tag, digest })
        }
        None => {
            tx.delete(Family::Desired, DesiredRecord::key(&image.reference));
            remove_image(tx, image).map(drop)
        }
    })
}

fn simulate<R: Read>(
    state: &mut Overlay<R>,
    remove: impl FnOnce(&mut Transaction<&Overlay<R>>) -> Result<(), ReadError>,
) -> Result<Vec<(Digest, u64)>, ReadError> {
    let mut tx = Transaction::begin(&*state, 0)?;
    remove(&mut tx)?;
    while remove_unneeded(&mut tx, 0)? {}
    let mutations = tx.finish();
    let mut freed = Vec::new();
    for removed in mutations
        .iter()
        .filter(|mutation| mutation.family == BlobRecord::FAMILY)
    {
        let blob = record::get::<BlobRecord>(state, &removed.key)?;
        if let Some(blob) = blob.filter(|blob| blob.present().is_some()) {
            freed.push((record::text_of_key(BlobRecord::FAMILY, &removed.key)?, blob.size));
        }
    }
    state.push(mutations);
    Ok(freed)
}

/// Removes an image, unless it must stay, or was used since it was found to be unused. Returns whether it did.
fn remove_image<R: Read>(tx: &mut Transaction<R>, image: &UnusedImage) -> Result<bool, ReadError> {
    let UnusedImage { reference, usage, .. } = image;
    let ImageReference {
        repository,
        tag,
        digest,
    } = reference;
    let Some(repository) = view::repository_id(tx, repository)? else {
        return Ok(false);
    };
    if view::must_stay(tx, reference)? {
        return Ok(false);
    }
    if let Some(tag) = tag
        && let Some(record) = view::tag(tx, repository, tag)?
        && record.usage.unwrap_or_default() == *usage
    {
        tx.delete(TagRecord::FAMILY, TagRecord::key(repository, tag));
        for digest in record.kept_digests() {
            remove_use(tx, &tag_use((repository, tag), digest))?;
            remove_now(tx, digest)?;
        }
        return Ok(true);
    }
    if let Some(digest) = digest {
        let digest_image = digest_image(repository, digest);
        if record::get::<Usage>(tx, &digest_image.encode())?.as_ref() == Some(usage) {
            remove_use(tx, &digest_image)?;
            remove_now(tx, digest)?;
            return Ok(true);
        }
    }
    Ok(false)
}

/// Lets the current GC run remove a manifest or blob that is no longer kept. The usual delay is not needed, because it
/// has not just arrived.
fn remove_now<R: Read>(tx: &mut Transaction<R>, digest: &Digest) -> Result<(), ReadError> {
    let blob = reasons_add_up(tx).then(|| Unneeded::Blob(digest.clone()));
    for unneeded in blob.into_iter().chain([Unneeded::Manifest(digest.clone())]) {
        let key = unneeded.encode();
        if record::get::<RemovableFrom>(tx, &key)?.is_some() {
            tx.put(&key, &RemovableFrom(0));
        }
    }
    Ok(())
}

/// Removes the unneeded records that GC run `number` may remove. Returns whether more remains.
fn remove_unneeded<R: Read>(tx: &mut Transaction<R>, number: u64) -> Result<bool, ReadError> {
    let mut n_deleted = 0;
    let mut after: Option<Vec<u8>> = None;
    loop {
        let page = tx.scan(Family::Unneeded, b"", after.as_deref(), PAGE)?;
        let Some((last, _)) = page.last() else {
            return Ok(false);
        };
        after = Some(last.clone());
        for (key, removable_from) in page {
            if RemovableFrom::from_value(&removable_from)?.0 > number {
                continue;
            }
            if n_deleted >= DELETIONS_MAX {
                return Ok(true);
            }
            tx.delete(Family::Unneeded, key.clone());
            n_deleted += 1;
            match Unneeded::decode(&key)? {
                Unneeded::Blob(digest) => remove_blob(tx, &digest)?,
                Unneeded::Manifest(digest) => remove_manifest(tx, digest, &mut n_deleted)?,
            }
        }
    }
}

/// Removes a manifest that nothing keeps, and everything that only this manifest needed. Adds the deleted references to
/// `n_deleted`; at the limit, the rest waits for the next GC run.
fn remove_manifest<R: Read>(tx: &mut Transaction<R>, digest: Digest, n_deleted: &mut usize) -> Result<(), ReadError> {
    let mut unneeded = vec![digest];
    while let Some(digest) = unneeded.pop() {
        if is_kept(tx, &digest)? {
            continue;
        }
        let Some(manifest) = view::manifest(tx, &digest)? else {
            continue;
        };
        if *n_deleted >= DELETIONS_MAX {
            tx.put(&Unneeded::Manifest(digest).encode(), &RemovableFrom(0));
            continue;
        }
        tx.delete(ManifestRecord::FAMILY, ManifestRecord::key(&digest).to_vec());
        *n_deleted += lookups::remove_all(tx, &digest)?;
        if manifest.inline {
            tx.delete(Family::ManifestBytes, ManifestRecord::key(&digest).to_vec());
        }
        for (family, key) in manifest.inverse(&digest) {
            tx.delete(family, key.encode());
            *n_deleted += 1;
            if family == Family::BlobReferences {
                remove_blob(tx, &key.to)?;
            }
        }
        let children = manifest.references.children.into_iter();
        unneeded.extend(children.map(|child| child.digest));
    }
    Ok(())
}

/// Removes the record of a blob that no manifest names, and that is not itself an image.
fn remove_blob<R: Read>(tx: &mut Transaction<R>, digest: &Digest) -> Result<(), ReadError> {
    let is_image = reasons_add_up(tx) && has_use(tx, digest)?;
    if !is_image
        && !view::is_blob_named(tx, digest)?
        && let Some(blob) = view::blob(tx, digest)?
    {
        objects::set_object(tx, digest, blob, None);
        tx.delete(BlobRecord::FAMILY, BlobRecord::key(digest).to_vec());
    }
    Ok(())
}
