//! Manifests: their exact bytes, and the content to which they refer.

mod content;
#[expect(dead_code, reason = "only parsed, to check which fields a text has")]
mod required;
#[cfg(test)]
mod tests;

use bytes::Bytes;
use serde::Deserialize;
use serde::de::IgnoredAny;

pub use content::{ImageIndex, ImageManifest, Manifest};

use crate::descriptor::Descriptor;
use crate::digest::Digest;
use crate::media_type::MediaType;
use crate::schema_1;
use crate::verifier::{DigestMismatch, UnsupportedAlgorithm};

/// Maximum size of a manifest in bytes. Source: distribution-spec "Pushing Manifests" (at least 4 MiB).
pub const MANIFEST_SIZE_BYTES_MAX: usize = 4 << 20;
/// Maximum number of descriptors in a manifest, which limits the work that a malicious manifest can cause.
const DESCRIPTORS_MAX: usize = 20_000;

/// A manifest with its original bytes. It is never encoded again, since its digest covers the bytes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RawManifest {
    bytes: Bytes,
    media_type: MediaType,
    digest: Digest,
}

/// The reason why a manifest is invalid.
#[derive(Debug, thiserror::Error)]
pub enum ManifestError {
    /// The manifest is larger than [`MANIFEST_SIZE_BYTES_MAX`].
    #[error("manifest of {size_bytes} bytes exceeds the limit of {MANIFEST_SIZE_BYTES_MAX}")]
    TooLarge {
        /// The size of the manifest.
        size_bytes: usize,
    },
    /// The manifest is not JSON in the format of its media type.
    #[error("manifest of type {media_type} is malformed")]
    Malformed {
        /// The media type from the registry.
        media_type: MediaType,
        /// The parse error.
        source: serde_json::Error,
    },
    /// The manifest refers to too much content.
    #[error("manifest has {count} descriptors, the limit is {DESCRIPTORS_MAX}")]
    TooManyDescriptors {
        /// The number of descriptors.
        count: usize,
    },
    /// The bytes do not match the requested digest.
    #[error("manifest digest mismatch")]
    Mismatch(#[source] DigestMismatch),
    /// The algorithm of the requested digest is not supported.
    #[error("manifest cannot be verified")]
    Unverifiable(#[source] UnsupportedAlgorithm),
}

impl RawManifest {
    /// Creates a manifest from bytes with an unknown digest. The digest is the SHA-256 of the bytes or, for a signed
    /// manifest, of the signed payload.
    ///
    /// # Errors
    /// [`ManifestError::TooLarge`].
    pub fn new(bytes: Bytes, media_type: MediaType) -> Result<Self, ManifestError> {
        check_size(&bytes)?;
        let digest = match schema_1::payload(&bytes) {
            Some(payload) => Digest::sha256(&payload),
            None => Digest::sha256(&bytes),
        };
        Ok(Self {
            bytes,
            media_type,
            digest,
        })
    }

    /// Creates a manifest from bytes that were requested by `digest`, after checking that they match. For a signed
    /// manifest the digest covers only the signed payload.
    ///
    /// # Errors
    /// [`ManifestError::TooLarge`], [`ManifestError::Mismatch`], [`ManifestError::Unverifiable`].
    pub fn verified(bytes: Bytes, media_type: MediaType, digest: &Digest) -> Result<Self, ManifestError> {
        check_size(&bytes)?;
        let mut verifier = digest.verifier().map_err(ManifestError::Unverifiable)?;
        let mut payload_verifier = verifier.clone();
        verifier.update(&bytes);
        if let Err(mismatch) = verifier.finish() {
            let payload = schema_1::payload(&bytes).ok_or(ManifestError::Mismatch(mismatch))?;
            payload_verifier.update(&payload);
            payload_verifier.finish().map_err(ManifestError::Mismatch)?;
        }
        Ok(Self {
            bytes,
            media_type,
            digest: digest.clone(),
        })
    }

    /// Returns the exact bytes.
    pub fn bytes(&self) -> &Bytes {
        &self.bytes
    }

    /// Returns the media type from the registry.
    pub fn media_type(&self) -> &MediaType {
        &self.media_type
    }

    /// Returns the digest, which the bytes match.
    pub fn digest(&self) -> &Digest {
        &self.digest
    }

    /// Returns the descriptor with which an index lists this manifest.
    pub fn descriptor(&self) -> Descriptor {
        Descriptor {
            size: self.bytes.len() as u64,
            ..Descriptor::new(self.media_type.clone(), self.digest.clone())
        }
    }

    /// Returns the signed payload, if the digest covers only the payload and not all bytes.
    pub fn signed_payload(&self) -> Option<Bytes> {
        let payload = schema_1::payload(&self.bytes)?;
        let mut verifier = self.digest.verifier().ok()?;
        verifier.update(&payload);
        verifier.finish().is_ok().then(|| payload.into())
    }

    /// Returns true if the bytes are one JSON object, like manifests of all formats, even unknown ones.
    pub fn is_json_object(&self) -> bool {
        let starts_object = self.bytes.trim_ascii_start().starts_with(b"{");
        starts_object && serde_json::from_slice::<IgnoredAny>(&self.bytes).is_ok()
    }

    /// Parses the manifest's references. The manifest may lack fields that the specification requires, and may have
    /// Docker's schema 1 format.
    ///
    /// The media type decides the format. For an unknown type, the presence of a `manifests` field decides, so that
    /// artifacts of any type work.
    ///
    /// # Errors
    /// [`ManifestError::Malformed`] and [`ManifestError::TooManyDescriptors`].
    pub fn parse(&self) -> Result<Manifest, ManifestError> {
        let strict = self.parse_strictly();
        if !matches!(strict, Err(ManifestError::Malformed { .. })) {
            return strict;
        }
        match self.schema_1_layers() {
            Some(layers) => checked_count(Manifest::Schema1(layers)),
            None => self.read().map(Manifest::with_typed_entries),
        }
    }

    /// Parses like `parse`, but accepts only manifests in a current format that have every required field.
    ///
    /// Every Raft member's state machine parses stored manifests with this function, including members that run an
    /// older release. So the function's results must never change.
    ///
    /// # Errors
    /// The same errors as [`RawManifest::parse`].
    pub fn parse_strictly(&self) -> Result<Manifest, ManifestError> {
        let required_fields = if self.is_index() {
            serde_json::from_slice::<required::Index>(&self.bytes).map(drop)
        } else {
            serde_json::from_slice::<required::Image>(&self.bytes).map(drop)
        };
        required_fields.map_err(|source| self.malformed(source))?;
        self.read()
    }

    fn read(&self) -> Result<Manifest, ManifestError> {
        let manifest = if self.is_index() {
            serde_json::from_slice(&self.bytes).map(Manifest::Index)
        } else {
            serde_json::from_slice(&self.bytes).map(Manifest::Image)
        };
        checked_count(manifest.map_err(|source| self.malformed(source))?)
    }

    fn malformed(&self, source: serde_json::Error) -> ManifestError {
        ManifestError::Malformed {
            media_type: self.media_type.clone(),
            source,
        }
    }

    fn schema_1_layers(&self) -> Option<Vec<Descriptor>> {
        (!self.media_type.is_manifest())
            .then(|| schema_1::layers(&self.bytes))
            .flatten()
    }

    fn is_index(&self) -> bool {
        self.media_type.is_index() || (!self.media_type.is_manifest() && self.lists_manifests())
    }

    fn lists_manifests(&self) -> bool {
        #[derive(Deserialize)]
        struct Probe {
            manifests: Option<IgnoredAny>,
        }
        serde_json::from_slice::<Probe>(&self.bytes).is_ok_and(|probe| probe.manifests.is_some())
    }
}

fn checked_count(manifest: Manifest) -> Result<Manifest, ManifestError> {
    let count = manifest.blobs().count() + manifest.children().len();
    if count > DESCRIPTORS_MAX {
        return Err(ManifestError::TooManyDescriptors { count });
    }
    Ok(manifest)
}

fn check_size(bytes: &Bytes) -> Result<(), ManifestError> {
    if bytes.len() > MANIFEST_SIZE_BYTES_MAX {
        return Err(ManifestError::TooLarge {
            size_bytes: bytes.len(),
        });
    }
    Ok(())
}
