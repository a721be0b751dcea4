//! The trait [`BackendClient`]: all requests that a pull may send to cache nodes and source registries.

pub(crate) mod network;
#[cfg(test)]
pub(crate) mod scripted;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use distribution::{CacheIndex, ManifestAnswer, ReferrersAnswer, Source, TagList};
use futures::future::BoxFuture;
use futures::stream::{self, BoxStream, StreamExt};
use http::HeaderValue;
use node_client::Offer;
use oci::{Digest, ManifestReference, Repository, Tag};
use proto::access::{SourceAuthorization, TierFacts};

pub(crate) use crate::backend::{Backend, Ordinal};
use crate::failure::Failure;

/// The frames of a body in order. Nothing follows an error.
pub(crate) type Frames = BoxStream<'static, Result<Bytes, Failure>>;

/// Sends one request to one backend.
///
/// Duties of an implementation:
/// - Every wait ends. A cache node that sends nothing on any connection for about two seconds is
///   [`Failure::Unreachable`]. A node that is up gets as much time as its own timeout for an unresponsive source. A
///   source registry that does not respond within its configured timeout is [`Failure::SourceTimedOut`]. The same holds
///   between frames.
/// - The implementation retries within one call. The caller sends each backend only one request until more bytes have
///   arrived.
/// - The digest of a manifest has been verified against its bytes.
/// - Dropping a future or a stream returns its connection or closes it.
pub(crate) trait BackendClient: Send + Sync + 'static {
    /// Fetches a manifest, or only its properties.
    fn manifest<'a>(&'a self, from: Backend, request: &'a ManifestRequest) -> BackendFuture<'a, ManifestAnswer>;

    /// Opens a blob at an offset.
    fn blob<'a>(&'a self, from: Backend, request: &'a BlobRequest, part: Part) -> BackendFuture<'a, OpenBlob>;

    /// Fetches a blob's length without its bytes.
    fn stat<'a>(&'a self, from: Backend, request: &'a BlobRequest) -> BackendFuture<'a, BlobStat>;

    /// Lists tags.
    fn tags<'a>(&'a self, from: Backend, request: &'a TagsRequest) -> BackendFuture<'a, TagList>;

    /// Lists a manifest's referrers. `None` if the source registry does not support that, which counts as an answer.
    fn referrers<'a>(
        &'a self,
        from: Backend,
        request: &'a ReferrersRequest,
    ) -> BackendFuture<'a, Option<ReferrersAnswer>>;

    /// Reports that a blob from [`Backend::Upstream`] was wrong, so that the next request avoids a mirror that sent it.
    fn note_wrong_bytes(&self, _digest: &Digest) {}

    /// Makes a cache node fetch and store a manifest, though no client waits for it.
    fn keep<'a>(
        &'a self,
        node: Ordinal,
        repository: &'a Repository,
        reference: &'a ManifestReference,
    ) -> BackendFuture<'a, ()>;

    /// Returns whether the backend verifies the bytes itself and sends them over an authenticated link.
    fn trusts(&self, backend: Backend) -> bool;

    /// Queries a cache node for the facts that every proxy needs, within a second.
    fn facts(&self, node: Ordinal) -> BackendFuture<'_, TierFacts>;

    /// Requests a delegated token for a repository from a cache node, within `deadline`. [`Failure::Denied`] if this
    /// node may not use the repository.
    fn authorization<'a>(
        &'a self,
        node: Ordinal,
        repository: &'a Repository,
        deadline: Duration,
    ) -> BackendFuture<'a, SourceAuthorization>;

    /// Returns why the last requests for a repository failed.
    fn failure_reasons(&self, _: &Repository) -> FailureReasons {
        FailureReasons::default()
    }

    /// Returns whether a cache node responds at all, within a second.
    fn ping(&self, node: Ordinal) -> BoxFuture<'_, bool>;
}

/// The result of a request to a backend.
pub(crate) type BackendFuture<'a, T> = BoxFuture<'a, Result<T, Failure>>;

/// The backends' human-readable reasons for failures.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct FailureReasons {
    /// The cache nodes' reason.
    pub(crate) nodes: Option<Arc<str>>,
    /// The failure at the source registry.
    pub(crate) upstream: Option<Arc<str>>,
}

/// The client of a request.
#[derive(Debug, Clone)]
pub(crate) struct Client {
    pub(crate) fallback: ClientFallback,
    pub(crate) access: ClientAccess,
    /// Whether the client is a probe of `kuik chaos`. A probe gets content only from the cache nodes.
    pub(crate) is_probe: bool,
}

/// Whether the client has another host to pull from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ClientFallback {
    /// The client has no other host, so it waits as long as necessary.
    None,
    /// A mirror request: the client has a next host, so it gets an error early.
    NextHost,
    /// A mirror request that gets an error immediately unless the content is cached.
    NextHostImmediately,
}

/// What gives a client access to private repositories.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum ClientAccess {
    /// The client may read what this Kubernetes node may read, because the webhook has admitted its pod.
    OfNode,
    /// The client may read what its own login allows: its `Authorization` header, if it has one. Any pod on the node
    /// can cause a mirror request, so such a request never uses a delegated token. If the proxy refuses, the runtime
    /// still has that pod's credentials for its next host.
    OfLogin(Option<HeaderValue>),
}

#[cfg(test)]
impl From<ClientFallback> for Client {
    fn from(fallback: ClientFallback) -> Self {
        let access = match fallback {
            ClientFallback::None => ClientAccess::OfNode,
            ClientFallback::NextHost | ClientFallback::NextHostImmediately => ClientAccess::OfLogin(None),
        };
        let is_probe = false;
        Self {
            fallback,
            access,
            is_probe,
        }
    }
}

/// A request for a manifest.
#[derive(Debug, Clone)]
pub(crate) struct ManifestRequest {
    pub(crate) repository: Repository,
    pub(crate) client: Client,
    pub(crate) reference: ManifestReference,
    /// Whether only its digest, length and media type are needed.
    pub(crate) head: bool,
    /// Whether it continues the pull of a tag or an index.
    pub(crate) continues_pull: bool,
    /// The newest version of the tag that this proxy has seen.
    pub(crate) cache_index: Option<CacheIndex>,
}

/// A request for a blob.
#[derive(Debug, Clone)]
pub(crate) struct BlobRequest {
    pub(crate) repository: Repository,
    pub(crate) client: Client,
    pub(crate) digest: Digest,
    /// Whether the request is for the rest of a body that has broken off.
    pub(crate) is_resumed: bool,
    /// Tells the cache node where else the proxy could read the blob: at other cache nodes, or from peers. Only the
    /// first request for a body carries an offer.
    pub(crate) offer: Offer,
}

/// A range of a blob: `start..end`, or from `start` to its end.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Part {
    pub(crate) start: u64,
    pub(crate) end: Option<u64>,
}

impl Part {
    /// The complete blob.
    pub(crate) const WHOLE: Self = Self { start: 0, end: None };
}

/// A blob whose bytes are being received.
pub(crate) struct OpenBlob {
    /// Length of the complete blob in bytes, if the backend reported it.
    pub(crate) size: Option<u64>,
    /// Offset of the first byte that follows. It is at most the requested one, and less if the backend ignores ranges.
    pub(crate) start: u64,
    /// Offset after the last byte, if the request asked for a range with an end.
    pub(crate) end: Option<u64>,
    /// The bytes, from `start` on.
    pub(crate) frames: Frames,
    /// Where the backend got them from.
    pub(crate) source: Source,
}

impl OpenBlob {
    /// Returns the response of a cache node that sends no bytes, because the proxy is to get them from peers.
    pub(crate) fn referral(size_bytes: u64, source: Source) -> Self {
        Self {
            size: Some(size_bytes),
            start: 0,
            end: Some(0),
            frames: stream::empty().boxed(),
            source,
        }
    }

    /// Whether this is a [`referral`](Self::referral).
    pub(crate) fn is_referral(&self) -> bool {
        self.end == Some(0)
    }

    /// Waits for the first bytes.
    ///
    /// # Errors
    /// The failure that the stream yields instead of its first bytes.
    pub(crate) async fn begun(mut self) -> Result<Self, Failure> {
        self.frames = match self.frames.next().await {
            Some(first) => stream::iter([Ok(first?)]).chain(self.frames).boxed(),
            None => stream::empty().boxed(),
        };
        Ok(self)
    }
}

/// The properties of a blob, without its bytes.
#[derive(Debug, Clone, Copy)]
pub(crate) struct BlobStat {
    /// Length in bytes, if the backend reported it.
    pub(crate) size: Option<u64>,
    /// Where the backend got it from.
    pub(crate) source: Source,
}

/// A request for a list of tags.
#[derive(Debug, Clone)]
pub(crate) struct TagsRequest {
    pub(crate) repository: Repository,
    pub(crate) client: Client,
    pub(crate) limit: Option<usize>,
    pub(crate) last: Option<Tag>,
}

/// A request for a list of referrers.
#[derive(Debug, Clone)]
pub(crate) struct ReferrersRequest {
    pub(crate) repository: Repository,
    pub(crate) client: Client,
    pub(crate) digest: Digest,
    pub(crate) artifact_type: Option<String>,
    pub(crate) last: Option<Digest>,
}
