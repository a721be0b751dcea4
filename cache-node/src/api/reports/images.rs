//! `/images`: every cached image that this node can serve.

use std::collections::BTreeSet;

use daemon::admin::AdminError;
use meta::view::{ImageCursor, completeness};
use meta::{ManifestRecord, Read, view};
use oci::{Digest, ImageReference};
use proto::report::{Image, ImagesReport};
use proto::v1::ImagePhase;

use super::{Reports, is_private, platform, unreadable};

/// Maximum number of tags in one report. The same limit applies to images without a tag.
const IMAGES_MAX: usize = 10_000;
/// Maximum number of bad objects whose images are looked up.
const BAD_OBJECTS_MAX: usize = 1000;
/// Records read at a time while listing.
const PAGE: usize = 500;

impl Reports {
    /// Lists the images in this node's state.
    ///
    /// # Errors
    /// [`AdminError::Unavailable`] if the state cannot be read.
    pub(crate) fn images(&self) -> Result<ImagesReport, AdminError> {
        let applied_index = *self.parts.metadata.applied().borrow();
        let state = self.parts.metadata.local();
        let cluster = view::cluster(&state).map_err(unreadable)?;
        let mut report = ImagesReport {
            epoch: cluster.map(|cluster| cluster.epoch),
            applied_index,
            failed: self.parts.status_log.read_all(|images| {
                let failed = images
                    .filter(|image| image.phase() == ImagePhase::Failed)
                    .take(IMAGES_MAX);
                failed
                    .map(|image| (image.reference.clone(), image.error.clone()))
                    .collect()
            }),
            ..ImagesReport::default()
        };
        add_tags(&state, &mut report).map_err(unreadable)?;
        add_digests(&state, &mut report).map_err(unreadable)?;
        let bad = self
            .objects()
            .map(|objects| objects.bucket().health.list_bad(None, BAD_OBJECTS_MAX));
        let mut versions = BTreeSet::new();
        for object in bad.unwrap_or_default() {
            if !view::needs_copies(&state, &object.digest).map_err(unreadable)? {
                let keepers = view::keepers_of_blob(&state, &object.digest).map_err(unreadable)?;
                versions.extend(
                    keepers
                        .iter()
                        .map(|keeper| (keeper.image.canonical(), keeper.root.to_string())),
                );
            }
        }
        // A tag also keeps its earlier versions, but does not serve them.
        let images = report.images.iter().chain(&report.by_digest);
        let served = images.map(|image| (image.name(), image.digest.clone()));
        report.damaged = served
            .filter(|image| versions.contains(image))
            .map(|(name, _)| name)
            .collect();
        Ok(report)
    }
}

fn add_tags(state: &impl Read, report: &mut ImagesReport) -> Result<(), meta::ReadError> {
    let mut cursor: Option<ImageCursor> = None;
    loop {
        let page = view::list_images(state, cursor.as_ref(), PAGE)?;
        for image in &page {
            report.images.extend(describe_tag(state, image)?);
        }
        let is_last = page.len() < PAGE;
        cursor = page.last().map(|image| image.cursor.clone());
        report.truncated = !is_last && report.images.len() >= IMAGES_MAX;
        if is_last || report.truncated {
            return Ok(());
        }
    }
}

/// Adds the images that are kept because of their digest alone.
fn add_digests(state: &impl Read, report: &mut ImagesReport) -> Result<(), meta::ReadError> {
    let mut cursor = None;
    while !report.truncated {
        let page = view::list_digest_images(state, cursor.as_ref(), PAGE)?;
        for (reference, usage) in &page.images {
            let Some(digest) = &reference.digest else { continue };
            // Anyone can name a digest, and it may be the digest of a blob rather than a manifest.
            if view::Links::of(state, &reference.repository)?
                .manifest(digest)?
                .is_some()
            {
                report.by_digest.push(Image {
                    removed: usage.released_at_s.is_some(),
                    ..describe(state, reference, digest)?
                });
            }
        }
        let Some(next) = page.next else { break };
        cursor = Some(next);
        report.truncated = report.by_digest.len() >= IMAGES_MAX;
    }
    Ok(())
}

/// Returns `None` if there is no image to serve for the tag.
fn describe_tag(state: &impl Read, image: &view::Image) -> Result<Option<Image>, meta::ReadError> {
    let Some(digest) = image.record.image_to_serve() else {
        return Ok(None);
    };
    let reference = ImageReference {
        repository: image.repository.clone(),
        tag: Some(image.tag.clone()),
        digest: None,
    };
    Ok(Some(Image {
        stale: image.record.stale_since_ms.is_some(),
        removed: image.record.usage.is_some_and(|usage| usage.released_at_s.is_some()),
        ..describe(state, &reference, digest)?
    }))
}

/// Describes the image `digest`, which is served for `reference`.
fn describe(state: &impl Read, reference: &ImageReference, digest: &Digest) -> Result<Image, meta::ReadError> {
    let repository = &reference.repository;
    let links = view::Links::of(state, repository)?;
    let (mut size_bytes, mut platforms) = (0, Vec::new());
    if let Some(record) = &view::manifest(state, digest)? {
        size_bytes += blob_bytes(record);
        for child in &record.references.children {
            if let Some(child_record) = links.manifest(&child.digest)? {
                size_bytes += blob_bytes(&child_record);
                platforms.extend(platform(child).filter(|_| child_record.is_complete()));
            }
        }
    }
    Ok(Image {
        repository: repository.to_string(),
        tag: reference.tag.as_ref().map(ToString::to_string).unwrap_or_default(),
        complete: completeness::is_complete_in(state, repository, digest)?,
        digest: digest.to_string(),
        size_bytes,
        platforms,
        stale: false,
        desired: view::desired(state, reference)?.is_some(),
        private: is_private(state, repository)?,
        removed: false,
    })
}

fn blob_bytes(record: &ManifestRecord) -> u64 {
    record
        .references
        .blobs
        .iter()
        .filter(|blob| blob.required)
        .map(|blob| blob.size)
        .sum()
}
