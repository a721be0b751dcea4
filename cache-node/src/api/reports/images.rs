//! `/images`: every cached tag that this node can serve.

use daemon::admin::AdminError;
use meta::view::{ImageCursor, completeness};
use meta::{ManifestRecord, Read, view};
use oci::ImageReference;
use proto::report::{Image, ImagesReport};
use proto::v1::ImagePhase;

use super::{Reports, is_private, platform, unreadable};

/// Maximum number of tags in one report.
const IMAGES_MAX: usize = 10_000;
/// Tags read at once while listing.
const PAGE: usize = 500;

impl Reports {
    /// Lists the tags in this node's state.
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
        let mut cursor: Option<ImageCursor> = None;
        loop {
            let page = view::list_images(&state, cursor.as_ref(), PAGE).map_err(unreadable)?;
            for image in &page {
                report.images.extend(image_report(&state, image).map_err(unreadable)?);
            }
            let is_last = page.len() < PAGE;
            cursor = page.last().map(|image| image.cursor.clone());
            report.truncated = !is_last && report.images.len() >= IMAGES_MAX;
            if is_last || report.truncated {
                return Ok(report);
            }
        }
    }
}

/// Describes a tag; `None` if there is no image to serve for it.
fn image_report(state: &impl Read, image: &view::Image) -> Result<Option<Image>, meta::ReadError> {
    let Some(digest) = completeness::image_to_serve(state, &image.repository, &image.record)? else {
        return Ok(None);
    };
    let links = view::Links::of(state, &image.repository)?;
    let record = view::manifest(state, &digest)?;
    let (mut size_bytes, mut platforms) = (0, Vec::new());
    if let Some(record) = &record {
        size_bytes += blob_bytes(record);
        for child in &record.references.children {
            if let Some(child_record) = links.manifest(&child.digest)? {
                size_bytes += blob_bytes(&child_record);
                platforms.extend(platform(child).filter(|_| child_record.is_complete()));
            }
        }
    }
    Ok(Some(Image {
        repository: image.repository.to_string(),
        tag: image.tag.to_string(),
        complete: completeness::is_complete_in(state, &image.repository, &digest)?,
        digest: digest.to_string(),
        size_bytes,
        platforms,
        stale: image.record.stale_since_ms.is_some(),
        desired: view::desired(state, &reference(image))?.is_some(),
        private: is_private(state, &image.repository)?,
        removed: image.record.usage.is_some_and(|usage| usage.released_at_s.is_some()),
    }))
}

/// Returns the tag in the form in which desired images are stored.
fn reference(image: &view::Image) -> ImageReference {
    ImageReference {
        repository: image.repository.clone(),
        tag: Some(image.tag.clone()),
        digest: None,
    }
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
