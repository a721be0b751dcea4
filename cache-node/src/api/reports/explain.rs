//! `/explain`, `/missing` and `/removals`: whether this node has an image, and why not.

use std::collections::BTreeSet;

use daemon::admin::AdminError;
use daemon::runtime::one_line;
use futures::future::join_all;
use meta::{ChildReference, ManifestRecord, Read, TagRecord, view};
use oci::{Digest, ImageReference, ManifestReference, Repository};
use proto::report::{BlobHeld, ExplainReport, ManifestHeld, MissingReport, Removal, RemovedImage};

use super::images::used_at_ms;
use super::{Reports, is_private, platform, unreadable};
use crate::blob_store::Space;
use crate::images::history::{only_copy_report, read_history};
use crate::recalls;
use crate::sources::last_answers::LastAnswer;

/// Number of a manifest's blobs that are looked up on the disk concurrently. A manifest may have thousands.
const BLOBS_AT_ONCE: usize = 16;

impl Reports {
    /// Describes an image: its records in the replicated state, and which of its blobs are on this node's disk.
    ///
    /// # Errors
    /// [`AdminError::BadRequest`] for a malformed image, [`AdminError::NotFound`] if the state has no record of it.
    pub(crate) async fn explain(&self, image: &str) -> Result<ExplainReport, AdminError> {
        let reference = parse(image)?;
        let state = self.parts.metadata.local();
        let Some(ImageRecords { digest, record, tag }) = find(&state, &reference).map_err(unreadable)? else {
            return Err(unknown(&reference));
        };
        let mut manifests = vec![self.manifest(&digest, None, Some(record.clone())).await];
        for child in &record.references.children {
            let child_record =
                view::Links::of(&state, &reference.repository).and_then(|links| links.manifest(&child.digest));
            let child_record = child_record.map_err(unreadable)?;
            manifests.push(self.manifest(&child.digest, Some(child), child_record).await);
        }
        self.explain_report(&reference, &digest, tag.as_ref(), manifests)
            .map_err(unreadable)
    }

    /// Returns the reasons that this node knows why an image is missing.
    ///
    /// # Errors
    /// [`AdminError::BadRequest`] for a malformed image, [`AdminError::NotFound`] if it knows none.
    pub(crate) fn missing(&self, image: &str) -> Result<MissingReport, AdminError> {
        let reference = parse(image)?;
        let manifest = reference.manifest();
        let tag = manifest.tag();
        let not_stored = self.parts.manifests.why_not_stored(&reference);
        let state = self.parts.metadata.local();
        let served = view::served_digest(&state, &reference).map_err(unreadable)?;
        let recall = recalls::error_in_outage(&state, &reference, served.as_ref()).map_err(unreadable)?;
        let removal = view::last_removal(&state, &reference.normalized()).map_err(unreadable)?;
        let report = MissingReport {
            removal: removal.as_ref().map(report_of_removal),
            missing_at_ms: tag.and_then(|tag| self.parts.sources.missing_at_ms(&reference.repository, tag)),
            not_stored: recall.or(not_stored.map(|why| why.to_string())),
        };
        let is_known = report != MissingReport::default();
        is_known.then_some(report).ok_or_else(|| unknown(&reference))
    }

    /// Lists the remembered removals of the images for which `is_listed` is true.
    ///
    /// # Errors
    /// [`AdminError::Unavailable`] if the state cannot be read.
    pub(crate) async fn removals(
        &self,
        is_listed: impl Fn(&Repository) -> bool,
    ) -> Result<Vec<RemovedImage>, AdminError> {
        let removals = self.scan(view::removals).await?;
        let listed = removals.iter().filter(|removal| is_listed(&removal.image.repository));
        let report = |removal: &meta::Removal| RemovedImage {
            image: removal.image.canonical(),
            removal: report_of_removal(removal),
        };
        Ok(listed.map(report).collect())
    }

    fn explain_report(
        &self,
        reference: &ImageReference,
        digest: &Digest,
        tag: Option<&TagRecord>,
        manifests: Vec<ManifestHeld>,
    ) -> Result<ExplainReport, meta::ReadError> {
        let state = self.parts.metadata.local();
        let manifest = reference.manifest();
        let sources = &self.parts.sources;
        let own_answer = manifest
            .tag()
            .and_then(|tag| sources.last_answer(&reference.repository, tag));
        let last_answer = tag.and_then(|record| last_answer(record, own_answer));
        let checked_at_ms = last_answer.as_ref().map(|answer| answer.at_ms);
        let stale_since_ms = tag.and_then(|record| record.stale_since_ms);
        let desired = view::desired(&state, &reference.normalized())?;
        let usage = view::usage(&state, &reference.normalized())?;
        let history = manifest.tag().map(|name| {
            let settings = view::tag_settings(&state, &reference.repository, name)?;
            read_history(&state, &reference.repository, tag, &settings)
        });
        let history = history.transpose()?;
        let is_frozen = history.as_ref().is_some_and(|history| history.frozen);
        let is_held_back = is_frozen || history.as_ref().is_some_and(|history| history.held_back.is_some());
        let is_unconfirmed = tag.is_some_and(TagRecord::is_from_mirror)
            || stale_since_ms.is_some_and(|since| Some(since) >= checked_at_ms);
        let blobs = manifests.iter().flat_map(|manifest| &manifest.blobs);
        let blobs: BTreeSet<Digest> = blobs.filter_map(|blob| blob.digest.parse().ok()).collect();
        let exchanged = |digest| self.parts.swarms.exchanged(&(reference.repository.clone(), digest));
        Ok(ExplainReport {
            exchanged: blobs.into_iter().map(exchanged).sum(),
            epoch: view::cluster(&state)?.map(|cluster| cluster.epoch),
            image: full_name(&reference.repository, &reference.manifest()),
            applied_index: *self.parts.metadata.applied().borrow(),
            digest: Some(digest.to_string()),
            checked_at_ms,
            source_digest: last_answer
                .filter(|answer| answer.digest != *digest && !is_held_back)
                .map(|answer| answer.digest.to_string()),
            stale: is_unconfirmed && !is_frozen && !sources.client().is_offline(&reference.repository.host),
            desired: desired.is_some(),
            pinned: desired.is_some_and(|desired| desired.retain),
            removed: usage.is_some_and(|usage| usage.released_at_s.is_some()),
            used_at_ms: used_at_ms(&state, usage)?,
            copies_per_blob: self.replicas_per_blob(),
            private: is_private(&state, &reference.repository)?,
            only_copy: view::only_copy(&state, &reference.normalized())?.map(only_copy_report),
            history,
            manifests,
        })
    }

    async fn manifest(
        &self,
        digest: &Digest,
        child: Option<&ChildReference>,
        record: Option<ManifestRecord>,
    ) -> ManifestHeld {
        let Some(record) = record else {
            return ManifestHeld {
                digest: digest.to_string(),
                media_type: child.map(|child| child.media_type.to_string()).unwrap_or_default(),
                platform: child.and_then(platform),
                is_index: false,
                here: false,
                blobs: Vec::new(),
            };
        };
        let space = self.parts.store.space().await.ok();
        let mut blobs = Vec::new();
        for named in record.references.blobs.chunks(BLOBS_AT_ONCE) {
            let reports = join_all(named.iter().map(|blob| self.blob(&blob.digest, blob.size, space))).await;
            // Clients fetch some layers from the layer's own `urls`. Such layers do not count as missing.
            let counted = reports
                .into_iter()
                .zip(named)
                .filter(|(report, blob)| blob.required || report.here);
            blobs.extend(counted.map(|(report, _)| report));
        }
        ManifestHeld {
            digest: digest.to_string(),
            media_type: record.media_type.to_string(),
            platform: child.and_then(platform),
            is_index: !record.references.children.is_empty() || record.media_type.is_index(),
            here: record.inline || self.parts.blobs.is_readable(digest).await,
            blobs,
        }
    }

    async fn blob(&self, digest: &Digest, size_bytes: u64, space: Option<Space>) -> BlobHeld {
        let here = self.parts.blobs.is_readable(digest).await;
        let origin = self.parts.provenance.of(digest).filter(|_| here);
        let state = self.parts.metadata.local();
        let generation = view::blob(&state, digest).ok().flatten().and_then(|blob| blob.object);
        let object = generation.map(|generation| meta::ObjectName {
            digest: digest.clone(),
            generation,
        });
        let objects = self
            .objects()
            .filter(|objects| !objects.bucket().health.is_wrong_prefix());
        let object = objects.zip(object);
        let is_object_bad = object
            .as_ref()
            .is_some_and(|(objects, object)| objects.bucket().health.is_bad(object));
        let in_store = object.is_some() && !is_object_bad;
        let reason = if in_store && !view::needs_copies(&state, digest).unwrap_or(true) {
            here.then(|| "cached until the disk is nearly full".to_owned())
        } else {
            Some(self.reason(digest, here, space.filter(|space| space.free_bytes < size_bytes)))
        };
        BlobHeld {
            digest: digest.to_string(),
            size_bytes,
            here,
            in_store: in_store && objects.is_some_and(|objects| objects.bucket().health.can_supply()),
            is_object_bad,
            source: origin.as_ref().map(|origin| origin.source.clone()),
            fetched_at_ms: origin.map(|origin| origin.fetched_at_ms),
            reason,
        }
    }

    /// Explains why a blob is on this node or not. `too_small` is the space of the disk, if the blob does not fit.
    fn reason(&self, digest: &Digest, here: bool, too_small: Option<Space>) -> String {
        if !here && self.parts.blobs.fills().iter().any(|fill| fill.digest == *digest) {
            return "fill in progress".to_owned();
        }
        let replica_nodes = self.parts.peers.view().current_replicas(digest);
        let own = replica_nodes
            .iter()
            .position(|holder| *holder == self.parts.peers.view().own());
        match (own, here) {
            (Some(rank), true) => format!("replica {} of {}", rank + 1, replica_nodes.len()),
            (Some(rank), false) => {
                let cause = too_small.map_or_else(String::new, |space| format!(": {}", lack_of_space_for_blob(space)));
                format!("replica {} of {} is missing{cause}", rank + 1, replica_nodes.len())
            }
            (None, true) => "extra replica, deleted when the disk is nearly full".to_owned(),
            (None, false) => {
                let names: Vec<_> = replica_nodes.iter().map(|holder| format!("node-{holder}")).collect();
                format!("placed on {}", names.join(" and "))
            }
        }
    }
}

fn report_of_removal(removal: &meta::Removal) -> Removal {
    Removal {
        at_ms: removal.at_ms,
        reason: removal.reason.name().to_owned(),
    }
}

pub(super) fn parse(image: &str) -> Result<ImageReference, AdminError> {
    let reference = image.parse();
    reference.map_err(|error: oci::ReferenceError| AdminError::BadRequest(one_line(&error)))
}

/// The response for an image of which this node has no record.
pub(crate) fn unknown(reference: &ImageReference) -> AdminError {
    AdminError::NotFound(format!("{reference} is not known to this node"))
}

/// The records of an image in the replicated state. `tag` is `None` if it was requested by digest.
struct ImageRecords {
    digest: Digest,
    record: ManifestRecord,
    tag: Option<TagRecord>,
}

/// Finds the manifest or index that this node would serve for `reference`.
fn find(state: &impl Read, reference: &ImageReference) -> Result<Option<ImageRecords>, meta::ReadError> {
    let Some(digest) = view::served_digest(state, reference)? else {
        return Ok(None);
    };
    let tag = match reference.manifest() {
        ManifestReference::Digest(_) => None,
        ManifestReference::Tag(tag) => view::tag_by_name(state, &reference.repository, &tag)?,
    };
    // The digest may be that of another repository's image.
    let record = view::Links::of(state, &reference.repository)?.manifest(&digest)?;
    Ok(record.map(|record| ImageRecords { digest, record, tag }))
}

/// Returns the source's last answer about a tag: the answer that this node received or the answer that the cluster
/// recorded, whichever is newer.
fn last_answer(record: &TagRecord, own_answer: Option<LastAnswer>) -> Option<LastAnswer> {
    // Some sources report a digest that does not match the content they send.
    let matches = |answer: &LastAnswer| [&record.serving, &record.candidate].contains(&&Some(answer.digest.clone()));
    let own_answer = own_answer.filter(matches);
    let recorded = record.candidate.as_ref().or(record.serving.as_ref());
    let recorded = recorded.filter(|_| !record.is_from_mirror()).map(|digest| LastAnswer {
        digest: digest.clone(),
        at_ms: record.checked_at_ms,
    });
    own_answer.into_iter().chain(recorded).max_by_key(|answer| answer.at_ms)
}

/// Explains why a blob that does not fit in `space` is not stored.
pub(super) fn lack_of_space_for_blob(space: Space) -> String {
    let Space {
        free_bytes,
        total_bytes,
        ..
    } = space;
    match free_bytes {
        0 => "disk full".to_owned(),
        _ => format!("disk too small, {free_bytes} of {total_bytes} bytes are free"),
    }
}

fn full_name(repository: &Repository, reference: &ManifestReference) -> String {
    match reference {
        ManifestReference::Tag(tag) => format!("{repository}:{tag}"),
        ManifestReference::Digest(digest) => format!("{repository}@{digest}"),
    }
}
