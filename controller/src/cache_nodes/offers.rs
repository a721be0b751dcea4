//! Offers the unused images to the cache's leader, and passes on which of them may go.

use daemon::runtime::one_line;
use proto::v1::control_client::ControlClient;
use proto::v1::{OfferImagesReply, OfferImagesRequest};
use tokio::sync::{mpsc, watch};
use tonic::Response;

use super::{CacheNodes, with_deadline};
use crate::state::Change;

/// Sends each offer that the reconciler makes. Without an answer, as from cache nodes before version 0.3.0, no image goes.
pub(crate) async fn keep_sending(
    cache_nodes: CacheNodes,
    mut offers: watch::Receiver<Option<OfferImagesRequest>>,
    changes: mpsc::Sender<Change>,
) {
    let mut has_approvals = false;
    while offers.changed().await.is_ok() {
        let offer = offers
            .borrow_and_update()
            .clone()
            .filter(|offer| !offer.images.is_empty());
        let reply = match offer {
            Some(offer) => send(&cache_nodes, offer).await,
            None => OfferImagesReply::default(),
        };
        let had_approvals = std::mem::replace(&mut has_approvals, reply != OfferImagesReply::default());
        if (had_approvals || has_approvals) && changes.send(Change::Approvals(reply)).await.is_err() {
            return;
        }
    }
}

async fn send(cache_nodes: &CacheNodes, offer: OfferImagesRequest) -> OfferImagesReply {
    let send = |mut client: ControlClient<_>| {
        let request = with_deadline(offer.clone());
        async move { client.offer_images(request).await.map(Response::into_inner) }
    };
    cache_nodes.call(send).await.unwrap_or_else(|error| {
        tracing::debug!(error = one_line(&error), "unused images not offered, retrying");
        OfferImagesReply::default()
    })
}
