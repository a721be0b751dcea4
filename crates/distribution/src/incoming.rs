//! The trait [`Incoming`], the source of a server's connections.

use std::future::Future;
use std::io;

use tokio::net::{TcpListener, TcpStream};

/// A source of connections, such as a listener. Dropping it closes it.
pub trait Incoming: Send {
    /// Waits for the next connection. Cancel safe.
    ///
    /// # Errors
    /// The errors of `accept(2)`; the caller retries.
    fn accept(&mut self) -> impl Future<Output = io::Result<TcpStream>> + Send;

    /// Returns the next connection that must still be served during shutdown; called until there is none. The
    /// implementation limits how long that takes.
    fn accept_last(&mut self) -> impl Future<Output = Option<TcpStream>> + Send {
        async { None }
    }
}

impl Incoming for TcpListener {
    async fn accept(&mut self) -> io::Result<TcpStream> {
        TcpListener::accept(self).await.map(|(stream, _client)| stream)
    }
}
