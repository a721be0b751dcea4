//! Decodes responses that are compressed although the request accepts only `identity`, as from an object store that
//! stores them compressed.
//!
//! Documents that are read completely are always decoded. For blobs the digest decides: some object stores send a
//! `Content-Encoding` for layers that are themselves compressed, and these layers must not be decoded. Long blobs are
//! passed on unchanged.

use std::io::{self, Read};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use flate2::read::MultiGzDecoder;
use futures::{StreamExt, stream};
use http::header::CONTENT_ENCODING;
use http::{HeaderMap, Response};
use hyper::body::Incoming;
use oci::Digest;

use crate::error::{Target, UpstreamError};
use crate::transport::body::{self, BodyStream};

/// Maximum size of a blob that may be decoded. Image configurations have some kilobytes.
pub(crate) const BLOB_BYTES_MAX: usize = 4 << 20;

/// A blob whose response has a `Content-Encoding`.
pub(crate) enum EncodedBlob {
    /// The digest is that of the bytes as sent.
    AsSent(BodyStream),
    /// The digest is that of the decoded bytes.
    Decoded(Bytes),
}

/// Returns the encoding of a response's body, if it has one. Source: RFC 9110 section 8.4.
pub(crate) fn encoding(headers: &HeaderMap) -> Option<String> {
    let value = headers.get(CONTENT_ENCODING)?;
    let encoding = String::from_utf8_lossy(value.as_bytes()).trim().to_ascii_lowercase();
    Some(encoding).filter(|encoding| !matches!(encoding.as_str(), "" | "identity"))
}

/// Reads a complete document and decodes it.
///
/// # Errors
/// The errors of [`body::read_whole`] and [`decoded`].
pub(crate) async fn document(
    response: Response<Incoming>,
    bytes_max: usize,
    target: &Target,
    no_progress: Duration,
) -> Result<Bytes, UpstreamError> {
    let encoding = encoding(response.headers());
    let sent = body::read_whole(response.into_body(), bytes_max, target, no_progress).await?;
    match encoding {
        Some(encoding) => decoded(&sent, &encoding, bytes_max, target),
        None => Ok(sent),
    }
}

/// Decodes a complete body.
///
/// # Errors
/// [`UpstreamError::Protocol`] for unknown encodings, invalid data, and more than `bytes_max` decoded bytes.
pub(crate) fn decoded(body: &[u8], encoding: &str, bytes_max: usize, target: &Target) -> Result<Bytes, UpstreamError> {
    let decoded = match encoding {
        "gzip" | "x-gzip" => read_up_to(MultiGzDecoder::new(body), bytes_max),
        _ => Err(io::Error::new(io::ErrorKind::Unsupported, "unsupported encoding")),
    };
    decoded.map_err(|error| UpstreamError::protocol(target, format!("response with encoding {encoding:?}: {error}")))
}

/// Decodes `body` if `digest` matches its decoded form and not the bytes as sent.
///
/// # Errors
/// The errors of `body`.
pub(crate) async fn blob(
    mut body: BodyStream,
    encoding: &str,
    digest: &Digest,
    target: &Target,
) -> Result<EncodedBlob, UpstreamError> {
    let mut sent = BytesMut::new();
    while let Some(bytes) = body.next().await {
        sent.extend_from_slice(&bytes?);
        if sent.len() > BLOB_BYTES_MAX {
            let first_part = stream::iter([Ok(sent.freeze())]);
            return Ok(EncodedBlob::AsSent(BodyStream::new(first_part.chain(body))));
        }
    }
    let sent = sent.freeze();
    if !matches_digest(digest, &sent)
        && let Ok(decoded) = decoded(&sent, encoding, BLOB_BYTES_MAX, target)
        && matches_digest(digest, &decoded)
    {
        return Ok(EncodedBlob::Decoded(decoded));
    }
    let sent = (!sent.is_empty()).then_some(Ok(sent));
    Ok(EncodedBlob::AsSent(BodyStream::new(stream::iter(sent))))
}

fn matches_digest(digest: &Digest, bytes: &[u8]) -> bool {
    let verified = digest.verifier().map(|mut verifier| {
        verifier.update(bytes);
        verifier.finish().is_ok()
    });
    verified.unwrap_or(false)
}

fn read_up_to(decoder: impl Read, bytes_max: usize) -> io::Result<Bytes> {
    let mut decoded = Vec::new();
    decoder.take(bytes_max as u64 + 1).read_to_end(&mut decoded)?;
    if decoded.len() > bytes_max {
        return Err(io::Error::other(format!("more than {bytes_max} bytes once decoded")));
    }
    Ok(decoded.into())
}
