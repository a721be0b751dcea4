//! The body of a response: empty, bytes in memory, or a blob's stream with a checked length.
//!
//! A stream that fails, ends early or exceeds its announced length fails the body, and hyper then closes the
//! connection. So a client never sees a clean end after wrong bytes.

use std::fmt;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use futures::StreamExt;
use hyper::body::{Frame, SizeHint};

use crate::progress::Busy;
use crate::registry::BlobStream;

/// The body of a response.
pub struct Body {
    content: Content,
    busy: Option<Busy>,
}

enum Content {
    Empty,
    Full(Bytes),
    Stream(CheckedStream),
}

struct CheckedStream {
    first: Option<Bytes>,
    rest: BlobStream,
    /// Bytes left until the announced length; `None` if the length is unknown.
    left: Option<u64>,
    ended: bool,
    /// A failure that the next poll returns.
    failure: Option<io::Error>,
}

impl fmt::Debug for Body {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let kind = match &self.content {
            Content::Empty => "Empty",
            Content::Full(_) => "Full",
            Content::Stream(_) => "Stream",
        };
        f.debug_tuple("Body").field(&kind).finish()
    }
}

impl Body {
    /// Creates an empty body.
    pub fn empty() -> Self {
        Self {
            content: Content::Empty,
            busy: None,
        }
    }

    /// Creates a body of these bytes.
    pub fn full(bytes: impl Into<Bytes>) -> Self {
        let bytes = bytes.into();
        let content = if bytes.is_empty() {
            Content::Empty
        } else {
            Content::Full(bytes)
        };
        Self { content, busy: None }
    }

    /// Creates a body from a stream of `size` bytes. With an unknown length it is sent chunked.
    pub fn stream(stream: BlobStream, size: Option<u64>) -> Self {
        Self::started(None, stream, size)
    }

    /// Creates a body from a stream whose first chunk has already been read.
    pub(crate) fn started(first: Option<Bytes>, rest: BlobStream, size: Option<u64>) -> Self {
        Self {
            content: Content::Stream(CheckedStream {
                first,
                rest,
                left: size,
                ended: false,
                failure: None,
            }),
            busy: None,
        }
    }

    /// Marks the connection busy until this body is dropped.
    pub(crate) fn keep_busy(mut self, busy: Busy) -> Self {
        self.busy = Some(busy);
        self
    }
}

impl hyper::body::Body for Body {
    type Data = Bytes;
    type Error = io::Error;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, io::Error>>> {
        match &mut self.content {
            Content::Empty => Poll::Ready(None),
            Content::Full(bytes) => {
                let bytes = std::mem::take(bytes);
                self.content = Content::Empty;
                Poll::Ready(Some(Ok(Frame::data(bytes))))
            }
            Content::Stream(streamed) => streamed.poll_chunk(cx).map_ok(Frame::data),
        }
    }

    fn is_end_stream(&self) -> bool {
        match &self.content {
            Content::Empty => true,
            Content::Full(_) => false,
            Content::Stream(streamed) => streamed.ended || streamed.left == Some(0),
        }
    }

    fn size_hint(&self) -> SizeHint {
        match &self.content {
            Content::Empty => SizeHint::with_exact(0),
            Content::Full(bytes) => SizeHint::with_exact(bytes.len() as u64),
            Content::Stream(streamed) => streamed.left.map_or_else(SizeHint::new, SizeHint::with_exact),
        }
    }
}

impl CheckedStream {
    fn poll_chunk(&mut self, cx: &mut Context<'_>) -> Poll<Option<io::Result<Bytes>>> {
        if let Some(err) = self.failure.take() {
            self.ended = true;
            return Poll::Ready(Some(Err(err)));
        }
        if self.ended || self.left == Some(0) {
            return Poll::Ready(None);
        }
        let next = match self.first.take() {
            Some(first) => Some(Ok(first)),
            None => ready!(self.poll_nonempty(cx)),
        };
        let checked = match next {
            Some(chunk) => chunk.and_then(|chunk| self.count(chunk)),
            None if self.left.is_some() => Err(io::ErrorKind::UnexpectedEof.into()),
            None => {
                self.ended = true;
                return Poll::Ready(None);
            }
        };
        match checked {
            Ok(chunk) => Poll::Ready(Some(Ok(chunk))),
            Err(err) => self.defer(err, cx),
        }
    }

    /// Delays the failure until the next poll. hyper flushes its buffer while the body is pending, but drops the buffer
    /// when the body fails. After the flush, a client that resumes need not request the buffered bytes again.
    fn defer(&mut self, err: io::Error, cx: &Context<'_>) -> Poll<Option<io::Result<Bytes>>> {
        self.failure = Some(err);
        cx.waker().wake_by_ref();
        Poll::Pending
    }

    /// Skips empty chunks, which would end a chunked body.
    fn poll_nonempty(&mut self, cx: &mut Context<'_>) -> Poll<Option<io::Result<Bytes>>> {
        loop {
            match ready!(self.rest.poll_next_unpin(cx)) {
                Some(Ok(chunk)) if chunk.is_empty() => continue,
                other => return Poll::Ready(other),
            }
        }
    }

    fn count(&mut self, chunk: Bytes) -> io::Result<Bytes> {
        if let Some(left) = &mut self.left {
            *left = left
                .checked_sub(chunk.len() as u64)
                .ok_or_else(|| io::Error::new(io::ErrorKind::InvalidData, "more bytes than announced"))?;
        }
        Ok(chunk)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::stream;
    use http_body_util::BodyExt;

    fn body(chunks: &[&'static [u8]], size: Option<u64>) -> Body {
        let chunks: Vec<io::Result<Bytes>> = chunks.iter().map(|chunk| Ok(Bytes::from_static(chunk))).collect();
        Body::stream(stream::iter(chunks).boxed(), size)
    }

    async fn read(body: Body) -> io::Result<Bytes> {
        Ok(body.collect().await?.to_bytes())
    }

    #[tokio::test]
    async fn empty_chunks_are_skipped() {
        assert_eq!(read(body(&[b"", b"ab", b"", b"c"], None)).await.unwrap(), "abc");
    }

    #[tokio::test]
    async fn a_stream_that_ends_early_is_an_error() {
        assert_eq!(
            read(body(&[b"ab"], Some(3))).await.unwrap_err().kind(),
            io::ErrorKind::UnexpectedEof
        );
    }

    #[tokio::test]
    async fn a_stream_longer_than_announced_is_an_error() {
        assert_eq!(
            read(body(&[b"ab", b"cd"], Some(3))).await.unwrap_err().kind(),
            io::ErrorKind::InvalidData
        );
    }

    #[tokio::test]
    async fn a_stream_is_not_polled_beyond_its_announced_length() {
        let tail = stream::iter([Ok(Bytes::from_static(b"abc"))]).chain(stream::pending());
        assert_eq!(read(Body::stream(tail.boxed(), Some(3))).await.unwrap(), "abc");
    }
}
