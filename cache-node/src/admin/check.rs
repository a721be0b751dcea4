//! The command `check`: asks the source registries whether they still provide images.

use std::time::Duration;

use daemon::runtime::Failure;
use oci::ImageReference;
use proto::reason::Reason;
use proto::report::{SourceCheck, Verdict};
use proto::v1::CheckImagesRequest;
use tokio::time::Instant;

use super::leader_request::ask_leader;
use crate::config::Config;
use crate::pull::source_checks::{AT_ONCE, IMAGES_MAX};

/// The command ends before `kuik check` stops waiting for it, so that the results so far are not lost.
const COMMAND_TIMEOUT: Duration = Duration::from_mins(55);

/// Returns the results as JSON, for `kuik check`.
pub(super) async fn check(config: &Config, mut images: Vec<ImageReference>) -> Result<String, Failure> {
    images.sort();
    let deadline = Instant::now() + COMMAND_TIMEOUT;
    let mut checks: Vec<SourceCheck> = Vec::new();
    for of_registry in images.chunk_by(|one, other| one.repository.host == other.repository.host) {
        let first = checks.len();
        for batch in of_registry.chunks(AT_ONCE) {
            let results = match outage(&checks[first..]) {
                // Every further request would wait for its timeout, or add to the rate.
                Some(why) => batch.iter().map(|image| not_asked(image, why)).collect(),
                None => ask_until_done(config, batch, deadline).await?,
            };
            checks.extend(results);
        }
    }
    serde_json::to_string(&checks).map_err(Failure::failed)
}

/// Returns the error of a registry that has not answered for its last [`IMAGES_MAX`] images. An offline registry is not
/// asked anyway, and the check of its images must still say whether they are cached.
fn outage(checks: &[SourceCheck]) -> Option<&str> {
    let last = &checks[checks.len().checked_sub(IMAGES_MAX)?..];
    last.iter()
        .all(|check| check.verdict == Verdict::NoAnswer && !Reason::Offline.is_in(&check.detail))
        .then(|| last[0].detail.as_str())
}

/// Asks again for the images whose checks are still running, as while they wait for a rate limit.
async fn ask_until_done(
    config: &Config,
    images: &[ImageReference],
    deadline: Instant,
) -> Result<Vec<SourceCheck>, Failure> {
    let late = "the registry is too slow, or its rate limit too low, to check so many images at once";
    let mut checks: Vec<SourceCheck> = images.iter().map(|image| not_asked(image, late)).collect();
    let mut open: Vec<usize> = (0..images.len()).collect();
    while !open.is_empty() && Instant::now() < deadline {
        let asked: Vec<ImageReference> = open.iter().map(|position| images[*position].clone()).collect();
        for (position, check) in std::mem::take(&mut open).into_iter().zip(ask(config, &asked).await?) {
            if Reason::StillChecking.is_in(&check.detail) {
                open.push(position);
            } else {
                checks[position] = check;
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
