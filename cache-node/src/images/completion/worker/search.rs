//! Finds the images that are not complete, after changes of the state and in scans of all tags.

use meta::view::{Image, Links, completeness};
use meta::{Change, Completeness, Read, ReadError, RepositoryId, view};
use oci::{Digest, Repository, Tag};
use raft::Changes;
use tokio::time::Instant;

use super::Completion;
use crate::pull::completion_queue::ToComplete;

/// Tags per page of a scan.
const SCAN_PAGE: usize = 500;

impl Completion {
    /// Reads the next page of tags, if a scan is running or due.
    pub(super) fn continue_scan(&mut self) -> Result<(), ReadError> {
        let peers = self.parts.peers.view();
        let up = peers
            .others()
            .map(|peer| peer.ordinal)
            .filter(|peer| peers.is_up(*peer));
        let owners = up.filter(|peer| !peers.is_leaving(*peer)).collect();
        if self.owners != owners {
            self.owners = owners;
            self.scan.request();
        }
        let Some(page) = self.scan.page(Instant::now()).cloned() else {
            return Ok(());
        };
        let state = self.parts.metadata.local();
        let images = view::list_images(&state, page.after.as_ref(), SCAN_PAGE)?;
        let mut result = Ok(());
        for image in &images {
            result = result.and(self.add_unfinished(&state, image));
        }
        let last = images.last().filter(|_| images.len() == SCAN_PAGE);
        self.scan
            .end_page(last.map(|image| image.cursor.clone()), Instant::now());
        result
    }

    /// Adds the images of changed tags, and appends the manifests and blobs that were changed to `changed`.
    pub(super) fn note(&mut self, changes: Changes, changed: &mut Vec<Digest>) -> Result<(), ReadError> {
        let Changes::Records(records) = changes else {
            self.scan.request();
            self.images.wake_all(Instant::now());
            self.tags.wake_all(Instant::now());
            return Ok(());
        };
        let state = self.parts.metadata.local();
        let mut result = Ok(());
        for change in records {
            let noted = match change {
                Change::Tag(repository, tag) => self.note_tag(&state, repository, &tag),
                Change::Blob(digest) => self.note_blob(&state, digest, changed),
                Change::Manifest(digest) => self.note_manifest(&state, digest, changed),
                Change::Link(repository, digest) => self.note_link(&state, repository, digest, changed),
                // The rules may no longer hold a candidate back.
                Change::TagRules(_) => {
                    self.scan.request();
                    Ok(())
                }
                Change::Desired(_) | Change::Wanted | Change::Access(_) | Change::OnlyCopy(_) => Ok(()),
            };
            result = result.and(noted);
        }
        result
    }

    fn note_tag(&mut self, state: &impl Read, repository: RepositoryId, tag: &Tag) -> Result<(), ReadError> {
        match view::image(state, repository, tag)? {
            Some(image) => self.add_unfinished(state, &image),
            None => Ok(()),
        }
    }

    /// Appends a manifest to `changed`, and schedules a scan if the manifest has lost a blob. `note_blob` can miss such
    /// a loss, because the blob may be present again before the loss is recorded for all of its images.
    fn note_manifest(&mut self, state: &impl Read, digest: Digest, changed: &mut Vec<Digest>) -> Result<(), ReadError> {
        if view::manifest(state, &digest)?.is_some_and(|record| record.completeness == Completeness::Degraded) {
            self.scan.request_later(Instant::now());
        }
        changed.push(digest);
        Ok(())
    }

    /// Appends a blob to `changed`, and requests a scan if the blob is lost. Its images are then incomplete, and only a
    /// scan of the tags finds them.
    fn note_blob(&mut self, state: &impl Read, digest: Digest, changed: &mut Vec<Digest>) -> Result<(), ReadError> {
        if view::blob(state, &digest)?.is_some_and(|blob| blob.present().is_none()) {
            self.scan.request();
        }
        changed.push(digest);
        Ok(())
    }

    /// Appends the target of a link to `changed`. If the target is an image that is complete through another
    /// repository, adds it to the waitlist, because this repository still needs its own proofs.
    fn note_link(
        &mut self,
        state: &impl Read,
        repository: RepositoryId,
        digest: Digest,
        changed: &mut Vec<Digest>,
    ) -> Result<(), ReadError> {
        if self.parts.peers.view().may_own(digest.as_str())
            && completeness::is_complete(state, &digest)?
            && let Some(repository) = view::repository(state, repository)?
            && Links::of(state, &repository)?.may_serve(&digest)?
            && !completeness::is_proven_in(state, &repository, &digest)?
        {
            self.add_with_children(state, &repository, &digest)?;
        }
        changed.push(digest);
        Ok(())
    }

    /// Adds a tag's candidate to the waitlists, if this node may own it. Also adds the served image if it is
    /// incomplete, unless the candidate is about to replace it, and the image at which the tag is frozen.
    fn add_unfinished(&mut self, state: &impl Read, image: &Image) -> Result<(), ReadError> {
        let (repository, record) = (&image.repository, &image.record);
        let settings = view::tag_settings(state, repository, &image.tag)?;
        let is_outdated = record.candidate.is_some() && !settings.holds_back(record);
        let peers = self.parts.peers.view();
        let digests = record
            .candidate
            .iter()
            .chain(record.serving.iter().filter(|_| !is_outdated))
            .chain(&settings.frozen_at);
        for digest in digests.filter(|digest| peers.may_own(digest.as_str())) {
            if record.candidate.as_ref() == Some(digest) {
                self.add(ToComplete::Tag {
                    repository: repository.clone(),
                    tag: image.tag.clone(),
                    candidate: digest.clone(),
                });
            }
            if !completeness::is_proven_in(state, repository, digest)? {
                self.add_with_children(state, repository, digest)?;
            }
        }
        Ok(())
    }

    fn add_with_children(
        &mut self,
        state: &impl meta::Read,
        repository: &Repository,
        digest: &Digest,
    ) -> Result<(), ReadError> {
        let children = match view::manifest(state, digest)? {
            Some(record) => completeness::requested_children(state, &record)?,
            None => Vec::new(),
        };
        let links = Links::of(state, repository)?;
        for digest in children.into_iter().chain([digest.clone()]) {
            if !links.may_serve(&digest)? {
                continue;
            }
            self.add(ToComplete::Manifest {
                repository: repository.clone(),
                digest,
            });
        }
        Ok(())
    }
}
