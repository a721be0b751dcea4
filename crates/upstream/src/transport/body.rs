//! Response bodies: streamed with a no-progress timeout, read completely up to a limit, or discarded.

use std::fmt;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures::stream::{BoxStream, Fuse, Stream, StreamExt};
use http_body_util::BodyExt;
use hyper::body::{Body, Incoming};
use tokio::time::timeout;

use crate::connector::ReadLimit;
use crate::error::{Phase, Target, UpstreamError};
use crate::liveness::{self, Silence};

/// An unneeded body is read up to this size, so that its connection can be reused.
const DISCARD_BYTES_MAX: usize = 64 << 10;
/// Reading an unneeded body must not take longer than a new connection.
const DISCARD_TIME_MAX: Duration = Duration::from_millis(200);

/// A body as it arrives. It ends with an error if bytes are missing or none arrive for too long. It may be polled again
/// after its end.
pub struct BodyStream {
    frames: Fuse<BoxStream<'static, Result<Bytes, UpstreamError>>>,
    connection: Option<ReadLimit>,
}

/// A failure while reading a body, without the name of the requested object.
#[derive(Debug)]
pub enum BodyError {
    Connection(hyper::Error),
    Silent(Silence),
}

impl BodyStream {
    pub fn new(stream: impl Stream<Item = Result<Bytes, UpstreamError>> + Send + 'static) -> Self {
        Self {
            frames: stream.boxed().fuse(),
            connection: None,
        }
    }

    /// Tells the body on which connection it arrives, for [`crate::LargeFrames`].
    #[must_use]
    pub fn on(self, connection: Option<ReadLimit>) -> Self {
        Self { connection, ..self }
    }

    /// Returns the limit for the size of its frames, if its connection is known.
    pub fn connection(&self) -> Option<ReadLimit> {
        self.connection.clone()
    }

    /// Streams a source registry's body. It times out if no data arrives for `first`, or after the first data for
    /// `next`.
    pub(crate) fn of_registry(incoming: Incoming, target: Target, first: Duration, next: Duration) -> Self {
        let body = liveness::no_progress(frames(incoming), first, next);
        Self::new(body.map(move |item| item.map_err(|error| error.named(&target))))
    }
}

impl BodyError {
    pub fn named(self, target: &Target) -> UpstreamError {
        match self {
            Self::Connection(error) => UpstreamError::unavailable(target, error),
            Self::Silent(silence) => silent(silence, target),
        }
    }
}

/// Converts a missing response or missing progress to the error for the caller.
pub fn silent(silence: Silence, target: &Target) -> UpstreamError {
    match silence {
        Silence::Stalled { quiet_for } => UpstreamError::Timeout {
            target: target.clone(),
            phase: Phase::Body,
            waited: quiet_for,
        },
        Silence::Dead { .. } => UpstreamError::Unavailable {
            target: target.clone(),
            after: None,
            source: Arc::new(silence),
        },
    }
}

/// Streams the data frames of a body, without its trailers.
pub fn frames(incoming: Incoming) -> impl Stream<Item = Result<Bytes, BodyError>> + Send {
    incoming
        .into_data_stream()
        .map(|item| item.map_err(BodyError::Connection))
}

/// Reads a complete body.
///
/// # Errors
/// [`UpstreamError::Protocol`] if it is longer than `bytes_max`; otherwise the errors of the stream.
pub async fn read_whole(
    incoming: Incoming,
    bytes_max: usize,
    target: &Target,
    no_progress: Duration,
) -> Result<Bytes, UpstreamError> {
    if incoming.size_hint().lower() > bytes_max as u64 {
        return Err(too_large(bytes_max, target));
    }
    collect(
        BodyStream::of_registry(incoming, target.clone(), no_progress, no_progress),
        bytes_max,
        target,
    )
    .await
}

/// Reads a complete stream of up to `bytes_max`.
pub async fn collect(mut stream: BodyStream, bytes_max: usize, target: &Target) -> Result<Bytes, UpstreamError> {
    let mut content = BytesMut::new();
    while let Some(bytes) = stream.next().await {
        let bytes = bytes?;
        if content.len() + bytes.len() > bytes_max {
            return Err(too_large(bytes_max, target));
        }
        content.extend_from_slice(&bytes);
    }
    Ok(content.freeze())
}

fn too_large(bytes_max: usize, target: &Target) -> UpstreamError {
    UpstreamError::protocol(target, format!("response larger than {bytes_max} bytes"))
}

/// Reads and discards a short body, so that its connection can be reused. Gives up early on a long or slow one.
pub async fn discard(incoming: Incoming) {
    peek(incoming, 0).await;
}

/// Returns the first `bytes_max` bytes of a body such as an error document, or fewer if it is slow.
pub(crate) async fn peek(mut incoming: Incoming, bytes_max: usize) -> Vec<u8> {
    let mut content = Vec::new();
    let reading = async {
        let mut seen = 0;
        while let Some(Ok(frame)) = incoming.frame().await {
            let Some(data) = frame.data_ref() else { continue };
            seen += data.len();
            content.extend_from_slice(&data[..data.len().min(bytes_max - content.len())]);
            if seen > DISCARD_BYTES_MAX {
                break;
            }
        }
    };
    // A timeout is no error: the caller gets what was read so far.
    let _ = timeout(DISCARD_TIME_MAX, reading).await;
    content
}

impl From<Silence> for BodyError {
    fn from(silence: Silence) -> Self {
        Self::Silent(silence)
    }
}

impl Stream for BodyStream {
    type Item = Result<Bytes, UpstreamError>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.frames.poll_next_unpin(cx)
    }
}

impl fmt::Debug for BodyStream {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("BodyStream")
    }
}

#[cfg(test)]
mod tests {
    use futures::stream;

    use super::*;

    #[tokio::test]
    async fn a_body_may_be_polled_after_its_end() {
        // A plain `unfold` panics when it is polled after its end.
        let once = stream::unfold(Some(Bytes::from_static(b"a")), |bytes| async {
            Some((Ok(bytes?), None))
        });
        let mut body = BodyStream::new(once);
        assert!(body.next().await.unwrap().is_ok());
        for _ in 0..3 {
            assert!(body.next().await.is_none());
        }
    }
}
