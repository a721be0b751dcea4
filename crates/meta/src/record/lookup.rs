//! Lookups: what clients ask about a manifest besides its content, and the last answers of the source registry.
//!
//! Key: the manifest's digest, `\0`, big-endian repository id, then `t` and the tag, or `r` and the artifact type.

use minicbor::{Decode, Encode};
use oci::{Digest, Tag};

use super::{Record, bad_key, text_of_key};
use crate::family::Family;
use crate::id::RepositoryId;
use crate::read::ReadError;

/// A question about a manifest.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Encode, Decode)]
pub enum Lookup {
    /// A tag that is named after the manifest, such as `sha256-<hex>.sig`.
    #[n(0)]
    Tag(#[cbor(n(0), with = "crate::codec::text")] Tag),
    /// The manifest's referrers of this artifact type, or all if it is empty.
    #[n(1)]
    Referrers(#[n(0)] String),
}

/// The last answer to a [`Lookup`]. A tag that exists is cached as an image instead.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum LookupAnswer {
    /// The tag does not exist, or the source registry does not list referrers.
    #[n(0)]
    NotFound,
    /// The list of referrers.
    #[n(1)]
    Referrers {
        /// The image index, as the source registry sent it.
        #[cbor(n(0), with = "minicbor::bytes")]
        index: Vec<u8>,
        /// Whether the source registry has filtered it by artifact type.
        #[n(1)]
        filtered: bool,
    },
}

impl Lookup {
    /// Returns the manifest that `tag` is named after, as cosign and the fallback for referrers name their tags.
    pub fn subject_of(tag: &Tag) -> Option<Digest> {
        let name = tag.as_str().split('.').next()?;
        let (algorithm, encoded) = name.split_once('-')?;
        let digest: Digest = format!("{algorithm}:{encoded}").parse().ok()?;
        digest.verifier().is_ok().then_some(digest)
    }

    /// Returns the key prefix of all lookups about `manifest`.
    pub(crate) fn prefix(manifest: &Digest) -> Vec<u8> {
        [manifest.as_str().as_bytes(), b"\0"].concat()
    }

    /// Returns the key prefix of all lookups about `manifest` in a repository.
    pub(crate) fn prefix_in(manifest: &Digest, repository: RepositoryId) -> Vec<u8> {
        [Self::prefix(manifest).as_slice(), &repository.to_key()].concat()
    }

    pub(crate) fn key(&self, manifest: &Digest, repository: RepositoryId) -> Vec<u8> {
        let (letter, text) = match self {
            Self::Tag(tag) => (b't', tag.as_str()),
            Self::Referrers(artifact_type) => (b'r', artifact_type.as_str()),
        };
        [
            Self::prefix_in(manifest, repository).as_slice(),
            &[letter],
            text.as_bytes(),
        ]
        .concat()
    }

    /// Splits a key into the manifest, the repository and the lookup.
    pub(crate) fn split_key(key: &[u8]) -> Result<(Digest, RepositoryId, Self), ReadError> {
        const FAMILY: Family = Family::Lookups;
        let manifest = Self::manifest_of_key(key)?;
        let rest = key.get(Self::prefix(&manifest).len()..).unwrap_or_default();
        let (id, rest) = rest.split_first_chunk::<8>().ok_or_else(|| bad_key(FAMILY))?;
        let lookup = match rest.split_first() {
            Some((b't', tag)) => Self::Tag(text_of_key(FAMILY, tag)?),
            Some((b'r', artifact_type)) => Self::Referrers(text_of_key(FAMILY, artifact_type)?),
            _ => return Err(bad_key(FAMILY)),
        };
        let repository = RepositoryId::from_key(id).ok_or_else(|| bad_key(FAMILY))?;
        Ok((manifest, repository, lookup))
    }

    pub(crate) fn manifest_of_key(key: &[u8]) -> Result<Digest, ReadError> {
        let digest = key.split(|byte| *byte == 0).next().unwrap_or_default();
        text_of_key(Family::Lookups, digest)
    }
}

impl Record for LookupAnswer {
    const FAMILY: Family = Family::Lookups;
}
