//! Compares the recorded content of an image with what is required for the wanted platforms. Only reads the state.

use std::collections::BTreeMap;

use meta::{BlobRecord, Completeness, Gen, ManifestRecord, Platform, Read, ReadError, TagRecord, TagSettings, view};
use oci::{Digest, ImageReference, ManifestReference};

use super::platforms;
use meta::view::Links;

/// Maximum nesting depth of indexes.
const NESTING_MAX: u32 = 3;

/// The recorded and the missing content of one image.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Assessment {
    /// Required manifests that are recorded, the image's own first.
    pub(super) manifests: Vec<Digest>,
    /// Required manifests that were never fetched, or that were fetched only for a repository whose content this
    /// repository may not serve.
    pub(super) missing_manifests: Vec<Digest>,
    /// All required blobs of `manifests`.
    pub(super) blobs: BTreeMap<Digest, RequiredBlob>,
    /// All required manifests are Complete, and the repository has proofs for them and their blobs.
    pub(super) is_complete: bool,
    /// A required manifest was Complete until one of its blobs was lost.
    pub(super) is_degraded: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct RequiredBlob {
    pub(super) size_bytes: u64,
    /// Generation of the blob if it is Present, and the repository may serve it.
    pub(super) present: Option<Gen>,
    /// Whether the blob is in the object store, so that it survives the loss of all replicas.
    pub(super) has_object: bool,
}

/// The digests of a desired reference.
#[derive(Debug, Clone, Default)]
pub(super) struct ResolvedReference {
    /// The tag's record; `None` for a digest, or if the tag is not recorded.
    pub(super) tag: Option<TagRecord>,
    /// The tag's settings.
    pub(super) settings: TagSettings,
    /// The digest to cache: the newest one from the source, unless the tag is frozen.
    pub(super) target: Option<Digest>,
    /// The digest that is served without a request to the source.
    pub(super) served: Option<Digest>,
}

/// Resolves a reference.
///
/// # Errors
/// [`ReadError`] if the state cannot be read.
pub(super) fn resolve(state: &impl Read, reference: &ImageReference) -> Result<ResolvedReference, ReadError> {
    let tag = match reference.manifest() {
        ManifestReference::Digest(digest) => {
            return Ok(ResolvedReference {
                target: Some(digest.clone()),
                served: Some(digest),
                ..ResolvedReference::default()
            });
        }
        ManifestReference::Tag(tag) => tag,
    };
    let record = view::tag_by_name(state, &reference.repository, &tag)?;
    let settings = view::tag_settings(state, &reference.repository, &tag)?;
    let served = settings.image_to_serve(record.as_ref()).cloned();
    let candidate = record.as_ref().and_then(|record| record.candidate.clone());
    Ok(ResolvedReference {
        target: candidate
            .filter(|_| settings.frozen_at.is_none())
            .or_else(|| served.clone()),
        served,
        tag: record,
        settings,
    })
}

/// Determines which content of the image `digest` is recorded, and which is missing for the `wanted` platforms.
///
/// # Errors
/// [`ReadError`] if the state cannot be read.
pub(super) fn assess(
    state: &impl Read,
    reference: &ImageReference,
    digest: &Digest,
    wanted: &[Platform],
) -> Result<Assessment, ReadError> {
    let mut assessment = Assessment {
        is_complete: true,
        ..Assessment::default()
    };
    let links = Links::of(state, &reference.repository)?;
    assessment.add_manifest((state, &links), digest, wanted, NESTING_MAX)?;
    Ok(assessment)
}

impl Assessment {
    fn add_missing(&mut self, digest: &Digest) {
        self.missing_manifests.push(digest.clone());
        self.is_complete = false;
    }

    fn add_manifest<R: Read>(
        &mut self,
        (state, links): (&R, &Links<'_, R>),
        digest: &Digest,
        wanted: &[Platform],
        depth: u32,
    ) -> Result<(), ReadError> {
        let Some(record) = links.manifest(digest)? else {
            self.add_missing(digest);
            return Ok(());
        };
        self.manifests.push(digest.clone());
        self.is_degraded |= record.completeness == Completeness::Degraded;
        let children: Vec<Digest> = platforms::children(&record.references.children, wanted)
            .into_iter()
            .map(|child| child.digest.clone())
            .collect();
        self.is_complete &= record.is_complete() && record.is_complete_for(&children) && links.is_proven(digest)?;
        self.add_blobs((state, links), digest, &record)?;
        if depth > 0 {
            for child in &children {
                self.add_manifest((state, links), child, wanted, depth - 1)?;
            }
        }
        Ok(())
    }

    fn add_blobs<R: Read>(
        &mut self,
        (state, links): (&R, &Links<'_, R>),
        digest: &Digest,
        record: &ManifestRecord,
    ) -> Result<(), ReadError> {
        let own = (!record.inline).then_some((digest, record.size));
        let required = record.references.blobs.iter().filter(|blob| blob.required);
        for (blob, size_bytes) in own.into_iter().chain(required.map(|blob| (&blob.digest, blob.size))) {
            let needs_delivery = links.needs_delivery(blob)?;
            let record = view::blob(state, blob)?.filter(|_| !needs_delivery);
            self.is_complete &= links.is_proven(blob)?;
            let required = RequiredBlob {
                size_bytes,
                present: record.as_ref().and_then(BlobRecord::present),
                has_object: record.is_some_and(|record| record.object.is_some()),
            };
            self.blobs.insert(blob.clone(), required);
        }
        Ok(())
    }

    /// Marks blobs as missing if `is_lost` returns true for them.
    pub(super) fn without_lost_blobs(mut self, is_lost: impl Fn(&Digest) -> bool) -> Self {
        for (digest, blob) in &mut self.blobs {
            if blob.present.is_some() && !blob.has_object && is_lost(digest) {
                blob.present = None;
                self.is_complete = false;
                self.is_degraded = true;
            }
        }
        self
    }

    /// Returns the manifests to fetch: manifests that were never fetched, and lost manifests that were stored as blobs
    /// because they were too large for the state.
    pub(super) fn manifests_to_fetch(&self) -> Vec<Digest> {
        let is_missing = |digest: &&Digest| self.blobs.get(*digest).is_some_and(|blob| blob.present.is_none());
        let lost = self.manifests.iter().filter(is_missing);
        self.missing_manifests.iter().chain(lost).cloned().collect()
    }

    /// Returns the required blobs that are not Present, with their lengths.
    pub(super) fn missing_blobs(&self) -> impl Iterator<Item = (&Digest, u64)> {
        let missing = self.blobs.iter().filter(|(_, blob)| blob.present.is_none());
        missing.map(|(digest, blob)| (digest, blob.size_bytes))
    }
}
