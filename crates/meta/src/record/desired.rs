//! Images to download in advance and keep, and the settings for all of them.
//!
//! Keys: `desired` the reference, `host/name:tag` or `host/name@digest`; `wanted` empty, since there is only one
//! record.

use minicbor::{Decode, Encode};
use oci::ImageReference;

use super::{Platform, Record};
use crate::family::Family;

/// An image to download and keep.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct DesiredRecord {
    /// Never evict it, whether it is used or not.
    #[n(0)]
    pub retain: bool,
    /// Since when it is desired, in logical milliseconds.
    #[n(1)]
    pub since_ms: u64,
    /// Number of the last full list that named it.
    #[n(2)]
    pub list: u64,
    /// When it became complete, in logical milliseconds.
    #[n(3)]
    pub completed_at_ms: Option<u64>,
    /// Why the last download failed.
    #[n(4)]
    pub error: Option<String>,
    /// Whether its pin came from another state. The controllers know nothing of that pin, so their lists do not remove
    /// it.
    #[cbor(n(5), skip_if = "super::is_false", default)]
    pub is_inherited: bool,
}

/// The settings for all desired images.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct WantedRecord {
    /// Platforms that every image is downloaded for.
    #[n(0)]
    pub platforms: Vec<Platform>,
    /// Number of full lists that were begun.
    #[n(1)]
    pub list: u64,
    /// Whether the last full list has not ended yet.
    #[n(2)]
    pub listing: bool,
    /// Number of desired images.
    #[n(3)]
    pub n_desired: u64,
}

impl DesiredRecord {
    pub(crate) fn key(reference: &ImageReference) -> Vec<u8> {
        reference.to_string().into_bytes()
    }
}

impl WantedRecord {
    pub(crate) const KEY: &[u8] = b"";
}

impl Record for DesiredRecord {
    const FAMILY: Family = Family::Desired;
}

impl Record for WantedRecord {
    const FAMILY: Family = Family::Wanted;
}
