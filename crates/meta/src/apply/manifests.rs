//! Stores manifests.

use bytes::Bytes;
use oci::{ManifestError, RawManifest};

use super::transaction::Transaction;
use super::{Refusal, links, recalls, references, tags, usage};
use crate::command::{ManifestContent, PutManifest, references_max};
use crate::family::Family;
use crate::outcome::MANIFEST_INLINE_BYTES_MAX;
use crate::outcome::{Outcome, Rejected};
use crate::read::Read;
use crate::record::{Completeness, LinkKind, ManifestRecord, ManifestReferences};
use crate::view;

pub(super) fn put<R: Read>(tx: &mut Transaction<R>, command: &PutManifest) -> Result<Outcome, Refusal> {
    let digest = &command.digest;
    let known = view::manifest(tx, digest)?;
    let is_new = known.is_none();
    let manifest = match known {
        Some(known) if known.media_type != command.media_type => return Err(Rejected::MediaTypeConflict.into()),
        Some(known) => known,
        None => store(tx, command)?,
    };
    let repository = tx.repository_id(&command.repository)?;
    links::put(tx, repository, digest, LinkKind::Proven)?;
    links::claim_references(tx, repository, digest, &manifest)?;
    if is_new && usage::reasons_add_up(tx) {
        // The manifest's bytes may have arrived first, as a blob that no manifest named.
        usage::drop_digest_image(tx, repository, digest)?;
    }
    usage::keep_children(tx, repository, &manifest)?;
    if let Some(candidate) = &command.candidate_of {
        tags::record_candidate(
            tx,
            (repository, &candidate.tag),
            digest,
            candidate.upstream_etag.as_deref(),
        )?;
    }
    usage::keep_by_digest(tx, (repository, &command.repository), digest)?;
    if is_new && view::recall(tx, digest)?.is_some() {
        recalls::keep_evidence(tx, digest)?;
    }
    Ok(Outcome::ManifestStored { repository })
}

/// Stores a manifest for the first time.
pub(super) fn store<R: Read>(tx: &mut Transaction<R>, command: &PutManifest) -> Result<ManifestRecord, Refusal> {
    let manifest = match &command.content {
        ManifestContent::Inline { bytes } => {
            let manifest = read_inline(command, bytes)?;
            let key = ManifestRecord::key(&command.digest).to_vec();
            tx.put_bytes(Family::ManifestBytes, key, bytes.clone());
            manifest
        }
        ManifestContent::Blob { size, references } => read_blob(command, *size, references)?,
    };
    if manifest.references.count() > references_max(tx.cluster()?.feature_level) {
        return Err(Rejected::ManifestUnreadable.into());
    }
    references::insert(tx, &command.digest, &manifest);
    recalls::note_manifest(tx, &command.digest)?;
    Ok(manifest)
}

fn read_inline(command: &PutManifest, bytes: &[u8]) -> Result<ManifestRecord, Rejected> {
    if bytes.len() > MANIFEST_INLINE_BYTES_MAX {
        return Err(Rejected::ManifestTooLarge);
    }
    let bytes = Bytes::copy_from_slice(bytes);
    let raw = RawManifest::verified(bytes, command.media_type.clone(), &command.digest).map_err(rejection)?;
    // Older versions support neither a digest that covers only part of the manifest, nor a manifest that fails strict
    // parsing. Every node must reach the same outcome, so both are rejected.
    if raw.signed_payload().is_some() {
        return Err(Rejected::DigestMismatch);
    }
    let references = ManifestReferences::of(&raw.parse_strictly().map_err(rejection)?);
    let size = raw.bytes().len() as u64;
    record(command, size, true, references)
}

fn read_blob(command: &PutManifest, size: u64, references: &ManifestReferences) -> Result<ManifestRecord, Rejected> {
    if command.digest.verifier().is_err() {
        return Err(Rejected::DigestUnverifiable);
    }
    record(command, size, false, references.clone())
}

fn record(
    command: &PutManifest,
    size: u64,
    inline: bool,
    references: ManifestReferences,
) -> Result<ManifestRecord, Rejected> {
    if !references.is_well_formed(&command.digest) {
        return Err(Rejected::ManifestUnreadable);
    }
    Ok(ManifestRecord {
        media_type: command.media_type.clone(),
        size,
        inline,
        references,
        completeness: Completeness::Known,
        nesting: 0,
    })
}

fn rejection(error: ManifestError) -> Rejected {
    match error {
        ManifestError::Mismatch(_) => Rejected::DigestMismatch,
        ManifestError::Unverifiable(_) => Rejected::DigestUnverifiable,
        ManifestError::TooLarge { .. } => Rejected::ManifestTooLarge,
        ManifestError::Malformed { .. } | ManifestError::TooManyDescriptors { .. } => Rejected::ManifestUnreadable,
    }
}
