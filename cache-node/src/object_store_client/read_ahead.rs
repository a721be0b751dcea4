//! Reads a large object in several concurrent ranges if a single connection is the bottleneck. S3 sends about 90 MB/s
//! per connection.
//!
//! A read begins as one request, which also measures the object store's speed. If ranges are likely to be faster, they
//! take over, and their number grows while they arrive quickly. If a range fails or stalls, the rest is read with one
//! request again.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::{Bytes, BytesMut};
use futures::{StreamExt, TryStreamExt, stream};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, timeout};
use tokio_util::task::AbortOnDropHandle;

use super::{BucketError, ObjectStream};

const RANGE_BYTES: u64 = 4 << 20;
/// A range is passed on in pieces of about the size that a connection delivers.
const PIECE_BYTES: usize = 256 << 10;
/// Maximum number of ranges that are requested but not yet read. With the two that the reader may still use, a node has
/// nine buffers.
const WINDOW_MAX: usize = 7;
const WINDOW_AT_FIRST: usize = 3;
/// If fewer bytes of an object remain, new connections are not worthwhile.
const REST_BYTES_MIN: u64 = 4 * RANGE_BYTES;
/// A connection that sends a range in less time is fast enough: 420 MB/s.
const FAST_ENOUGH: Duration = Duration::from_millis(10);
/// A range that takes longer suggests that the network is the limit, which more connections would only share.
const QUICK: Duration = Duration::from_millis(400);
/// Timeout for a range, after which the rest is read with one request. It leaves that request most of a pull's time.
const STALLED: Duration = Duration::from_secs(1);

/// An object that never changes.
#[async_trait]
pub(super) trait Object: Send + Sync + 'static {
    /// Requests some of its bytes.
    async fn open(&self, range: Range<u64>) -> Result<ObjectStream, BucketError>;
}

/// The memory for ranges. One read gets all of it: several reads with a few ranges each would be slower than without
/// ranges.
#[derive(Clone)]
pub(super) struct ReadAhead(Arc<Semaphore>);

impl Default for ReadAhead {
    fn default() -> Self {
        Self(Arc::new(Semaphore::new(1)))
    }
}

/// The response to the initial request, which asks for the entire rest of an object.
pub(super) struct FirstResponse {
    pub(super) content: ObjectStream,
    /// The byte range of the object that the response covers.
    pub(super) range: Range<u64>,
    /// The time from the request to the response.
    pub(super) latency: Duration,
}

impl ReadAhead {
    /// Returns the same bytes as `first`.
    pub(super) fn read(&self, object: Arc<dyn Object>, first: FirstResponse) -> ObjectStream {
        let speed = Speed {
            latency: first.latency,
            waited: Duration::ZERO,
            n_bytes: 0,
        };
        let reader = Reader {
            memory: self.clone(),
            object,
            unread: first.range,
            current: first.content,
            mode: Mode::Measuring(speed),
        };
        let pieces = stream::try_unfold(reader, |mut reader| async move {
            Ok(reader.next().await?.map(|piece| (piece, reader)))
        });
        pieces.boxed()
    }
}

struct Reader {
    memory: ReadAhead,
    object: Arc<dyn Object>,
    unread: Range<u64>,
    /// Begins with the first unread byte.
    current: ObjectStream,
    mode: Mode,
}

enum Mode {
    Measuring(Speed),
    Ranges(Ranges),
    OneRequest,
}

impl Reader {
    async fn next(&mut self) -> Result<Option<Bytes>, BucketError> {
        if let Mode::Ranges(ranges) = &mut self.mode
            && ranges.requested.start == self.unread.start
            && !self.unread.is_empty()
        {
            let has_taken_over = ranges.has_delivered;
            if let Some(pieces) = ranges.next().await {
                self.current = stream::iter(pieces).map(Ok).boxed();
            } else {
                // An object store that refuses new requests may still continue the first request.
                self.mode = Mode::OneRequest;
                if has_taken_over {
                    self.current = self.object.open(self.unread.clone()).await?;
                }
            }
        }
        let began_at = Instant::now();
        let Some(mut piece) = self.current.try_next().await? else {
            return Ok(None);
        };
        if let Mode::Ranges(ranges) = &self.mode
            && let Ok(n_before) = usize::try_from(ranges.requested.start - self.unread.start)
            && n_before < piece.len()
        {
            let later = std::mem::replace(&mut self.current, stream::empty().boxed());
            self.current = stream::iter([Ok(piece.split_off(n_before))]).chain(later).boxed();
        }
        self.unread.start += piece.len() as u64;
        if let Mode::Measuring(speed) = &mut self.mode {
            speed.waited += began_at.elapsed();
            speed.n_bytes += piece.len() as u64;
            if speed.favours_ranges() {
                self.try_ranges();
            }
        }
        Ok(Some(piece))
    }

    fn try_ranges(&mut self) {
        if self.unread.end.saturating_sub(self.unread.start) >= REST_BYTES_MIN
            && let Ok(memory) = Arc::clone(&self.memory.0).try_acquire_owned()
        {
            // The first request goes on until the first range can have arrived.
            let rest = self.unread.start + RANGE_BYTES..self.unread.end;
            self.mode = Mode::Ranges(Ranges::start(Arc::clone(&self.object), rest, memory));
        }
    }
}

/// The speed of the first request. Time in which nobody waited for it does not count.
struct Speed {
    latency: Duration,
    waited: Duration,
    n_bytes: u64,
}

impl Speed {
    /// Whether a full window would be at least 1.4 times as fast, although each range has the latency of a request.
    #[expect(clippy::cast_precision_loss, reason = "an estimate")]
    fn favours_ranges(&self) -> bool {
        if self.n_bytes < RANGE_BYTES {
            return false;
        }
        let transfer = self.waited.mul_f64(RANGE_BYTES as f64 / self.n_bytes as f64);
        transfer > FAST_ENOUGH && self.latency < 4 * transfer && self.latency + transfer < QUICK
    }
}

/// The bytes of a range, and the time from the response to the last of them. `None` after a failure.
type Received = Option<(Bytes, Duration)>;

/// Consecutive ranges, each received in its own task, so that they progress while the reader writes to its disk.
struct Ranges {
    object: Arc<dyn Object>,
    tasks: VecDeque<AbortOnDropHandle<Received>>,
    /// The bytes of all tasks together.
    requested: Range<u64>,
    end: u64,
    window: usize,
    has_delivered: bool,
    /// The buffers of delivered ranges. They are reused, because the allocator would retain freed buffers per thread.
    spent: Vec<Bytes>,
    _memory: OwnedSemaphorePermit,
}

impl Ranges {
    fn start(object: Arc<dyn Object>, rest: Range<u64>, memory: OwnedSemaphorePermit) -> Self {
        let mut ranges = Self {
            object,
            tasks: VecDeque::new(),
            requested: rest.start..rest.start,
            end: rest.end,
            window: WINDOW_AT_FIRST,
            has_delivered: false,
            spent: Vec::new(),
            _memory: memory,
        };
        ranges.fill_window();
        ranges
    }

    #[expect(clippy::disallowed_methods, reason = "the tasks end with their handles")]
    fn fill_window(&mut self) {
        while self.tasks.len() < self.window && self.requested.end < self.end {
            let range = self.range_at(self.requested.end);
            self.requested.end = range.end;
            let task = tokio::spawn(receive(Arc::clone(&self.object), range, self.empty_buffer()));
            self.tasks.push_back(AbortOnDropHandle::new(task));
        }
    }

    #[expect(clippy::cast_possible_truncation, reason = "a few MiB")]
    fn empty_buffer(&mut self) -> BytesMut {
        let Some(unused) = self.spent.iter().position(Bytes::is_unique) else {
            return BytesMut::with_capacity(RANGE_BYTES as usize);
        };
        let mut buffer = BytesMut::from(self.spent.swap_remove(unused));
        buffer.clear();
        buffer
    }

    fn range_at(&self, start: u64) -> Range<u64> {
        start..self.end.min(start + RANGE_BYTES)
    }

    /// Returns the pieces of the next range; `None` if it has failed or stalls.
    async fn next(&mut self) -> Option<Vec<Bytes>> {
        let (content, took) = timeout(STALLED, self.tasks.pop_front()?).await.ok()?.ok()??;
        self.requested.start = self.range_at(self.requested.start).end;
        self.has_delivered = true;
        if took < QUICK {
            self.window = WINDOW_MAX.min(self.window + 1);
        }
        self.fill_window();
        let pieces = content.chunks(PIECE_BYTES).map(|piece| content.slice_ref(piece));
        let pieces = pieces.collect();
        self.spent.push(content);
        Some(pieces)
    }
}

/// Copies a range into `buffer`: each piece of a response would keep a larger buffer of its connection in memory.
///
/// Errors are dropped: if they persist, the request that replaces the ranges reports them.
async fn receive(object: Arc<dyn Object>, range: Range<u64>, mut buffer: BytesMut) -> Received {
    let mut missing_bytes = range.end - range.start;
    let mut content = object.open(range).await.ok()?;
    let began_at = Instant::now();
    while let Some(piece) = content.try_next().await.ok()? {
        missing_bytes = missing_bytes.checked_sub(piece.len() as u64)?;
        buffer.extend_from_slice(&piece);
    }
    (missing_bytes == 0).then(|| (buffer.freeze(), began_at.elapsed()))
}

#[cfg(test)]
mod tests;
