//! Blobs.
//!
//! Key: the digest. The state does not record which nodes have replicas: each node tracks its own.

use minicbor::{Decode, Encode};
use oci::Digest;

use super::Record;
use crate::family::Family;
use crate::generation::Gen;

/// Size and state of a blob.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct BlobRecord {
    /// Size in bytes.
    #[n(0)]
    pub size: u64,
    /// Whether its bytes are stored.
    #[n(1)]
    pub state: BlobState,
    /// The generation of its object, if it is in the object store. It is Present then.
    #[cbor(n(2), with = "crate::codec::text")]
    pub object: Option<Gen>,
    /// The checksums of that object, as in [`EndUpload`](crate::EndUpload).
    #[n(3)]
    pub object_sums: Option<Vec<u32>>,
}

/// Whether the bytes of a blob are stored. Variants 2 (condemned) and 3 (swept) are reserved for garbage collection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub enum BlobState {
    /// The bytes were durable when the generation was committed, and no loss was reported since.
    #[n(0)]
    Present {
        /// The current generation.
        #[cbor(n(0), with = "crate::codec::text")]
        generation: Gen,
    },
    /// Every node that had the bytes has reported their loss.
    #[n(1)]
    Lost {
        /// The generation that was lost.
        #[cbor(n(0), with = "crate::codec::text")]
        generation: Gen,
    },
}

impl BlobRecord {
    /// Returns the generation to read, if the blob is Present.
    pub fn present(&self) -> Option<Gen> {
        match self.state {
            BlobState::Present { generation } => Some(generation),
            BlobState::Lost { .. } => None,
        }
    }

    pub(crate) fn key(digest: &Digest) -> &[u8] {
        digest.as_str().as_bytes()
    }
}

impl Record for BlobRecord {
    const FAMILY: Family = Family::Blobs;
}
