//! Lets the cache node that gets the first request for a blob redirect this proxy to a less busy cache node (ADR 44).
//!
//! A redirect never fails a pull. If the other node does not begin to send at once, for whatever reason, the first node
//! gets the request again, and has to serve it.

use daemon::patience;
use tokio::time::{Instant, timeout};
use upstream::liveness::DOWN_AFTER;

use super::Pull;
use crate::backend_client::{Backend, BackendClient, BlobRequest, OpenBlob, Ordinal, Part};
use crate::failure::Failure;

impl<S: BackendClient> Pull<S> {
    /// Opens a blob at `first`, or where `first` redirects to. Returns the backend that sends it. A failure is that of
    /// `first`.
    pub(super) async fn open_balanced(
        &self,
        first: Backend,
        request: &BlobRequest,
        part: Part,
    ) -> Result<(Backend, OpenBlob), Failure> {
        let mut offering = request.clone();
        // A probe offers no alternatives, because a redirect can create an extra replica.
        if let Backend::Node(node) = first
            && !request.client.is_probe
        {
            offering.offer.alternatives = self.cache_nodes.as_near_as(node);
            offering
                .offer
                .alternatives
                .retain(|node| !self.breakers.suspects_node(*node));
        }
        let opened = match self.open(first, &offering, part).await {
            Err(Failure::Redirected(other)) => match self.follow(other, request, part).await {
                Some(opened) => return Ok((Backend::Node(other), opened)),
                None => self.open(first, request, part).await,
            },
            opened => opened,
        };
        Ok((first, opened?))
    }

    async fn follow(&self, node: Ordinal, request: &BlobRequest, part: Part) -> Option<OpenBlob> {
        let backend = Backend::Node(node);
        let host = &request.repository.host;
        match timeout(patience::lengthened(DOWN_AFTER), self.open(backend, request, part)).await {
            Ok(Ok(opened)) => {
                self.breakers.answered(backend, host);
                return Some(opened);
            }
            Ok(Err(failure)) => self.breakers.failed(backend, host, failure, Instant::now()),
            Err(_) => self.breakers.doubt(node, Instant::now()),
        }
        tracing::debug!(node, digest = %request.digest, "redirect failed, returning to the first cache node");
        None
    }
}
