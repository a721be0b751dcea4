//! The traits through which a fill gets its bytes: a source, and a plan that selects the next source.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use futures::stream::BoxStream;
use oci::SourceHost;
use upstream::{DownloadLimits, Gate, ReadLimit};

use super::Class;
use crate::error::PullError;

/// Names a [`Source`]. Its text appears in logs and reports, and in the file that records where blobs came from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SourceName {
    /// The cache node with this ordinal.
    Node(u32),
    ObjectStore,
    Registry,
}

impl std::fmt::Display for SourceName {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Node(ordinal) => write!(f, "node-{ordinal}"),
            Self::ObjectStore => f.write_str("store"),
            Self::Registry => f.write_str("upstream"),
        }
    }
}

/// Another cache node, the object store or a source registry that may have the blob.
#[async_trait]
pub(crate) trait Source: Send + Sync {
    fn name(&self) -> SourceName;

    /// Requests the bytes from `offset` on.
    ///
    /// The stream must start exactly at `offset` (skip bytes if the source ignores ranges), and is empty at the blob's
    /// end. The fill handles timeouts: it drops the future or the stream, which must end the request.
    async fn open(&self, offset: u64) -> Result<SourceStream, PullError>;

    /// When clients may retry if this source aborts its response; `None` for a cache node, since another node may have
    /// the blob.
    fn retry_after(&self) -> Option<Duration> {
        None
    }

    /// Timeout for progress; `None` to use the timeouts of [`super::FillLimits`].
    fn wait_max(&self) -> Option<Duration> {
        None
    }

    /// Whether the source is a registry, or a cache node that may itself be waiting for one. Such a source may be
    /// silent for long. Other sources time out within seconds.
    fn may_wait_for_registry(&self) -> bool {
        false
    }

    /// Is called if the blob does not match its digest after the last bytes came from this source.
    fn note_wrong_bytes(&self) {}

    /// Returns the same source for requests of ranges; `None` if it should get only one request at a time.
    fn ranges(&self) -> Option<Arc<dyn RangeSource>> {
        None
    }

    /// Whether it may now get requests for ranges that no client has asked for.
    fn allows_read_ahead(&self) -> bool {
        true
    }

    /// The source registry, if this is one. All fills from that host share the [limits](Self::download_limits).
    fn host(&self) -> Option<&SourceHost> {
        None
    }

    /// Returns the gate that each request has to pass. Only a source registry shares its gate with other fills.
    fn gate(&self) -> Gate {
        Gate::default()
    }

    /// Returns the current limits, which may change during a download.
    fn download_limits(&self) -> DownloadLimits {
        DownloadLimits::default()
    }
}

/// A [`Source`] that sends ranges of the blob.
#[async_trait]
pub(crate) trait RangeSource: Send + Sync {
    /// Requests a range without retries. The stream must start at the range's first byte, and may continue after its
    /// last byte. A source that would have to skip bytes returns an error instead.
    async fn open_range(&self, range: Range<u64>) -> Result<SourceStream, PullError>;
}

/// A response of a source.
pub(crate) struct SourceStream {
    /// Length of the complete blob in bytes, not of the rest; `None` if the source does not report it.
    pub total: Option<u64>,
    /// The bytes from the offset on. Ends after an error.
    pub stream: BoxStream<'static, Result<Bytes, PullError>>,
    /// Limits the size of the stream's pieces, and so the buffer of its connection.
    pub read_limit: Option<ReadLimit>,
}

/// Selects the sources of a blob, one after the other. Implemented by the caller of the fill.
pub(crate) trait SourcePlan: Send {
    /// Returns the next source; `failed` is the previous one, if any. `None` ends the plan.
    ///
    /// A plan may return the same source again, and must limit how often: the fill continues until it gets `None`.
    fn next(&mut self, failed: Option<&SourceFailure>) -> Option<Box<dyn Source>>;

    /// Where the blob is expected to come from, which decides how long the fill waits for a slot.
    fn class(&self) -> Class {
        Class::Download
    }

    /// Whether the plan includes the source registry. If not, its failure says nothing about the repository.
    fn has_registry(&self) -> bool {
        true
    }
}

/// The failure of the previous source.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct SourceFailure {
    /// Bytes received until then, from all sources of the fill.
    pub received_bytes: u64,
    /// How long the fill has waited since the last byte, for this source and for earlier sources.
    pub silent_for: Duration,
    pub error: PullError,
}
