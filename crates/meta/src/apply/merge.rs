//! Adds the facts of another state to this one (ADR 32).

mod tag;

use oci::{Digest, ImageReference, MediaType, Repository};

use super::transaction::Transaction;
use super::{Refusal, access, completion, desired, links, lookups, manifests, objects, references, tag_rules, usage};
use crate::command::{
    CompleteManifest, ManifestContent, Merge, MergeStep, MergedLink, MergedObject, NoteSaves, PutManifest, SAVES_MAX,
};
use crate::family::Family;
use crate::generation::Gen;
use crate::id::RepositoryId;
use crate::outcome::{Outcome, Rejected};
use crate::read::{Read, ReadError};
use crate::record::{
    self, BlobRecord, BlobState, Completeness, LinkKind, ManifestRecord, ObjectName, Usage, Visibility, visibility_key,
};
use crate::view;

pub(super) fn merge<R: Read>(tx: &mut Transaction<R>, command: &Merge) -> Result<Outcome, Refusal> {
    for step in &command.steps {
        unless_rejected(apply_step(tx, step))?;
    }
    Ok(Outcome::Merged)
}

pub(super) fn note_saves<R: Read>(tx: &mut Transaction<R>, command: &NoteSaves) -> Result<Outcome, Refusal> {
    if command.ids.len() > SAVES_MAX {
        let what = "saved states".to_owned();
        return Err(Rejected::TooMany { what }.into());
    }
    tx.cluster_mut()?.saves = Some(command.ids.clone());
    Ok(Outcome::ObjectsChanged)
}

/// Ignores a rejection. Each step checks before it changes anything.
fn unless_rejected<T>(result: Result<T, Refusal>) -> Result<(), ReadError> {
    match result {
        Err(Refusal::Read(error)) => Err(error),
        Ok(_) | Err(Refusal::Rejected(_)) => Ok(()),
    }
}

fn apply_step<R: Read>(tx: &mut Transaction<R>, step: &MergeStep) -> Result<(), Refusal> {
    match step {
        MergeStep::RequireProofs => links::require_proofs(tx),
        MergeStep::Visibility(repository, visibility) => add_visibility(tx, repository, *visibility)?,
        MergeStep::Host(host) => drop(access::know_host(tx, host)?),
        MergeStep::Grant(grant) => drop(access::put_grant(tx, grant)?),
        MergeStep::Manifest(link, media_type, content) => add_manifest(tx, link, media_type, content)?,
        MergeStep::Blob(link, size) => add_blob(tx, link, *size)?,
        MergeStep::Object(object) => add_object(tx, object)?,
        MergeStep::Completed(completed) => complete(tx, completed)?,
        MergeStep::Tag(repository, name, record) => tag::add(tx, (repository, name), record)?,
        MergeStep::DigestImage(image, is_removed) => add_digest_image(tx, image, *is_removed)?,
        MergeStep::Lookup(lookup) => drop(lookups::put(tx, lookup)?),
        MergeStep::Pin(image) => desired::inherit(tx, image)?,
        MergeStep::TagRules(rules) => tag_rules::inherit(tx, rules)?,
    }
    Ok(())
}

/// Merges a repository's visibility. A merge never makes a private repository public. The next admission does that, if
/// the source registry reports the repository as public.
fn add_visibility<R: Read>(
    tx: &mut Transaction<R>,
    repository: &Repository,
    theirs: Visibility,
) -> Result<(), Refusal> {
    let takes_theirs = match (view::visibility(tx, repository)?, theirs) {
        (Some(Visibility::Public { since_ms: ours }), Visibility::Private { since_ms }) => since_ms >= ours,
        (ours, _) => ours.is_none(),
    };
    if takes_theirs {
        tx.put(&visibility_key(repository), &theirs);
    }
    if matches!(theirs, Visibility::Private { .. }) {
        links::require_proofs(tx);
    }
    Ok(())
}

fn add_manifest<R: Read>(
    tx: &mut Transaction<R>,
    link: &MergedLink,
    media_type: &MediaType,
    content: &ManifestContent,
) -> Result<(), Refusal> {
    let command = PutManifest {
        repository: link.repository.clone(),
        digest: link.digest.clone(),
        media_type: media_type.clone(),
        content: content.clone(),
        candidate_of: None,
    };
    let manifest = match view::manifest(tx, &link.digest)? {
        Some(known) => known,
        None => manifests::store(tx, &command)?,
    };
    let repository = add_link(tx, link)?;
    links::claim_references(tx, repository, &link.digest, &manifest)?;
    usage::keep_children(tx, repository, &manifest)?;
    // Keep the manifest as an image of its digest until its tag or its index is merged.
    Ok(usage::keep_by_digest(tx, (repository, &link.repository), &link.digest)?)
}

fn add_blob<R: Read>(tx: &mut Transaction<R>, link: &MergedLink, size: u64) -> Result<(), Refusal> {
    let digest = &link.digest;
    if view::blob(tx, digest)?.is_none() {
        let generation = Gen::NO_COPY;
        let lost = BlobRecord {
            size,
            state: BlobState::Lost { generation },
            object: None,
            object_sums: None,
        };
        tx.put(BlobRecord::key(digest), &lost);
        if !view::is_blob_named(tx, digest)? {
            usage::keep_lone_blob(tx, &link.repository, digest)?;
        }
    }
    add_link(tx, link).map(drop)
}

fn add_link<R: Read>(tx: &mut Transaction<R>, link: &MergedLink) -> Result<RepositoryId, Refusal> {
    let kind = if link.may_serve {
        LinkKind::Proven
    } else {
        LinkKind::Claimed
    };
    let repository = tx.repository_id(&link.repository)?;
    links::put(tx, repository, &link.digest, kind)?;
    Ok(repository)
}

fn add_object<R: Read>(tx: &mut Transaction<R>, object: &MergedObject) -> Result<(), Refusal> {
    let (digest, generation) = (object.digest.clone(), object.generation);
    let is_needed = |blob: &BlobRecord| blob.object == object.replaces && blob.object != Some(generation);
    let blob = view::blob(tx, &digest)?.filter(is_needed);
    let (Some(blob), Some(_)) = (blob, tx.cluster()?.object_store) else {
        return Ok(());
    };
    let present = BlobRecord {
        state: BlobState::Present {
            generation: blob.present().unwrap_or(Gen::NO_COPY),
        },
        object_sums: object.sums.clone(),
        ..blob
    };
    objects::set_object(tx, &digest, present, Some(generation));
    // If this state dates from before the upload ended, it still lists the object as unreferenced, and would delete it.
    tx.delete(Family::LooseObjects, ObjectName { digest, generation }.key());
    Ok(())
}

fn complete<R: Read>(tx: &mut Transaction<R>, completed: &CompleteManifest) -> Result<(), Refusal> {
    let digest = &completed.digest;
    // Complete one child at a time, so that a platform with missing blobs does not block the other platforms.
    let one_by_one = completed.children.iter().map(|child| vec![child.clone()]);
    for children in one_by_one.chain(completed.children.is_empty().then(Vec::new)) {
        let digest = digest.clone();
        unless_rejected(completion::complete(tx, &CompleteManifest { digest, children }))?;
    }
    if let Some(known) = view::manifest(tx, digest)?.filter(|record| record.completeness == Completeness::Known) {
        let degraded = ManifestRecord {
            completeness: Completeness::Degraded,
            ..known.clone()
        };
        references::update(tx, digest, &known, &degraded);
    }
    Ok(())
}

fn add_digest_image<R: Read>(tx: &mut Transaction<R>, image: &ImageReference, is_removed: bool) -> Result<(), Refusal> {
    let digest: &Digest = image.digest.as_ref().ok_or(Rejected::ReferenceNotCanonical)?;
    let repository = view::repository_id(tx, &image.repository)?.ok_or(Rejected::NotLinked)?;
    if !view::can_be_image(tx, digest)? {
        return Err(Rejected::UnknownDigest.into());
    }
    let key = usage::digest_image(repository, digest).encode();
    let usage = merged_usage(tx, record::get(tx, &key)?, is_removed)?;
    let by_digest = true;
    tx.put(&key, &Usage { by_digest, ..usage });
    Ok(())
}

/// Returns the usage of a merged image, which gets its full time to expire. A removal in the other state counts only
/// for an image that is new here.
fn merged_usage<R: Read>(tx: &Transaction<R>, ours: Option<Usage>, is_removed: bool) -> Result<Usage, ReadError> {
    let now = usage::used_now(tx)?;
    let released_at_s = is_removed.then_some(now.used_at_s);
    Ok(ours.filter(|_| is_removed).unwrap_or(Usage { released_at_s, ..now }))
}
