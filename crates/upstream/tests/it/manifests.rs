//! Tests fetching manifests, and the errors of failed requests.

mod failures;
mod fetch;
mod formats;
mod rate_limits;

use crate::support::{Reply, Server, client, repository};
use oci::{ManifestReference, RawManifest};
use upstream::UpstreamError;

/// Fetches a manifest from a registry that responds to each request with `answer`.
async fn get(reference: &ManifestReference, answer: fn() -> Reply) -> Result<RawManifest, UpstreamError> {
    let registry = Server::start(move |_| answer()).await;
    client(&registry.url()).get_manifest(&repository(), reference).await
}
