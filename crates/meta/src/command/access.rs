//! Commands about who may read private repositories.

use std::fmt;

use minicbor::{Decode, Encode};
use oci::{Repository, SourceHost};

use crate::id::CredentialId;

/// Largest sealed credential, in bytes. Tokens contain lists of permissions; none known is near this size.
pub const SEALED_BYTES_MAX: usize = 32 << 10;
/// Maximum number of grants, Kubernetes nodes or hosts that one command names.
pub const ACCESS_AT_ONCE_MAX: usize = 256;
/// Maximum number of private repositories recorded for one Kubernetes node: a node runs a few hundred pods at most.
pub const PLACED_REPOSITORIES_MAX: usize = 1024;
/// Maximum number of source hosts with a port that are recorded.
pub const KNOWN_HOSTS_MAX: usize = 4096;

/// Records whether anyone may read a repository at its source.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct SetVisibility {
    /// The repository that was checked.
    #[cbor(n(0), with = "crate::codec::repository")]
    pub repository: Repository,
    /// Whether anyone may read it.
    #[n(1)]
    pub public: bool,
}

/// Maximum number of logins of a grant besides the first.
pub const FURTHER_LOGINS_MAX: usize = 7;

/// Records that a namespace has credentials that can read a repository, and that the repository is private.
#[derive(Clone, PartialEq, Eq, Encode, Decode)]
pub struct PutGrant {
    /// The Kubernetes namespace that gets the grant.
    #[n(0)]
    pub namespace: String,
    /// The repository that the credential can read.
    #[cbor(n(1), with = "crate::codec::repository")]
    pub repository: Repository,
    /// Id of the credential.
    #[n(2)]
    pub credential: CredentialId,
    /// The encrypted credential.
    #[cbor(n(3), with = "minicbor::bytes")]
    pub sealed: Vec<u8>,
    /// Id of the key that decrypts it.
    #[n(4)]
    pub key_id: String,
    /// Human-readable origin of the credential.
    #[n(5)]
    pub origin: String,
    /// The namespace's other logins that can read the repository.
    #[cbor(n(6), skip_if = "Vec::is_empty")]
    pub further: Vec<FurtherLogin>,
}

/// A login of a grant besides the first. The fields are those of [`PutGrant`].
#[derive(Clone, PartialEq, Eq, Encode, Decode)]
pub struct FurtherLogin {
    /// Id of the credential.
    #[n(0)]
    pub credential: CredentialId,
    /// The encrypted credential.
    #[cbor(n(1), with = "minicbor::bytes")]
    pub sealed: Vec<u8>,
    /// Id of the key that decrypts it.
    #[n(2)]
    pub key_id: String,
    /// Human-readable origin of the credential.
    #[n(3)]
    pub origin: String,
}

/// Removes grants of a namespace, and credentials that no grant uses any more.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct RevokeGrants {
    /// The Kubernetes namespace that loses the grants.
    #[n(0)]
    pub namespace: String,
    /// The repositories of these grants.
    #[n(1)]
    pub repositories: Vec<RepositoryItem>,
}

/// Records whether a source refuses the credential of grants. Grants that use another credential by now do not change.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct MarkGrants {
    /// The repository of the grants.
    #[cbor(n(0), with = "crate::codec::repository")]
    pub repository: Repository,
    /// The Kubernetes namespaces that have the grants.
    #[n(1)]
    pub namespaces: Vec<String>,
    /// Id of the credential that was tried.
    #[n(2)]
    pub credential: CredentialId,
    /// Whether the source refuses it.
    #[n(3)]
    pub refused: bool,
}

/// Replaces the ciphertext of a credential with a ciphertext for another key.
#[derive(Clone, PartialEq, Eq, Encode, Decode)]
pub struct ResealCredential {
    /// Id of the credential.
    #[n(0)]
    pub credential: CredentialId,
    /// Id of the key it was encrypted with. The command is rejected if that has changed.
    #[n(1)]
    pub expected_key_id: String,
    /// The new ciphertext.
    #[cbor(n(2), with = "minicbor::bytes")]
    pub sealed: Vec<u8>,
    /// Id of the key that decrypts the new ciphertext.
    #[n(3)]
    pub key_id: String,
}

/// Sets which private repositories the admitted pods use, for each Kubernetes node named.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct SetNodeAccess {
    /// One complete list for each of these nodes.
    #[n(0)]
    pub nodes: Vec<NodeAccess>,
}

/// The private repositories of one Kubernetes node; an empty list removes the node.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct NodeAccess {
    /// Name of the Kubernetes node.
    #[n(0)]
    pub node: String,
    /// The private repositories that its pods use.
    #[n(1)]
    pub repositories: Vec<RepositoryItem>,
}

/// A repository in a list.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
#[cbor(transparent)]
pub struct RepositoryItem(#[cbor(n(0), with = "crate::codec::repository")] pub Repository);

/// Records source hosts that have a port, so that `host-port` in a path is read as `host:port`. Hosts without a port
/// are ignored.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct KnowHosts {
    /// Hosts to record.
    #[cbor(n(0), with = "crate::codec::text")]
    pub hosts: Vec<SourceHost>,
}

impl fmt::Debug for PutGrant {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PutGrant")
            .field("namespace", &self.namespace)
            .field("repository", &self.repository)
            .field("origin", &self.origin)
            .finish_non_exhaustive()
    }
}

impl fmt::Debug for ResealCredential {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ResealCredential")
            .field("credential", &self.credential)
            .field("key_id", &self.key_id)
            .finish_non_exhaustive()
    }
}
