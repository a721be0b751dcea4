//! The command `check`: asks the source registries whether they still provide images.

use std::slice;

use daemon::runtime::Failure;
use oci::ImageReference;
use proto::report::{SourceCheck, Verdict};
use proto::v1::CheckImagesRequest;
use tokio::time::Instant;

use super::leader_request::ask_leader;
use crate::config::Config;
use crate::pull::source_checks::{AT_ONCE, CALL_TIMEOUT, IMAGES_MAX};

/// Returns the results as JSON, for `kuik check`.
pub(super) async fn check(config: &Config, mut images: Vec<ImageReference>) -> Result<String, Failure> {
    images.sort();
    let mut checks: Vec<SourceCheck> = Vec::new();
    for of_registry in images.chunk_by(|one, other| one.repository.host == other.repository.host) {
        let first = checks.len();
        // A call has a timeout, and each image takes a request for every layer.
        for batch in of_registry.chunks(AT_ONCE) {
            let results = match outage(&checks[first..]) {
                // Every further request would wait for its timeout, or add to the rate.
                Some(why) => batch.iter().map(|image| not_asked(image, why)).collect(),
                None => ask_until_done(config, batch).await?,
            };
            checks.extend(results);
        }
    }
    serde_json::to_string(&checks).map_err(Failure::failed)
}

/// Returns the error of a registry that has not answered for its last [`IMAGES_MAX`] images.
fn outage(checks: &[SourceCheck]) -> Option<&str> {
    let last = &checks[checks.len().checked_sub(IMAGES_MAX)?..];
    last.iter()
        .all(|check| check.verdict == Verdict::NoAnswer)
        .then(|| last[0].detail.as_str())
}

/// If the images have used up the timeout of a call together, each that has no answer gets a call of its own.
async fn ask_until_done(config: &Config, images: &[ImageReference]) -> Result<Vec<SourceCheck>, Failure> {
    let began_at = Instant::now();
    let mut checks = ask(config, images).await?;
    if images.len() > 1 && began_at.elapsed() >= CALL_TIMEOUT {
        for (check, image) in checks.iter_mut().zip(images) {
            if check.verdict == Verdict::NoAnswer
                && let Some(again) = ask(config, slice::from_ref(image)).await?.pop()
            {
                *check = again;
            }
        }
    }
    Ok(checks)
}

async fn ask(config: &Config, images: &[ImageReference]) -> Result<Vec<SourceCheck>, Failure> {
    let request = &CheckImagesRequest {
        images: images.iter().map(ImageReference::canonical).collect(),
    };
    let reply = ask_leader(config, |mut leader| async move {
        leader.check_images(request.clone()).await
    });
    let checks = reply.await.map_err(Failure::failed)?.checks;
    Ok(checks.into_iter().map(Into::into).collect())
}

fn not_asked(image: &ImageReference, why: &str) -> SourceCheck {
    SourceCheck {
        image: image.canonical(),
        verdict: Verdict::NoAnswer,
        cached: false,
        detail: why.to_owned(),
    }
}
