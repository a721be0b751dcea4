//! A source registry and its mirrors as a backend: translates between [`RegistryClient`] and
//! [`BackendClient`](crate::backend_client::BackendClient).

use distribution::{ManifestAnswer, Notes, ReferrersAnswer, Source, TagList, Warning};
use futures::{StreamExt, stream};
use upstream::{FailureStatus, Fetched, LargeFrames, ManifestHead, MirroredClient, RegistryClient, UpstreamError};

use crate::backend_client::{BlobRequest, BlobStat, ManifestRequest, OpenBlob, Part, ReferrersRequest, TagsRequest};
use crate::failure::Failure;

pub(super) async fn manifest(client: MirroredClient, request: &ManifestRequest) -> Result<ManifestAnswer, Failure> {
    if request.head {
        let head = client
            .head_manifest(&request.repository, &request.reference)
            .await
            .map_err(failure)?;
        if let Some(answer) = head_answer(&head.content, notes(&head, request)) {
            return Ok(answer);
        }
    }
    let manifest = client
        .get_manifest(&request.repository, &request.reference)
        .await
        .map_err(failure)?;
    let (notes, manifest) = (notes(&manifest, request), manifest.content);
    Ok(ManifestAnswer {
        media_type: manifest.media_type().clone(),
        digest: manifest.digest().clone(),
        size: manifest.bytes().len() as u64,
        bytes: manifest.bytes().clone(),
        notes,
    })
}

/// Returns the notes of an answer. A tag that a mirror resolved is marked as stale.
fn notes<T>(fetched: &Fetched<T>, request: &ManifestRequest) -> Notes {
    let is_stale = fetched.is_from_mirror() && request.reference.digest().is_none();
    Notes {
        warning: is_stale.then_some(Warning::Stale),
        ..Notes::from_source(Source::Upstream)
    }
}

/// Returns `None` if the registry did not report the length, which clients require.
fn head_answer(head: &ManifestHead, notes: Notes) -> Option<ManifestAnswer> {
    Some(ManifestAnswer {
        media_type: head.media_type.clone(),
        digest: head.digest.clone(),
        size: head.size_bytes?,
        bytes: head
            .manifest
            .as_ref()
            .map(|manifest| manifest.bytes().clone())
            .unwrap_or_default(),
        notes,
    })
}

pub(super) async fn blob(
    client: MirroredClient,
    request: &BlobRequest,
    part: Part,
    large_frames: &LargeFrames,
) -> Result<OpenBlob, Failure> {
    let opened = match client.get_blob(&request.repository, &request.digest, part).await {
        Ok(opened) => opened,
        // A range that begins after the end of the blob causes this error. The proxy's own server then tells the client
        // that the range cannot be satisfied.
        Err(UpstreamError::Protocol { .. }) if part.start > 0 => return past_the_end(&client, request, part).await,
        Err(error) => return Err(failure(error)),
    };
    let frames = large_frames
        .limit(opened.stream)
        .map(|frame| frame.map_err(failure))
        .boxed();
    Ok(OpenBlob {
        size: opened.total_bytes,
        start: opened.offset,
        end: part.end,
        frames,
        source: Source::Upstream,
    })
}

async fn past_the_end(client: &MirroredClient, request: &BlobRequest, part: Part) -> Result<OpenBlob, Failure> {
    let size = stat(client, request)
        .await?
        .size
        .filter(|size| *size <= part.start)
        .ok_or(Failure::Invalid)?;
    Ok(OpenBlob {
        size: Some(size),
        start: part.start,
        end: part.end,
        frames: stream::empty().boxed(),
        source: Source::Upstream,
    })
}

pub(super) async fn stat(client: &MirroredClient, request: &BlobRequest) -> Result<BlobStat, Failure> {
    let head = client
        .head_blob(&request.repository, &request.digest)
        .await
        .map_err(failure)?;
    Ok(BlobStat {
        size: head.size_bytes,
        source: Source::Upstream,
    })
}

pub(super) async fn tags(client: &RegistryClient, request: &TagsRequest) -> Result<TagList, Failure> {
    let limit = request.limit.map(|limit| limit as u64);
    let page = client
        .list_tags(&request.repository, limit, request.last.as_ref())
        .await
        .map_err(failure)?;
    Ok(TagList {
        tags: page.tags,
        more: page.has_more,
        notes: Notes::from_source(Source::Upstream),
    })
}

pub(super) async fn referrers(
    client: &RegistryClient,
    request: &ReferrersRequest,
) -> Result<Option<ReferrersAnswer>, Failure> {
    let artifact_type = request.artifact_type.as_deref();
    let page = client
        .referrers(
            &request.repository,
            &request.digest,
            artifact_type,
            request.last.as_ref(),
        )
        .await
        .map_err(failure)?;
    Ok(page.map(|page| ReferrersAnswer {
        index: page.index.bytes().clone(),
        filtered: page.filtered,
        more_after: page.more_after,
        notes: Notes::from_source(Source::Upstream),
    }))
}

/// Translates an error of a source registry for the search.
fn failure(error: UpstreamError) -> Failure {
    tracing::debug!(error = &error as &dyn std::error::Error, "source registry failed");
    match &error {
        UpstreamError::NotFound { .. } => Failure::NotFound,
        UpstreamError::Denied { .. } => Failure::Denied,
        UpstreamError::Refused { .. } => Failure::Forbidden,
        UpstreamError::Timeout { .. } => Failure::SourceTimedOut,
        UpstreamError::Corrupt { .. } => Failure::Invalid,
        UpstreamError::RateLimited { .. } | UpstreamError::Protocol { .. } | UpstreamError::Node { .. } => {
            Failure::Unavailable
        }
        UpstreamError::Unavailable { source, .. } if source.is::<FailureStatus>() => Failure::Unavailable,
        UpstreamError::Unavailable { .. } => Failure::Unreachable,
    }
}
