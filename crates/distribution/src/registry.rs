//! The trait [`Registry`], which provides the content of a server.

mod blob;

use std::future::Future;

use bytes::Bytes;
use oci::{Digest, MediaType, Tag};

pub use blob::{BlobAnswer, BlobReader, BlobStream, InMemoryBlob, UnreadBlob};

use crate::error::RegistryError;
use crate::query::{BlobQuery, ManifestQuery, ReferrersQuery, TagsQuery};
use proto::node_http::Notes;

/// Serves the read operations of the distribution protocol.
///
/// Duties of an implementation:
/// - The implementation needs timeouts for all its waits, because only it knows whether its source makes progress. The
///   server only closes connections on which nothing at all was written for [`Limits::silence`](crate::Limits).
/// - A future is dropped when its client disconnects. It must not contain work for which other requests wait.
/// - Names arrive as in the path. The implementation distinguishes a host segment from a repository.
/// - A query with `head` gets the same answer as a query without it, but the bytes are not read.
pub trait Registry: Send + Sync + 'static {
    /// Finds a manifest by tag or digest. The bytes must be exactly those of the digest.
    fn manifest(&self, query: ManifestQuery) -> impl Future<Output = Result<ManifestAnswer, RegistryError>> + Send;

    /// Finds a blob, which may still be downloading. The reader in the answer returns the bytes.
    fn blob(&self, query: BlobQuery) -> impl Future<Output = Result<BlobAnswer, RegistryError>> + Send;

    /// Lists tags in lexical order. Unsupported unless implemented.
    fn tags(&self, _query: TagsQuery) -> impl Future<Output = Result<TagList, RegistryError>> + Send {
        async { Err(RegistryError::Unsupported { what: "listing tags" }) }
    }

    /// Lists a manifest's referrers. Unsupported unless implemented; clients then use the tag schema instead.
    fn referrers(&self, _query: ReferrersQuery) -> impl Future<Output = Result<ReferrersAnswer, RegistryError>> + Send {
        async { Err(RegistryError::NoReferrersApi) }
    }
}

/// A manifest, or for `head` its metadata.
#[derive(Debug, Clone)]
pub struct ManifestAnswer {
    /// The media type, sent unchanged, including any parameters with which the manifest was pushed.
    pub media_type: MediaType,
    /// The digest of the bytes.
    pub digest: Digest,
    /// Length of the manifest in bytes, also when `bytes` is empty.
    pub size: u64,
    /// The manifest; may be empty in an answer to `head`.
    pub bytes: Bytes,
    /// The metadata of the response.
    pub notes: Notes,
}

/// One page of tags.
#[derive(Debug, Clone, Default)]
pub struct TagList {
    /// The tags in lexical order.
    pub tags: Vec<Tag>,
    /// True if more tags follow this page. Ignored if `tags` is empty.
    pub more: bool,
    /// The metadata of the response.
    pub notes: Notes,
}

/// The referrers of a manifest.
#[derive(Debug, Clone)]
pub struct ReferrersAnswer {
    /// An image index, serialized.
    pub index: Bytes,
    /// True if the `artifactType` filter was applied.
    pub filtered: bool,
    /// The last referrer in `index`, if more follow.
    pub more_after: Option<Digest>,
    /// The metadata of the response.
    pub notes: Notes,
}

impl ReferrersAnswer {
    /// Returns an empty list, which is also the answer for an unknown repository.
    pub fn none() -> Self {
        const EMPTY: &[u8] =
            br#"{"schemaVersion":2,"mediaType":"application/vnd.oci.image.index.v1+json","manifests":[]}"#;
        Self {
            index: Bytes::from_static(EMPTY),
            filtered: false,
            more_after: None,
            notes: Notes::default(),
        }
    }
}
