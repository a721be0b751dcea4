//! Gathers what the text of `kuik status` shows: the status, and a summary of the images and the source registries.

use std::time::Duration;

use proto::traffic::Period;
use tokio::time::{Instant, timeout_at};

use super::ClusterStatus;
use crate::cluster::Cluster;
use crate::error::ReportError;
use crate::images::{Catalog, Listing};
use crate::traffic::{self, ClusterTraffic};

/// How long the images are listed. The status must come quickly even from a large or a struggling cache, so the summary
/// then covers only the images that were listed by then.
const LISTING_TIME_MAX: Duration = Duration::from_secs(8);
/// The period in which rescued and failed pulls are counted.
const PERIOD: Period = Period::Hour;

/// The text output of `kuik status`. Its first three lines say whether the cache protects its clients.
#[derive(Clone, Debug)]
pub struct Overview {
    pub status: ClusterStatus,
    /// `None` if no node has listed the images in time.
    pub(super) images: Option<Catalog>,
    pub(super) traffic: ClusterTraffic,
    pub(super) rollback_time_left: Option<Duration>,
}

impl Overview {
    /// Asks the cluster.
    ///
    /// # Errors
    /// If no node responds.
    pub async fn fetch(cluster: &Cluster) -> Result<Self, ReportError> {
        let images = async { Ok(list_images(cluster).await) };
        let traffic = async { Ok(traffic::fetch(cluster, PERIOD).await.unwrap_or_default()) };
        let ((status, rollback_time_left), images, traffic) =
            tokio::try_join!(cluster.extended_status(), images, traffic)?;
        Ok(Self {
            status,
            images,
            traffic,
            rollback_time_left,
        })
    }
}

async fn list_images(cluster: &Cluster) -> Option<Catalog> {
    let began_at = Instant::now();
    // Half of the time is left for the nodes, however slow the API server is.
    let objects = timeout_at(began_at + LISTING_TIME_MAX / 2, cluster.cached_images()).await;
    let deadline = began_at + LISTING_TIME_MAX;
    let mut listing = timeout_at(deadline, Listing::begin(cluster)).await.ok()?.ok()?;
    listing.read_until(cluster, deadline).await;
    let has_result = listing.len() > 0 || !listing.has_more();
    has_result.then(|| listing.into_catalog(objects.ok().flatten().as_ref()))
}
