//! The request for a blob with which a proxy offers to read elsewhere: from another cache node, or from a swarm.

use http::{HeaderValue, Method, StatusCode};
use oci::{Digest, Endpoint, Repository};
use proto::node_http::{ALTERNATIVES_HEADER, REDIRECT_HEADER};
use proto::swarm::{JOIN_HEADER, SIZE_HEADER};
use upstream::low_level::{body, range_headers};
use upstream::{BlobPart, UpstreamError};

use super::notes::text;
use super::{JoinedBlob, NodeCall, NodeClient, NodeUrl, node_notes};

/// Where else a proxy could read a blob. Older cache nodes ignore what they do not know of it.
#[derive(Clone, Debug, Default)]
pub struct Offer {
    /// The value of [`JOIN_HEADER`], if the proxy asks to join the blob's swarm.
    pub swarm: Option<HeaderValue>,
    /// The ordinals of further cache nodes.
    pub alternatives: Vec<u32>,
}

/// A cache node's response to an [`Offer`].
#[derive(Debug)]
pub enum OfferReply {
    /// The cache node sends the blob, or tracks its swarm.
    Served(JoinedBlob),
    /// The proxy is to request the blob from this alternative.
    Redirected(u32),
}

impl NodeClient {
    /// Does the same as [`NodeClient::get_blob`], and lets the node take up an offer.
    ///
    /// # Errors
    /// The same as [`NodeClient::get_blob`].
    pub async fn get_blob_offering(
        &self,
        node: &NodeUrl,
        (repository, digest): (&Repository, &Digest),
        part: BlobPart,
        offer: &Offer,
        call: &NodeCall,
    ) -> Result<OfferReply, UpstreamError> {
        let endpoint = Endpoint::Blob {
            name: repository.name.clone(),
            digest: digest.clone(),
        };
        let target = node.target(format!("blob {digest} of {repository}"));
        let mut headers = range_headers(part);
        if let Some(join) = &offer.swarm {
            headers.insert(JOIN_HEADER, join.clone());
        }
        if !offer.alternatives.is_empty() {
            let ordinals: Vec<String> = offer.alternatives.iter().map(u32::to_string).collect();
            headers.insert(
                ALTERNATIVES_HEADER,
                ordinals.join(",").parse().expect("numbers and commas"),
            );
        }
        let request = self.request(node, Method::GET, (repository, &endpoint), headers, call, &target);
        let response = request.await?;
        if response.status() != StatusCode::MULTIPLE_CHOICES {
            let blob = self.blob_in(response, part, node, target).await?;
            return Ok(OfferReply::Served(JoinedBlob::Sent(blob)));
        }
        let (head, incoming) = response.into_parts();
        body::discard(incoming).await;
        let alternative = text(&head.headers, REDIRECT_HEADER).and_then(|node| node.parse().ok());
        let size_bytes = text(&head.headers, SIZE_HEADER).and_then(|size| size.parse().ok());
        match (alternative, size_bytes) {
            (Some(node), _) if offer.alternatives.contains(&node) => Ok(OfferReply::Redirected(node)),
            (_, Some(size_bytes)) if offer.swarm.is_some() => {
                let notes = node_notes(&head.headers);
                Ok(OfferReply::Served(JoinedBlob::Referred { size_bytes, notes }))
            }
            _ => Err(UpstreamError::protocol(&target, "redirect that was not offered")),
        }
    }
}
