//! Commands about blobs in an object store.

use minicbor::{Decode, Encode};
use oci::Digest;

use crate::generation::Gen;
use crate::record::{BlobHome, ObjectName, StoreClaim};

/// Maximum number of objects that one command names.
pub const OBJECTS_AT_ONCE_MAX: usize = 200;
/// Maximum number of checksums of an object, enough for 64 GiB.
pub const OBJECT_SUMS_MAX: usize = 1 << 16;
/// Maximum number of blobs in the bootstrap set, enough for a few hundred images.
pub const BOOTSTRAP_BLOBS_MAX: usize = 10_000;

/// Sets how the cluster uses the object store. Fields that are `None` keep their values, which are initially
/// [`BlobHome::Nodes`] and [`StoreClaim::Wanted`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct SetObjectStore {
    /// Where blobs should be.
    #[n(0)]
    pub home: Option<BlobHome>,
    /// The cluster's claim to the object store.
    #[n(1)]
    pub claim: Option<StoreClaim>,
}

/// Records an upload before its first byte is sent, so that its remains can be deleted. Never propose a name twice.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct BeginUpload {
    /// The object, with a new generation of this epoch and of the node's present boot.
    #[n(0)]
    pub object: ObjectName,
    /// The object store's id of a multipart upload.
    #[n(1)]
    pub upload_id: Option<String>,
}

/// Attaches an uploaded object to its blob. The object becomes garbage instead if the upload failed, or if the blob was
/// removed or has another object by now. Rejected if the upload has expired or ended.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct EndUpload {
    /// The object.
    #[n(0)]
    pub object: ObjectName,
    /// Whether the object store has the whole object.
    #[n(1)]
    pub is_complete: bool,
    /// The missing or corrupt object that it replaces.
    #[cbor(n(2), with = "crate::codec::text")]
    pub replaces: Option<Gen>,
    /// The CRC-32C of each MiB; `None` if there would be too many.
    #[n(3)]
    pub sums: Option<Vec<u32>>,
}

/// Marks the objects of blobs as garbage, after the nodes have confirmed their replicas. Changes nothing unless blobs
/// should be on the nodes only.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct ReleaseObjects {
    /// The objects.
    #[n(0)]
    pub objects: Vec<ObjectName>,
}

/// Records that garbage was deleted from the object store.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct ForgetObjects {
    /// The objects.
    #[n(0)]
    pub objects: Vec<ObjectName>,
}

/// Changes the bootstrap set: the blobs that may be needed to start or reach the object store, and so keep their
/// replicas.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct ChangeBootstrapSet {
    /// Blobs to add. They need not be recorded.
    #[cbor(n(0), with = "crate::codec::text")]
    pub add: Vec<Digest>,
    /// Blobs to remove.
    #[cbor(n(1), with = "crate::codec::text")]
    pub remove: Vec<Digest>,
}
