//! The reports that `kuik top` shows.

use std::sync::Arc;

use proto::progress::RunningPull;
use reports::monitor::{ImageDetails, Monitor, Snapshot};
use reports::prefetches::Prefetch;
use reports::sources::{self, Source};
use reports::status::ClusterStatus;
use reports::traffic::{self, ClusterTraffic};
use reports::{ReportError, running_pulls};

use super::controls::Subject;

/// The result of the last refresh; `None` before the first.
pub(super) type Latest = Option<Result<Data, ReportError>>;

pub(super) struct Data {
    /// The name of the cluster.
    pub(super) name: String,
    pub(super) status: ClusterStatus,
    pub(super) running_pulls: Vec<RunningPull>,
    pub(super) traffic: ClusterTraffic,
    pub(super) images: Arc<Snapshot>,
    pub(super) sources: Vec<Source>,
    /// The opened image, with the name that it was opened by.
    pub(super) image: Option<(String, ImageDetails)>,
    /// Only while they are shown.
    pub(super) prefetches: Option<Result<Vec<Prefetch>, ReportError>>,
}

impl Data {
    pub(super) async fn fetch(monitor: &Monitor, subject: Subject) -> Result<Self, ReportError> {
        let image = async {
            let Some(name) = subject.image else { return Ok(None) };
            let details = monitor.image(name.parse().map_err(ReportError::new)?).await?;
            Ok(Some((name, details)))
        };
        let cluster = monitor.cluster();
        let (status, traffic) = (cluster.status(), traffic::fetch(cluster, subject.period));
        let running_pulls = async { Ok(running_pulls::list(cluster).await) };
        let (status, traffic, images, image, running_pulls) =
            tokio::try_join!(status, traffic, monitor.images(), image, running_pulls)?;
        let prefetches = if subject.has_prefetches {
            Some(cluster.prefetches().await)
        } else {
            None
        };
        Ok(Self {
            name: cluster.nodes().name(),
            prefetches,
            sources: sources::list(&status, &traffic, &images.catalog),
            status,
            running_pulls,
            traffic,
            images,
            image,
        })
    }
}
