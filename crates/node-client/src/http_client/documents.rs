//! The requests for small documents outside the registry protocol, such as the list of cache nodes.

use std::time::Duration;

use bytes::Bytes;
use http::Method;
use upstream::UpstreamError;
use upstream::liveness::Silence;
use upstream::low_level::{Outgoing, body};

use super::{NodeClient, NodeUrl, failure};

impl NodeClient {
    /// Fetches a small document outside the registry protocol. `deadline` is the timeout for the complete document.
    ///
    /// # Errors
    /// The same as [`NodeClient::get_blob`], and [`UpstreamError::Protocol`] if it is longer than `bytes_max`.
    pub async fn get_document(
        &self,
        node: &NodeUrl,
        path: &str,
        bytes_max: usize,
        deadline: Duration,
    ) -> Result<Bytes, UpstreamError> {
        self.exchange((node, path), None, bytes_max, deadline).await
    }

    /// Does the same as [`NodeClient::get_document`], with a `POST` of `body`.
    ///
    /// # Errors
    /// The same as [`NodeClient::get_document`].
    pub async fn post_document(
        &self,
        (node, path): (&NodeUrl, &str),
        body: Bytes,
        bytes_max: usize,
        deadline: Duration,
    ) -> Result<Bytes, UpstreamError> {
        self.exchange((node, path), Some(body), bytes_max, deadline).await
    }

    async fn exchange(
        &self,
        (node, path): (&NodeUrl, &str),
        body: Option<Bytes>,
        bytes_max: usize,
        deadline: Duration,
    ) -> Result<Bytes, UpstreamError> {
        let target = node.target(path.to_owned());
        let uri = node
            .uri(path)
            .map_err(|e| UpstreamError::protocol(&target, e.to_string()))?;
        let mut outgoing = match body {
            Some(body) => Outgoing::post(uri, body),
            None => Outgoing::new(Method::GET, uri),
        };
        outgoing.headers = self.headers.clone();
        let fetching = async {
            let response = self.transport.send(&outgoing, &target, deadline).await?;
            if !response.status().is_success() {
                return Err(failure(response, &target).await);
            }
            body::read_whole(response.into_body(), bytes_max, &target, deadline).await
        };
        let result = tokio::time::timeout(deadline, fetching).await;
        result.unwrap_or_else(|_elapsed| Err(body::silent(Silence::Stalled { quiet_for: deadline }, &target)))
    }
}
