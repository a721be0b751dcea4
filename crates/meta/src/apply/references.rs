//! Maintains the records that are derived from manifests: the inverse of their references.

use oci::Digest;

use super::transaction::Transaction;
use crate::family::Family;
use crate::read::{Read, ReadError};
use crate::record::{ManifestRecord, ReferenceKey};
use crate::view;

/// Stores a new manifest, with the inverse of its references.
pub(super) fn insert<R: Read>(tx: &mut Transaction<R>, digest: &Digest, manifest: &ManifestRecord) {
    for (family, key) in manifest.inverse(digest) {
        tx.put_bytes(family, key.encode(), Vec::new());
    }
    tx.put(ManifestRecord::key(digest), manifest);
}

/// Replaces a manifest after a change of its completeness, and updates which references are held.
pub(super) fn update<R: Read>(
    tx: &mut Transaction<R>,
    digest: &Digest,
    before: &ManifestRecord,
    after: &ManifestRecord,
) {
    for ((family, old), (_, new)) in before.inverse(digest).zip(after.inverse(digest)) {
        if old != new {
            tx.delete(family, old.encode());
            tx.put_bytes(family, new.encode(), Vec::new());
        }
    }
    tx.put(ManifestRecord::key(digest), after);
}

/// Returns a manifest that holds a reference to `digest`, if there is one.
pub(super) fn first_holder<R: Read>(
    tx: &Transaction<R>,
    family: Family,
    digest: &Digest,
) -> Result<Option<Digest>, ReadError> {
    let entries = tx.scan(family, &ReferenceKey::held_prefix(digest), None, 1)?;
    entries
        .first()
        .map(|(key, _)| Ok(ReferenceKey::decode(family, key)?.from))
        .transpose()
}

/// Whether `digest` is stored, or a manifest names it.
pub(super) fn is_known<R: Read>(tx: &Transaction<R>, digest: &Digest) -> Result<bool, ReadError> {
    Ok(view::manifest(tx, digest)?.is_some() || view::blob(tx, digest)?.is_some() || is_named(tx, digest)?)
}

/// Whether any manifest names `digest`.
fn is_named<R: Read>(tx: &Transaction<R>, digest: &Digest) -> Result<bool, ReadError> {
    let prefix = ReferenceKey::prefix(digest);
    for family in [Family::BlobReferences, Family::ManifestParents] {
        if !tx.scan(family, &prefix, None, 1)?.is_empty() {
            return Ok(true);
        }
    }
    Ok(false)
}
