//! Where the bytes of a manifest are stored: in the state, or in a blob.
//!
//! A small manifest is stored in the state, which parses its references from the bytes. A large manifest is stored as a
//! blob of the same digest, and its entry lists its references. A manifest that omits fields that the specification
//! requires is stored as a blob too, because nodes of older releases refuse to parse it, and every node must interpret
//! an entry in the same way.
//!
//! A signed manifest in Docker's first format is not stored, because its digest covers only a part of its bytes.

use bytes::Bytes;
use meta::{FeatureLevel, MANIFEST_INLINE_BYTES_MAX, ManifestContent, ManifestReferences, references_max};
use oci::{ManifestError, MediaType, RawManifest};

/// A manifest, split into what the state stores and what is stored in a blob.
pub(crate) struct StoredParts {
    pub(crate) content: ManifestContent,
    /// The blob with the manifest's digest, which must be on disk first. `None` if the state has the bytes.
    pub(crate) blob: Option<Bytes>,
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
        let (bytes, max) = (raw.bytes(), references_max(level));
        let references = match raw.parse() {
            Ok(manifest) if raw.signed_payload().is_none() => ManifestReferences::of(&manifest),
            Err(ManifestError::TooManyDescriptors { count }) => return Err(NotStored::TooManyEntries { count, max }),
            Ok(_) | Err(_) => return Err(NotStored::Format(raw.media_type().clone())),
        };
        let count = references.count();
        if count > max {
            return Err(NotStored::TooManyEntries { count, max });
        }
        if bytes.len() <= MANIFEST_INLINE_BYTES_MAX && raw.parse_strictly().is_ok() {
            return Ok(Self {
                content: ManifestContent::Inline { bytes: bytes.to_vec() },
                blob: None,
            });
        }
        let size = bytes.len() as u64;
        Ok(Self {
            content: ManifestContent::Blob { size, references },
            blob: Some(bytes.clone()),
        })
    }
}

#[cfg(test)]
mod tests {
    use testkit::image;

    use super::*;

    #[test]
    fn signed_manifest_is_stored_at_no_feature_level() {
        let image = image("team/old").random_layer(1000, 1).build().signed_schema_1();
        let bytes = image.manifests()[image.root()].bytes().clone();
        let raw = &RawManifest::new(bytes, MediaType::DOCKER_SIGNED.parse().unwrap()).unwrap();
        for level in 1..=FeatureLevel::SUPPORTED.get() + 1 {
            let refusal = StoredParts::split(raw, FeatureLevel::new(level)).err();
            assert_eq!(refusal, Some(NotStored::Format(raw.media_type().clone())));
        }
    }
}
