//! Reads a page of images from the replicated state.

use std::sync::Arc;

use meta::view::{DigestImageCursor, ImageCursor, completeness};
use meta::{Lookup, ManifestRecord, ObjectName, Read, ReadError, RepositoryId, TagRecord, TagSettings, Usage, view};
use oci::{Digest, ImageReference, ManifestReference};
use proto::report::Image;

use crate::api::reports::{is_private, platform};
use crate::clock::now_ms;
use crate::images::desired::platforms::is_attestation;
use crate::images::history::only_copy_report;
use crate::object_store::Objects;
use crate::recalls;

/// Records read at a time.
const READ_AT_ONCE: usize = 500;

/// The part of the list to read.
pub(super) struct Listing {
    /// The last image of the previous page.
    pub(super) after: Option<(RepositoryId, ManifestReference)>,
    pub(super) limit: usize,
    pub(super) hides_private: bool,
    pub(super) objects: Option<Arc<Objects>>,
    pub(super) client: upstream::RegistryClient,
}

/// An image, and those of its blobs that the object store cannot supply.
pub(super) struct Listed {
    pub(super) image: Image,
    pub(super) blobs_on_nodes: Vec<Digest>,
    /// The error of its pulls, if it is recalled.
    pub(super) recall: Option<String>,
}

/// An image in the state, before it is described.
struct Entry {
    reference: ImageReference,
    /// The digest that is served.
    digest: Digest,
    usage: Option<Usage>,
    tag: Option<TagRecord>,
    settings: TagSettings,
}

impl Listing {
    /// Returns the images of the page, and whether more follow. Blocks.
    pub(super) fn read(&self, state: &impl Read) -> Result<(Vec<Listed>, bool), ReadError> {
        // One more than the limit shows whether more follow.
        let mut entries = Vec::new();
        match &self.after {
            None => self.add_tags(state, None, &mut entries)?,
            Some((id, ManifestReference::Tag(tag))) => {
                self.add_tags(state, Some(ImageCursor::at(*id, tag.clone())), &mut entries)?;
            }
            Some((_, ManifestReference::Digest(_))) => {}
        }
        let after = self.after.as_ref();
        let after = after.and_then(|(id, reference)| Some(DigestImageCursor::at(*id, reference.digest()?)));
        self.add_digests(state, after, &mut entries)?;
        let has_more = entries.len() > self.limit;
        let listed = entries
            .into_iter()
            .take(self.limit)
            .map(|entry| self.describe(state, entry));
        Ok((listed.collect::<Result<_, _>>()?, has_more))
    }

    fn add_tags(
        &self,
        state: &impl Read,
        mut after: Option<ImageCursor>,
        to: &mut Vec<Entry>,
    ) -> Result<(), ReadError> {
        while to.len() <= self.limit {
            let tags = view::list_images(state, after.as_ref(), READ_AT_ONCE)?;
            let Some(last) = tags.last() else { break };
            after = Some(last.cursor.clone());
            for tag in tags {
                let settings = view::tag_settings(state, &tag.repository, &tag.tag)?;
                let Some(digest) = settings.image_to_serve(Some(&tag.record)).cloned() else {
                    continue;
                };
                let reference = ImageReference {
                    repository: tag.repository,
                    tag: Some(tag.tag),
                    digest: None,
                };
                if self.is_listed(state, &reference)? {
                    to.push(Entry {
                        reference,
                        digest,
                        usage: tag.record.usage,
                        tag: Some(tag.record),
                        settings,
                    });
                }
            }
        }
        Ok(())
    }

    /// Adds the images that are kept because of their digest alone.
    fn add_digests(
        &self,
        state: &impl Read,
        mut after: Option<DigestImageCursor>,
        to: &mut Vec<Entry>,
    ) -> Result<(), ReadError> {
        while to.len() <= self.limit {
            let page = view::list_digest_images(state, after.as_ref(), READ_AT_ONCE)?;
            for (reference, usage) in page.images {
                let Some(digest) = reference.digest.clone() else {
                    continue;
                };
                // Anyone can name a digest, and it may be the digest of a blob rather than a manifest.
                let manifest = view::Links::of(state, &reference.repository)?.manifest(&digest)?;
                if manifest.is_some() && self.is_listed(state, &reference)? {
                    to.push(Entry {
                        reference,
                        digest,
                        usage: Some(usage),
                        tag: None,
                        settings: TagSettings::default(),
                    });
                }
            }
            let Some(next) = page.next else { break };
            after = Some(next);
        }
        Ok(())
    }

    fn is_listed(&self, state: &impl Read, image: &ImageReference) -> Result<bool, ReadError> {
        Ok(!(self.hides_private && is_private(state, &image.repository)?))
    }

    fn describe(&self, state: &impl Read, entry: Entry) -> Result<Listed, ReadError> {
        let (repository, tag) = (&entry.reference.repository, entry.tag.as_ref());
        let links = view::Links::of(state, repository)?;
        let (mut manifests, mut platforms): (Vec<ManifestRecord>, _) = (Vec::new(), Vec::new());
        if let Some(record) = links.manifest(&entry.digest)? {
            for child in &record.references.children {
                if let Some(child_record) = links.manifest(&child.digest)? {
                    let is_runnable = !child.platform.as_ref().is_some_and(is_attestation);
                    platforms.extend(platform(child).filter(|_| is_runnable && child_record.is_complete()));
                    manifests.push(child_record);
                }
            }
            manifests.push(record);
        }
        let blobs = manifests.iter().flat_map(|manifest| &manifest.references.blobs);
        let blobs: Vec<_> = blobs.filter(|blob| blob.required).collect();
        let mut blobs_on_nodes = Vec::new();
        for blob in &blobs {
            if !self.is_in_store(state, &blob.digest)? {
                blobs_on_nodes.push(blob.digest.clone());
            }
        }
        let desired = view::desired(state, &entry.reference)?;
        let (frozen, is_held_back) = (
            entry.settings.frozen_at.is_some(),
            tag.is_some_and(|tag| entry.settings.holds_back(tag)),
        );
        let subject = match &entry.reference.tag {
            Some(tag) => Lookup::subject_of(tag),
            None => manifests.last().and_then(|own| own.references.subject.clone()),
        };
        let offline = self.client.is_offline(&repository.host);
        let image = Image {
            repository: repository.to_string(),
            tag: entry
                .reference
                .tag
                .as_ref()
                .map(ToString::to_string)
                .unwrap_or_default(),
            digest: entry.digest.to_string(),
            complete: completeness::is_complete_in(state, repository, &entry.digest)?,
            size_bytes: blobs.iter().map(|blob| blob.size).fold(0, u64::saturating_add),
            platforms,
            offline,
            stale: !frozen && !offline && tag.is_some_and(meta::TagRecord::is_stale),
            desired: desired.is_some(),
            private: is_private(state, repository)?,
            removed: entry.usage.is_some_and(|usage| usage.released_at_s.is_some()),
            pinned: desired.is_some_and(|desired| desired.retain),
            outdated: !is_held_back && tag.is_some_and(|tag| tag.serving.is_some() && tag.candidate.is_some()),
            used_at_ms: used_at_ms(state, entry.usage)?,
            replicas: None,
            frozen,
            cooling_down: is_held_back && !frozen,
            overdue: tag.is_some_and(|tag| entry.settings.is_overdue(tag)),
            subject: subject.map(|digest| digest.to_string()),
            only_copy: view::only_copy(state, &entry.reference)?.map(only_copy_report),
            in_store: !blobs.is_empty() && blobs_on_nodes.is_empty(),
        };
        let recall = recalls::error_in_outage(state, &entry.reference, Some(&entry.digest))?;
        Ok(Listed {
            image,
            blobs_on_nodes,
            recall,
        })
    }

    /// Whether the object store has a blob, and can supply it now.
    fn is_in_store(&self, state: &impl Read, digest: &Digest) -> Result<bool, ReadError> {
        let health = self.objects.as_ref().map(|objects| &objects.bucket().health);
        let Some(health) = health.filter(|health| health.can_supply()) else {
            return Ok(false);
        };
        let generation = view::blob(state, digest)?.and_then(|blob| blob.object);
        let digest = digest.clone();
        Ok(generation.is_some_and(|generation| !health.is_bad(&ObjectName { digest, generation })))
    }
}

/// Converts the time of an image's last use from the cluster's uptime to milliseconds since 1970.
pub(in crate::api::reports) fn used_at_ms(state: &impl Read, usage: Option<Usage>) -> Result<Option<u64>, ReadError> {
    let (Some(usage), now_ms) = (usage, now_ms()) else {
        return Ok(None);
    };
    let unused_s = view::collection(state)?
        .uptime_at(now_ms)
        .saturating_sub(usage.used_at_s);
    Ok(Some(now_ms.saturating_sub(unused_s.saturating_mul(1000))))
}
