//! Families of records: one RocksDB column family each.

use std::fmt;

/// One class of records. Keys are unique within a family.
///
/// The number of a family is part of snapshots and of the state hash, its name is that of a column family on disk.
/// Neither is ever changed or reused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[repr(u8)]
pub enum Family {
    /// The one [`ClusterRecord`](crate::ClusterRecord).
    Cluster = 1,
    /// Repository id to [`RepositoryRecord`](crate::RepositoryRecord).
    Repositories = 2,
    /// `host/name` to repository id.
    RepositoryNames = 3,
    /// Repository id and tag to [`TagRecord`](crate::TagRecord).
    Tags = 4,
    /// Digest to [`ManifestRecord`](crate::ManifestRecord).
    Manifests = 5,
    /// Digest to the exact bytes of a manifest of at most 64 KiB.
    ManifestBytes = 6,
    /// Digest to [`BlobRecord`](crate::BlobRecord).
    Blobs = 7,
    /// Keys are a blob, whether the reference is held, and a manifest: the inverse of the blobs that manifests name.
    /// Values are empty.
    BlobReferences = 8,
    /// Keys are a child manifest, whether the reference is held, and an index: the inverse of the children that indexes
    /// name. Values are empty.
    ManifestParents = 9,
    /// Repository id, and a digest that it has. Values are empty for a proof, and one byte for a claim.
    Links = 10,
    /// Repository id, subject, manifest. Values are empty.
    Referrers = 11,
    /// Node id to [`NodeRecord`](crate::NodeRecord).
    Nodes = 12,
    /// Join nonce to node id.
    NodeNonces = 13,
    /// The one [`LayoutRecord`](crate::LayoutRecord).
    Layout = 14,
    /// Request id to the outcome of the request.
    Requests = 15,
    /// Ring of the request ids that are remembered.
    RequestRing = 16,
    /// Image reference to [`DesiredRecord`](crate::DesiredRecord).
    Desired = 17,
    /// The one [`WantedRecord`](crate::WantedRecord), and the [`Recall`](crate::Recall)s.
    Wanted = 18,
    /// `host/name` to [`Visibility`](crate::Visibility).
    Visibilities = 19,
    /// Credential id to [`CredentialRecord`](crate::CredentialRecord).
    Credentials = 20,
    /// Repository and namespace to [`GrantRecord`](crate::GrantRecord).
    Grants = 21,
    /// Name of a Kubernetes node to [`NodeAccessRecord`](crate::NodeAccessRecord).
    NodeAccess = 22,
    /// Source hosts with a port. Values are empty.
    KnownHosts = 23,
    /// Manifest, repository and tag: the inverse of the manifests that tags keep. Also manifests and blobs that are
    /// kept because they were pulled by digest; their values are a [`Usage`](crate::Usage), and all other values are
    /// empty.
    ManifestUses = 24,
    /// Manifests and blobs that may no longer be needed. Values are the number of the first GC run that may remove
    /// them.
    Unneeded = 25,
    /// The one [`CollectionRecord`](crate::CollectionRecord).
    Collection = 26,
    /// Object name to [`LooseObjectRecord`](crate::LooseObjectRecord).
    LooseObjects = 27,
    /// Digests of blobs that keep their replicas although they are in the object store. Values are empty.
    BootstrapBlobs = 28,
    /// Digest to the id of a repository that is proven to have it, and was not private then.
    PublicDigests = 29,
    /// Manifest, repository id and [`Lookup`](crate::Lookup) to [`LookupAnswer`](crate::LookupAnswer).
    Lookups = 30,
    /// Ring of the last [`Removal`](crate::Removal)s.
    Removals = 31,
    /// `host/name` to [`TagRules`](crate::TagRules).
    TagRules = 32,
    /// Image reference to [`OnlyCopy`](crate::OnlyCopy).
    OnlyCopies = 33,
}

impl Family {
    /// Every family, in the order of snapshots.
    pub const ALL: [Self; 33] = [
        Self::Cluster,
        Self::Repositories,
        Self::RepositoryNames,
        Self::Tags,
        Self::Manifests,
        Self::ManifestBytes,
        Self::Blobs,
        Self::BlobReferences,
        Self::ManifestParents,
        Self::Links,
        Self::Referrers,
        Self::Nodes,
        Self::NodeNonces,
        Self::Layout,
        Self::Requests,
        Self::RequestRing,
        Self::Desired,
        Self::Wanted,
        Self::Visibilities,
        Self::Credentials,
        Self::Grants,
        Self::NodeAccess,
        Self::KnownHosts,
        Self::ManifestUses,
        Self::Unneeded,
        Self::Collection,
        Self::LooseObjects,
        Self::BootstrapBlobs,
        Self::PublicDigests,
        Self::Lookups,
        Self::Removals,
        Self::TagRules,
        Self::OnlyCopies,
    ];

    /// Returns the name of the column family.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Cluster => "cluster",
            Self::Repositories => "repositories",
            Self::RepositoryNames => "repository_names",
            Self::Tags => "tags",
            Self::Manifests => "manifests",
            Self::ManifestBytes => "manifest_bytes",
            Self::Blobs => "blobs",
            Self::BlobReferences => "blob_references",
            Self::ManifestParents => "manifest_parents",
            Self::Links => "links",
            Self::Referrers => "referrers",
            Self::Nodes => "nodes",
            Self::NodeNonces => "node_nonces",
            Self::Layout => "layout",
            Self::Requests => "requests",
            Self::RequestRing => "request_ring",
            Self::Desired => "desired",
            Self::Wanted => "wanted",
            Self::Visibilities => "visibilities",
            Self::Credentials => "credentials",
            Self::Grants => "grants",
            Self::NodeAccess => "placements",
            Self::KnownHosts => "known_hosts",
            Self::ManifestUses => "manifest_uses",
            Self::Unneeded => "unneeded",
            Self::Collection => "collection",
            Self::LooseObjects => "loose_objects",
            Self::BootstrapBlobs => "bootstrap_blobs",
            Self::PublicDigests => "public_digests",
            Self::Lookups => "lookups",
            Self::Removals => "removals",
            Self::TagRules => "tag_rules",
            Self::OnlyCopies => "only_copies",
        }
    }

    /// Returns the number in snapshots and in the state hash.
    pub const fn number(self) -> u8 {
        self as u8
    }

    /// Returns the family with that number.
    pub fn from_number(number: u8) -> Option<Self> {
        Self::ALL.into_iter().find(|family| family.number() == number)
    }
}

impl fmt::Display for Family {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn names_and_numbers_are_unique_and_can_be_reversed() {
        let names: BTreeSet<_> = Family::ALL.iter().map(|family| family.name()).collect();
        assert_eq!(names.len(), Family::ALL.len());
        for family in Family::ALL {
            assert_eq!(Family::from_number(family.number()), Some(family));
        }
        assert_eq!(Family::from_number(0), None);
    }
}
