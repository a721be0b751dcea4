//! An image whose manifests are known, and the choice of its platforms.

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;

use oci::{Digest, ImageReference, Platform, RawManifest};

#[derive(Clone, Debug)]
pub struct Image {
    /// The name, with either a tag or a digest.
    pub name: ImageReference,
    /// The root first, and each index before its children.
    pub(crate) manifests: Vec<RawManifest>,
    /// The size of each blob; 0 if its manifest does not state it.
    pub(crate) blobs: BTreeMap<Digest, u64>,
    /// The chosen children of an index, without attestations.
    pub platforms: Vec<(Platform, Digest)>,
    /// Signatures and other referrers, each after its subject.
    pub attachments: Vec<Image>,
    /// A message for each part that was left out because the source has lost it or cannot read it.
    pub losses: Vec<String>,
}

/// A platform as a user writes it: `linux/arm64`, `linux/arm/v7`, or only `amd64`.
#[derive(Clone, Debug)]
pub struct PlatformChoice(Platform);

impl Image {
    pub fn digest(&self) -> &Digest {
        self.manifests[0].digest()
    }

    pub fn size_bytes(&self) -> u64 {
        self.blobs.values().copied().fold(0, u64::saturating_add)
    }

    pub(crate) fn with_attachments(&self) -> impl Iterator<Item = &Self> {
        std::iter::once(self).chain(&self.attachments)
    }
}

impl PlatformChoice {
    /// Whether `platform` is the chosen one. Variants are compared only if both have one.
    pub(crate) fn matches(&self, platform: &Platform) -> bool {
        let variants = self.0.variant.as_ref().zip(platform.variant.as_ref());
        self.0.os == platform.os
            && self.0.architecture == platform.architecture
            && variants.is_none_or(|(one, other)| one == other)
    }
}

impl FromStr for PlatformChoice {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let text = text
            .trim()
            .to_lowercase()
            .replace("x86_64", "amd64")
            .replace("aarch64", "arm64");
        let (os, architecture, variant) = match text.split('/').collect::<Vec<_>>()[..] {
            [architecture] => ("linux", architecture, None),
            [os, architecture] => (os, architecture, None),
            [os, architecture, variant] => (os, architecture, Some(variant)),
            _ => return Err("write a platform such as linux/amd64 or linux/arm/v7"),
        };
        Ok(Self(Platform {
            os: os.to_owned(),
            architecture: architecture.to_owned(),
            variant: variant.map(str::to_owned),
        }))
    }
}

impl fmt::Display for PlatformChoice {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}
