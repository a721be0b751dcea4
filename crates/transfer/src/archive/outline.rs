//! What the manifests of an archive refer to. The lists of an archive do not say that, but it decides which of their entries
//! are images.

use std::collections::BTreeSet;

use oci::{Digest, MANIFEST_SIZE_BYTES_MAX, Manifest};

use super::docker::Config;
use super::{Archive, Listed};
use crate::error::{Result, fail};

/// Limit of the steps for comparing entries, of which an index can ask for many: it can list a large index many times.
const VISITS_MAX: usize = 2_000_000;
/// How many bytes of the blobs that no manifest names are searched for an image.
const UNLISTED_BYTES_MAX: u64 = 64 << 20;

/// The digests that a manifest names.
pub(super) struct Outline {
    pub(super) children: Vec<Digest>,
    pub(super) subject: Option<Digest>,
    pub(super) config: Option<Digest>,
    pub(super) layers: Vec<Digest>,
}

impl Archive {
    /// Returns `None` if the manifest is missing or unreadable. Loading its image then reports why.
    pub(super) fn outline(&mut self, digest: &Digest) -> Option<&Outline> {
        if !self.outlines.contains_key(digest) {
            let raw = self.read_manifest(digest).ok().flatten();
            let outline = raw
                .as_ref()
                .and_then(|raw| raw.parse().ok())
                .map(|manifest| Outline::of(&manifest));
            self.manifests.extend(raw.map(|raw| (digest.clone(), raw)));
            self.outlines.insert(digest.clone(), outline);
        }
        self.outlines.get(digest)?.as_ref()
    }

    /// Returns the digests of all manifests of an image, the root first.
    pub(super) fn manifests_of(&mut self, image: &Listed) -> Result<Vec<Digest>> {
        let mut all = Vec::from_iter(image.digest.clone());
        let (mut seen, mut n_read) = (BTreeSet::from_iter(all.clone()), 0);
        while let Some(digest) = all.get(n_read).cloned() {
            n_read += 1;
            for child in self
                .outline(&digest)
                .map(|outline| outline.children.clone())
                .unwrap_or_default()
            {
                self.count_visits(1)?;
                all.extend(seen.insert(child.clone()).then_some(child));
            }
        }
        Ok(all)
    }

    /// Returns the path of an image's configuration that no listed image has. Such a file remains when the index of one
    /// archive overwrites that of another.
    pub(super) fn unlisted_config(&mut self) -> Result<Option<String>> {
        // A broken image also leaves such files, but it is reported anyway.
        if !self.damage.is_empty() || self.listed.iter().any(|image| image.digest.is_err()) {
            return Ok(None);
        }
        let attachments = self.listed.iter().flat_map(|image| &image.attachments);
        let images = self.listed.iter().flat_map(|image| image.digest.clone());
        let roots = BTreeSet::from_iter(images.chain(attachments.map(|(_, digest)| digest.clone())));
        let mut named = BTreeSet::new();
        for root in roots {
            for digest in self.manifests_of(&Listed::new(None, Ok(root)))? {
                if let Some(outline) = self.outline(&digest) {
                    named.extend(outline.layers.iter().chain(&outline.config).cloned());
                }
                named.insert(digest);
            }
        }
        let mut left_bytes = UNLISTED_BYTES_MAX;
        let mut is_config = |position: usize, path: &str| {
            let section = self.files[position].open(path).ok()??;
            if !section.clone().next(1).ok()?.starts_with(b"{") {
                return None;
            }
            left_bytes = left_bytes.checked_sub(section.size_bytes())?;
            serde_json::from_slice::<Config>(&section.read_all(MANIFEST_SIZE_BYTES_MAX).ok()?).ok()
        };
        let mut unnamed = self.blobs.iter().filter(|((digest, _), _)| !named.contains(digest));
        let found = unnamed.find(|((_, position), path)| is_config(*position, path).is_some());
        Ok(found.map(|(_, path)| path.clone()))
    }

    pub(super) fn count_visits(&mut self, n_visits: usize) -> Result<()> {
        self.n_visits += n_visits;
        if self.n_visits > VISITS_MAX {
            return fail("its images have too many manifests: split it");
        }
        Ok(())
    }
}

impl Outline {
    fn of(manifest: &Manifest) -> Self {
        let mut blobs = manifest.blobs().map(|blob| blob.digest.clone());
        Self {
            children: manifest.children().iter().map(|child| child.digest.clone()).collect(),
            subject: manifest.subject().map(|subject| subject.digest.clone()),
            config: blobs.next(),
            layers: blobs.collect(),
        }
    }
}
