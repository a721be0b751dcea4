//! Lets TLS encrypt large writes, but only one write at a time.
//!
//! Each write to a socket wakes the client, so large writes save CPU time on both sides. But rustls would fill its whole
//! buffer for a slow client, even with small writes. Here, such a client keeps at most the rest of one write in memory.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio_rustls::server::TlsStream;

/// Limit of one write. With the overhead of its records, it still fits into four of the largest TCP packets.
const WRITE_BYTES_MAX: usize = 254 << 10;

#[derive(Debug)]
pub(crate) struct LargeWrites<S>(S);

impl<S> LargeWrites<TlsStream<S>> {
    pub(crate) fn new(mut tls: TlsStream<S>) -> Self {
        tls.get_mut().1.set_buffer_limit(Some(WRITE_BYTES_MAX));
        Self(tls)
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for LargeWrites<S> {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_read(cx, buf)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for LargeWrites<S> {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(cx, &[IoSlice::new(buf)])
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        ready!(self.as_mut().poll_flush(cx))?;
        Pin::new(&mut self.0).poll_write_vectored(cx, bufs)
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;
    use tokio::io::{AsyncReadExt, AsyncWriteExt, BufWriter, duplex};

    use super::*;

    #[tokio::test]
    async fn next_write_waits_until_the_socket_has_taken_the_previous_write() {
        let (socket, mut client) = duplex(4);
        let mut writer = LargeWrites(BufWriter::new(socket));
        assert_eq!(writer.write(b"123456").await.unwrap(), 6);
        assert!(writer.write(b"7").now_or_never().is_none());
        client.read_exact(&mut [0; 4]).await.unwrap();
        assert_eq!(writer.write(b"7").await.unwrap(), 1);
    }
}
