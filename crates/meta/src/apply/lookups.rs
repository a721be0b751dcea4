//! Keeps the last answers to lookups, and removes them with their manifest.

use oci::Digest;

use super::Refusal;
use super::transaction::Transaction;
use crate::command::{LOOKUPS_MAX, PutLookup};
use crate::family::Family;
use crate::outcome::{Outcome, Rejected};
use crate::read::{Read, ReadError};
use crate::record::Lookup;
use crate::view::Links;

pub(super) fn put<R: Read>(tx: &mut Transaction<R>, command: &PutLookup) -> Result<Outcome, Refusal> {
    if command.is_too_large() {
        return Err(Rejected::ManifestTooLarge.into());
    }
    let digest = &command.manifest;
    if Links::of(&*tx, &command.repository)?.manifest(digest)?.is_none() {
        let digest = digest.clone();
        return Err(Rejected::UnknownManifest { digest }.into());
    }
    let repository = tx.repository_id(&command.repository)?;
    let key = command.lookup.key(digest, repository);
    let Some(answer) = &command.answer else {
        tx.delete(Family::Lookups, key);
        return Ok(Outcome::LookupRecorded);
    };
    let known = tx.scan(
        Family::Lookups,
        &Lookup::prefix_in(digest, repository),
        None,
        LOOKUPS_MAX,
    )?;
    if known.len() >= LOOKUPS_MAX && known.iter().all(|(other, _)| *other != key) {
        let what = "lookups".to_owned();
        return Err(Rejected::TooMany { what }.into());
    }
    tx.put(&key, answer);
    Ok(Outcome::LookupRecorded)
}

/// Removes all lookups about `manifest`. Returns their number.
pub(super) fn remove_all<R: Read>(tx: &mut Transaction<R>, manifest: &Digest) -> Result<usize, ReadError> {
    let mut n_removed = 0;
    loop {
        let page = tx.scan(Family::Lookups, &Lookup::prefix(manifest), None, LOOKUPS_MAX)?;
        if page.is_empty() {
            return Ok(n_removed);
        }
        n_removed += page.len();
        page.into_iter().for_each(|(key, _)| tx.delete(Family::Lookups, key));
    }
}
