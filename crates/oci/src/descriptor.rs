//! Descriptors: the references from manifests to other content.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::digest::Digest;
use crate::media_type::MediaType;

/// A reference from a manifest to content. Source: image-spec `descriptor.md`.
///
/// As in Go clients, a missing type, length or platform is not an error: such images exist, and clients pull them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Descriptor {
    /// The type of the content; [`MediaType::OCTET_STREAM`] if the descriptor has none.
    #[serde(default = "default_type", deserialize_with = "type_or_default")]
    pub media_type: MediaType,
    /// The digest of the content.
    pub digest: Digest,
    /// The length of the content in bytes; 0 if it is unknown.
    #[serde(default, deserialize_with = "null_as_default")]
    pub size: u64,
    /// The platform of an index entry.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub platform: Option<Platform>,
    /// Other addresses of the content ("foreign" layers). kuik never uses them.
    #[serde(default, deserialize_with = "null_as_default", skip_serializing_if = "Vec::is_empty")]
    pub urls: Vec<String>,
    /// The annotations of the content, as free-form text.
    #[serde(
        default,
        deserialize_with = "null_as_empty_text",
        skip_serializing_if = "BTreeMap::is_empty"
    )]
    pub annotations: BTreeMap<String, String>,
    /// The artifact type of an index entry, if it has one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub artifact_type: Option<String>,
}

/// The platform on which an image runs.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Platform {
    /// The CPU architecture, with Go's names (`amd64`, `arm64`).
    #[serde(default, deserialize_with = "null_as_default")]
    pub architecture: String,
    /// The operating system (`linux`).
    #[serde(default, deserialize_with = "null_as_default")]
    pub os: String,
    /// The variant of the architecture (`v7`).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub variant: Option<String>,
}

impl std::fmt::Display for Platform {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}/{}", self.os, self.architecture)?;
        let variant = self.variant.as_ref().filter(|variant| !variant.is_empty());
        variant.map_or(Ok(()), |variant| write!(f, "/{variant}"))
    }
}

impl Descriptor {
    /// Creates a descriptor with only the required fields, and without the content's length.
    pub(crate) fn new(media_type: MediaType, digest: Digest) -> Self {
        Self {
            media_type,
            digest,
            size: 0,
            platform: None,
            urls: Vec::new(),
            annotations: BTreeMap::new(),
            artifact_type: None,
        }
    }

    /// Returns true if the content may be missing in the registry, as for foreign and non-distributable layers.
    ///
    /// Source: image-spec `layer.md`, "Non-Distributable Layers".
    pub fn may_be_absent(&self) -> bool {
        let kind = self.media_type.as_str();
        !self.urls.is_empty() || kind.contains(".nondistributable.") || kind.contains(".foreign.")
    }
}

fn default_type() -> MediaType {
    let octets = MediaType::OCTET_STREAM.parse();
    octets.expect("the constant is a media type")
}

fn type_or_default<'de, D: serde::Deserializer<'de>>(deserializer: D) -> Result<MediaType, D::Error> {
    let text = Option::<String>::deserialize(deserializer)?;
    let named = text.and_then(|text| text.parse().ok());
    Ok(named.unwrap_or_else(default_type))
}

fn null_as_empty_text<'de, D: serde::Deserializer<'de>>(deserializer: D) -> Result<BTreeMap<String, String>, D::Error> {
    let texts: BTreeMap<String, Option<String>> = null_as_default(deserializer)?;
    let texts = texts.into_iter().map(|(key, text)| (key, text.unwrap_or_default()));
    Ok(texts.collect())
}

/// Deserializes `null` as the default value, since Go writes empty lists and maps as `null`.
pub(crate) fn null_as_default<'de, D, T>(deserializer: D) -> Result<T, D::Error>
where
    D: serde::Deserializer<'de>,
    T: Default + Deserialize<'de>,
{
    Ok(Option::deserialize(deserializer)?.unwrap_or_default())
}
