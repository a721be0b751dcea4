//! The sources of a fill: other cache nodes and the source registry.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use futures::stream::{self, BoxStream};
use futures::{StreamExt, TryStreamExt};
use oci::{Digest, Repository, SourceHost};
use tokio::time::sleep;
use upstream::{BlobPart, BlobStream, DownloadLimits, Gate, Timeouts, UpstreamError};

use super::announce::Announcer;
use super::copy_rate::LimitedCopy;
use crate::error::{PullError, SOURCE_RETRY_AFTER};
use crate::fill::{FillLimits, Fills, RangeSource, Source, SourceName, SourceStream};
use crate::peers::{Ordinal, Owner, Peers};
use crate::request::{Hops, Urgency};
use crate::sources::Sources;
use crate::sources::downloads::Downloader;

/// How often a silent background request checks whether a client now waits for its blob.
const CLIENT_CHECK_INTERVAL: Duration = Duration::from_millis(100);

type SourceBytes = BoxStream<'static, Result<Bytes, PullError>>;

/// Another cache node.
#[derive(Clone)]
pub(super) struct PeerSource {
    pub(super) peers: Peers,
    pub(super) sources: Arc<Sources>,
    pub(super) fills: Fills,
    pub(super) peer: Ordinal,
    pub(super) repository: Repository,
    pub(super) digest: Digest,
    pub(super) hop: Hops,
    /// Timeout for progress; `None` to use the timeouts for source registries.
    pub(super) wait_max: Option<Duration>,
    /// The rate limit; `None` if a client waits for the blob.
    pub(super) limit: Option<LimitedCopy>,
}

/// The source registry, and its mirrors.
#[derive(Clone)]
pub(super) struct UpstreamSource {
    pub(super) sources: Arc<Sources>,
    pub(super) limits: FillLimits,
    pub(super) announcer: Option<Announcer>,
    pub(super) size_bytes: Option<u64>,
    pub(super) repository: Repository,
    pub(super) digest: Digest,
}

impl PeerSource {
    fn has_client(&self) -> bool {
        let mut fills = self.fills.statuses_for(&self.repository, &self.digest);
        fills.any(|fill| fill.n_readers > 0)
    }

    /// Waits for a step of a background request, which the other node may delay. Returns `None` once a client waits.
    async fn unless_client<T>(&self, step: impl Future<Output = T>) -> Option<T> {
        let client = async {
            while !self.has_client() {
                sleep(CLIENT_CHECK_INTERVAL).await;
            }
        };
        tokio::select! {
            biased;
            () = client => None,
            result = step => Some(result),
        }
    }

    async fn request(&self, part: BlobPart, urgency: Urgency) -> Result<SourceStream, PullError> {
        let blob = (&self.repository, &self.digest);
        let response = self.peers.blob(self.peer, blob, part, (self.hop, urgency)).await?;
        Ok(SourceStream {
            total: response.blob.total_bytes,
            read_limit: response.blob.stream.connection(),
            stream: response.blob.stream.map_err(interrupted).boxed(),
        })
    }

    /// Returns the bytes of a background request, which [yields](super::priority) to the clients of the other node. Once
    /// a client of this node waits for the blob, the rest is requested again without that mark.
    fn renewed_for_client(self, bytes: SourceBytes, offset: u64) -> SourceBytes {
        let next = |(mut bytes, offset, mut source): (SourceBytes, u64, Option<Self>)| async move {
            let chunk = loop {
                let Some(background) = &source else {
                    break bytes.try_next().await?;
                };
                if let Some(chunk) = background.unless_client(bytes.try_next()).await {
                    break chunk?;
                }
                drop(bytes);
                bytes = background.request(offset.into(), Urgency::Needed).await?.stream;
                source = None;
            };
            let offset = offset + chunk.as_ref().map_or(0, Bytes::len) as u64;
            Ok(chunk.map(|chunk| (chunk, (bytes, offset, source))))
        };
        stream::try_unfold((bytes, offset, Some(self)), next).boxed()
    }
}

#[async_trait]
impl Source for PeerSource {
    fn name(&self) -> SourceName {
        SourceName::Node(self.peer)
    }

    async fn open(&self, offset: u64) -> Result<SourceStream, PullError> {
        let digest = &self.digest;
        let copy = match self.hop {
            Hops::Peer => {
                let request = self.request(offset.into(), Urgency::Background);
                self.unless_client(request).await.transpose()?
            }
            _ => None,
        };
        let is_copy = copy.is_some();
        let SourceStream {
            total,
            stream,
            read_limit,
        } = match copy {
            Some(copy) => copy,
            None => self.request(offset.into(), Urgency::Needed).await?,
        };
        // A copy with a rate limit repairs a replica. It belongs to no pull, so it is not noted as a download.
        if offset == 0
            && self.limit.is_none()
            && let Owner::Peer(owner) = self.peers.view().owner(digest.as_str())
        {
            self.sources.downloads().note(digest, Downloader::Peer(owner));
        }
        Ok(SourceStream {
            total,
            read_limit,
            stream: match self.limit.clone() {
                Some(limit) => limit.limit(stream),
                None if is_copy => self.clone().renewed_for_client(stream, offset),
                None => stream,
            },
        })
    }

    fn wait_max(&self) -> Option<Duration> {
        self.wait_max
    }

    fn may_wait_for_registry(&self) -> bool {
        self.hop == Hops::Peer
    }

    fn ranges(&self) -> Option<Arc<dyn RangeSource>> {
        // Ranges would not help with a stored replica, which arrives at the speed of the local network.
        if !self.may_wait_for_registry() {
            return None;
        }
        Some(Arc::new(self.clone()))
    }

    /// Always `false`, because the owner itself reads ahead from the source registry.
    fn allows_read_ahead(&self) -> bool {
        false
    }
}

#[async_trait]
impl RangeSource for PeerSource {
    async fn open_range(&self, range: Range<u64>) -> Result<SourceStream, PullError> {
        self.request(range.into(), Urgency::Needed).await
    }
}

#[async_trait]
impl Source for UpstreamSource {
    fn name(&self) -> SourceName {
        SourceName::Registry
    }

    async fn open(&self, offset: u64) -> Result<SourceStream, PullError> {
        let client = self.sources.client();
        let client = client.with_timeouts(Timeouts {
            headers: self.limits.first_byte,
            no_progress: self.limits.no_progress,
            retry: client.timeouts().retry.clone(),
        });
        let client = self.sources.with_mirrors(&client);
        let response = client.get_blob(&self.repository, &self.digest, offset).await?;
        // The fetch is announced only after the registry has responded. Otherwise each replica node would try a failing
        // registry too.
        if let Some(announcer) = &self.announcer {
            announcer.announce_fetch(&self.repository, &self.digest, self.size_bytes);
        }
        if offset == 0 {
            self.sources.downloads().note(&self.digest, Downloader::ThisNode);
        }
        Ok(of_registry(response))
    }

    fn retry_after(&self) -> Option<Duration> {
        Some(SOURCE_RETRY_AFTER)
    }

    fn may_wait_for_registry(&self) -> bool {
        true
    }

    fn note_wrong_bytes(&self) {
        self.sources.note_wrong_bytes(&self.digest);
    }

    fn ranges(&self) -> Option<Arc<dyn RangeSource>> {
        Some(Arc::new(self.clone()))
    }

    /// No read-ahead while the source registry fails or limits the rate, because the blob may then come from a mirror.
    /// None from a parent cache either, which reads ahead itself.
    fn allows_read_ahead(&self) -> bool {
        !self
            .sources
            .with_mirrors(self.sources.client())
            .prefers_parent(&self.repository, &self.digest)
            && !self.sources.is_limiting(&self.repository)
            && self.sources.client().last_failure(&self.repository).is_none()
    }

    fn host(&self) -> Option<&SourceHost> {
        Some(&self.repository.host)
    }

    fn gate(&self) -> Gate {
        // The digest is left out, so that the registry's gate applies even with a parent cache: a layer that the parent
        // is slow to send comes from the registry after all.
        self.sources.gate_for(&self.repository, None)
    }

    fn download_limits(&self) -> DownloadLimits {
        self.sources.client().download_limits(&self.repository.host)
    }
}

#[async_trait]
impl RangeSource for UpstreamSource {
    async fn open_range(&self, range: Range<u64>) -> Result<SourceStream, PullError> {
        let client = self.sources.with_mirrors(self.sources.client());
        if let Some(response) = client
            .parent_blob(&self.repository, &self.digest, range.clone().into())
            .await
        {
            return Ok(of_registry(response));
        }
        let response = self
            .sources
            .client()
            .try_blob_range(&self.repository, &self.digest, range);
        Ok(of_registry(response.await?))
    }
}

fn of_registry(response: BlobStream) -> SourceStream {
    SourceStream {
        total: response.total_bytes,
        read_limit: response.stream.connection(),
        stream: response.stream.map_err(PullError::from).boxed(),
    }
}

/// Converts the error of a cache node that aborts its response. It does not mean that the source registry failed.
fn interrupted(error: UpstreamError) -> PullError {
    match error.into() {
        PullError::Unavailable { why, .. } => PullError::unavailable(why),
        other => other,
    }
}
