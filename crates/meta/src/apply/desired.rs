//! Changes the desired images, and records the progress of their downloads.

use std::collections::BTreeSet;

use oci::ImageReference;

use super::transaction::Transaction;
use super::{Refusal, access, usage};
use crate::command::{ChangeDesired, DESIRED_AT_ONCE_MAX, DESIRED_MAX, DesiredImage, NoteDesired, PLATFORMS_MAX};
use crate::family::Family;
use crate::feature_level::FeatureLevel;
use crate::outcome::{Outcome, Rejected};
use crate::read::{Read, ReadError};
use crate::record::{self, DesiredRecord, WantedRecord};
use crate::view;

/// Longest error message of an image, in bytes: one human-readable line.
const ERROR_BYTES_MAX: usize = 1024;
/// Longest name of an operating system, architecture or variant.
const PLATFORM_BYTES_MAX: usize = 64;
/// Records read at a time when a full list ends.
const PAGE: usize = 1024;

pub(super) fn change<R: Read>(tx: &mut Transaction<R>, command: &ChangeDesired) -> Result<Outcome, Refusal> {
    check(command)?;
    let mut wanted = view::wanted(tx)?;
    if command.begin {
        wanted.list += 1;
        wanted.listing = true;
    }
    if !command.platforms.is_empty() {
        let distinct: BTreeSet<_> = command.platforms.iter().cloned().collect();
        wanted.platforms = distinct.into_iter().collect();
    }
    for image in &command.put {
        put(tx, &mut wanted, image)?;
    }
    for reference in &command.drop {
        if command.keep_dropped || !view::desired(tx, reference)?.is_some_and(|record| record.is_inherited) {
            drop_one(tx, &mut wanted, reference)?;
        }
        if command.keep_dropped {
            usage::note_use(tx, reference)?;
        }
    }
    let mut pending = false;
    if command.end && wanted.listing {
        pending = drop_unlisted(tx, &mut wanted)?;
        wanted.listing = pending;
    }
    tx.put(WantedRecord::KEY, &wanted);
    Ok(Outcome::DesiredChanged { pending })
}

fn check(command: &ChangeDesired) -> Result<(), Rejected> {
    let too_many = |what: &str| Rejected::TooMany { what: what.to_owned() };
    if command.put.len() + command.drop.len() > DESIRED_AT_ONCE_MAX {
        return Err(too_many("images"));
    }
    if command.platforms.len() > PLATFORMS_MAX {
        return Err(too_many("platforms"));
    }
    let names = |platform: &record::Platform| {
        let variant = platform.variant.as_ref().map_or(0, String::len);
        platform.os.len().max(platform.architecture.len()).max(variant)
    };
    if command
        .platforms
        .iter()
        .any(|platform| names(platform) > PLATFORM_BYTES_MAX)
    {
        let field = "platform".to_owned();
        return Err(Rejected::FieldTooLong { field });
    }
    let put = command.put.iter().map(|image| &image.reference);
    if put.chain(&command.drop).all(usage::is_canonical) {
        Ok(())
    } else {
        Err(Rejected::ReferenceNotCanonical)
    }
}

fn put<R: Read>(tx: &mut Transaction<R>, wanted: &mut WantedRecord, image: &DesiredImage) -> Result<(), Refusal> {
    let before = view::desired(tx, &image.reference)?;
    let is_new = before.is_none();
    if is_new {
        if wanted.n_desired >= DESIRED_MAX {
            let what = "desired images".to_owned();
            return Err(Rejected::TooMany { what }.into());
        }
        wanted.n_desired += 1;
    }
    let is_inherited = !image.retain && before.as_ref().is_some_and(|before| before.is_inherited);
    let record = DesiredRecord {
        retain: image.retain || is_inherited,
        is_inherited,
        since_ms: before.as_ref().map_or(tx.now_ms(), |before| before.since_ms),
        list: wanted.list,
        completed_at_ms: before.as_ref().and_then(|before| before.completed_at_ms),
        error: before.and_then(|before| before.error),
    };
    tx.put(&DesiredRecord::key(&image.reference), &record);
    if is_new {
        usage::note_use(tx, &image.reference)?;
    }
    if tx.cluster()?.feature_level < FeatureLevel::HOSTS {
        access::know_host(tx, &image.reference.repository.host)?;
    }
    Ok(())
}

/// Pins an image because another state had pinned it, unless it is pinned here.
pub(super) fn inherit<R: Read>(tx: &mut Transaction<R>, reference: &ImageReference) -> Result<(), Refusal> {
    if !usage::is_canonical(reference) || view::desired(tx, reference)?.is_some_and(|record| record.retain) {
        return Ok(());
    }
    let (mut wanted, reference) = (view::wanted(tx)?, reference.clone());
    let image = DesiredImage {
        reference,
        retain: true,
    };
    put(tx, &mut wanted, &image)?;
    tx.put(WantedRecord::KEY, &wanted);
    if let Some(mut record) = view::desired(tx, &image.reference)? {
        record.is_inherited = true;
        tx.put(&DesiredRecord::key(&image.reference), &record);
    }
    Ok(())
}

fn drop_one<R: Read>(
    tx: &mut Transaction<R>,
    wanted: &mut WantedRecord,
    reference: &ImageReference,
) -> Result<(), ReadError> {
    if view::desired(tx, reference)?.is_some() {
        wanted.n_desired -= 1;
        tx.delete(Family::Desired, DesiredRecord::key(reference));
        usage::release(tx, reference)?;
    }
    Ok(())
}

/// Drops the images that the full list, which is ending, did not name, up to a maximum; returns whether more remain.
fn drop_unlisted<R: Read>(tx: &mut Transaction<R>, wanted: &mut WantedRecord) -> Result<bool, ReadError> {
    let mut after: Option<ImageReference> = None;
    let mut dropped = 0;
    loop {
        let page = view::list_desired(tx, after.as_ref(), PAGE)?;
        let Some((last, _)) = page.last() else {
            return Ok(false);
        };
        after = Some(last.clone());
        let list = wanted.list;
        for (reference, _) in page
            .iter()
            .filter(|(_, record)| record.list != list && !record.is_inherited)
        {
            if dropped == DESIRED_AT_ONCE_MAX {
                return Ok(true);
            }
            drop_one(tx, wanted, reference)?;
            dropped += 1;
        }
    }
}

pub(super) fn note<R: Read>(tx: &mut Transaction<R>, command: &NoteDesired) -> Result<Outcome, Refusal> {
    if command
        .error
        .as_ref()
        .is_some_and(|error| error.len() > ERROR_BYTES_MAX)
    {
        let field = "error".to_owned();
        return Err(Rejected::FieldTooLong { field }.into());
    }
    let Some(mut record) = view::desired(tx, &command.reference)? else {
        return Ok(Outcome::DesiredNoted);
    };
    record.error = command.error.clone();
    if command.complete {
        record.completed_at_ms = record.completed_at_ms.or(Some(tx.now_ms()));
    }
    tx.put(&DesiredRecord::key(&command.reference), &record);
    Ok(Outcome::DesiredNoted)
}
