//! The requests for blobs in peer exchange: to a cache node that may refer the proxy to a swarm, and to another proxy.

use std::sync::Arc;

use futures::StreamExt;
use http::{HeaderValue, Method};
use oci::{Digest, Repository};
use proto::access::Role;
use proto::node_http::Notes;
use proto::swarm::{PEER_TIMEOUT, Parent};
use rustls::ClientConfig;
use upstream::low_level::{Outgoing, Transport, USER_AGENT_DEFAULT, body, range_headers};
use upstream::{BlobPart, BodyStream, Connector, LargeFrames, Target, UpstreamError};

use super::{NodeBlob, NodeCall, NodeClient, NodeUrl, Offer, OfferReply, failure};

/// A cache node's response to a proxy that asks to join a swarm.
#[derive(Debug)]
pub enum JoinedBlob {
    /// The cache node sends the blob itself.
    Sent(NodeBlob),
    /// The proxy is to get the blob from peers.
    Referred {
        /// Length of the blob.
        size_bytes: u64,
        /// The notes from the response's headers.
        notes: Notes,
    },
}

impl NodeClient {
    /// Requests a complete blob, and asks to join its swarm. `join` is the value of [`proto::swarm::JOIN_HEADER`].
    ///
    /// # Errors
    /// The same as [`NodeClient::get_blob`].
    pub async fn join_swarm(
        &self,
        node: &NodeUrl,
        blob: (&Repository, &Digest),
        join: HeaderValue,
        call: &NodeCall,
    ) -> Result<JoinedBlob, UpstreamError> {
        let offer = Offer {
            swarm: Some(join),
            alternatives: Vec::new(),
        };
        match self.get_blob_offering(node, blob, 0.into(), &offer, call).await? {
            OfferReply::Served(blob) => Ok(blob),
            OfferReply::Redirected(_) => unreachable!("the offer has no alternatives"),
        }
    }
}

/// A client for the peer ports of other proxies. It keeps no idle connections.
#[derive(Clone, Debug)]
pub struct SwarmClient {
    transport: Transport,
    large_frames: LargeFrames,
}

impl SwarmClient {
    /// Creates a client that only accepts servers with the certificate of a proxy.
    pub fn new(tls: Arc<ClientConfig>) -> Self {
        let connector = Connector::to_role(Some(tls), PEER_TIMEOUT, Role::Proxy.dns_name());
        Self {
            transport: Transport::new(connector, 0, USER_AGENT_DEFAULT),
            large_frames: LargeFrames::default(),
        }
    }

    /// Fetches a blob from the offset `start` on. The caller verifies the bytes, and limits the wait for each.
    ///
    /// # Errors
    /// [`UpstreamError`], of the same kinds as from a cache node.
    pub async fn get_blob(&self, parent: Parent, digest: &Digest, start: u64) -> Result<BodyStream, UpstreamError> {
        let target = Target::new(parent.address.to_string(), format!("blob {digest}"));
        let (address, ticket) = (parent.address, String::from(parent.ticket));
        let uri = format!("https://{address}/v2/{ticket}/blobs/{digest}").parse();
        let uri = uri.map_err(|_| UpstreamError::protocol(&target, "invalid address"))?;
        let mut outgoing = Outgoing::new(Method::GET, uri);
        outgoing.headers = range_headers(BlobPart { start, end: None });
        let response = self.transport.send(&outgoing, &target, PEER_TIMEOUT).await?;
        if !response.status().is_success() {
            return Err(failure(response, &target).await);
        }
        let connection = response.extensions().get().cloned();
        let frames = body::frames(response.into_body());
        let frames = frames.map(move |frame| frame.map_err(|error| error.named(&target)));
        Ok(self.large_frames.limit(BodyStream::new(frames).on(connection)))
    }
}
