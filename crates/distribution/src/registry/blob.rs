//! A registry's answer for a blob: its metadata, and a reader for its bytes.

use std::fmt;
use std::io;

use bytes::Bytes;
use futures::StreamExt;
use futures::stream::{self, BoxStream};
use oci::{ByteRange, Digest};

use proto::node_http::Notes;

/// The bytes of a blob in order. After an error, or fewer bytes than announced, the server closes the connection.
///
/// Chunks of 256 KiB to 1 MiB are the fastest; empty chunks are skipped.
pub type BlobStream = BoxStream<'static, io::Result<Bytes>>;

/// A blob that is cached or still downloading.
pub struct BlobAnswer {
    /// The digest of the complete blob.
    pub digest: Digest,
    /// The length of the complete blob in bytes. If the length is unknown, the complete blob is sent with chunked
    /// encoding, even if a range was requested.
    pub size: Option<u64>,
    /// The metadata of the response.
    pub notes: Notes,
    /// The reader of the bytes; not used for `head`.
    pub reader: Box<dyn BlobReader>,
}

impl fmt::Debug for BlobAnswer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("BlobAnswer")
            .field("digest", &self.digest)
            .field("size", &self.size)
            .field("notes", &self.notes)
            .finish_non_exhaustive()
    }
}

/// The bytes of one blob answer, read at most once.
pub trait BlobReader: Send {
    /// Streams the complete blob, or the given part of it, which is within the announced size.
    ///
    /// The server sends the response's head only after the stream's first item. If that item is an error, the error
    /// becomes the response: a [`RegistryError`](crate::RegistryError) inside the `io::Error` is sent unchanged,
    /// otherwise the error's kind decides (`NotFound`, `PermissionDenied`, `TimedOut`, and 503 for all other kinds).
    ///
    /// The announced length must be exact. A stream that ends early must end in an error. The last bytes of a blob must
    /// not be returned before its digest is verified.
    fn read(self: Box<Self>, range: Option<ByteRange>) -> BlobStream;
}

/// A blob that is completely in memory.
#[derive(Debug, Clone)]
pub struct InMemoryBlob(pub Bytes);

impl BlobReader for InMemoryBlob {
    fn read(self: Box<Self>, range: Option<ByteRange>) -> BlobStream {
        let part = range.map_or(Some(0..self.0.len()), |range| {
            let start = usize::try_from(range.start()).ok()?;
            let end = usize::try_from(range.end_exclusive()).ok()?;
            (start <= end && end <= self.0.len()).then_some(start..end)
        });
        let chunk = part
            .map(|part| self.0.slice(part))
            .ok_or_else(|| io::Error::new(io::ErrorKind::InvalidInput, "range beyond the blob"));
        stream::iter([chunk]).boxed()
    }
}

/// The reader for an answer to `head`. Reading it is an error.
#[derive(Debug, Clone, Copy, Default)]
pub struct UnreadBlob;

impl BlobReader for UnreadBlob {
    fn read(self: Box<Self>, _range: Option<ByteRange>) -> BlobStream {
        stream::iter([Err(io::Error::new(
            io::ErrorKind::Unsupported,
            "a response to HEAD has no bytes",
        ))])
        .boxed()
    }
}
