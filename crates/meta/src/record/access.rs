//! Access to private repositories, and the credentials that read them at their source.
//!
//! Keys: `visibilities` the repository, `host/name`; `credentials` the id, big-endian; `grants` the repository, `\0`,
//! the namespace; `placements` the name of the Kubernetes node; `known_hosts` the host. The values of `known_hosts` are
//! empty.

use std::fmt;

use minicbor::{Decode, Encode};
use oci::Repository;

use super::{Record, bad_key, text_of_key};
use crate::family::Family;
use crate::id::CredentialId;
use crate::read::ReadError;

/// Whether a repository is public at its source, as last observed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub enum Visibility {
    /// Anyone may read it: some of its content was downloaded without credentials.
    #[n(0)]
    Public {
        /// Since when, in logical milliseconds since the Unix epoch.
        #[n(0)]
        since_ms: u64,
    },
    /// Only clients with credentials may read it.
    #[n(1)]
    Private {
        /// Since when, in logical milliseconds since the Unix epoch.
        #[n(0)]
        since_ms: u64,
    },
}

/// A credential for a source, encrypted with a key that is not part of the state. Removed with its last grant.
#[derive(Clone, PartialEq, Eq, Encode, Decode)]
pub struct CredentialRecord {
    /// The encrypted credential.
    #[cbor(n(0), with = "minicbor::bytes")]
    pub sealed: Vec<u8>,
    /// Id of the key that decrypts it.
    #[n(1)]
    pub key_id: String,
    /// Its human-readable origin: `namespace/secret`.
    #[n(2)]
    pub origin: String,
    /// Number of grants that use it.
    #[n(3)]
    pub n_grants: u64,
}

/// Records that a namespace has credentials that can read a repository.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct GrantRecord {
    /// Id of the credential.
    #[n(0)]
    pub credential: CredentialId,
    /// When the source last accepted it, in logical milliseconds.
    #[n(1)]
    pub verified_at_ms: u64,
    /// Since when the source refuses it, in logical milliseconds; `None` if it does not.
    #[n(2)]
    pub refused_since_ms: Option<u64>,
    /// The namespace's other credentials that the source accepted at the same time. A container runtime that uses the
    /// cache as a mirror may send any of them.
    #[cbor(n(3), skip_if = "Vec::is_empty")]
    pub further: Vec<CredentialId>,
}

impl GrantRecord {
    /// Returns the ids of all its credentials.
    pub fn credentials(&self) -> impl Iterator<Item = CredentialId> {
        std::iter::once(self.credential).chain(self.further.iter().copied())
    }
}

/// The private repositories that admitted pods of one Kubernetes node use.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct NodeAccessRecord {
    /// `host/name` of each, sorted.
    #[n(0)]
    pub repositories: Vec<String>,
}

impl fmt::Debug for CredentialRecord {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("CredentialRecord")
            .field("key_id", &self.key_id)
            .field("origin", &self.origin)
            .field("n_grants", &self.n_grants)
            .finish_non_exhaustive()
    }
}

impl NodeAccessRecord {
    /// Whether `repository` is one of them.
    pub fn holds(&self, repository: &Repository) -> bool {
        self.repositories.binary_search(&repository.to_string()).is_ok()
    }
}

impl Record for Visibility {
    const FAMILY: Family = Family::Visibilities;
}

impl Record for CredentialRecord {
    const FAMILY: Family = Family::Credentials;
}

impl Record for GrantRecord {
    const FAMILY: Family = Family::Grants;
}

impl Record for NodeAccessRecord {
    const FAMILY: Family = Family::NodeAccess;
}

pub(crate) fn visibility_key(repository: &Repository) -> Vec<u8> {
    repository.to_string().into_bytes()
}

pub(crate) fn grant_prefix(repository: &Repository) -> Vec<u8> {
    format!("{repository}\0").into_bytes()
}

pub(crate) fn grant_key(repository: &Repository, namespace: &str) -> Vec<u8> {
    format!("{repository}\0{namespace}").into_bytes()
}

/// Splits a key into repository and namespace.
pub(crate) fn split_grant_key(key: &[u8]) -> Result<(Repository, String), ReadError> {
    let mut parts = key.splitn(2, |byte| *byte == 0);
    let mut next = || parts.next().unwrap_or_default();
    let repository = text_of_key(Family::Grants, next())?;
    let namespace = String::from_utf8(next().to_vec()).map_err(|_| bad_key(Family::Grants))?;
    Ok((repository, namespace))
}
