//! Records of which images the cache has the only copy. The record goes with its image.

use oci::ImageReference;

use super::transaction::Transaction;
use super::{Refusal, usage};
use crate::command::NoteOnlyCopy;
use crate::family::Family;
use crate::outcome::{Outcome, Rejected};
use crate::read::{Read, ReadError};
use crate::record::OnlyCopy;
use crate::view;

pub(super) fn note<R: Read>(tx: &mut Transaction<R>, command: &NoteOnlyCopy) -> Result<Outcome, Refusal> {
    let image = &command.image;
    if !usage::is_canonical(image) {
        return Err(Rejected::ReferenceNotCanonical.into());
    }
    match command.reason {
        Some(reason) if view::is_image(tx, image)? && view::recall_of_image(tx, image)?.is_none() => {
            let since_ms = view::only_copy(tx, image)?.map_or(tx.now_ms(), |before| before.since_ms);
            tx.put(&OnlyCopy::key(image), &OnlyCopy { reason, since_ms });
        }
        _ => forget(tx, image)?,
    }
    Ok(Outcome::UsageNoted)
}

/// Deletes the record of an image if it has one. Older versions must not see a mutation of this family.
pub(super) fn forget<R: Read>(tx: &mut Transaction<R>, image: &ImageReference) -> Result<(), ReadError> {
    if view::only_copy(tx, image)?.is_some() {
        tx.delete(Family::OnlyCopies, OnlyCopy::key(image));
    }
    Ok(())
}
