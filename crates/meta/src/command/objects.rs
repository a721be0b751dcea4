//! Commands about blobs in an object store.

use minicbor::{Decode, Encode};
use oci::Digest;

use crate::generation::Gen;
use crate::record::{BlobHome, ObjectName, StoreClaim};

/// Most objects that one command names.
pub const OBJECTS_AT_ONCE_MAX: usize = 200;
/// Most checksums of an object, which cover 64 GiB.
pub const OBJECT_SUMS_MAX: usize = 1 << 16;
/// Most blobs in the bootstrap set: those of some hundred images.
pub const BOOTSTRAP_BLOBS_MAX: usize = 10_000;

/// Sets how the cluster uses the object store. Fields that are `None` stay as they are, at first [`BlobHome::Nodes`] and
/// [`StoreClaim::Wanted`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct SetObjectStore {
    /// Where blobs should be.
    #[n(0)]
    pub home: Option<BlobHome>,
    /// The cluster's right to the store.
    #[n(1)]
    pub claim: Option<StoreClaim>,
}

/// Records an upload before its first byte is sent, so that its remains can be deleted. Never propose a name twice.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct BeginUpload {
    /// The object, with a new generation of this epoch and of the node's present boot.
    #[n(0)]
    pub object: ObjectName,
    /// The store's id of an upload in parts.
    #[n(1)]
    pub upload_id: Option<String>,
}

/// Makes an uploaded object that of its blob. It becomes garbage instead if the upload failed, or if the blob has gone or
/// has another object by now. Rejected if the upload has expired or ended.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct EndUpload {
    /// The object.
    #[n(0)]
    pub object: ObjectName,
    /// Whether the store has all of it.
    #[n(1)]
    pub is_complete: bool,
    /// The missing or corrupt object that it replaces.
    #[cbor(n(2), with = "crate::codec::text")]
    pub replaces: Option<Gen>,
    /// The CRC-32C of each MiB; `None` if there would be too many.
    #[n(3)]
    pub sums: Option<Vec<u32>>,
}

/// Makes the objects of blobs garbage, since the nodes have confirmed their copies. Changes nothing unless blobs should be
/// on the nodes only.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct ReleaseObjects {
    /// The objects.
    #[n(0)]
    pub objects: Vec<ObjectName>,
}

/// Records that garbage was deleted from the store.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct ForgetObjects {
    /// The objects.
    #[n(0)]
    pub objects: Vec<ObjectName>,
}

/// Changes the bootstrap set: the blobs that may be needed to start or reach the store, and so keep their copies.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct ChangeBootstrapSet {
    /// Blobs to add. They need not be recorded.
    #[cbor(n(0), with = "crate::codec::text")]
    pub add: Vec<Digest>,
    /// Blobs to remove.
    #[cbor(n(1), with = "crate::codec::text")]
    pub remove: Vec<Digest>,
}
