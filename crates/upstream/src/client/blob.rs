//! Fetches blobs: their size, and their bytes from any offset.

use std::future::ready;
use std::ops::Range;

use bytes::Bytes;
use futures::stream::{self, Stream, StreamExt};
use http::header::{CONTENT_LENGTH, CONTENT_RANGE, RANGE};
use http::{HeaderMap, HeaderValue, Method, Response, StatusCode};
use oci::{ContentRange, Digest, Endpoint, Repository};

use super::RegistryClient;
use super::exchange::RegistryRequest;
use crate::connector::ReadLimit;
use crate::error::{Target, UpstreamError};
use crate::transport::body::{self, BodyStream};
use crate::transport::encoding::{self, BLOB_BYTES_MAX, EncodedBlob, encoding};

/// The first byte, whose response contains the blob's length.
const FIRST_BYTE: BlobPart = BlobPart { start: 0, end: Some(1) };

/// The metadata of a blob.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BlobHead {
    /// Its length, if the source reports it.
    pub size_bytes: Option<u64>,
}

/// The byte range of a blob to fetch. It may be empty only at the blob's end.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BlobPart {
    /// Offset of the first byte.
    pub start: u64,
    /// Offset after the last byte; `None` for the blob's end.
    pub end: Option<u64>,
}

impl From<u64> for BlobPart {
    fn from(start: u64) -> Self {
        Self { start, end: None }
    }
}

impl From<Range<u64>> for BlobPart {
    fn from(Range { start, end }: Range<u64>) -> Self {
        Self { start, end: Some(end) }
    }
}

/// The requested bytes of a blob, not verified.
#[derive(Debug)]
pub struct BlobStream {
    /// Length of the complete blob, if the source reports it.
    pub total_bytes: Option<u64>,
    /// Offset at which `stream` starts. Always the requested offset, even if the source sent more.
    pub offset: u64,
    /// The requested bytes.
    pub stream: BodyStream,
}

impl RegistryClient {
    /// Checks that a blob exists, and returns its length.
    ///
    /// # Errors
    /// [`UpstreamError`].
    pub async fn head_blob(&self, repository: &Repository, digest: &Digest) -> Result<BlobHead, UpstreamError> {
        let attempt = || async move {
            let request = request(repository, digest, Method::HEAD, 0.into());
            let target = request.target();
            let answer = self.exchange(&request, &target).await?;
            let status = answer.response.status();
            if status.is_success() {
                let headers = answer.response.headers();
                // The length in the headers of an encoded blob may be that of the encoded bytes.
                let is_uncertain = encoding(headers).is_some() && is_short(content_length(headers));
                return Ok((content_length(headers), is_uncertain.then_some(0.into())));
            }
            if may_allow_get(status) {
                body::discard(answer.response.into_body()).await;
                return Ok((None, Some(FIRST_BYTE)));
            }
            Err(self.failure(answer, &request).await)
        };
        let (mut size_bytes, part) = self.retrying(repository, attempt).await?;
        if let Some(part) = part {
            size_bytes = self.get_blob(repository, digest, part).await?.total_bytes;
        }
        Ok(BlobHead { size_bytes })
    }

    /// Fetches a part of a blob.
    ///
    /// If a source ignores `Range`, the bytes before the part are read and discarded. An offset at the very end gives
    /// an empty stream. The bytes are not verified: callers that store them must hash them.
    ///
    /// # Errors
    /// [`UpstreamError`] until the headers arrive; then the stream's items, which end with an error if bytes are
    /// missing or none arrive for [`crate::Timeouts::no_progress`].
    pub async fn get_blob(
        &self,
        repository: &Repository,
        digest: &Digest,
        part: impl Into<BlobPart>,
    ) -> Result<BlobStream, UpstreamError> {
        let wanted = part.into();
        let attempt = || async move {
            let request = request(repository, digest, Method::GET, wanted);
            let target = request.target();
            let answer = self.exchange(&request, &target).await?;
            let Some(part) = found(&answer.response, wanted, &target)? else {
                return Err(self.failure(answer, &request).await);
            };
            let encoding = encoding(answer.response.headers()).filter(|_| part.may_be_encoded(&answer.response));
            let (incoming, timeouts) = (answer.response.into_body(), &self.timeouts);
            // Some registries send the headers immediately, and the first bytes much later.
            let first = timeouts.headers.max(timeouts.no_progress);
            let body = BodyStream::of_registry(incoming, target.clone(), first, timeouts.no_progress);
            match encoding {
                Some(encoding) => Ok(part.encoded(encoding::blob(body, &encoding, digest, &target).await?)),
                None => Ok(part.stream(body)),
            }
        };
        self.retrying(repository, attempt).await
    }

    /// Fetches a range of a blob for a caller that can do without it: there is one attempt, and its failure is not
    /// among the [`failures`](Self::failures) of the registry.
    ///
    /// # Errors
    /// As [`get_blob`](Self::get_blob), and also if the source sends anything but this range.
    pub async fn try_blob_range(
        &self,
        repository: &Repository,
        digest: &Digest,
        range: Range<u64>,
    ) -> Result<BlobStream, UpstreamError> {
        let wanted = BlobPart::from(range);
        let request = request(repository, digest, Method::GET, wanted);
        let target = request.target();
        let answer = self.exchange(&request, &target).await?;
        let Some(part) = found(&answer.response, wanted, &target)? else {
            return Err(self.failure(answer, &request).await);
        };
        if answer.response.status() != StatusCode::PARTIAL_CONTENT || part.skip_bytes > 0 {
            return Err(UpstreamError::protocol(&target, "it does not send the requested range"));
        }
        let timeout = self.timeouts.no_progress;
        Ok(part.stream(BodyStream::of_registry(
            answer.response.into_body(),
            target,
            timeout,
            timeout,
        )))
    }
}

/// Returns true if the source may reject only the method: a signed link to an object store is valid only for `GET`.
fn may_allow_get(status: StatusCode) -> bool {
    matches!(
        status,
        StatusCode::BAD_REQUEST | StatusCode::FORBIDDEN | StatusCode::METHOD_NOT_ALLOWED | StatusCode::NOT_IMPLEMENTED
    )
}

fn request<'a>(repository: &'a Repository, digest: &Digest, method: Method, part: BlobPart) -> RegistryRequest<'a> {
    let endpoint = Endpoint::Blob {
        name: repository.name.clone(),
        digest: digest.clone(),
    };
    RegistryRequest {
        repository,
        endpoint,
        method,
        headers: range_headers(part),
    }
}

/// Returns the `Range` header for a part; none for the complete blob.
pub fn range_headers(BlobPart { start, end }: BlobPart) -> HeaderMap {
    let mut headers = HeaderMap::new();
    if start > 0 || end.is_some() {
        let last = end.map(|end| end.saturating_sub(1).to_string()).unwrap_or_default();
        let range = HeaderValue::from_str(&format!("bytes={start}-{last}")).expect("digits are valid in a header");
        headers.insert(RANGE, range);
    }
    headers
}

/// The requested bytes within a response.
pub struct PartInResponse {
    total_bytes: Option<u64>,
    requested: BlobPart,
    skip_bytes: u64,
    empty: bool,
    connection: Option<ReadLimit>,
}

/// Finds the requested part in a response, from its status, length and `Content-Range`. Returns `None` for a failure
/// status.
pub fn found<B>(
    response: &Response<B>,
    requested: BlobPart,
    target: &Target,
) -> Result<Option<PartInResponse>, UpstreamError> {
    let headers = response.headers();
    let offset = requested.start;
    let connection = response.extensions().get::<ReadLimit>().cloned();
    let range = || headers.get(CONTENT_RANGE)?.to_str().ok()?.parse::<ContentRange>().ok();
    match response.status() {
        StatusCode::OK => {
            let total_bytes = content_length(headers);
            if total_bytes.is_some_and(|total| total < offset) {
                return Err(UpstreamError::protocol(
                    target,
                    "the blob ends before the requested offset",
                ));
            }
            Ok(Some(PartInResponse {
                total_bytes,
                requested,
                skip_bytes: offset,
                empty: false,
                connection,
            }))
        }
        StatusCode::PARTIAL_CONTENT => match range() {
            Some(ContentRange::Part { range, total }) if range.start() <= offset => Ok(Some(PartInResponse {
                total_bytes: total,
                requested,
                skip_bytes: offset - range.start(),
                empty: false,
                connection,
            })),
            _ => Err(UpstreamError::protocol(
                target,
                "status 206 with another range than requested",
            )),
        },
        StatusCode::RANGE_NOT_SATISFIABLE => match range() {
            Some(ContentRange::Unsatisfied { total }) if total == offset => Ok(Some(PartInResponse {
                total_bytes: Some(total),
                requested,
                skip_bytes: 0,
                empty: true,
                connection,
            })),
            _ => Err(UpstreamError::protocol(target, format!("no data at offset {offset}"))),
        },
        _ => Ok(None),
    }
}

impl PartInResponse {
    /// Returns true if the response has the complete blob, and is short enough to be decoded.
    fn may_be_encoded<B>(&self, response: &Response<B>) -> bool {
        response.status() == StatusCode::OK && is_short(self.total_bytes)
    }

    fn encoded(self, blob: EncodedBlob) -> BlobStream {
        match blob {
            EncodedBlob::AsSent(body) => self.stream(body),
            EncodedBlob::Decoded(bytes) => Self {
                total_bytes: Some(bytes.len() as u64),
                ..self
            }
            .stream(BodyStream::new(stream::iter([Ok(bytes)]))),
        }
    }

    /// Returns a stream of exactly the requested bytes.
    pub fn stream(self, body: BodyStream) -> BlobStream {
        let BlobPart { start, end } = self.requested;
        let stream = match (self.empty, self.skip_bytes) {
            (true, _) => BodyStream::new(stream::empty()),
            (false, 0) => body,
            (false, skip_bytes) => BodyStream::new(skip(body, skip_bytes)),
        };
        let stream = match end {
            Some(end) => BodyStream::new(limit(stream, end.saturating_sub(start))),
            None => stream,
        };
        BlobStream {
            total_bytes: self.total_bytes,
            offset: start,
            stream: stream.on(self.connection),
        }
    }
}

/// Returns true if a blob of this length may be decoded.
fn is_short(size_bytes: Option<u64>) -> bool {
    size_bytes.is_none_or(|size_bytes| size_bytes <= BLOB_BYTES_MAX as u64)
}

fn skip(body: BodyStream, skip_bytes: u64) -> impl Stream<Item = Result<Bytes, UpstreamError>> + Send {
    body.scan(skip_bytes, |left, item| {
        ready(Some(item.map(|mut bytes| {
            let cut = usize::try_from(*left).unwrap_or(usize::MAX).min(bytes.len());
            *left -= cut as u64;
            bytes.split_off(cut)
        })))
    })
    .filter(|item| ready(!item.as_ref().is_ok_and(Bytes::is_empty)))
}

/// Ends the stream after `n_bytes`, without waiting for any bytes that a source sends after them.
fn limit(body: BodyStream, n_bytes: u64) -> impl Stream<Item = Result<Bytes, UpstreamError>> + Send {
    stream::unfold((body, n_bytes), |(mut body, left)| async move {
        if left == 0 {
            return None;
        }
        let item = body.next().await?.map(|mut bytes| {
            bytes.truncate(usize::try_from(left).unwrap_or(usize::MAX));
            bytes
        });
        let n_bytes = item.as_ref().map_or(0, |bytes| bytes.len() as u64);
        Some((item, (body, left - n_bytes)))
    })
}

pub fn content_length(headers: &HeaderMap) -> Option<u64> {
    headers.get(CONTENT_LENGTH)?.to_str().ok()?.parse().ok()
}
