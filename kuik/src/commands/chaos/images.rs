//! Chooses the images that the probes pull, and checks after a drill that no image is lost.

use std::collections::BTreeMap;
use std::time::Duration;

use daemon::runtime::{Failure, one_line};
use drill::finding::Finding;
use meta::Lookup;
use oci::{ImageReference, rewritten};
use proto::report::SourceTrouble;
use reports::explain::{PlatformFilter, explain_replicas};
use reports::images::{self, Catalog, IMAGES_MAX, ImageRow};
use reports::text::count;
use reports::{Cluster, ReportError};
use tokio::time::timeout;

use super::probe::{Platforms, Sample};
use super::recorder::Recorder;

/// The blobs of five images are enough to have an owner on most cache nodes.
const SAMPLES_MAX: usize = 5;
/// Limit of the images that are examined one by one, to choose samples or to explain why they are gone.
const EXAMINED_MAX: usize = 50;
/// The status of a private image reaches its CachedImage within this time after the controllers' restart.
const LOST_AFTER: Duration = Duration::from_secs(60);

pub(super) async fn list(cluster: &Cluster) -> Result<Catalog, ReportError> {
    images::list(cluster, cluster.cached_images().await.as_ref(), IMAGES_MAX).await
}

/// Returns the `wanted` images, or else the smallest public images, those of running pods first.
pub(super) async fn choose(
    cluster: &Cluster,
    catalog: &Catalog,
    wanted: &[ImageReference],
) -> Result<Vec<Sample>, Failure> {
    let mut samples = Vec::new();
    for image in wanted {
        let name = image.canonical();
        let found = match catalog.rows.iter().find(|row| row.name == name && is_usable(row)) {
            Some(row) => sample(cluster, row).await,
            None => None,
        };
        let unusable = || {
            format!("{name} is not a completely cached public image, or is recalled: name one as kuik images lists it")
        };
        samples.push(found.ok_or_else(|| Failure::failed(unusable()))?);
    }
    let mut rows: Vec<&ImageRow> = catalog
        .rows
        .iter()
        .filter(|row| wanted.is_empty() && is_usable(row) && !is_attachment(row))
        .collect();
    // Signatures that are referrers have no tag.
    rows.sort_by_key(|row| {
        (
            row.pods.unwrap_or(0) == 0,
            row.image.tag.is_empty(),
            row.image.size_bytes,
        )
    });
    for row in rows.into_iter().take(EXAMINED_MAX) {
        if samples.len() < SAMPLES_MAX {
            samples.extend(sample(cluster, row).await);
        }
    }
    if samples.is_empty() {
        Err(Failure::failed(
            "the cache has no public image for the probes: pull one through it first",
        ))
    } else {
        Ok(samples)
    }
}

fn is_usable(row: &ImageRow) -> bool {
    row.image.complete && !row.image.private && !row.image.removed && !row.is_recalled()
}

/// Whether a row is the signature or attestation of another image. Nodes of earlier releases report no subject.
fn is_attachment(row: &ImageRow) -> bool {
    row.image.subject.is_some()
        || row
            .image
            .tag
            .parse()
            .is_ok_and(|tag| Lookup::subject_of(&tag).is_some())
}

/// Returns what would happen to real pulls while no cache node serves, unless the source registries can replace the cache.
pub(super) fn why_cache_is_needed(catalog: &Catalog, failing: &[SourceTrouble]) -> Option<String> {
    let mut served = catalog
        .rows
        .iter()
        .filter(|row| row.image.complete && !row.image.removed);
    served.find_map(|row| {
        let is_its_source = |source: &SourceTrouble| match &source.repository {
            Some(repository) => *repository == row.image.repository,
            None => source.registry == row.registry(),
        };
        let effect = if row.image.only_copy.is_some() {
            "fail, because the cache has the only copy"
        } else if failing.iter().any(is_its_source) {
            "fail, because its registry does"
        } else if row.image.frozen || row.image.cooling_down {
            "get the image that a rule holds back"
        } else {
            return None;
        };
        Some(format!("pulls of {} would {effect}", row.name))
    })
}

/// Returns why no pod may go around the cache, if an image is recalled.
pub(super) fn why_cache_must_refuse(catalog: &Catalog) -> Option<String> {
    let recalled = catalog.rows.iter().find(|row| row.is_recalled())?;
    Some(format!("new pods could get {}, which is recalled", recalled.name))
}

async fn sample(cluster: &Cluster, row: &ImageRow) -> Option<Sample> {
    let image: ImageReference = row.name.parse().ok()?;
    let explained = explain_replicas(cluster, &image, &PlatformFilter::Pulled).await.ok()?;
    let cached = explained
        .manifests
        .iter()
        .filter(|manifest| manifest.cached && !manifest.is_index);
    // An attestation has the platform `unknown/unknown`.
    let manifest = cached
        .clone()
        .min_by_key(|manifest| manifest.platform.as_deref() == Some("unknown/unknown"))?;
    let rewritten = rewritten::rewrite(&image.repository.to_string(), 1).ok()?;
    Some(Sample {
        name: row.name.clone(),
        with_digest: format!("{}@{}", row.name.split('@').next()?, row.image.digest),
        path: rewritten::strip(&rewritten)?.to_owned(),
        tag: image.tag.as_ref().map(ToString::to_string),
        manifest: manifest.digest.clone(),
        blobs: manifest.blobs.iter().map(|blob| blob.digest.clone()).collect(),
        runs_on: match row.pods {
            // A pod with an image that has no CachedImage would leave one behind.
            _ if !row.image.desired => Platforms::None,
            Some(1..) if manifest.platform.is_none() => Platforms::OfItsPods,
            _ => Platforms::Listed(cached.filter_map(|manifest| manifest.platform.clone()).collect()),
        },
    })
}

/// Returns a finding if an image that was complete `before` stays incomplete, and has not been removed.
pub(super) async fn find_lost(cluster: &Cluster, before: &Catalog, recorder: &Recorder) -> Option<Finding> {
    recorder.wait_for("the images cannot be listed".to_owned());
    let check = async || {
        let lost = lost(cluster, before).await;
        let lost = lost.map_err(|error| format!("the images cannot be listed: {}", one_line(&error)))?;
        let images = count(lost.len() as u64, "image");
        lost.first().map_or(Ok(()), |first| {
            Err(format!("the cache has lost {images}, such as {first}"))
        })
    };
    timeout(LOST_AFTER, recorder.until(check)).await.err()?;
    Some(
        Finding::failure(recorder.waiting_for())
            .remedy("kuik images --only at-risk and kuik explain say what is missing"),
    )
}

async fn lost<'before>(cluster: &Cluster, before: &'before Catalog) -> Result<Vec<&'before str>, ReportError> {
    let after = list(cluster).await?;
    let by_name: BTreeMap<&str, &ImageRow> = after.rows.iter().map(|row| (row.name.as_str(), row)).collect();
    let (mut lost, mut n_examined) = (Vec::new(), 0);
    for row in before
        .rows
        .iter()
        .filter(|row| row.image.complete && !row.image.removed)
    {
        let is_lost = match (by_name.get(row.name.as_str()), row.name.parse()) {
            (Some(now), _) => !now.image.complete && !now.image.removed,
            // A private image is listed as long as its CachedImage exists.
            (None, _) if row.image.private || after.is_truncated => false,
            (None, Ok(image)) if n_examined < EXAMINED_MAX => {
                n_examined += 1;
                let explained = explain_replicas(cluster, &image, &PlatformFilter::Pulled).await?;
                !explained.cached && explained.removal.is_none()
            }
            // Many images expire or are evicted at once. The examined images stand for the rest.
            (None, _) => !lost.is_empty(),
        };
        lost.extend(is_lost.then_some(row.name.as_str()));
    }
    Ok(lost)
}
