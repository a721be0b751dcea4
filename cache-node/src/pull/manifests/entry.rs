//! Reads a manifest from the replicated state.

use bytes::Bytes;
use meta::{Read, ReadError, view};
use oci::{Digest, MediaType, Repository};

/// A manifest in the replicated state.
pub(crate) struct ManifestEntry {
    pub(super) media_type: MediaType,
    pub(super) content: EntryContent,
    /// Whether its image is incomplete, as after a restore, or the repository has no proof for the manifest.
    pub(super) needs_completion: bool,
}

pub(super) enum EntryContent {
    /// The state itself has the bytes.
    Inline(Bytes),
    /// The blob with the manifest's digest has the bytes.
    Blob,
}

impl ManifestEntry {
    /// Returns the entry of a manifest that `repository` may serve.
    pub(crate) fn read(state: &impl Read, repository: &Repository, digest: &Digest) -> Result<Option<Self>, ReadError> {
        let links = view::Links::of(state, repository)?;
        let Some(record) = links.manifest(digest)? else {
            return Ok(None);
        };
        let inline = if record.inline {
            view::manifest_bytes(state, digest)?
        } else {
            None
        };
        let content = match inline {
            Some(bytes) => EntryContent::Inline(bytes.into()),
            None => EntryContent::Blob,
        };
        let needs_completion = !record.is_complete() || !links.is_proven(digest)?;
        let media_type = record.media_type;
        Ok(Some(Self {
            media_type,
            content,
            needs_completion,
        }))
    }
}
