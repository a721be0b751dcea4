//! A read buffer below TLS, whose size can grow while the connection is open.
//!
//! rustls reads 4 KiB at a time, and each read of a socket costs a system call and often an acknowledgement.

use std::io::{self, IoSlice};
use std::pin::{Pin, pin};
use std::task::{Context, Poll, ready};

use bytes::{Buf, BytesMut};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, ReadBuf};

/// The initial size of the buffer. It is enough for one TLS record, and every connection keeps at least this much.
const BUFFER_BYTES_MIN: usize = 17 << 10;

#[derive(Debug)]
pub(super) struct ReadAhead<S> {
    socket: S,
    unread: BytesMut,
    size_bytes: usize,
}

impl<S> ReadAhead<S> {
    pub(super) fn new(socket: S) -> Self {
        Self {
            socket,
            unread: BytesMut::new(),
            size_bytes: BUFFER_BYTES_MIN,
        }
    }

    /// Lets the following reads of the socket take `size_bytes`.
    pub(super) fn grow_to(&mut self, size_bytes: usize) {
        self.size_bytes = self.size_bytes.max(size_bytes);
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for ReadAhead<S> {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        if this.unread.is_empty() {
            if !this.unread.try_reclaim(this.size_bytes) {
                this.unread = BytesMut::with_capacity(this.size_bytes);
            }
            ready!(pin!(this.socket.read_buf(&mut this.unread)).poll(cx))?;
        }
        let n_bytes = this.unread.len().min(buf.remaining());
        buf.put_slice(&this.unread[..n_bytes]);
        this.unread.advance(n_bytes);
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for ReadAhead<S> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.socket).poll_write(cx, buf)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffers: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.socket).poll_write_vectored(cx, buffers)
    }

    fn is_write_vectored(&self) -> bool {
        self.socket.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn buffer_grows_only_when_told_and_loses_no_byte() {
        let sent: Vec<u8> = (0..1_000_000).map(|at| (at % 251) as u8).collect();
        let (mut reader, mut received) = (ReadAhead::new(sent.as_slice()), vec![0; 500_000]);
        for piece in received.chunks_mut(4096) {
            reader.read_exact(piece).await.unwrap();
            assert!(reader.unread.capacity() <= BUFFER_BYTES_MIN);
        }
        reader.grow_to(100_000);
        let (mut piece, mut ahead_max) = ([0; 4096], 0);
        while let n_bytes @ 1.. = reader.read(&mut piece).await.unwrap() {
            received.extend(&piece[..n_bytes]);
            ahead_max = ahead_max.max(reader.unread.len() + n_bytes);
        }
        assert_eq!(ahead_max, 100_000);
        assert!(received == sent);
    }
}
