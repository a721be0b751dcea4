//! Sends several ranges of a blob as `multipart/byteranges` (RFC 9110, section 14.6).
//!
//! Each part is a separate query to the registry, so it is authorized, found and resumed like a single range.

use std::future::ready;
use std::io;
use std::sync::Arc;

use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream};
use http_body_util::BodyExt;
use oci::{ByteRange, ContentRange, MediaType};

use super::blob::start;
use crate::body::Body;
use crate::error::RegistryError;
use crate::query::BlobQuery;
use crate::registry::Registry;

/// Number of parts that are opened concurrently, so that their round trips to a cache node or source registry overlap.
const CONCURRENT_PARTS_MAX: usize = 8;
/// RFC 2046 allows 70 characters.
const BOUNDARY_CHARS_MAX: usize = 64;

/// The response to a request for several ranges.
pub(super) struct Multipart {
    query: BlobQuery,
    size: u64,
    ranges: Vec<ByteRange>,
    boundary: String,
}

impl Multipart {
    /// `ranges` are within the `size` of the blob.
    pub(super) fn new(query: BlobQuery, size: u64, ranges: &[ByteRange]) -> Self {
        // The hash is a safe boundary, because no blob contains its own hash.
        let hash = query.digest.encoded().chars().filter(char::is_ascii_alphanumeric);
        let boundary = hash.take(BOUNDARY_CHARS_MAX).collect();
        Self {
            query,
            size,
            ranges: ranges.to_vec(),
            boundary,
        }
    }

    pub(super) fn media_type(&self) -> String {
        format!("multipart/byteranges; boundary={}", self.boundary)
    }

    /// Returns the body. `first` has the bytes of the first range.
    pub(super) fn body<R: Registry>(self, first: Body, registry: Arc<R>) -> Body {
        let heads: Vec<_> = self.ranges.iter().map(|range| self.head_of(*range)).collect();
        let end = Bytes::from(format!("\r\n--{}--\r\n", self.boundary));
        let framing: usize = heads.iter().chain([&end]).map(Bytes::len).sum();
        let length = framing as u64 + self.ranges.iter().map(ByteRange::len_bytes).sum::<u64>();
        let (query, size) = (self.query, self.size);
        let further = stream::iter(self.ranges).skip(1);
        let further = further.map(move |range| open(Arc::clone(&registry), query.clone(), size, range));
        let bodies = stream::iter([Ok(first)]).chain(further.buffered(CONCURRENT_PARTS_MAX));
        let parts = stream::iter(heads).zip(bodies).map(|(head, body)| {
            let body = body.map_err(io::Error::other)?.into_data_stream();
            Ok::<_, io::Error>(stream::once(ready(Ok(head))).chain(body))
        });
        let bytes = parts.try_flatten().chain(stream::once(ready(Ok(end))));
        Body::stream(bytes.boxed(), Some(length))
    }

    fn head_of(&self, range: ByteRange) -> Bytes {
        let (boundary, media_type, total) = (&self.boundary, MediaType::OCTET_STREAM, Some(self.size));
        let range = ContentRange::Part { range, total };
        format!("\r\n--{boundary}\r\nContent-Type: {media_type}\r\nContent-Range: {range}\r\n\r\n").into()
    }
}

async fn open<R: Registry>(
    registry: Arc<R>,
    mut query: BlobQuery,
    size: u64,
    range: ByteRange,
) -> Result<Body, RegistryError> {
    query.range = Some(range.into());
    let answer = registry.blob(query).await?;
    if answer.size.is_some_and(|other| other != size) {
        return Err(RegistryError::unavailable("the length of the blob has changed"));
    }
    start(answer, Some(range)).await
}
