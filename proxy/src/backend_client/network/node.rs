//! A cache node as a backend: translates between [`NodeClient`] and
//! [`BackendClient`](crate::backend_client::BackendClient).

use std::time::Duration;

use bytes::Bytes;
use distribution::{Hops, ManifestAnswer, ReferrersAnswer, Source, TagList, Urgency, header};
use futures::{StreamExt, stream};
use http::header::LINK;
use http::{HeaderValue, Method, Response, StatusCode};
use node_client::{
    JoinedBlob, NodeCall, NodeClient, NodeManifest, NodeUrl, OfferReply, is_node_down, node_failure, node_notes,
};
use oci::{Digest, Endpoint, ErrorCode, ErrorDocument, ManifestReference, RawManifest, Repository, Tag};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use proto::access::{AUTHORIZATION_PATH, FACTS_PATH, SourceAuthorization, TierFacts};
use proto::node_http::NodeFailure;
use proto::reason::Reason;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use upstream::{BodyStream, LargeFrames, UpstreamError};

use crate::backend_client::{BlobRequest, BlobStat, ManifestRequest, OpenBlob, Part, ReferrersRequest, TagsRequest};
use crate::failure::Failure;

/// Maximum size of a list of tags or referrers, the same that `upstream` accepts from a registry.
const LIST_BYTES_MAX: usize = 16 << 20;
/// Maximum size of the known hosts: a thousand hosts of the maximum length.
const FACTS_BYTES_MAX: usize = 512 << 10;
/// Timeout of a query for known hosts. No pull waits that long, and a healthy node answers in a millisecond.
const FACTS_DEADLINE: Duration = Duration::from_secs(1);
/// Maximum size of a delegated token. Those of some registries reach 16 KiB.
const AUTHORIZATION_BYTES_MAX: usize = 64 << 10;

/// One cache node, with the client that all share.
#[derive(Debug, Clone)]
pub(super) struct Node {
    pub(super) client: NodeClient,
    pub(super) url: NodeUrl,
}

impl Node {
    pub(super) async fn manifest(&self, request: &ManifestRequest) -> Result<ManifestAnswer, Failure> {
        let method = if request.head { Method::HEAD } else { Method::GET };
        let call = NodeCall {
            cache_index: request.cache_index,
            ..call()
        };
        let continuing = request.continues_pull.then(|| self.client.continuing_pull());
        let answer = continuing
            .as_ref()
            .unwrap_or(&self.client)
            .manifest(&self.url, method, &request.repository, &request.reference, &call)
            .await;
        let answer = answer.map_err(failure)?;
        let is_other = request
            .reference
            .digest()
            .is_some_and(|digest| *digest != answer.digest);
        if is_other || (!request.head && !is_valid(&answer)) {
            return Err(Failure::Invalid);
        }
        let size = if request.head {
            answer.size_bytes.ok_or(Failure::Invalid)?
        } else {
            answer.bytes.len() as u64
        };
        let notes = answer.notes;
        Ok(ManifestAnswer {
            media_type: answer.media_type,
            digest: answer.digest,
            size,
            bytes: answer.bytes,
            notes,
        })
    }

    pub(super) async fn keep(&self, repository: &Repository, reference: &ManifestReference) -> Result<(), Failure> {
        let client = self.client.with_urgency(Urgency::Background);
        let answer = client
            .manifest(&self.url, Method::HEAD, repository, reference, &call())
            .await;
        if answer.map_err(failure)?.notes.warning.is_some() {
            // The answer has a warning, so the cache node may only know an older image of the tag.
            Err(Failure::SourceFailed)
        } else {
            Ok(())
        }
    }

    pub(super) async fn blob(
        &self,
        request: &BlobRequest,
        part: Part,
        large_frames: &LargeFrames,
    ) -> Result<OpenBlob, Failure> {
        let (resuming, call) = (
            (request.is_resumed && !request.client.is_probe).then(|| self.client.with_urgency(Urgency::Resumed)),
            call(),
        );
        let client = resuming.as_ref().unwrap_or(&self.client);
        let blob = (&request.repository, &request.digest);
        let answer = client.get_blob_offering(&self.url, blob, part.into(), &request.offer, &call);
        let answer = match answer.await {
            Ok(OfferReply::Served(JoinedBlob::Sent(answer))) => answer,
            Ok(OfferReply::Redirected(node)) => return Err(Failure::Redirected(node)),
            Ok(OfferReply::Served(JoinedBlob::Referred { size_bytes, notes })) => {
                return Ok(OpenBlob::referral(size_bytes, notes.source.unwrap_or(Source::Peer)));
            }
            Err(UpstreamError::Protocol { .. }) if part.start > 0 => return self.past_the_end(request, part).await,
            Err(error) => return Err(failure(error)),
        };
        let source = answer.notes.source.unwrap_or(Source::Peer);
        let frames = large_frames
            .limit(answer.blob.stream)
            .map(|frame| frame.map_err(failure))
            .boxed();
        Ok(OpenBlob {
            size: answer.blob.total_bytes,
            start: answer.blob.offset,
            end: part.end,
            frames,
            source,
        })
    }

    async fn past_the_end(&self, request: &BlobRequest, part: Part) -> Result<OpenBlob, Failure> {
        let stat = self.stat(request).await?;
        let size = stat.size.filter(|size| *size <= part.start).ok_or(Failure::Invalid)?;
        let frames = stream::empty().boxed();
        Ok(OpenBlob {
            size: Some(size),
            start: part.start,
            end: part.end,
            frames,
            source: stat.source,
        })
    }

    pub(super) async fn stat(&self, request: &BlobRequest) -> Result<BlobStat, Failure> {
        let answer = self
            .client
            .head_blob(&self.url, &request.repository, &request.digest, &call())
            .await;
        let (size, answer) = answer.map_err(failure)?;
        Ok(BlobStat {
            size,
            source: answer.source.unwrap_or(Source::Peer),
        })
    }

    pub(super) async fn tags(&self, request: &TagsRequest) -> Result<TagList, Failure> {
        #[derive(Deserialize)]
        struct Page {
            tags: Option<Vec<Tag>>,
        }
        let n = request.limit.map(|limit| limit as u64);
        let endpoint = Endpoint::TagsList {
            name: request.repository.name.clone(),
            n,
            last: request.last.clone(),
        };
        let response = check_status(self.list(&request.repository, &endpoint).await?)?;
        let more = response.headers().contains_key(LINK);
        let notes = node_notes(response.headers());
        let page: Page = serde_json::from_slice(&read_body(response).await?).map_err(|_| Failure::Invalid)?;
        Ok(TagList {
            tags: page.tags.unwrap_or_default(),
            more,
            notes,
        })
    }

    pub(super) async fn referrers(&self, request: &ReferrersRequest) -> Result<Option<ReferrersAnswer>, Failure> {
        let endpoint = Endpoint::Referrers {
            name: request.repository.name.clone(),
            digest: request.digest.clone(),
            artifact_type: request.artifact_type.clone(),
            last: request.last.clone(),
        };
        let response = self.list(&request.repository, &endpoint).await?;
        if response.status() == StatusCode::NOT_FOUND {
            return if says_unsupported(&read_body(response).await?) {
                Ok(None)
            } else {
                Err(Failure::CacheMiss)
            };
        }
        let response = check_status(response)?;
        let headers = response.headers().clone();
        Ok(Some(ReferrersAnswer {
            index: read_body(response).await?,
            filtered: headers.contains_key(header::OCI_FILTERS_APPLIED),
            more_after: headers.get(LINK).and_then(last_referrer),
            notes: node_notes(&headers),
        }))
    }

    pub(super) async fn facts(&self) -> Result<TierFacts, Failure> {
        self.document(FACTS_PATH, FACTS_BYTES_MAX, FACTS_DEADLINE).await
    }

    pub(super) async fn authorization(
        &self,
        repository: &Repository,
        deadline: Duration,
    ) -> Result<SourceAuthorization, Failure> {
        let name = utf8_percent_encode(&repository.to_string(), NON_ALPHANUMERIC).to_string();
        let path = format!("{AUTHORIZATION_PATH}?repository={name}");
        self.document(&path, AUTHORIZATION_BYTES_MAX, deadline).await
    }

    async fn document<T: DeserializeOwned>(
        &self,
        path: &str,
        bytes_max: usize,
        deadline: Duration,
    ) -> Result<T, Failure> {
        let bytes = self.client.get_document(&self.url, path, bytes_max, deadline).await;
        serde_json::from_slice(&bytes.map_err(failure)?).map_err(|_| Failure::Invalid)
    }

    async fn list(&self, repository: &Repository, endpoint: &Endpoint) -> Result<Response<BodyStream>, Failure> {
        let response = self
            .client
            .forward(&self.url, Method::GET, repository, endpoint, &call())
            .await;
        response.map_err(failure)
    }
}

fn check_status(response: Response<BodyStream>) -> Result<Response<BodyStream>, Failure> {
    match response.status() {
        StatusCode::OK => Ok(response),
        StatusCode::NOT_FOUND => Err(Failure::CacheMiss),
        StatusCode::UNAUTHORIZED => Err(Failure::LoginNeeded),
        StatusCode::FORBIDDEN => Err(Failure::Denied),
        status => Err(from_node(node_failure(status, response.headers()))),
    }
}

/// Returns whether a node's 404 means that the source does not support the request. Older nodes report an unknown
/// repository with every 404.
fn says_unsupported(document: &[u8]) -> bool {
    let document = serde_json::from_slice::<ErrorDocument>(document);
    document.is_ok_and(|document| document.errors.iter().any(|error| error.code == ErrorCode::Unsupported))
}

/// Returns the descriptor after which the list continues, from the link that a node sends.
fn last_referrer(link: &HeaderValue) -> Option<Digest> {
    let (target, _) = link.to_str().ok()?.strip_prefix('<')?.split_once('>')?;
    let (path, query) = target.split_once('?')?;
    match Endpoint::parse(path, Some(query)).ok()?.0 {
        Endpoint::Referrers { last, .. } => last,
        _ => None,
    }
}

fn call() -> NodeCall {
    NodeCall {
        hop: Hops::Proxy,
        cache_index: None,
    }
}

/// Verifies a manifest. Manifests are small, so this happens over any link.
fn is_valid(answer: &NodeManifest) -> bool {
    RawManifest::verified(answer.bytes.clone(), answer.media_type.clone(), &answer.digest).is_ok()
}

async fn read_body(response: Response<BodyStream>) -> Result<Bytes, Failure> {
    let mut body = response.into_body();
    let mut whole = Vec::new();
    while let Some(frame) = body.next().await {
        let frame = frame.map_err(failure)?;
        if whole.len() + frame.len() > LIST_BYTES_MAX {
            return Err(Failure::Invalid);
        }
        whole.extend_from_slice(&frame);
    }
    Ok(whole.into())
}

/// Translates an error of a cache node for the search.
fn failure(error: UpstreamError) -> Failure {
    tracing::debug!(error = &error as &dyn std::error::Error, "cache node failed");
    match &error {
        // A cache node's "not found" is not final; the source registry is queried next.
        UpstreamError::NotFound { .. } => Failure::CacheMiss,
        UpstreamError::Denied { status: 401, .. } => Failure::LoginNeeded,
        UpstreamError::Denied {
            relayed: Some(cause), ..
        } if Reason::Recalled.is_in(cause) => Failure::Recalled,
        UpstreamError::Denied { .. } => Failure::Denied,
        UpstreamError::Corrupt { .. } => Failure::Invalid,
        _ if is_node_down(&error) => Failure::Unreachable,
        UpstreamError::Refused { .. } => Failure::Unreachable,
        UpstreamError::Timeout { .. } => Failure::SourceTimedOut,
        UpstreamError::RateLimited { .. } | UpstreamError::Protocol { .. } => Failure::Unavailable,
        UpstreamError::Node { failure, .. } => from_node(*failure),
        UpstreamError::Unavailable { .. } => Failure::Unreachable,
    }
}

fn from_node(failure: NodeFailure) -> Failure {
    match failure {
        NodeFailure::SourceTimedOut => Failure::SourceTimedOut,
        NodeFailure::SourceFailed => Failure::SourceFailed,
        NodeFailure::LastSeenMissing => Failure::NotFound,
        NodeFailure::SourceRateLimited | NodeFailure::Unavailable => Failure::Unavailable,
    }
}
