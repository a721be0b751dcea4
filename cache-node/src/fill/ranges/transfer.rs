//! One range on its way from the source into the blob's file.

use std::future::poll_fn;
use std::ops::Range;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use futures::{FutureExt, StreamExt, TryStreamExt, stream};
use metrics::{Counter, counter};
use tokio::time::Instant;
use tokio_util::task::AbortOnDropHandle;

use super::permits::Permit;
use crate::blob_store::SparseBlob;
use crate::error::PullError;
use crate::fill::RangeSource;
use crate::fill::buffers::Buffers;
use crate::fill::flight::Flight;
use crate::fill::reader::FillStream;

/// Has a task of its own, so that it progresses while the fill hashes. Dropping it ends the request.
pub(super) struct Transfer {
    pub(super) range: Range<u64>,
    /// Whether a client has requested the range.
    pub(super) is_wanted: bool,
    pub(super) requested_at: Instant,
    /// When it last made enough progress, and its next byte then.
    progressed: (Instant, u64),
    task: AbortOnDropHandle<Outcome>,
    outcome: Option<Outcome>,
}

/// What the task of a [`Transfer`] owns.
pub(super) struct Parts {
    pub(super) source: Arc<dyn RangeSource>,
    pub(super) sparse: Arc<dyn SparseBlob>,
    pub(super) flight: Arc<Flight>,
    /// The length of the blob.
    pub(super) total: u64,
    pub(super) _permit: Permit,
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
        let task = tokio::spawn(parts.run(range.clone()).map(Outcome::counted));
        Self {
            progressed: (Instant::now(), range.start),
            range,
            is_wanted,
            requested_at: Instant::now(),
            task: AbortOnDropHandle::new(task),
            outcome: None,
        }
    }

    /// Returns `None` while it runs.
    pub(super) fn outcome(&mut self) -> Option<Outcome> {
        if self.outcome.is_none() && self.task.is_finished() {
            self.outcome = (&mut self.task)
                .now_or_never()
                .map(|ended| ended.unwrap_or(Outcome::Broken));
        }
        self.outcome
    }

    /// Notes that it has reached `next`. Returns for how long it has not delivered more than `n_bytes`.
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
        for transfer in transfers.iter_mut().filter(|transfer| transfer.outcome.is_none()) {
            if let Poll::Ready(ended) = transfer.task.poll_unpin(context) {
                transfer.outcome = Some(ended.unwrap_or(Outcome::Broken));
                return Poll::Ready(());
            }
        }
        Poll::Pending
    })
    .await;
}

impl Parts {
    async fn run(self, range: Range<u64>) -> Outcome {
        let (outcome, error) = match open(&*self.source, range.clone(), self.total).await {
            Ok(bytes) => match self.write(range.start, bytes).await {
                Ok(()) => return Outcome::Complete,
                Err(error) => (Outcome::Broken, error),
            },
            Err(error) => (Outcome::Refused, error),
        };
        tracing::debug!(digest = %self.flight.key.digest, ?range, %error, "range failed");
        outcome
    }

    async fn write(&self, mut offset: u64, mut bytes: FillStream) -> Result<(), PullError> {
        while let Some(piece) = bytes.try_next().await? {
            let length = piece.len();
            let written = self.sparse.write(offset, piece).await;
            let n_bytes = written.map_err(|error| PullError::unavailable(error.to_string()))?;
            self.flight.note_written(&(offset..offset + n_bytes as u64));
            offset += n_bytes as u64;
            if n_bytes < length {
                break;
            }
        }
        Ok(())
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
