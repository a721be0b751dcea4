//! Commands about which images are needed, and about removing the other images.

use minicbor::{Decode, Encode};
use oci::{Digest, ImageReference};

use crate::record::{OnlyCopyReason, RemovalReason, Usage};

/// Maximum number of images that one command names.
pub const USAGE_AT_ONCE_MAX: usize = 200;

/// Records which images are used, and which images somebody has removed. References name either a tag or a digest.
///
/// A removed image is still served. A later [`CollectGarbage`] deletes it, unless it is used again first. Images that
/// are not stored are ignored.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct NoteUsage {
    /// Images that were pulled. Propose each at most once per coarse interval, not for every pull.
    #[cbor(n(0), with = "crate::codec::text")]
    pub used: Vec<ImageReference>,
    /// Images that need not be kept any more. Desired images are kept regardless.
    #[cbor(n(1), with = "crate::codec::text")]
    pub released: Vec<ImageReference>,
}

/// Records whether the cache has the only copy of an image. An image that is not stored is ignored.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct NoteOnlyCopy {
    /// The image, by tag or by digest.
    #[cbor(n(0), with = "crate::codec::text")]
    pub image: ImageReference,
    /// `None` if the source registry provides the image.
    #[n(1)]
    pub reason: Option<OnlyCopyReason>,
}

/// Stops keeping earlier versions of tags. The next [`CollectGarbage`] deletes what only these versions needed.
///
/// A digest that its tag serves again is not affected, and neither is a digest that is pinned or frozen.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct ReleaseVersions {
    /// The versions to release.
    #[n(0)]
    pub versions: Vec<EarlierVersion>,
}

/// A digest that a tag served before.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct EarlierVersion {
    /// The image, by tag.
    #[cbor(n(0), with = "crate::codec::text")]
    pub tag: ImageReference,
    /// The digest of the version.
    #[cbor(n(1), with = "crate::codec::text")]
    pub digest: Digest,
}

/// Removes unused images, and then what only they needed, a bounded number of records per entry.
///
/// The leader proposes it every minute, even without images: each GC run advances the
/// [`CollectionRecord`](crate::CollectionRecord) and does a little maintenance. While the outcome says `pending`, there
/// is more to do.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct CollectGarbage {
    /// Seconds since the last GC run during which the cluster had a leader.
    #[n(0)]
    pub elapsed_s: u64,
    /// Images to remove.
    #[n(1)]
    pub images: Vec<UnusedImage>,
    /// Raises [`CollectionRecord::delayed_through_s`](crate::CollectionRecord::delayed_through_s).
    #[n(2)]
    pub delayed_through_s: Option<u64>,
}

/// An image to remove, if it was not used since, and is not desired.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct UnusedImage {
    /// The image, by tag or by digest.
    #[cbor(n(0), with = "crate::codec::text")]
    pub reference: ImageReference,
    /// Its usage when it was found to be unused.
    #[n(1)]
    pub usage: Usage,
    /// Why it is removed; `None` below [`FeatureLevel::KEEPING`](crate::FeatureLevel::KEEPING).
    #[n(2)]
    pub reason: Option<RemovalReason>,
}

impl CollectGarbage {
    /// Whether it has a field that came with [`FeatureLevel::KEEPING`](crate::FeatureLevel::KEEPING).
    pub(super) fn needs_keeping(&self) -> bool {
        self.delayed_through_s.is_some()
            || self
                .images
                .iter()
                .any(|image| image.usage.by_digest || image.reason.is_some())
    }
}
