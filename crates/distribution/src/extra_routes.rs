//! A hook for requests outside the distribution protocol.

use std::future::Future;

use http::request::Parts;
use hyper::body::Incoming;

use crate::body::Body;
use crate::query::Client;

/// Handles requests outside the protocol, such as internal routes between nodes. It is checked before anything else.
pub trait Routes: Send + Sync + 'static {
    /// Returns true if [`handle`](Self::handle) should handle this request. Called for every request, so it must be
    /// cheap.
    fn claims(&self, head: &Parts) -> bool;

    /// Handles a claimed request. The server discards an unread body or closes the connection, as for all requests.
    /// The client's `SocketAddr` is an extension of `head`.
    fn handle(&self, head: Parts, body: Incoming, client: Client) -> impl Future<Output = http::Response<Body>> + Send;
}

/// Handles no requests.
#[derive(Debug, Clone, Copy, Default)]
pub struct NoRoutes;

impl Routes for NoRoutes {
    fn claims(&self, _head: &Parts) -> bool {
        false
    }

    async fn handle(&self, _head: Parts, _body: Incoming, _client: Client) -> http::Response<Body> {
        http::Response::new(Body::empty())
    }
}
