//! Commands about images to download in advance and keep.

use minicbor::{Decode, Encode};
use oci::ImageReference;

use crate::record::Platform;

/// Maximum number of images that one command names. Bounds the records that one entry changes.
pub const DESIRED_AT_ONCE_MAX: usize = 1000;
/// Maximum number of desired images in total. A cluster runs a few thousand different images.
pub const DESIRED_MAX: u64 = 100_000;
/// Maximum number of platforms that images are downloaded for.
pub const PLATFORMS_MAX: usize = 32;

/// Adds and drops desired images, or replaces the full list in parts: `begin` with the first, `end` with the last.
///
/// At the end, images that no part named are dropped, a bounded number per entry. While the outcome says `pending`,
/// propose an end again. References name either a tag or a digest.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct ChangeDesired {
    /// Images to add, each with whether it is retained.
    #[n(0)]
    pub put: Vec<DesiredImage>,
    /// Images that are not desired any more.
    #[cbor(n(1), with = "crate::codec::text")]
    pub drop: Vec<ImageReference>,
    /// Whether a full list begins.
    #[n(2)]
    pub begin: bool,
    /// Whether the full list ends.
    #[n(3)]
    pub end: bool,
    /// Platforms that every image is downloaded for; an empty list changes nothing.
    #[n(4)]
    pub platforms: Vec<Platform>,
    /// Whether the images in `drop` stay cached like any other image. Otherwise they count as removed.
    #[cbor(n(5), skip_if = "is_false")]
    pub keep_dropped: bool,
}

fn is_false(value: &bool) -> bool {
    !value
}

/// An image to download and keep.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct DesiredImage {
    /// The image, by tag or by digest.
    #[cbor(n(0), with = "crate::codec::text")]
    pub reference: ImageReference,
    /// Never evict it, whether it is used or not.
    #[n(1)]
    pub retain: bool,
}

/// Records the progress of a desired image. Does nothing if the image is not desired any more.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct NoteDesired {
    /// The image, by tag or by digest.
    #[cbor(n(0), with = "crate::codec::text")]
    pub reference: ImageReference,
    /// Whether the image is complete.
    #[n(1)]
    pub complete: bool,
    /// Why it cannot be downloaded now.
    #[n(2)]
    pub error: Option<String>,
}
