//! Links blobs and manifests to repositories, as claims or as proofs. [`crate::view::Links`] says what each allows.

use oci::Digest;

use super::transaction::Transaction;
use super::{Refusal, references};
use crate::command::Link;
use crate::family::Family;
use crate::feature_level::FeatureLevel;
use crate::id::RepositoryId;
use crate::outcome::{Outcome, Rejected};
use crate::read::{Read, ReadError};
use crate::record::{LinkKind, ManifestRecord, PublicIn, Record, Visibility, link_key, referrer_key};
use crate::view::{self, links};

/// Repositories that are read at a time in the search for a private one.
const PAGE: usize = 1000;

pub(super) fn link<R: Read>(tx: &mut Transaction<R>, command: &Link, kind: LinkKind) -> Result<Outcome, Refusal> {
    let digest = &command.digest;
    if !references::is_known(tx, digest)? {
        return Err(Rejected::UnknownDigest.into());
    }
    let repository = tx.repository_id(&command.repository)?;
    put(tx, repository, digest, kind)?;
    if let Some(manifest) = view::manifest(tx, digest)? {
        claim_references(tx, repository, digest, &manifest)?;
    }
    Ok(Outcome::Linked)
}

/// Lets `repository` claim everything that its `manifest` names, and lists the manifest as a referrer of its subject.
pub(super) fn claim_references<R: Read>(
    tx: &mut Transaction<R>,
    repository: RepositoryId,
    digest: &Digest,
    manifest: &ManifestRecord,
) -> Result<(), ReadError> {
    for (_, key) in manifest.inverse(digest) {
        put(tx, repository, &key.to, LinkKind::Claimed)?;
    }
    if let Some(subject) = &manifest.references.subject {
        let key = referrer_key(repository, subject, digest);
        tx.put_bytes(Family::Referrers, key, Vec::new());
    }
    Ok(())
}

/// Records a link. A claim of public content counts as a proof, and no claim replaces a proof.
pub(super) fn put<R: Read>(
    tx: &mut Transaction<R>,
    repository: RepositoryId,
    digest: &Digest,
    kind: LinkKind,
) -> Result<(), ReadError> {
    let before = links::link_kind(tx, repository, digest)?;
    let is_proven = kind == LinkKind::Proven
        || before == Some(LinkKind::Proven)
        || !knows_proofs(tx)
        || links::is_public(tx, digest)?;
    let after = if is_proven { LinkKind::Proven } else { LinkKind::Claimed };
    if before != Some(after) {
        tx.put_bytes(Family::Links, link_key(repository, digest), after.to_value());
    }
    if is_proven && knows_proofs(tx) && !links::has_public_repository(tx, digest)? && links::is_open(tx, repository)? {
        tx.put(PublicIn::key(digest), &PublicIn(repository));
    }
    Ok(())
}

/// Removes a link to a digest that is neither stored nor named any more.
pub(super) fn remove<R: Read>(
    tx: &mut Transaction<R>,
    repository: RepositoryId,
    digest: &Digest,
) -> Result<(), ReadError> {
    tx.delete(Family::Links, link_key(repository, digest));
    if tx.get(Family::PublicDigests, PublicIn::key(digest))?.is_some() {
        tx.delete(Family::PublicDigests, PublicIn::key(digest).to_vec());
    }
    Ok(())
}

/// Requires proofs from now on, because a repository is private. Private content may outlive the repository's grants
/// and its private status, so this is never undone.
pub(super) fn require_proofs<R: Read>(tx: &mut Transaction<R>) {
    let (now_ms, knows_proofs) = (tx.now_ms(), knows_proofs(tx));
    if knows_proofs && let Ok(cluster) = tx.cluster_mut() {
        cluster.proofs_since_ms.get_or_insert(now_ms);
    }
}

/// Requires proofs if a repository became private before the cluster had the feature level for proofs.
pub(super) fn require_proofs_if_any_is_private<R: Read>(tx: &mut Transaction<R>) -> Result<(), ReadError> {
    let mut after = None;
    while knows_proofs(tx) {
        let mut page = tx.scan(Family::Visibilities, b"", after.as_deref(), PAGE)?;
        for (_, value) in &page {
            if matches!(Visibility::from_value(value)?, Visibility::Private { .. }) {
                require_proofs(tx);
                return Ok(());
            }
        }
        let Some((last, _)) = page.pop() else { break };
        after = Some(last);
    }
    Ok(())
}

/// Whether every node of the cluster distinguishes claims from proofs.
fn knows_proofs<R: Read>(tx: &Transaction<R>) -> bool {
    tx.cluster()
        .is_ok_and(|cluster| cluster.feature_level >= FeatureLevel::PROOFS)
}
