//! The images of a cluster, each with its outlook.
//!
//! All nodes replicate the same metadata, so the list comes from the most up-to-date node, a page at a time. That node
//! also asks the other nodes which blobs they have. On Kubernetes, the CachedImages add the pods, and the private
//! images, which the nodes do not report.

mod catalog;
mod query;
mod view;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use proto::reason::Reason;
use proto::report::{Image, ImagesReport};
use tokio::time::{Instant, timeout_at};

use crate::answer::{Answer, is_latest_epoch};
use crate::cached_images::CachedImages;
use crate::client::with_image;
use crate::cluster::Cluster;
use crate::error::ReportError;
pub use crate::outlook::{Cause, Facts, Outlook, Risk};
use crate::platform::PlatformFilter;
use crate::status::Proxies;
use crate::text::Environment;
pub use catalog::{Attachment, Catalog, ImageRow, Tally};
pub(crate) use query::DIGEST_CHARS_MIN;
pub use query::{Filter, Query, Sort};
pub use view::Images;

/// The first page is small, so that a view appears at once. The pages then double, up to a size that a node lists in a
/// fraction of a second.
const FIRST_PAGE: usize = 250;
const PAGE_MAX: usize = 4000;
/// Timeout for a page. The node may first have to notice that another node hangs.
const PAGE_TIMEOUT: Duration = Duration::from_secs(30);
/// Maximum number of listed images. A live view needs about 1.5 KB for each while it reads the list again.
pub const IMAGES_MAX: usize = 250_000;

/// Lists up to about `images_max` images. `objects` must have been read before: otherwise a public image that was
/// cached just now would look private.
///
/// # Errors
/// If no node responds.
pub async fn list(
    cluster: &Cluster,
    objects: Option<&CachedImages>,
    images_max: usize,
) -> Result<Catalog, ReportError> {
    let mut listing = Listing::begin(cluster).await?;
    while listing.has_more() && listing.images.len() < images_max {
        listing.read_page(cluster).await?;
    }
    Ok(listing.into_catalog(objects))
}

/// A list that is being read.
#[derive(Clone, Debug, Default)]
pub(crate) struct Listing {
    /// The nodes that responded, the node with the newest metadata first.
    nodes: Vec<String>,
    unreachable: Vec<String>,
    environment: Environment,
    pub(crate) proxies: Option<Proxies>,
    /// The platform that clients need, if the list has to check it.
    platform: Option<PlatformFilter>,
    replicas_wanted: Option<u32>,
    failed: BTreeMap<String, String>,
    damaged: BTreeSet<String>,
    images: Vec<Image>,
    /// The path of the next page, without its limit. `None` after the last page.
    next: Option<String>,
    /// Whether there are more images than `images`.
    is_truncated: bool,
}

impl Listing {
    /// Asks all nodes how new their metadata is, and for the problems that only one node may know.
    pub(crate) async fn begin(cluster: &Cluster) -> Result<Self, ReportError> {
        let (answers, proxies) = tokio::join!(cluster.ask("/images?limit=0"), cluster.nodes().proxies());
        Ok(Self {
            environment: cluster.environment(),
            proxies,
            platform: cluster.platform(),
            ..Self::of(answers?)
        })
    }

    fn of(answers: Vec<Answer<ImagesReport>>) -> Self {
        let mut listing = Self {
            next: Some("/images?".to_owned()),
            is_truncated: true,
            ..Self::default()
        };
        let mut reports = Vec::new();
        for Answer { node, result } in answers {
            match result {
                Ok(report) => reports.push((node, report)),
                Err(_) => listing.unreachable.push(node),
            }
        }
        let is_latest = is_latest_epoch(&mut reports.iter().map(|(_, report)| report.epoch));
        reports.sort_by_key(|(_, report)| {
            // Only nodes of this release count replicas.
            Reverse((is_latest(report.epoch), report.applied_index, report.copies_per_blob))
        });
        for (node, report) in reports {
            listing.nodes.push(node);
            listing.replicas_wanted = listing.replicas_wanted.or(report.copies_per_blob);
            listing.failed.extend(report.failed);
            listing.damaged.extend(report.damaged);
        }
        listing
    }

    /// Reads pages until the list is complete, a page fails, or it is `deadline`.
    pub(crate) async fn read_until(&mut self, cluster: &Cluster, deadline: Instant) {
        while self.has_more() && matches!(timeout_at(deadline, self.read_page(cluster)).await, Ok(Ok(()))) {}
    }

    pub(crate) fn len(&self) -> usize {
        self.images.len()
    }

    pub(crate) fn has_more(&self) -> bool {
        self.next.is_some() && self.images.len() < IMAGES_MAX
    }

    /// Reads the next page. If a node fails, the next node continues the list.
    pub(crate) async fn read_page(&mut self, cluster: &Cluster) -> Result<(), ReportError> {
        let Some(next) = &self.next else { return Ok(()) };
        let path = format!("{next}limit={}", self.images.len().clamp(FIRST_PAGE, PAGE_MAX));
        let (all, mut reason) = (cluster.nodes().list().await?, "none has joined the cluster".to_owned());
        while let Some(name) = self.nodes.first() {
            if let Some(node) = all.iter().find(|node| node.name == *name) {
                match node.ask(PAGE_TIMEOUT, &path).await {
                    Ok(page) => {
                        self.add(page);
                        return Ok(());
                    }
                    Err(error) => reason = format!("{name}: {error}"),
                }
            }
            self.unreachable.push(self.nodes.remove(0));
        }
        Err(ReportError::new(format!(
            "no cache node can list the images ({reason}): check them with kuik status"
        )))
    }

    fn add(&mut self, page: ImagesReport) {
        // A node of an earlier release starts from the beginning, and sends no further page.
        if page.copies_per_blob.is_none() {
            self.images.clear();
        }
        self.failed.extend(
            page.failed
                .into_iter()
                .filter(|(_, error)| Reason::Recalled.is_in(error)),
        );
        self.images.extend(page.images.into_iter().chain(page.by_digest));
        self.next = page.next.map(|after| with_image("/images?after", &after) + "&");
        self.is_truncated = page.truncated;
    }
}

#[cfg(test)]
mod tests;
