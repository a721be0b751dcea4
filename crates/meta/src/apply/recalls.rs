//! Records and lifts recalls, and keeps a recalled image as evidence.

use std::collections::BTreeSet;

use oci::{Digest, ImageReference, ManifestReference};

use super::transaction::Transaction;
use super::{Refusal, only_copies, usage};
use crate::command::{RECALL_TEXT_BYTES_MAX, RECALLS_AT_ONCE_MAX};
use crate::outcome::{Outcome, Rejected};
use crate::read::Read;
use crate::record::{Recall, RecallChanges, Record};
use crate::view;

pub(super) fn put<R: Read>(tx: &mut Transaction<R>, recalls: Vec<Recall>) -> Result<Outcome, Refusal> {
    check_number(recalls.len())?;
    for mut recall in recalls {
        let repository_bytes = recall.repository.as_ref().map_or(0, String::len);
        if repository_bytes.max(recall.reason.len()) > RECALL_TEXT_BYTES_MAX {
            let field = "reason or repository".to_owned();
            return Err(Rejected::FieldTooLong { field }.into());
        }
        if let Some(before) = view::recall(tx, &recall.digest)? {
            recall.at_ms = before.at_ms;
            recall.children.extend(before.children);
        } else {
            if recall.at_ms == 0 {
                recall.at_ms = tx.now_ms();
            }
            keep_evidence(tx, &recall.digest)?;
        }
        put_with_children(tx, recall)?;
    }
    count_change(tx)
}

pub(super) fn lift<R: Read>(tx: &mut Transaction<R>, digests: &[Digest]) -> Result<Outcome, Refusal> {
    check_number(digests.len())?;
    for digest in digests {
        for (key, _) in view::recall(tx, digest)?.iter().flat_map(Recall::entries) {
            tx.delete(Recall::FAMILY, key);
        }
    }
    count_change(tx)
}

/// Extends the recall of an index that has just been stored to its platforms.
pub(super) fn note_manifest<R: Read>(tx: &mut Transaction<R>, digest: &Digest) -> Result<(), Refusal> {
    if let Some(recall) = view::recall(tx, digest)? {
        put_with_children(tx, recall)?;
        count_change(tx)?;
    }
    Ok(())
}

fn put_with_children<R: Read>(tx: &mut Transaction<R>, mut recall: Recall) -> Result<(), Refusal> {
    let mut children: BTreeSet<Digest> = view::descendants(tx, &recall.digest)?;
    children.extend(recall.children);
    recall.children = children.into_iter().collect();
    recall
        .entries()
        .for_each(|(key, value)| tx.put_bytes(Recall::FAMILY, key, value));
    Ok(())
}

/// Makes the digest an image of its own, so that it stays when its tag moves on. Nobody should push it again, so it
/// does not count as an only copy.
pub(super) fn keep_evidence<R: Read>(tx: &mut Transaction<R>, digest: &Digest) -> Result<(), Refusal> {
    let keepers = view::keepers(tx, digest, None)?;
    if let Some(keeper) = keepers.first() {
        let reference = ManifestReference::Digest(digest.clone());
        usage::note_use(tx, &ImageReference::new(keeper.image.repository.clone(), reference))?;
    }
    for keeper in keepers {
        if view::served_digest(tx, &keeper.image)? == Some(keeper.root) {
            only_copies::forget(tx, &keeper.image)?;
        }
    }
    Ok(())
}

fn count_change<R: Read>(tx: &mut Transaction<R>) -> Result<Outcome, Refusal> {
    tx.cluster()?;
    let n_changes = view::recall_changes(tx)?.unwrap_or(0) + 1;
    tx.put(RecallChanges::KEY, &RecallChanges(n_changes));
    Ok(Outcome::UsageNoted)
}

fn check_number(n_recalls: usize) -> Result<(), Rejected> {
    if n_recalls > RECALLS_AT_ONCE_MAX {
        let what = "recalls".to_owned();
        return Err(Rejected::TooMany { what });
    }
    Ok(())
}
