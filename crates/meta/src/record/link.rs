//! Links: which repository has which digest. Public digests: which of these repositories everybody can read. Referrers:
//! which manifests are about which other manifest.
//!
//! Keys: `links` big-endian repository id, then the digest; `public_digests` the digest; `referrers` big-endian repository
//! id, the subject, `\0`, the manifest. The values of `referrers` are empty.

use minicbor::{Decode, Encode};
use oci::Digest;

use super::{Record, bad_key, text_of_key};
use crate::family::Family;
use crate::id::RepositoryId;
use crate::read::ReadError;

/// How it is known that a repository has a digest.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LinkKind {
    /// Its source registry says so, in a manifest or in the response to a `HEAD` request.
    Claimed,
    /// Its source registry has delivered the bytes, or claimed them while they were public. All links from before
    /// [`FeatureLevel::PROOFS`](crate::FeatureLevel::PROOFS) count as proofs.
    Proven,
}

/// A repository through which everybody could read a digest when this was recorded.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
#[cbor(transparent)]
pub(crate) struct PublicIn(#[n(0)] pub(crate) RepositoryId);

impl LinkKind {
    pub(crate) fn to_value(self) -> Vec<u8> {
        match self {
            Self::Claimed => vec![0],
            Self::Proven => Vec::new(),
        }
    }

    pub(crate) fn from_value(value: &[u8]) -> Self {
        if value.is_empty() { Self::Proven } else { Self::Claimed }
    }
}

impl PublicIn {
    pub(crate) fn key(digest: &Digest) -> &[u8] {
        digest.as_str().as_bytes()
    }
}

impl Record for PublicIn {
    const FAMILY: Family = Family::PublicDigests;
}

pub(crate) fn link_key(repository: RepositoryId, digest: &Digest) -> Vec<u8> {
    [repository.to_key().as_slice(), digest.as_str().as_bytes()].concat()
}

pub(crate) fn split_link_key(key: &[u8]) -> Result<(RepositoryId, Digest), ReadError> {
    let (id, digest) = split_repository(Family::Links, key)?;
    Ok((id, text_of_key(Family::Links, digest)?))
}

pub(crate) fn referrer_key(repository: RepositoryId, subject: &Digest, manifest: &Digest) -> Vec<u8> {
    let mut key = referrer_prefix(repository, subject);
    key.extend_from_slice(manifest.as_str().as_bytes());
    key
}

pub(crate) fn referrer_prefix(repository: RepositoryId, subject: &Digest) -> Vec<u8> {
    [repository.to_key().as_slice(), subject.as_str().as_bytes(), b"\0"].concat()
}

/// Splits a key into repository, subject and manifest.
pub(crate) fn split_referrer_key(key: &[u8]) -> Result<(RepositoryId, Digest, Digest), ReadError> {
    let (id, rest) = split_repository(Family::Referrers, key)?;
    let mut parts = rest.splitn(2, |byte| *byte == 0);
    let mut next = || text_of_key(Family::Referrers, parts.next().unwrap_or_default());
    Ok((id, next()?, next()?))
}

fn split_repository(family: Family, key: &[u8]) -> Result<(RepositoryId, &[u8]), ReadError> {
    let (id, rest) = key.split_first_chunk::<8>().ok_or_else(|| bad_key(family))?;
    let id = RepositoryId::from_key(id).ok_or_else(|| bad_key(family))?;
    Ok((id, rest))
}
