//! The text of `kuik status`: the status, and a summary of the images and the source registries.

mod summary;

use std::fmt::{self, Display};
use std::time::Duration;

use proto::traffic::Period;
use tokio::time::{Instant, timeout_at};

use crate::cluster::Cluster;
use crate::error::ReportError;
use crate::images::{Catalog, Listing};
use crate::status::{self, ClusterStatus, Fact, Proxies};
use crate::text::{age, count};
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
    /// Whether new pods do not use the cache at all, as without the webhook. Only the caller can know that.
    pub is_bypassed: bool,
    /// `None` if no node has listed the images in time.
    images: Option<Catalog>,
    traffic: ClusterTraffic,
    rollback_time_left: Option<Duration>,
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
            is_bypassed: false,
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

impl Display for Overview {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (status, images) = (&self.status, self.images.as_ref());
        let may_bypass = self.is_bypassed || status.proxies.as_ref().and_then(Proxies::caveat).is_some();
        writeln!(f, "Cache:      {}", status::summary(status, self.is_bypassed))?;
        writeln!(f, "Images:     {}", summary::images(images, may_bypass))?;
        writeln!(f, "Registries: {}\n", summary::registries(status, &self.traffic))?;
        let rollback = self.rollback_time_left.map(rollback_fact);
        let (total, not_counted) = (self.traffic.total, self.traffic.not_counted.join(", "));
        let is_incomplete = !not_counted.is_empty() && (total.stale + total.failed > 0 || !status.sources.is_empty());
        let pulls = is_incomplete.then(|| {
            (
                "pulls",
                format!("the counts of the last hour lack those of {not_counted}"),
            )
        });
        status.write_details(f, image_facts(images).into_iter().chain(pulls).chain(rollback))
    }
}

fn image_facts(catalog: Option<&Catalog>) -> Vec<Fact> {
    let tally = catalog.map(Catalog::tally).unwrap_or_default();
    let mut facts = Vec::new();
    if tally.at_risk() + tally.unknown + tally.older > 0 || catalog.is_none_or(summary::is_partial) {
        let text = "to list the images at risk: kuik images --only attention";
        facts.push(("outage risk", text.to_owned()));
    }
    if tally.only_copies > 0 {
        let images = count(tally.only_copies, "image");
        let text = format!("only the cache can still supply {images}: kuik images --only only-copy");
        facts.push(("only copies", text));
    }
    if catalog.is_some_and(|catalog| catalog.rows.iter().any(|row| row.is_recalled())) {
        let text =
            "pulls of recalled images fail at the cache, but nodes may have them or bypass it: kuik recall --list";
        facts.push(("recalls", text.to_owned()));
    }
    facts
}

fn rollback_fact(time_left: Duration) -> Fact {
    let text = format!(
        "the rollback window is open: the previous version can start on this data for another {}, and the new version's \
         features wait until then; to end the window now: kuik finalize-upgrade",
        age(time_left)
    );
    ("upgrade", text)
}
