//! The content to which a manifest refers.

use serde::Deserialize;

use crate::descriptor::{Descriptor, null_as_default};
use crate::media_type::MediaType;

/// The parsed content of a manifest.
#[derive(Clone, Debug, PartialEq, Eq)]
#[expect(
    clippy::large_enum_variant,
    reason = "parsed one at a time and never stored in a collection"
)]
pub enum Manifest {
    /// One image or artifact.
    Image(ImageManifest),
    /// A list of manifests.
    Index(ImageIndex),
    /// One image in Docker's schema 1 format: its layers.
    Schema1(Vec<Descriptor>),
}

/// The parts of an image manifest that a registry looks at. Source: image-spec `manifest.md`.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ImageManifest {
    /// The image configuration.
    pub config: Descriptor,
    /// The layers, bottom first.
    #[serde(default, deserialize_with = "null_as_default")]
    pub layers: Vec<Descriptor>,
    /// The manifest to which this one refers, for example the signed image of a signature.
    #[serde(default)]
    pub subject: Option<Descriptor>,
    /// The type of the artifact, if it is not an image.
    #[serde(default)]
    pub artifact_type: Option<String>,
}

/// The parts of an image index that a registry looks at. Source: image-spec `image-index.md`.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ImageIndex {
    /// The entries, usually manifests; in BuildKit's caches they are layers.
    #[serde(default, deserialize_with = "null_as_default")]
    pub manifests: Vec<Descriptor>,
    /// The manifest to which this index refers.
    #[serde(default)]
    pub subject: Option<Descriptor>,
}

impl Manifest {
    /// Treats index entries that have no media type as manifests, as Docker and podman do.
    pub(super) fn with_typed_entries(mut self) -> Self {
        if let Self::Index(index) = &mut self
            && let Ok(manifest) = MediaType::OCI_MANIFEST.parse::<MediaType>()
        {
            let entries = index.manifests.iter_mut();
            let untyped = entries.filter(|entry| entry.media_type.as_str() == MediaType::OCTET_STREAM);
            untyped.for_each(|entry| entry.media_type.clone_from(&manifest));
        }
        self
    }

    /// Returns the blobs of an image: first the config, then the layers. An index has none.
    pub fn blobs(&self) -> impl Iterator<Item = &Descriptor> {
        let (config, layers) = match self {
            Self::Image(image) => (Some(&image.config), image.layers.as_slice()),
            Self::Index(_) => (None, [].as_slice()),
            Self::Schema1(layers) => (None, layers.as_slice()),
        };
        config.into_iter().chain(layers)
    }

    /// Returns the entries of an index. An image has none.
    pub fn children(&self) -> &[Descriptor] {
        match self {
            Self::Image(_) | Self::Schema1(_) => &[],
            Self::Index(index) => &index.manifests,
        }
    }

    /// Returns the manifest to which this one refers.
    pub fn subject(&self) -> Option<&Descriptor> {
        match self {
            Self::Image(image) => image.subject.as_ref(),
            Self::Index(index) => index.subject.as_ref(),
            Self::Schema1(_) => None,
        }
    }
}
