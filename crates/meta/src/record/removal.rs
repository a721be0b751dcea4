//! When and why images were removed.
//!
//! Key: the big-endian position in a ring, so that each new record replaces the oldest.

use minicbor::{Decode, Encode};
use oci::ImageReference;

use super::Record;
use crate::family::Family;

/// Number of removals that are remembered: about a megabyte, which a report can read in one scan.
const REMOVALS_MAX: u64 = 10_000;

/// An image that a GC run has removed.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Removal {
    /// The image, by tag or by digest.
    #[cbor(n(0), with = "crate::codec::text")]
    pub image: ImageReference,
    /// Why it was removed.
    #[n(1)]
    pub reason: RemovalReason,
    /// When it was removed, in logical milliseconds.
    #[n(2)]
    pub at_ms: u64,
}

/// The only reasons for which the cache removes an image.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
#[cbor(index_only)]
pub enum RemovalReason {
    /// Nobody has used it for the configured time.
    #[n(0)]
    Expired,
    /// Somebody has removed it or its CachedImage.
    #[n(1)]
    Removed,
    /// It was evicted to free space for other images.
    #[n(2)]
    Evicted,
}

impl Removal {
    /// Returns the key of the removal with this number.
    pub(crate) fn key(number: u64) -> [u8; 8] {
        (number % REMOVALS_MAX).to_be_bytes()
    }
}

impl RemovalReason {
    /// Returns its name in logs, metrics and reports.
    pub fn name(self) -> &'static str {
        match self {
            Self::Expired => "expired",
            Self::Removed => "removed",
            Self::Evicted => "evicted",
        }
    }
}

impl Record for Removal {
    const FAMILY: Family = Family::Removals;
}
