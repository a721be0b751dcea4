//! The images of a scenario, and the ways in which clients pull them.

use std::fmt;

use serde::{Deserialize, Serialize};

/// The host of the source registry in image names.
pub(super) const SOURCE_HOST: &str = "registry.test";
/// The tag of every image.
pub(super) const TAG: &str = "1";

/// An image, in a repository of its own.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Image {
    pub shape: Shape,
    pub number: u32,
}

/// The kind of an image.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Shape {
    /// One small layer.
    Small,
    /// One layer of which about nine fit in the smallest quota.
    Large,
    /// An index of two platforms. Only these tags move.
    Index,
    /// An artifact with more than a thousand tiny layers.
    ManyLayers,
    /// Layers that fit in the smallest quota one by one, but not together.
    Oversized,
}

/// Something that a client pulls, and expects to get again while the source is down.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Item {
    pub image: Image,
    pub part: Part,
}

/// The part of an image that a client pulls. All but the tags refer to the image's first version.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Part {
    /// The tag, for amd64.
    Tag,
    /// The tag, for arm64.
    ArmTag,
    /// The manifest for amd64, by its digest.
    Digest,
    /// The same manifest by its digest, from another repository.
    Copy,
    /// The tag `sha256-DIGEST.sig`.
    Signature,
    /// The layer, without its manifest.
    Layer,
}

impl Image {
    pub(super) fn repository(self) -> String {
        let shape = match self.shape {
            Shape::Small => "small",
            Shape::Large => "large",
            Shape::Index => "index",
            Shape::ManyLayers => "files",
            Shape::Oversized => "oversized",
        };
        format!("{shape}-{}", self.number)
    }

    /// Returns its name for the commands of `kuik`.
    pub(super) fn reference(self) -> String {
        format!("{SOURCE_HOST}/{}:{TAG}", self.repository())
    }

    pub(super) fn item(self, part: Part) -> Item {
        Item { image: self, part }
    }
}

impl Item {
    /// Whether it is pinned and removed with the name of its image.
    pub(super) fn follows_tag(self) -> bool {
        matches!(self.part, Part::Tag | Part::ArmTag | Part::Signature)
    }
}

impl fmt::Display for Image {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.repository())
    }
}

impl fmt::Display for Item {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let image = self.image;
        match self.part {
            Part::Tag => write!(f, "{image}"),
            Part::ArmTag => write!(f, "{image} for arm64"),
            Part::Digest => write!(f, "{image} by digest"),
            Part::Copy => write!(f, "a copy of {image} by digest"),
            Part::Signature => write!(f, "the signature of {image}"),
            Part::Layer => write!(f, "the layer of {image}"),
        }
    }
}

/// Joins names with commas.
pub(super) fn list(names: &[impl ToString]) -> String {
    names.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ")
}
