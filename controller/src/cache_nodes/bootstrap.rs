//! Tells the cache nodes which images must not be only in the object store.

use std::time::Duration;

use daemon::runtime::one_line;
use proto::v1::SetBootstrapImagesRequest;
use proto::v1::control_client::ControlClient;
use tokio::sync::watch;
use tokio::time::timeout;

use super::{CacheNodes, with_deadline};

/// Interval between resends. The blobs of an image change when it is cached, and when its tag moves.
const RESEND_INTERVAL: Duration = Duration::from_secs(15);

/// Sends the images after each change, and periodically in between.
pub(crate) async fn keep_sending(cache_nodes: CacheNodes, mut images: watch::Receiver<Option<Vec<String>>>) {
    while !matches!(timeout(RESEND_INTERVAL, images.changed()).await, Ok(Err(_))) {
        let Some(references) = images.borrow_and_update().clone() else {
            continue;
        };
        let send = |mut client: ControlClient<_>| {
            let references = references.clone();
            let request = with_deadline(SetBootstrapImagesRequest { references });
            async move { client.set_bootstrap_images(request).await }
        };
        if let Err(error) = cache_nodes.call(send).await {
            tracing::debug!(error = one_line(&error), "bootstrap images not recorded, retrying");
        }
    }
}
