//! The continuous scan, which each GC run advances by one page. Its first steps record why each manifest is kept, for a
//! state that an older version has written. After that, it repeatedly removes dangling links and referrers.

use oci::Digest;

use super::transaction::Transaction;
use super::usage::{keep_by_digest, mark_unneeded, note_tag_use, used_now};
use super::{links, references};
use crate::family::Family;
use crate::read::{Read, ReadError};
use crate::record::{
    Record, TagRecord, Unneeded, Walk, WalkStep, bad_key, split_link_key, split_referrer_key, text_of_key,
};
use crate::view;

/// Records per GC run. With ten million links and one run per minute, a full scan takes two weeks.
const PAGE: usize = 500;

/// Advances the scan by one page.
pub(super) fn walk<R: Read>(tx: &mut Transaction<R>, walk: &mut Walk) -> Result<(), ReadError> {
    let page = tx.scan(family(walk.step), b"", Some(&walk.after), PAGE)?;
    for (key, value) in &page {
        visit(tx, walk.step, key, value)?;
    }
    *walk = match page.into_iter().next_back() {
        Some((after, _)) => Walk { after, ..*walk },
        None => Walk {
            step: next(walk.step),
            after: Vec::new(),
        },
    };
    Ok(())
}

fn family(step: WalkStep) -> Family {
    match step {
        WalkStep::Tags => Family::Tags,
        WalkStep::Digests | WalkStep::Links => Family::Links,
        WalkStep::Blobs => Family::Blobs,
        WalkStep::Referrers => Family::Referrers,
    }
}

fn next(step: WalkStep) -> WalkStep {
    match step {
        WalkStep::Tags => WalkStep::Digests,
        WalkStep::Digests => WalkStep::Blobs,
        WalkStep::Blobs | WalkStep::Referrers => WalkStep::Links,
        WalkStep::Links => WalkStep::Referrers,
    }
}

fn visit<R: Read>(tx: &mut Transaction<R>, step: WalkStep, key: &[u8], value: &[u8]) -> Result<(), ReadError> {
    match step {
        WalkStep::Tags => index_tag(tx, key, value),
        WalkStep::Digests => {
            let (id, digest) = split_link_key(key)?;
            let repository = view::repository(tx, id)?.ok_or_else(|| bad_key(Family::Links))?;
            keep_by_digest(tx, (id, &repository), &digest)
        }
        WalkStep::Blobs => {
            let digest: Digest = text_of_key(Family::Blobs, key)?;
            if view::is_blob_named(tx, &digest)? {
                Ok(())
            } else {
                mark_unneeded(tx, &Unneeded::Blob(digest))
            }
        }
        WalkStep::Links => {
            let (repository, digest) = split_link_key(key)?;
            if references::is_known(tx, &digest)? {
                Ok(())
            } else {
                links::remove(tx, repository, &digest)
            }
        }
        WalkStep::Referrers => {
            let (_, _, digest) = split_referrer_key(key)?;
            if view::manifest(tx, &digest)?.is_none() {
                tx.delete(Family::Referrers, key.to_vec());
            }
            Ok(())
        }
    }
}

fn index_tag<R: Read>(tx: &mut Transaction<R>, key: &[u8], value: &[u8]) -> Result<(), ReadError> {
    let (repository, tag) = TagRecord::split_key(key)?;
    let mut record = TagRecord::from_value(value)?;
    for digest in record.kept_digests() {
        note_tag_use(tx, (repository, &tag), digest)?;
    }
    if record.usage.is_none() {
        record.usage = Some(used_now(tx)?);
        tx.put(key, &record);
    }
    Ok(())
}
