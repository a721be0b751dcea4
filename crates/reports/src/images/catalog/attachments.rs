//! Lists signatures, attestations and other referrers with their image. Pure.

use std::collections::BTreeMap;

use serde::Serialize;

use super::ImageRow;

/// A cached artifact that is attached to an image. kuik does not verify it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Attachment {
    /// Its repository, with its tag or digest.
    pub name: String,
    /// `signature`, `attestation`, `SBOM` or `referrer`.
    pub kind: &'static str,
}

/// Adds each attachment to the rows of its image. The rows are those of one repository.
pub(super) fn attach(rows: &mut [ImageRow]) {
    let mut by_subject: BTreeMap<String, Vec<usize>> = BTreeMap::new();
    for (at, row) in rows.iter().enumerate() {
        if let Some(subject) = &row.image.subject {
            by_subject.entry(subject.clone()).or_default().push(at);
        }
    }
    for image in 0..rows.len() {
        for &at in by_subject.get(&rows[image].image.digest).into_iter().flatten() {
            if let Some(kind) = rows[at].attachment_kind()
                && rows[image].stands_for(&rows[at])
            {
                let name = rows[at].name.clone();
                rows[image].attachments.push(Attachment { name, kind });
                rows[at].attached = true;
            }
        }
    }
    // An attachment may belong to an earlier version or to a single platform, which has no row. Hide it too, unless it
    // needs attention or the repository's first image cannot stand for it.
    if let Some(image) = rows.iter().position(|row| row.image.subject.is_none()) {
        for at in by_subject.into_values().flatten() {
            let is_well = rows[at].concern().is_none();
            rows[at].attached |= is_well && rows[image].stands_for(&rows[at]);
        }
    }
}

impl ImageRow {
    /// Returns the [kind](Attachment::kind) of an attachment, as far as its tag tells; `None` for an image.
    pub fn attachment_kind(&self) -> Option<&'static str> {
        self.image.subject.as_ref()?;
        Some(match self.image.tag.rsplit_once('.') {
            Some((_, "sig")) => "signature",
            Some((_, "att")) => "attestation",
            Some((_, "sbom")) => "SBOM",
            _ => "referrer",
        })
    }

    /// Whether a list can show this image's row in place of the row of `attachment` without hiding anything. The
    /// attachment must be complete, and in no worse state than the image. It also must not be desired, frozen or in a
    /// cool-down.
    fn stands_for(&self, attachment: &Self) -> bool {
        let (own, other) = (&self.image, &attachment.image);
        own.subject.is_none()
            && other.complete
            && self.outlook <= attachment.outlook
            && (own.only_copy.is_some() || other.only_copy.is_none())
            && (own.removed || !other.removed)
            && !(other.desired || other.frozen || other.cooling_down)
    }
}
