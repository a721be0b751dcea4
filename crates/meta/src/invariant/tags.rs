//! Invariants of tags.

use std::collections::BTreeSet;

use oci::Digest;

use super::{Violation, ensure};
use crate::family::Family;
use crate::id::RepositoryId;
use crate::read::{Read, for_each_entry};
use crate::record::{Completeness, Record, TAG_HISTORY_MAX, TagRecord};
use crate::view;

/// Every digest that a tag serves, or served and still keeps, was Complete once and may be read through its repository,
/// and the tag's token is unique.
///
/// # Errors
/// [`Violation`].
pub fn tags_serve_what_was_complete(state: &impl Read) -> Result<(), Violation> {
    let changes = view::cluster(state)?.map_or(0, |cluster| cluster.serving_changes);
    let mut tokens = BTreeSet::new();
    for_each_entry(state, Family::Tags, |key, value| {
        let (repository, tag) = TagRecord::split_key(key)?;
        let record = TagRecord::from_value(value)?;
        let location = format!("{tag} of {repository}");
        check_shape(&record, &location)?;
        for digest in record.serving.iter().chain(kept_history(&record)) {
            check_digest(state, repository, digest, true, &location)?;
        }
        if let Some(candidate) = &record.candidate {
            check_digest(state, repository, candidate, false, &location)?;
        }
        let token = record.serving_index;
        let own = token == 0 || tokens.insert(token);
        ensure(own && token <= changes, NAME, format_args!("token of {location}"))
    })
}

const NAME: &str = "tags serve what was complete";

fn kept_history(record: &TagRecord) -> impl Iterator<Item = &Digest> {
    let kept = record.history.iter().filter(|entry| !entry.released);
    kept.map(|entry| &entry.digest)
}

fn check_shape(record: &TagRecord, location: &str) -> Result<(), Violation> {
    ensure(
        record.serving != record.candidate,
        NAME,
        format_args!("candidate of {location}"),
    )?;
    ensure(
        record.history.len() <= TAG_HISTORY_MAX,
        NAME,
        format_args!("history of {location}"),
    )?;
    let was_promoted = record.serving_index > 0;
    ensure(
        record.serving.is_some() == was_promoted,
        NAME,
        format_args!("token of {location}"),
    )
}

fn check_digest(
    state: &impl Read,
    repository: RepositoryId,
    digest: &Digest,
    was_complete: bool,
    location: &str,
) -> Result<(), Violation> {
    let manifest = view::manifest(state, digest)?;
    let fits = manifest.is_some_and(|manifest| !was_complete || manifest.completeness != Completeness::Known);
    let linked = view::is_linked(state, repository, digest)?;
    ensure(fits && linked, NAME, format_args!("{digest}, {location}"))
}
