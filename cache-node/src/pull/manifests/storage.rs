//! Where the bytes of a manifest are stored: in the state, or in blobs.
//!
//! A small manifest is stored in the state, which parses its references from the bytes. A large manifest is stored as a
//! blob of the same digest, and its entry lists its references. So is a manifest that omits fields that the
//! specification requires: nodes of older releases refuse to parse it, and every node must interpret an entry in the
//! same way.
//!
//! The digest of a signed manifest covers only its payload, so the blob of that digest holds the payload. The complete
//! manifest is a second blob, listed first in the entry's references. Nodes of the first release serve the payload as
//! the manifest, and clients refuse it. Signed manifests are therefore not stored as long as such a node can be in the
//! cluster or return to it.

use bytes::Bytes;
use meta::{
    BlobReference, FeatureLevel, MANIFEST_INLINE_BYTES_MAX, ManifestContent, ManifestRecord, ManifestReferences,
    references_max,
};
use oci::{Digest, ManifestError, MediaType, RawManifest};

/// Signed manifests are stored only above this feature level. Nodes of the first release misread them up to level 3. No
/// client has pulled a stored signed manifest yet, so storing them is deferred to a later level.
const SIGNED_STREAMED_UNTIL: FeatureLevel = FeatureLevel::VERSIONS;

/// A manifest, split into what the state stores and what is stored in blobs.
pub(crate) struct StoredParts {
    pub(crate) content: ManifestContent,
    /// The blobs that must be on disk first.
    pub(crate) blobs: Vec<(Digest, Bytes)>,
}

/// Why a manifest is served to the client but not cached.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum NotStored {
    #[error("manifests of type {0} are served but not cached")]
    Format(MediaType),
    #[error("its manifest has {count} entries, and those with more than {max} are served but not cached")]
    TooManyEntries { count: usize, max: usize },
}

impl StoredParts {
    /// Splits `raw` for a cluster of this `level`.
    ///
    /// # Errors
    /// [`NotStored`] if nobody could tell whether its image is complete, or if not every node could read it.
    pub(super) fn split(raw: &RawManifest, level: FeatureLevel) -> Result<Self, NotStored> {
        let (digest, bytes) = (raw.digest().clone(), raw.bytes().clone());
        let (payload, max) = (raw.signed_payload(), references_max(level));
        let mut references = match raw.parse() {
            Ok(manifest) if payload.is_none() || level > SIGNED_STREAMED_UNTIL => ManifestReferences::of(&manifest),
            Err(ManifestError::TooManyDescriptors { count }) => return Err(NotStored::TooManyEntries { count, max }),
            Ok(_) | Err(_) => return Err(NotStored::Format(raw.media_type().clone())),
        };
        let count = references.count() + usize::from(payload.is_some());
        if count > max {
            return Err(NotStored::TooManyEntries { count, max });
        }
        if bytes.len() <= MANIFEST_INLINE_BYTES_MAX && payload.is_none() && raw.parse_strictly().is_ok() {
            return Ok(Self {
                content: ManifestContent::Inline { bytes: bytes.to_vec() },
                blobs: Vec::new(),
            });
        }
        let blobs = match payload {
            Some(payload) => {
                let complete = BlobReference {
                    digest: Digest::sha256(&bytes),
                    size: bytes.len() as u64,
                    required: true,
                };
                references.blobs.insert(0, complete.clone());
                vec![(digest, payload), (complete.digest, bytes)]
            }
            None => vec![(digest, bytes)],
        };
        let size = blobs[0].1.len() as u64;
        Ok(Self {
            content: ManifestContent::Blob { size, references },
            blobs,
        })
    }
}

/// Returns the blob that has the complete manifest, for a manifest that is not in the state.
pub(super) fn content_blob(digest: &Digest, record: &ManifestRecord) -> Digest {
    let is_signed = record.media_type.as_str() == MediaType::DOCKER_SIGNED;
    // Layers of a signed manifest have no size, so a first blob with a size is the complete manifest.
    let first = record.references.blobs.first();
    let complete = first.filter(|blob| is_signed && blob.size > 0);
    complete.map_or(digest, |complete| &complete.digest).clone()
}

#[cfg(test)]
mod tests {
    use testkit::image;

    use super::*;

    #[test]
    fn a_signed_manifest_is_stored_only_if_all_nodes_can_read_it() {
        let image = image("team/old").random_layer(1000, 1).build().signed_schema_1();
        let bytes = image.manifests()[image.root()].bytes().clone();
        let raw = &RawManifest::new(bytes, MediaType::DOCKER_SIGNED.parse().unwrap()).unwrap();
        assert!(StoredParts::split(raw, SIGNED_STREAMED_UNTIL).is_err());
        let later = FeatureLevel::new(SIGNED_STREAMED_UNTIL.get() + 1);
        let parts = StoredParts::split(raw, later).unwrap();
        let digests: Vec<_> = parts.blobs.iter().map(|(digest, _)| digest.clone()).collect();
        assert_eq!(digests, [image.root().clone(), Digest::sha256(raw.bytes())]);
    }
}
