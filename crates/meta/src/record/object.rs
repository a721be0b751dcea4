//! Blobs in an object store.
//!
//! The record of a blob names its object. Every other object that the cluster has begun to write is *unreferenced*: an
//! upload under way, or garbage. So no listing of the object store is needed to find either. Key of `loose_objects`:
//! the [`ObjectName`].

use std::fmt;
use std::str::FromStr;

use minicbor::{Decode, Encode};
use oci::Digest;

use super::Record;
use crate::family::Family;
use crate::generation::Gen;

/// How the cluster uses an object store. The object store's address is configuration, and not recorded.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct ObjectStoreRecord {
    /// Where blobs should be.
    #[n(0)]
    pub home: BlobHome,
    /// Whether the object store belongs to this cluster.
    #[n(1)]
    pub claim: StoreClaim,
    /// Number of blobs that are in the object store.
    #[n(2)]
    pub n_objects: u64,
    /// Their total size.
    #[n(3)]
    pub object_bytes: u64,
    /// Number of blobs in the bootstrap set.
    #[n(4)]
    pub n_bootstrap: u64,
}

/// Where blobs should be. Until a blob is in the object store, the nodes keep replicas of it in any case.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
#[cbor(index_only)]
pub enum BlobHome {
    /// On the disks of the nodes.
    #[n(0)]
    Nodes,
    /// In the object store. The disks are a cache in front of it.
    #[n(1)]
    Store,
    /// In the object store and on the disks.
    #[n(2)]
    Both,
}

/// The cluster's claim to the object store. The lease in the object store is its counterpart.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
#[cbor(index_only)]
pub enum StoreClaim {
    /// The cluster is new. It takes over the state saved in the object store if the cluster that held the lease has
    /// ended.
    #[n(0)]
    Founded,
    /// The cluster uses the object store if no other cluster holds its lease.
    #[n(1)]
    Wanted,
    /// The cluster has written the lease. An object store without a lease is therefore the wrong object store.
    #[n(2)]
    Held,
    /// An administrator wants this cluster to take over the lease.
    #[n(3)]
    TakeOver,
}

/// The name of a blob's object. It is written only once, so a late delete never hits bytes that were stored again.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
pub struct ObjectName {
    /// Digest of the blob.
    #[cbor(n(0), with = "crate::codec::text")]
    pub digest: Digest,
    /// The upload that wrote it.
    #[cbor(n(1), with = "crate::codec::text")]
    pub generation: Gen,
}

/// An object that no blob record names.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct LooseObjectRecord {
    /// The cluster's uptime in seconds until which its upload may be completed; 0 for garbage.
    #[n(0)]
    pub expires_at_s: u64,
    /// The object store's id of a multipart upload, which is needed to delete the parts.
    #[n(1)]
    pub upload_id: Option<String>,
}

impl ObjectName {
    pub(crate) fn key(&self) -> Vec<u8> {
        self.to_string().into_bytes()
    }
}

impl fmt::Display for ObjectName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.digest, self.generation)
    }
}

/// A text that is not an [`ObjectName`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("not a digest and a generation")]
pub struct InvalidObjectName;

impl FromStr for ObjectName {
    type Err = InvalidObjectName;

    fn from_str(text: &str) -> Result<Self, InvalidObjectName> {
        let (digest, generation) = text.split_once('/').ok_or(InvalidObjectName)?;
        Ok(Self {
            digest: digest.parse().map_err(|_| InvalidObjectName)?,
            generation: generation.parse().map_err(|_| InvalidObjectName)?,
        })
    }
}

impl Record for LooseObjectRecord {
    const FAMILY: Family = Family::LooseObjects;
}
