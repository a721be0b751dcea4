//! Converts manifests to and from their messages.

use oci::RawManifest;

use crate::v1::ManifestBytes;

impl From<&RawManifest> for ManifestBytes {
    fn from(raw: &RawManifest) -> Self {
        Self {
            digest: raw.digest().to_string(),
            media_type: raw.media_type().to_string(),
            content: raw.bytes().clone(),
        }
    }
}

impl TryFrom<ManifestBytes> for RawManifest {
    type Error = Box<dyn std::error::Error + Send + Sync>;

    fn try_from(message: ManifestBytes) -> Result<Self, Self::Error> {
        Ok(Self::verified(
            message.content,
            message.media_type.parse()?,
            &message.digest.parse()?,
        )?)
    }
}
