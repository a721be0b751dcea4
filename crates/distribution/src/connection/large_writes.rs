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
    use std::sync::Arc;

    use futures::FutureExt;
    use tokio::io::{AsyncReadExt, AsyncWriteExt, duplex};
    use tokio_rustls::rustls::pki_types::PrivateKeyDer;
    use tokio_rustls::rustls::{ClientConfig, RootCertStore, ServerConfig};
    use tokio_rustls::{TlsAcceptor, TlsConnector};

    use super::*;

    #[tokio::test]
    async fn slow_client_keeps_only_one_write_of_limited_size() {
        let own = rcgen::generate_simple_self_signed(["registry".to_owned()]).unwrap();
        let key = PrivateKeyDer::try_from(own.signing_key.serialize_der()).unwrap();
        let provider = Arc::new(daemon::tls::ring_provider());
        let server = ServerConfig::builder_with_provider(Arc::clone(&provider));
        let server = server
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_no_client_auth();
        let server = server.with_single_cert(vec![own.cert.der().clone()], key).unwrap();
        let mut roots = RootCertStore::empty();
        roots.add(own.cert.der().clone()).unwrap();
        let client = ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_root_certificates(roots)
            .with_no_client_auth();
        let (server_socket, client_socket) = duplex(4096);
        let (server, client) = tokio::join!(
            TlsAcceptor::from(Arc::new(server)).accept(server_socket),
            TlsConnector::from(Arc::new(client)).connect("registry".try_into().unwrap(), client_socket),
        );
        let (mut server, mut client) = (LargeWrites::new(server.unwrap()), client.unwrap());

        let (large, mut small) = (vec![0; 1 << 20], [0; 10_000]);
        assert_eq!(server.write(&small).await.unwrap(), small.len());
        assert!(server.write(&small).now_or_never().is_none());
        let (written, read) = tokio::join!(server.write(&large), client.read_exact(&mut small));
        assert_eq!((written.unwrap(), read.unwrap()), (WRITE_BYTES_MAX, small.len()));
    }
}
