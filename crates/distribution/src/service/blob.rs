//! Converts a registry's answer for a blob to a response: resolves ranges, and reads the first chunk before the head is
//! sent.

use std::sync::Arc;

use bytes::Bytes;
use futures::StreamExt;
use http::header::RANGE;
use http::request::Parts;
use http::{Method, Response, StatusCode, Version};
use oci::{ByteRange, ContentRange, RangeHeader, RangeList, ResolvedRange};

use super::multipart::Multipart;
use crate::body::Body;
use crate::conditional::EntityTag;
use crate::error::RegistryError;
use crate::query::BlobQuery;
use crate::registry::{BlobAnswer, BlobStream, Registry};
use crate::response::{self, Reply};

/// The requested part of a blob.
#[derive(Debug)]
pub(super) struct RequestedPart {
    pub(super) head: bool,
    range: RequestedRange,
}

#[derive(Debug)]
enum RequestedRange {
    /// No range, or one of another unit, which a server ignores.
    Full,
    Range(RangeHeader),
    Several(RangeList),
    /// `bytes=` with an invalid range. RFC 9110 allows rejecting it, as registries do.
    Invalid,
}

impl RequestedPart {
    pub(super) fn new(parts: &Parts) -> Self {
        let head = parts.method == Method::HEAD;
        // RFC 9110 defines ranges only for GET.
        let text = parts
            .headers
            .get(RANGE)
            .filter(|_| !head)
            .map(|value| value.to_str().unwrap_or_default());
        let range = match text {
            Some(text) if text.trim_start().starts_with("bytes=") => match RangeList::parse(text) {
                Some(ranges) => RequestedRange::Several(ranges),
                None => RangeHeader::parse(text).map_or(RequestedRange::Invalid, RequestedRange::Range),
            },
            _ => RequestedRange::Full,
        };
        Self { head, range }
    }

    pub(super) fn hint(&self) -> Option<RangeHeader> {
        match &self.range {
            RequestedRange::Range(range) => Some(*range),
            RequestedRange::Several(ranges) => Some(ranges.first()),
            RequestedRange::Full | RequestedRange::Invalid => None,
        }
    }

    /// Returns the parts to send: an empty list if the ranges are unsatisfiable, and `None` for the complete blob.
    fn resolve(&self, size: u64) -> Option<Vec<ByteRange>> {
        match &self.range {
            RequestedRange::Full => None,
            RequestedRange::Range(range) => match range.resolve(size) {
                ResolvedRange::Full => None,
                ResolvedRange::Partial(range) => Some(vec![range]),
                ResolvedRange::Unsatisfiable => Some(Vec::new()),
            },
            RequestedRange::Several(ranges) => Some(ranges.resolve(size)),
            RequestedRange::Invalid => Some(Vec::new()),
        }
    }
}

/// Returns the complete blob, the requested parts, or an error.
pub(super) async fn respond<R: Registry>(
    registry: &Arc<R>,
    query: BlobQuery,
    requested: &RequestedPart,
    parts: &Parts,
) -> Result<Response<Body>, RegistryError> {
    let answer = registry.blob(query.clone()).await?;
    let tag = EntityTag::new(&answer.digest);
    if tag.none_match_fails(&parts.headers) {
        return Ok(response::not_modified(&tag, &answer.notes));
    }
    if requested.head {
        return Ok(reply(StatusCode::OK, &tag, &answer).length_only(answer.size));
    }
    // A blob of unknown length is sent completely. Every client that resumes either accepts that or fails cleanly.
    let size = answer.size.filter(|_| tag.if_range_holds(&parts.headers));
    let ranges = size.and_then(|size| requested.resolve(size));
    match (ranges.as_deref(), answer.size) {
        (Some([]), Some(size)) => Ok(response::unsatisfiable(size, &tag, &answer.notes)),
        (Some(&[range]), total @ Some(_)) => {
            let head =
                reply(StatusCode::PARTIAL_CONTENT, &tag, &answer).content_range(ContentRange::Part { range, total });
            Ok(head.body(start(answer, Some(range)).await?))
        }
        (Some(ranges @ [first, ..]), Some(size)) => {
            let multipart = Multipart::new(query, size, ranges);
            let head = reply(StatusCode::PARTIAL_CONTENT, &tag, &answer).content_type(&multipart.media_type());
            let first = start(answer, Some(*first)).await?;
            Ok(head.body(multipart.body(first, Arc::clone(registry))))
        }
        (_, None) if parts.version < Version::HTTP_11 => {
            // Without chunked encoding, the end of the connection ends the body, and a truncated body would look
            // complete.
            Err(RegistryError::unavailable("a blob of unknown length requires HTTP/1.1"))
        }
        _ => Ok(reply(StatusCode::OK, &tag, &answer).body(start(answer, None).await?)),
    }
}

fn reply(status: StatusCode, tag: &EntityTag, answer: &BlobAnswer) -> Reply {
    Reply::new(status).blob_type().tag(tag).notes(&answer.notes)
}

/// Reads the first chunk before the head is sent, so that an early failure of the source gets its own status code.
pub(super) async fn start(answer: BlobAnswer, range: Option<ByteRange>) -> Result<Body, RegistryError> {
    let length = range.map(|range| range.len_bytes()).or(answer.size);
    if length == Some(0) {
        return Ok(Body::empty());
    }
    let mut stream = answer.reader.read(range);
    match (first_chunk(&mut stream).await?, length) {
        (None, None) => Ok(Body::empty()),
        (None, Some(_)) => Err(RegistryError::unavailable("the blob ended before its first byte")),
        (Some(chunk), Some(length)) if chunk.len() as u64 > length => {
            Err(RegistryError::unavailable("the blob is longer than announced"))
        }
        (first, length) => Ok(Body::started(first, stream, length)),
    }
}

async fn first_chunk(stream: &mut BlobStream) -> Result<Option<Bytes>, RegistryError> {
    while let Some(chunk) = stream.next().await {
        let chunk = chunk?;
        if !chunk.is_empty() {
            return Ok(Some(chunk));
        }
    }
    Ok(None)
}
