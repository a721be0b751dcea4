//! An open connection, with or without TLS, for hyper.

use std::io;
use std::num::NonZeroU64;
use std::pin::Pin;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll};

use hyper::rt::{Read, ReadBufCursor, Write};
use hyper_util::client::legacy::connect::{self, Connected};
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncReadExt};
use tokio::net::TcpStream;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio_rustls::client::TlsStream;
use tokio_util::either::Either;

use super::arrivals::Signal;
use super::read_ahead::ReadAhead;

/// The transport of a connection: TCP, or TLS to a proxy.
pub(super) type Socket = Either<TcpStream, Box<TlsStream<ReadAhead<TcpStream>>>>;

/// An open connection to a registry or a cache node.
#[derive(Debug)]
pub struct Connection {
    stream: Stream,
    proxied: bool,
    read_limit: ReadLimit,
    arrival: Option<Signal>,
    /// Whether the last read found no bytes. Only the bytes after such a read are known to be new: a slow reader still
    /// finds bytes in its socket long after the server has stopped.
    is_drained: bool,
}

/// Limits the reads of a connection, each of which becomes one frame of a body. Every response has the limit of its
/// connection among its extensions. A new connection has no limit.
#[derive(Clone, Debug)]
pub struct ReadLimit(Arc<Limit>);

#[derive(Debug)]
struct Limit {
    n_bytes: AtomicU64,
    /// The connection keeps its permit for large reads until it is closed, because hyper keeps its buffer that long.
    permit: OnceLock<OwnedSemaphorePermit>,
}

impl ReadLimit {
    fn none() -> Self {
        Self(Arc::new(Limit {
            n_bytes: AtomicU64::new(u64::MAX),
            permit: OnceLock::new(),
        }))
    }

    /// Sets the limit for the following reads, unless the connection has a permit.
    pub fn set(&self, n_bytes: NonZeroU64) {
        if self.0.permit.get().is_none() {
            self.0.n_bytes.store(n_bytes.get(), Ordering::Relaxed);
        }
    }

    /// Sets the limit for the rest of the connection's life, if one of the `permits` is free.
    pub(crate) fn try_raise(&self, n_bytes: NonZeroU64, permits: &Arc<Semaphore>) {
        if let Ok(permit) = Arc::clone(permits).try_acquire_owned()
            && self.0.permit.set(permit).is_ok()
        {
            self.0.n_bytes.store(n_bytes.get(), Ordering::Relaxed);
        }
    }
}

#[derive(Debug)]
enum Stream {
    Plain(TokioIo<Socket>),
    Tls(Box<TokioIo<TlsStream<ReadAhead<Socket>>>>),
}

impl Connection {
    /// Creates a connection without TLS. `proxied` makes requests contain the complete URI, as proxies require.
    pub(super) fn plain(socket: Socket, proxied: bool) -> Self {
        Self {
            stream: Stream::Plain(TokioIo::new(socket)),
            proxied,
            read_limit: ReadLimit::none(),
            arrival: None,
            is_drained: true,
        }
    }

    /// Makes the connection send `arrival` whenever new bytes arrive.
    pub(super) fn signalling(self, arrival: Option<Signal>) -> Self {
        Self { arrival, ..self }
    }

    pub(super) fn tls(tls: TlsStream<ReadAhead<Socket>>) -> Self {
        Self {
            stream: Stream::Tls(Box::new(TokioIo::new(tls))),
            proxied: false,
            read_limit: ReadLimit::none(),
            arrival: None,
            is_drained: true,
        }
    }
}

impl connect::Connection for Connection {
    fn connected(&self) -> Connected {
        Connected::new().proxy(self.proxied).extra(self.read_limit.clone())
    }
}

impl Read for Connection {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: ReadBufCursor<'_>) -> Poll<io::Result<()>> {
        let limit = self.read_limit.0.n_bytes.load(Ordering::Relaxed);
        let has_permit = self.read_limit.0.permit.get().is_some();
        let stream: &mut (dyn AsyncRead + Unpin) = match &mut self.stream {
            Stream::Plain(plain) => plain.inner_mut(),
            Stream::Tls(tls) => {
                if has_permit && let Ok(limit) = usize::try_from(limit) {
                    tls.inner_mut().get_mut().0.grow_to(limit);
                }
                tls.inner_mut()
            }
        };
        let mut limited = TokioIo::new(stream.take(limit));
        let read = Pin::new(&mut limited).poll_read(cx, buf);
        let has_bytes = limited.inner().limit() < limit;
        let was_drained = std::mem::replace(&mut self.is_drained, read.is_pending());
        if has_bytes
            && was_drained
            && let Some(arrival) = &self.arrival
        {
            arrival.send_replace(());
        }
        read
    }
}

impl Write for Connection {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        match &mut self.stream {
            Stream::Plain(plain) => Pin::new(plain).poll_write(cx, buf),
            Stream::Tls(tls) => Pin::new(tls).poll_write(cx, buf),
        }
    }

    fn is_write_vectored(&self) -> bool {
        match &self.stream {
            Stream::Plain(plain) => plain.is_write_vectored(),
            Stream::Tls(tls) => tls.is_write_vectored(),
        }
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffers: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        match &mut self.stream {
            Stream::Plain(plain) => Pin::new(plain).poll_write_vectored(cx, buffers),
            Stream::Tls(tls) => Pin::new(tls).poll_write_vectored(cx, buffers),
        }
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match &mut self.stream {
            Stream::Plain(plain) => Pin::new(plain).poll_flush(cx),
            Stream::Tls(tls) => Pin::new(tls).poll_flush(cx),
        }
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match &mut self.stream {
            Stream::Plain(plain) => Pin::new(plain).poll_shutdown(cx),
            Stream::Tls(tls) => Pin::new(tls).poll_shutdown(cx),
        }
    }
}
