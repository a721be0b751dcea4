//! The body of a blob response: read from this node's disk, or from a fill.

use std::io;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use daemon::runtime::one_line;
use distribution::{BlobAnswer, BlobReader, BlobStream, Notes, Source};
use futures::{StreamExt, TryStreamExt, stream};
use oci::{ByteRange, Digest, Repository};

use super::Blobs;
use crate::blob_store;
use crate::error::{PullError, RequestedObject};
use crate::fill::FillReader;
use crate::request::RequestScope;

/// A blob on this node's disk. If the disk fails, the rest is read from another node.
pub(super) struct StoredAnswer {
    reader: Box<dyn blob_store::BlobReader>,
    size_bytes: u64,
    fallback: PeerReplica,
}

/// Reads a blob from another node that has a complete replica.
pub(super) struct PeerReplica {
    pub(super) blobs: Arc<Blobs>,
    pub(super) repository: Repository,
    pub(super) digest: Digest,
}

/// The state of the stream of a [`StoredAnswer`].
struct StoredStream {
    bytes: BlobStream,
    /// The range that is still to be sent.
    remaining: Range<u64>,
    /// `None` once it is in use.
    fallback: Option<PeerReplica>,
}

/// A blob that is being fetched.
struct FillAnswer(FillReader);

/// Answers a request from a fill, once that has its first byte.
pub(super) async fn of_fill(
    mut fill: FillReader,
    digest: &Digest,
    source: Source,
    request: RequestScope,
) -> Result<BlobAnswer, PullError> {
    if request.has_client() {
        fill.mark_as_client();
    }
    // Wait for the first byte even if the length is known earlier. A client that has another mirror to try must get an
    // error status, not a broken body, if this node cannot get the blob.
    let size = fill.first_byte().await?;
    Ok(BlobAnswer {
        digest: digest.clone(),
        size,
        notes: Notes::from_source(source),
        reader: Box::new(FillAnswer(fill)),
    })
}

impl StoredAnswer {
    pub(super) fn new(reader: Box<dyn blob_store::BlobReader>, size_bytes: u64, fallback: PeerReplica) -> Self {
        Self {
            reader,
            size_bytes,
            fallback,
        }
    }
}

impl BlobReader for StoredAnswer {
    fn read(self: Box<Self>, range: Option<ByteRange>) -> BlobStream {
        let range = range.map_or(0..self.size_bytes, |range| range.start()..range.end_exclusive());
        let stream = StoredStream {
            bytes: self.reader.read(range.clone()).map_err(io::Error::from).boxed(),
            remaining: range,
            fallback: Some(self.fallback),
        };
        stream::try_unfold(stream, StoredStream::next).boxed()
    }
}

impl StoredStream {
    async fn next(mut self) -> io::Result<Option<(Bytes, Self)>> {
        loop {
            let error = match self.bytes.next().await {
                Some(Ok(bytes)) => {
                    self.remaining.start += bytes.len() as u64;
                    return Ok(Some((bytes, self)));
                }
                None => return Ok(None),
                Some(Err(error)) => error,
            };
            let Some(fallback) = self.fallback.take() else {
                return Err(error);
            };
            let (digest, error) = (&fallback.digest, one_line(&error));
            tracing::warn!(%digest, error, "disk read failed, reading the blob from another node");
            self.bytes = fallback.read(self.remaining.clone())?;
        }
    }
}

impl PeerReplica {
    fn read(self, range: Range<u64>) -> io::Result<BlobStream> {
        let fill = self
            .blobs
            .fetch_copy(&self.repository, &self.digest)
            .map_err(to_io_error)?;
        Ok(fill.read(range.start, Some(range.end)).map_err(to_io_error).boxed())
    }
}

impl BlobReader for FillAnswer {
    fn read(self: Box<Self>, range: Option<ByteRange>) -> BlobStream {
        let bytes = match range {
            Some(range) => self.0.read_range(range.start()..range.end_exclusive()),
            None => self.0.read(0, None),
        };
        bytes.map_err(to_io_error).boxed()
    }
}

fn to_io_error(error: PullError) -> io::Error {
    io::Error::other(error.into_registry_error(RequestedObject::Blob))
}
