//! The reasons to keep manifests, and when images were last used.
//!
//! Keys: `manifest_uses` the manifest, `\0`, big-endian repository id, then the tag, or nothing for an image that was
//! pulled by this digest; `unneeded` `b` (blob) or `m` (manifest), then the digest.

use minicbor::{Decode, Encode};
use oci::{Digest, Tag};

use super::{Record, bad_key, text_of_key};
use crate::family::Family;
use crate::id::RepositoryId;
use crate::read::ReadError;

/// When an image was last used. Times are seconds of the cluster's uptime, see [`CollectionRecord`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct Usage {
    /// When it was last pulled or desired.
    #[n(0)]
    pub used_at_s: u64,
    /// Since when it need not be kept, because somebody removed it; `None` if nobody did, or if it was used since.
    #[n(1)]
    pub released_at_s: Option<u64>,
    /// Whether somebody asked for the image by its digest, so that a tag or an index with the same manifest does not
    /// replace it. Never set below [`FeatureLevel::KEEPING`](crate::FeatureLevel::KEEPING).
    #[cbor(n(2), skip_if = "super::is_false")]
    pub by_digest: bool,
}

/// The progress of garbage collection.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct CollectionRecord {
    /// Number of GC runs that could remove something. A replica may only be recorded with the number that was current
    /// when the replica was last seen on its disk, because a node deletes a replica only after a later GC run.
    #[n(0)]
    pub number: u64,
    /// Seconds during which the cluster had a leader. Wrong clocks do not change it, and while the cluster is off, no
    /// image gets older.
    #[n(1)]
    pub uptime_s: u64,
    /// The position of the scan that each GC run continues.
    #[n(2)]
    pub walk: Walk,
    /// Logical time of the last GC run, in milliseconds.
    #[n(3)]
    pub at_ms: u64,
    /// Number of images that somebody has removed, counted from [`FeatureLevel::KEEPING`](crate::FeatureLevel::KEEPING) on.
    #[n(4)]
    pub n_released: Option<u64>,
    /// Images that were removed up to this uptime were promised a longer grace period.
    #[n(5)]
    pub delayed_through_s: Option<u64>,
    /// Number of [`Removal`](crate::Removal)s that were ever recorded.
    #[n(6)]
    pub n_removals: Option<u64>,
}

/// A position in the continuous scan of the records that GC runs clean up.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct Walk {
    /// The family under way.
    #[n(0)]
    pub step: WalkStep,
    /// The last key that was read.
    #[cbor(n(1), with = "minicbor::bytes")]
    pub after: Vec<u8>,
}

/// The steps of the scan. The first three run once: they record why each manifest and blob is kept, for a state that an
/// older version has written.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
#[cbor(index_only)]
pub enum WalkStep {
    /// Notes the manifests that tags keep.
    #[default]
    #[n(0)]
    Tags,
    /// Notes the manifests that nothing else keeps as images of their digests.
    #[n(1)]
    Digests,
    /// Finds blobs that no manifest names.
    #[n(2)]
    Blobs,
    /// Removes links to digests that are not known any more. The first step that is repeated.
    #[n(3)]
    Links,
    /// Removes referrers that are not stored any more.
    #[n(4)]
    Referrers,
}

impl CollectionRecord {
    pub(crate) const KEY: &[u8] = b"";

    /// Returns the uptime at this logical time. A leader with a wrong clock is off by two minutes at most.
    pub fn uptime_at(&self, now_ms: u64) -> u64 {
        const SINCE_LAST_MAX_S: u64 = 120;
        let since_last_s = now_ms.saturating_sub(self.at_ms) / 1000;
        self.uptime_s + since_last_s.min(SINCE_LAST_MAX_S)
    }

    /// Whether the state knows what each manifest is kept for. Nothing is removed until it does.
    pub fn is_indexed(&self) -> bool {
        self.walk.step >= WalkStep::Links
    }
}

impl Record for CollectionRecord {
    const FAMILY: Family = Family::Collection;
}

/// The value of a manifest that is kept because it was pulled by digest.
impl Record for Usage {
    const FAMILY: Family = Family::ManifestUses;
}

/// A key of [`Family::ManifestUses`].
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ManifestUse {
    pub(crate) manifest: Digest,
    pub(crate) repository: RepositoryId,
    /// `None` for the image that was pulled by this digest.
    pub(crate) tag: Option<Tag>,
}

impl ManifestUse {
    /// Returns the key prefix of all uses of `manifest`.
    pub(crate) fn prefix(manifest: &Digest) -> Vec<u8> {
        [manifest.as_str().as_bytes(), b"\0"].concat()
    }

    /// Returns the key prefix of all uses of `manifest` in a repository.
    pub(crate) fn prefix_in(manifest: &Digest, repository: RepositoryId) -> Vec<u8> {
        [Self::prefix(manifest).as_slice(), &repository.to_key()].concat()
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        let tag = self.tag.as_ref().map_or("", Tag::as_str);
        [
            Self::prefix_in(&self.manifest, self.repository).as_slice(),
            tag.as_bytes(),
        ]
        .concat()
    }

    pub(crate) fn decode(key: &[u8]) -> Result<Self, ReadError> {
        const FAMILY: Family = Family::ManifestUses;
        let end = key.iter().position(|byte| *byte == 0).ok_or_else(|| bad_key(FAMILY))?;
        let (id, tag) = key[end + 1..].split_first_chunk::<8>().ok_or_else(|| bad_key(FAMILY))?;
        Ok(Self {
            manifest: text_of_key(FAMILY, &key[..end])?,
            repository: RepositoryId::from_key(id).ok_or_else(|| bad_key(FAMILY))?,
            tag: match tag {
                b"" => None,
                tag => Some(text_of_key(FAMILY, tag)?),
            },
        })
    }
}

/// A key of [`Family::Unneeded`]: a manifest or blob that may no longer be needed.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Unneeded {
    Blob(Digest),
    Manifest(Digest),
}

impl Unneeded {
    pub(crate) fn encode(&self) -> Vec<u8> {
        let (letter, digest) = match self {
            Self::Blob(digest) => (b'b', digest),
            Self::Manifest(digest) => (b'm', digest),
        };
        [&[letter], digest.as_str().as_bytes()].concat()
    }

    pub(crate) fn decode(key: &[u8]) -> Result<Self, ReadError> {
        const FAMILY: Family = Family::Unneeded;
        match key.split_first() {
            Some((b'b', digest)) => Ok(Self::Blob(text_of_key(FAMILY, digest)?)),
            Some((b'm', digest)) => Ok(Self::Manifest(text_of_key(FAMILY, digest)?)),
            _ => Err(bad_key(FAMILY)),
        }
    }
}

/// Number of the first GC run that may remove something unneeded: the value under a key of [`Unneeded`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
#[cbor(transparent)]
pub(crate) struct RemovableFrom(#[n(0)] pub(crate) u64);

impl Record for RemovableFrom {
    const FAMILY: Family = Family::Unneeded;
}
