//! Tells every cache node the zones of the Kubernetes nodes and of the cache nodes.

use std::time::Duration;

use daemon::runtime::one_line;
use proto::v1::SetZonesRequest;
use tokio::sync::watch;
use tokio::time::timeout;

use super::{CacheNodes, with_deadline};

/// Interval between resends. A cache node forgets the zones of Kubernetes nodes when it restarts.
const RESEND_INTERVAL: Duration = Duration::from_secs(15);

/// Sends the zones after each change, and periodically in between.
pub(crate) async fn keep_sending(cache_nodes: CacheNodes, mut zones: watch::Receiver<Option<SetZonesRequest>>) {
    while !matches!(timeout(RESEND_INTERVAL, zones.changed()).await, Ok(Err(_))) {
        let Some(request) = zones.borrow_and_update().clone() else {
            continue;
        };
        let calls = cache_nodes.in_order().into_iter().map(|mut node| {
            let request = with_deadline(request.clone());
            async move {
                if let Err(error) = node.client.set_zones(request).await {
                    tracing::debug!(
                        cache_node = node.ordinal,
                        error = one_line(&error),
                        "zones not sent, retrying"
                    );
                }
            }
        });
        futures::future::join_all(calls).await;
    }
}
