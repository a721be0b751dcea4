//! One range on its way from the source into the blob's file.

use std::future::poll_fn;
use std::ops::Range;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use bytes::Bytes;
use futures::{FutureExt, StreamExt, TryStreamExt, stream};
use metrics::{Counter, counter};
use tokio::time::Instant;
use tokio_util::task::AbortOnDropHandle;

use super::permits::Permit;
use crate::blob_store::SparseBlob;
use crate::error::PullError;
use crate::fill::buffers::Buffers;
use crate::fill::flight::Flight;
use crate::fill::reader::FillStream;
use crate::fill::response::Progress;
use crate::fill::{RangeSource, SourceStream};

/// Has a task of its own, so that it progresses while the fill hashes. Dropping it ends the request.
pub(super) struct Transfer {
    pub(super) range: Range<u64>,
    /// Whether a client has requested the range.
    pub(super) is_wanted: bool,
    pub(super) requested_at: Instant,
    /// When the range last made enough progress, and the offset of its next byte at that time.
    progressed: (Instant, u64),
    /// Whether it has requested the whole rest of the blob, and ends with a [`Standby`].
    pub(super) is_open_ended: bool,
    task: AbortOnDropHandle<Ended>,
    ended: Option<Ended>,
}

type Ended = (Outcome, Option<Standby>);

/// The unread rest of an open-ended range.
pub(super) struct Standby {
    pub(super) response: SourceStream,
    pub(super) progress: Progress,
    _permit: Permit,
}

/// What the task of a [`Transfer`] owns.
pub(super) struct Parts {
    pub(super) source: Arc<dyn RangeSource>,
    pub(super) sparse: Arc<dyn SparseBlob>,
    pub(super) flight: Arc<Flight>,
    /// The length of the blob.
    pub(super) total: u64,
    pub(super) is_open_ended: bool,
    pub(super) permit: Permit,
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Outcome {
    /// It has reached its end, or bytes that another connection has delivered.
    Complete,
    /// The source has not begun to send it.
    Refused,
    Broken,
    Stalled,
}

impl Transfer {
    #[expect(clippy::disallowed_methods, reason = "the task ends with its handle")]
    pub(super) fn start(parts: Parts, range: Range<u64>, is_wanted: bool) -> Self {
        let is_open_ended = parts.is_open_ended;
        let run = parts.run(range.clone());
        let task = tokio::spawn(run.map(|(outcome, standby)| (outcome.counted(), standby)));
        Self {
            progressed: (Instant::now(), range.start),
            range,
            is_wanted,
            requested_at: Instant::now(),
            task: AbortOnDropHandle::new(task),
            is_open_ended,
            ended: None,
        }
    }

    /// Returns `None` while it runs. The caller drops a transfer that has ended.
    pub(super) fn take_end(&mut self) -> Option<Ended> {
        if self.ended.is_none() && self.task.is_finished() {
            return Some((&mut self.task).now_or_never()?.unwrap_or((Outcome::Broken, None)));
        }
        self.ended.take()
    }

    /// Notes that the range has reached the offset `next`. Returns the time since it last advanced by more than
    /// `n_bytes`.
    pub(super) fn time_without(&mut self, n_bytes: u64, next: u64, now: Instant) -> Duration {
        if next > self.progressed.1 + n_bytes {
            self.progressed = (now, next);
        }
        now - self.progressed.0
    }
}

/// Waits until one of the transfers has an outcome. Cancel safe.
pub(super) async fn any_end(transfers: &mut [Transfer]) {
    poll_fn(|context| {
        for transfer in transfers.iter_mut().filter(|transfer| transfer.ended.is_none()) {
            if let Poll::Ready(ended) = transfer.task.poll_unpin(context) {
                transfer.ended = Some(ended.unwrap_or((Outcome::Broken, None)));
                return Poll::Ready(());
            }
        }
        Poll::Pending
    })
    .await;
}

impl Parts {
    async fn run(self, range: Range<u64>) -> Ended {
        let failed = |outcome, error: PullError| {
            tracing::debug!(digest = %self.flight.key.digest, ?range, %error, "range failed");
            (outcome, None)
        };
        let requested_at = Instant::now();
        let requested_end = if self.is_open_ended { self.total } else { range.end };
        let mut bytes = match open(&*self.source, range.start..requested_end, self.total).await {
            Ok(bytes) => bytes,
            Err(error) => return failed(Outcome::Refused, error),
        };
        let latency = requested_at.elapsed();
        let (next, unwritten) = match self.write(range.clone(), &mut bytes).await {
            Ok(rest) => rest,
            Err(error) => return failed(Outcome::Broken, error),
        };
        let standby = self.is_open_ended.then(|| Standby {
            response: SourceStream {
                total: Some(self.total),
                stream: stream::iter([Ok(unwritten)]).chain(bytes).boxed(),
                read_limit: None,
            },
            progress: Progress {
                requested_at,
                latency,
                start: range.start,
                next,
            },
            _permit: self.permit,
        });
        (Outcome::Complete, standby)
    }

    /// Writes bytes until the range ends, or until it meets bytes that another connection has written. Returns the
    /// offset that it has reached, and the bytes that it has read beyond that offset.
    async fn write(&self, mut range: Range<u64>, bytes: &mut FillStream) -> Result<(u64, Bytes), PullError> {
        let mut unwritten = Bytes::new();
        while !range.is_empty()
            && unwritten.is_empty()
            && let Some(piece) = bytes.try_next().await?
        {
            let length = (piece.len() as u64).min(range.end - range.start) as usize;
            let written = self.sparse.write(range.start, piece.slice(..length)).await;
            let n_bytes = written.map_err(|error| PullError::unavailable(error.to_string()))?;
            self.flight.note_written(&(range.start..range.start + n_bytes as u64));
            range.start += n_bytes as u64;
            unwritten = piece.slice(n_bytes..);
        }
        Ok((range.start, unwritten))
    }
}

/// Requests a range of a blob with `total` bytes. The stream has exactly that range, or ends with an error.
pub(super) async fn open(source: &dyn RangeSource, range: Range<u64>, total: u64) -> Result<FillStream, PullError> {
    let missing_bytes = range.end - range.start;
    let response = source.open_range(range).await?;
    if response.total.is_some_and(|reported| reported != total) {
        return Err(PullError::unavailable("the range belongs to a blob of another length"));
    }
    if let Some(limit) = response.read_limit {
        limit.set(Buffers::SMALL.frame);
    }
    let next = |(mut bytes, missing_bytes): (FillStream, u64)| async move {
        if missing_bytes == 0 {
            return Ok(None);
        }
        let piece = bytes.try_next().await?;
        let mut piece = piece.ok_or_else(|| PullError::unavailable("the range has ended early"))?;
        piece.truncate(usize::try_from(missing_bytes).unwrap_or(usize::MAX));
        let missing_bytes = missing_bytes - piece.len() as u64;
        Ok(Some((piece, (bytes, missing_bytes))))
    };
    Ok(stream::try_unfold((response.stream, missing_bytes), next).boxed())
}

/// Exports the counters before the first range.
pub(in crate::fill) fn init_metrics() {
    for outcome in [Outcome::Complete, Outcome::Refused, Outcome::Broken, Outcome::Stalled] {
        outcome.counter().increment(0);
    }
}

impl Outcome {
    pub(super) fn counted(self) -> Self {
        self.counter().increment(1);
        self
    }

    fn counter(self) -> Counter {
        let label = match self {
            Self::Complete => "complete",
            Self::Refused => "refused",
            Self::Broken => "broken",
            Self::Stalled => "stalled",
        };
        counter!("kube_image_keeper_node_range_requests_total", "outcome" => label)
    }
}
