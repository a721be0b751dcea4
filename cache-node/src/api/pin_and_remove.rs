//! Changes which images stay in the cache, for administrators.

use std::time::Duration;

use futures::{StreamExt, TryStreamExt, stream};
use meta::{
    ChangeDesired, Command, DesiredImage, EarlierVersion, FeatureLevel, NoteUsage, Read, ReadError, Recall,
    ReleaseVersions, USAGE_AT_ONCE_MAX, view,
};
use oci::ImageReference;
use proto::report::Verdict;
use proto::v1::{ChangeImagesReply, ChangeImagesRequest};
use tokio::time::sleep;
use tonic::Status;

use super::ControlParts;
use super::control::wire::{parse_references, write_for_operator};
use crate::pull::source_checks::{AT_ONCE, IMAGES_MAX};

/// How long a removal waits for the registries to say whether they still have the images.
const CHECK_TIMEOUT: Duration = Duration::from_secs(3);

/// Applies the changes of a request. Only the leader does this.
///
/// # Errors
/// A status for the caller.
pub(super) async fn change(parts: &ControlParts, request: &ChangeImagesRequest) -> Result<ChangeImagesReply, Status> {
    let metadata = &parts.metadata;
    if !metadata.status().borrow().is_leader() {
        return Err(Status::unavailable("not the leader"));
    }
    if let Some(reason) = parts.reports.exhausted_disk() {
        return Err(Status::failed_precondition(reason));
    }
    let unreadable = |error: ReadError| Status::internal(error.to_string());
    if view::feature_level(&metadata.local()).map_err(unreadable)? < FeatureLevel::COLLECTION {
        return Err(Status::failed_precondition(
            "the upgrade can still be rolled back, and images are removed only afterwards: run kuik finalize-upgrade, or try again 15 minutes after it",
        ));
    }
    let has_controller = view::has_controller(&metadata.local()).map_err(unreadable)?;
    let (pin, mut unpin) = (parse_references(&request.pin)?, parse_references(&request.unpin)?);
    if has_controller && !pin.is_empty() {
        return Err(Status::failed_precondition(
            "the controllers decide which images are pinned: set spec.retain of the CachedImage",
        ));
    }
    let mut remove = parse_references(&request.remove)?;
    let mut reply = ChangeImagesReply::default();
    let is_desired = |image: &ImageReference| view::desired(&metadata.local(), image).map_err(unreadable);
    for image in &unpin {
        // If there is a controller, only inherited pins can be removed here. It removes all other pins itself.
        if is_desired(image)?.is_none_or(|record| has_controller && !record.is_inherited) {
            reply.unknown.push(image.to_string());
        }
    }
    // Dropping an image counts as a use, which would cancel an earlier removal.
    unpin.retain(|image| !reply.unknown.contains(&image.to_string()));
    for evidence in evidence_of(&metadata.local(), &remove).map_err(unreadable)? {
        remove.extend((!remove.contains(&evidence)).then_some(evidence));
    }
    // An earlier version of a tag becomes an image of its own, so that it has a grace period like any other.
    let versions = earlier_versions(&metadata.local(), &remove).map_err(unreadable)?;
    for part in versions.chunks(USAGE_AT_ONCE_MAX) {
        let (used, released) = (part.iter().map(by_digest).collect(), Vec::new());
        write_for_operator(parts, Command::NoteUsage(NoteUsage { used, released })).await?;
    }
    for image in &remove {
        if view::usage(&metadata.local(), image).map_err(unreadable)?.is_none() {
            reply.unknown.push(image.to_string());
        }
        if !view::may_remove(&metadata.local(), image).map_err(unreadable)? {
            reply.kept.push(image.to_string());
        }
    }
    remove.retain(|image| !reply.kept.contains(&image.to_string()));
    let desired = |reference| DesiredImage {
        reference,
        retain: true,
    };
    let change = ChangeDesired {
        put: pin.into_iter().map(desired).collect(),
        drop: unpin,
        keep_dropped: true,
        ..ChangeDesired::default()
    };
    if !change.put.is_empty() || !change.drop.is_empty() {
        write_for_operator(parts, Command::ChangeDesired(change)).await?;
    }
    for removed in remove.chunks(USAGE_AT_ONCE_MAX) {
        let usage = NoteUsage {
            used: Vec::new(),
            released: removed.to_vec(),
        };
        write_for_operator(parts, Command::NoteUsage(usage)).await?;
    }
    reply.only_copies = only_copies(parts, &remove).await.map_err(unreadable)?;
    let versions = earlier_versions(&metadata.local(), &remove).map_err(unreadable)?;
    for part in versions.chunks(USAGE_AT_ONCE_MAX) {
        let versions = part.to_vec();
        write_for_operator(parts, Command::ReleaseVersions(ReleaseVersions { versions })).await?;
    }
    // A digest stays as long as a tag or an index refers to it.
    for image in &remove {
        let Some(digest) = &image.digest else { continue };
        let keepers = view::keepers(&metadata.local(), digest, Some(&image.repository)).map_err(unreadable)?;
        if keepers.iter().any(|keeper| !remove.contains(&keeper.image)) {
            reply.kept.push(image.to_string());
        }
    }
    if request.collect
        && let Some(collected) = parts.gc_requests.remove_now().await
    {
        (reply.n_collected, reply.collected_bytes) = (Some(collected.n_images), collected.bytes);
        let only_copies = collected.only_copies.iter().map(ImageReference::to_string);
        reply.only_copies.extend(only_copies);
    }
    Ok(reply)
}

/// Returns the images by digest that keep the recalled tags among `images` as evidence, and would outlast these tags.
fn evidence_of(state: &impl Read, images: &[ImageReference]) -> Result<Vec<ImageReference>, ReadError> {
    let mut evidence = Vec::new();
    for tag in images.iter().filter(|image| image.digest.is_none()) {
        if let Some(Recall { digest, .. }) = view::recall_of_image(state, tag)? {
            let image = by_digest(&EarlierVersion {
                tag: tag.clone(),
                digest,
            });
            evidence.extend(view::is_image(state, &image)?.then_some(image));
        }
    }
    Ok(evidence)
}

/// Returns the earlier versions of tags that have the digests among `images`.
fn earlier_versions(state: &impl Read, images: &[ImageReference]) -> Result<Vec<EarlierVersion>, ReadError> {
    let mut versions = Vec::new();
    if view::feature_level(state)? < FeatureLevel::VERSIONS {
        return Ok(versions);
    }
    for (image, digest) in images.iter().filter_map(|image| Some((image, image.digest.as_ref()?))) {
        for keeper in view::keepers(state, digest, Some(&image.repository))? {
            let Some(tag) = &keeper.image.tag else { continue };
            let record = view::tag_by_name(state, &image.repository, tag)?.unwrap_or_default();
            if record.kept_versions().any(|version| version.digest == *digest) {
                let (tag, digest) = (keeper.image, digest.clone());
                versions.push(EarlierVersion { tag, digest });
            }
        }
    }
    Ok(versions)
}

fn by_digest(version: &EarlierVersion) -> ImageReference {
    ImageReference {
        repository: version.tag.repository.clone(),
        tag: None,
        digest: Some(version.digest.clone()),
    }
}

/// Returns those of the cached `images`, and of their earlier versions, that their registries no longer provide.
/// An image counts only by its mark if its registry is slow, or the images are many.
async fn only_copies(parts: &ControlParts, images: &[ImageReference]) -> Result<Vec<String>, ReadError> {
    let (mut lost, mut unknown) = (Vec::new(), Vec::new());
    for image in images {
        let state = parts.metadata.local();
        if view::only_copy(&state, image)?.is_some() {
            lost.push(image.to_string());
        } else if view::usage(&state, image)?.is_some() && view::recall_of_image(&state, image)?.is_none() {
            unknown.push(image.clone());
        }
        let Some(tag) = &image.tag else { continue };
        let record = view::tag_by_name(&state, &image.repository, tag)?.unwrap_or_default();
        for version in record.kept_versions() {
            let (tag, digest) = (image.clone(), version.digest.clone());
            let version = by_digest(&EarlierVersion { tag, digest });
            if !view::is_image(&state, &version)? {
                unknown.push(version);
            }
        }
    }
    unknown.truncate(IMAGES_MAX);
    let checks = stream::iter(unknown).map(|image| parts.source_checks.check(image));
    let checks = checks.buffer_unordered(AT_ONCE).take_until(sleep(CHECK_TIMEOUT));
    let checks: Vec<_> = checks.try_collect().await?;
    let gone = checks
        .into_iter()
        .filter(|check| check.cached && matches!(check.verdict, Verdict::Gone | Verdict::Refused));
    lost.extend(gone.map(|check| check.image));
    Ok(lost)
}
