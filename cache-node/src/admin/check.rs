//! The command `check`: asks the source registries whether they still provide images.

use daemon::runtime::Failure;
use oci::ImageReference;
use proto::report::{SourceCheck, Verdict};
use proto::v1::CheckImagesRequest;

use super::leader_request::ask_leader;
use crate::config::Config;
use crate::pull::source_checks::AT_ONCE;

/// Returns the results as JSON, for `kuik check`.
pub(super) async fn check(config: &Config, mut images: Vec<ImageReference>) -> Result<String, Failure> {
    images.sort();
    let mut checks: Vec<SourceCheck> = Vec::new();
    for of_registry in images.chunk_by(|one, other| one.repository.host == other.repository.host) {
        let mut outage: Option<String> = None;
        // A call has a timeout, and each image takes a request for every layer.
        for batch in of_registry.chunks(AT_ONCE) {
            let results = match &outage {
                // Every further request would wait for its timeout, or add to the rate.
                Some(why) => batch.iter().map(|image| not_asked(image, why)).collect(),
                None => ask(config, batch).await?,
            };
            if results.iter().all(|check| check.verdict == Verdict::NoAnswer) {
                outage = outage.or_else(|| Some(results.first()?.detail.clone()));
            }
            checks.extend(results);
        }
    }
    serde_json::to_string(&checks).map_err(Failure::failed)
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
