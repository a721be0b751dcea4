//! Reads a manifest from the replicated state.

use bytes::Bytes;
use meta::{Read, ReadError, view};
use oci::{Digest, MediaType, Repository};

/// A manifest in the replicated state.
pub(crate) struct ManifestEntry {
    pub(super) media_type: MediaType,
    pub(super) content: EntryContent,
    /// `false` if the repository may serve it only because another repository is public.
    pub(super) is_proven: bool,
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
        let media_type = record.media_type;
        let is_proven = links.is_proven(digest)?;
        Ok(Some(Self {
            media_type,
            content,
            is_proven,
        }))
    }
}
