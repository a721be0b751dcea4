//! Finds the digest that a name stands for, and the cached images that its recall affects.

use std::time::Duration;

use daemon::runtime::one_line;
use futures::{StreamExt, TryStreamExt, stream};
use meta::{FeatureLevel, Read, ReadError, Recall, view};
use oci::{Digest, ImageReference, ManifestReference};
use proto::recall::{IMAGES_MAX, Inspection, Subject};
use proto::report::TagHistory;
use tonic::Status;

use super::change::{catch_up, internal};
use crate::images::history::read_history;
use crate::recalls::Recalls;
use crate::request::Urgency;
use crate::sources::Sources;

/// Maximum number of concurrent requests for tags.
const AT_ONCE: usize = 16;
/// How long a registry gets to resolve a tag.
const SOURCE_TIMEOUT: Duration = Duration::from_secs(10);

/// Describes the images with these `names`, or else all recalls.
pub(crate) async fn inspect(recalls: &Recalls, sources: &Sources, names: Vec<String>) -> Result<Inspection, Status> {
    if names.len() > IMAGES_MAX {
        return Err(Status::invalid_argument(format!("more than {IMAGES_MAX} images")));
    }
    let mut inspection = Inspection::default();
    inspection.version.clone_from(&catch_up(recalls).await?.version);
    let state = || recalls.metadata.local();
    inspection.ends_rollback_window = view::feature_level(&state()).map_err(internal)? < FeatureLevel::RECALLS;
    let names = if names.is_empty() {
        view::recalls(&state()).map_err(internal)?.iter().map(name_of).collect()
    } else {
        names
    };
    let subject = |name: String| async move {
        let mut subject = Subject::default();
        match resolve(recalls, sources, &name).await? {
            Ok(digest) => describe(&state(), digest, &mut subject)?,
            Err(problem) => subject.problem = Some(problem),
        }
        subject.name = name;
        tokio::task::yield_now().await;
        Ok(subject)
    };
    let subjects = stream::iter(names).map(subject).buffered(AT_ONCE);
    inspection.subjects = subjects.try_collect().await.map_err(internal)?;
    Ok(inspection)
}

fn name_of(Recall { repository, digest, .. }: &Recall) -> String {
    repository
        .as_ref()
        .map_or_else(|| digest.to_string(), |repository| format!("{repository}@{digest}"))
}

/// Returns the digest, or else why there is none.
async fn resolve(recalls: &Recalls, sources: &Sources, name: &str) -> Result<Result<Digest, String>, ReadError> {
    let image = match (name.parse::<Digest>(), name.parse::<ImageReference>()) {
        (Ok(digest), _) if digest.verifier().is_ok() => return Ok(Ok(digest)),
        (_, Ok(image)) => image,
        (_, Err(error)) => return Ok(Err(one_line(&error))),
    };
    let tag = match image.manifest() {
        ManifestReference::Digest(digest) => return Ok(Ok(digest)),
        ManifestReference::Tag(tag) => tag,
    };
    let state = || recalls.metadata.local();
    let cached = view::pulled_digest(&state(), &image)?;
    let is_recalled = |digest: &Digest| matches!(view::recall_of(&state(), digest), Ok(Some(_)));
    let history = history_of(&state(), &image)?.unwrap_or_default();
    let versions = Vec::from_iter(history.versions.iter().filter_map(|one| one.digest.parse().ok()));
    let head = sources.head_tag(&image.repository, &tag, Urgency::Needed, SOURCE_TIMEOUT);
    // If a tag has two images, only the user knows which is the malicious one.
    let moved = |how: String| Err(format!("the tag has moved {how}: name the digest that you mean"));
    Ok(match (cached, head.await) {
        (Some(now), _)
            if !is_recalled(&now)
                && let Some(earlier) = versions.iter().find(|one| is_recalled(one)) =>
        {
            moved(format!("from {earlier}, which is recalled, to {now}"))
        }
        // A rollback or the registry may already have withdrawn the malicious image.
        (Some(now), _)
            if !is_recalled(&now)
                && let [_, left, earlier @ ..] = &versions[..]
                && earlier.contains(&now) =>
        {
            moved(format!("from {left} back to {now}"))
        }
        (Some(cached), Ok(head)) if head.digest != cached => {
            moved(format!("from {cached} in the cache to {} at its registry", head.digest))
        }
        (Some(cached), _)
            if !is_recalled(&cached)
                && let Some(held) = history.held_back =>
        {
            moved(format!("from {cached} to {}, which is held back", held.digest))
        }
        (Some(cached), _) => Ok(cached),
        (None, Ok(head)) => Ok(head.digest),
        (None, Err(error)) => Err(format!(
            "the tag is not cached, and its registry gives no digest for it ({}): name its digest instead",
            one_line(&error)
        )),
    })
}

fn history_of(state: &impl Read, image: &ImageReference) -> Result<Option<TagHistory>, ReadError> {
    let history = image.tag.as_ref().map(|tag| {
        let record = view::tag_by_name(state, &image.repository, tag)?;
        let settings = view::tag_settings(state, &image.repository, tag)?;
        read_history(state, &image.repository, record.as_ref(), &settings)
    });
    history.transpose()
}

fn describe(state: &impl Read, digest: Digest, subject: &mut Subject) -> Result<(), ReadError> {
    let recall = view::recall(state, &digest)?;
    if recall.is_none() && view::manifest(state, &digest)?.is_none() && view::is_blob_named(state, &digest)? {
        let images = Vec::from_iter(
            view::images_of_blob(state, &digest)?
                .iter()
                .map(ImageReference::canonical),
        );
        subject.problem = Some(format!(
            "it is a layer or an image ID, and not the digest of an image: recall the images that have it, such as {}",
            images.join(", ")
        ));
        return Ok(());
    }
    let mut related = view::related(state, &digest)?;
    related.extend(recall.iter().flat_map(Recall::digests).cloned());
    for manifest in related.clone() {
        let blobs = view::manifest(state, &manifest)?.map(|record| record.references.blobs);
        // Some runtimes report the configuration, which is the first blob, as the id of an image.
        related.extend(blobs.into_iter().flatten().next().map(|blob| blob.digest));
        for view::Keeper { mut image, root } in view::keepers(state, &manifest, None)? {
            // An earlier version of a tag is pulled by its digest.
            if view::pulled_digest(state, &image)?.as_ref() != Some(&root) {
                image = ImageReference::new(image.repository, ManifestReference::Digest(root));
            }
            subject.images.insert(image.canonical(), history_of(state, &image)?);
        }
    }
    subject.recalled_at_ms = recall.as_ref().map(|recall| recall.at_ms);
    subject.reason = recall.map(|recall| recall.reason);
    (subject.digest, subject.related) = (Some(digest), related.into_iter().collect());
    Ok(())
}
